//! Publishes events and heartbeats in a separate task, and reports the outcome.
//!
//! The dispatcher ([`crate::daemon::Dispatcher`]) decides what to publish when, and what a reply means. In
//! core mode, an event is confirmed once the server responds to a later request on the same connection,
//! because a server processes each connection in order. On the polling connection, any later epoch provides
//! that request; a separate alert connection uses a `barrier`. In JetStream mode, an event is confirmed by
//! the stream's acknowledgement.
//!
//! An *order* is an instruction from the dispatcher, such as to publish a batch of events. A connection's
//! *generation* is the number of times that its client has connected.

mod alert_connection;
mod barrier;
mod jetstream;
mod message;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_nats::Client;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout, timeout_at};
use tracing::{Instrument, Span};

use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::message::Heartbeat;
use crate::publish::event::Outgoing;
use crate::publish::outbox::Dispatched;
use crate::shell::clock::Clock;
use crate::shell::nats::connect::{LinkEvent, Operation};
use crate::watcher::daemon::{AlertLink, DeliveryReport, LossKind, Order, Published, Stored};
pub(crate) use alert_connection::AlertConnection;
use barrier::{Barrier, DenialMeaning};
pub(in crate::shell) use message::header_map;
use message::{PublishResult, publish};

/// The capacity of the publishing task's instruction queue. Excess heartbeats are dropped, and the daemon
/// itself limits how many alert events are in flight.
const ORDERS_MAX: usize = 2_048;
/// How long the client may take to accept messages.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the state of the connection is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A message from the publishing task to the watcher's main loop.
#[derive(Debug)]
pub(crate) enum PublisherReport {
    /// The outcome of publishing alert events, or a change in the alert connection's state.
    Delivery(DeliveryReport),
    /// The client of the separate alert connection. Sent once, when it has connected.
    Client(Client),
    /// A subscription was denied on the separate alert connection.
    News(LinkEvent),
}

/// The handle of the publishing task. Dropping it ends the task.
#[derive(Debug)]
pub(crate) struct Publisher {
    orders: mpsc::Sender<Order>,
    _task: JoinSet<()>,
    lost: Arc<LossCounts>,
}

/// The total numbers of dropped heartbeats and connection events.
#[derive(Debug, Default)]
struct LossCounts {
    heartbeats: AtomicU64,
    connection_events: AtomicU64,
}

impl Publisher {
    /// Starts a publisher to `<prefix>.alert.…` and `<prefix>.heartbeat`.
    pub(crate) fn start(
        connection: AlertConnection,
        clock: Clock,
        prefix: &str,
        reports: mpsc::Sender<PublisherReport>,
    ) -> Self {
        let (orders, ordered) = mpsc::channel(ORDERS_MAX);
        let lost = Arc::new(LossCounts::default());
        let task = PublishTask {
            connection,
            clock,
            prefix: prefix.to_owned(),
            reports,
            barrier: Barrier::default(),
            storing: JoinSet::new(),
            known: AlertLink::default(),
            announced_generation: 0,
            checked_generation: 0,
            has_logged_inbox_denial: false,
            heartbeat: None,
            lost: lost.clone(),
        };
        Self { orders, _task: JoinSet::from_iter([task.run(ordered)]), lost }
    }

    /// Queues an instruction for the publishing task. Returns a failure report if the queue is full or
    /// closed, except for a heartbeat, which is just counted as dropped.
    pub(crate) fn order(&self, order: Order) -> Option<DeliveryReport> {
        let error = self.orders.try_send(order).err()?;
        tracing::debug!("the publisher has stopped");
        match error.into_inner() {
            Order::Publish { batch, generation, confirm: false } => {
                let not_accepted = batch.iter().map(|event| event.place).collect();
                let published = Published { generation, not_accepted, ..Published::default() };
                Some(DeliveryReport::Published(published))
            }
            Order::Publish { generation, .. } | Order::Confirm { generation } => {
                Some(DeliveryReport::Confirmed { generation, passed: false })
            }
            Order::Store { event, generation } => {
                let reason = "the connection is not accepting messages".to_owned();
                let outcome = Stored::NotYet { reason, hint: String::new(), refused: false };
                Some(DeliveryReport::Stored { place: event.place, generation, outcome })
            }
            Order::Heartbeat(_) => {
                self.lost.heartbeats.fetch_add(1, Ordering::Relaxed);
                None
            }
        }
    }

    /// Returns how many heartbeats could not be sent, and how many events of the separate alert connection
    /// were dropped.
    pub(crate) fn lost(&self) -> [(LossKind, u64); 2] {
        let LossCounts { heartbeats, connection_events } = &*self.lost;
        let total = |count: &AtomicU64| count.load(Ordering::Relaxed);
        [(LossKind::Heartbeats, total(heartbeats)), (LossKind::ConnectionEvents, total(connection_events))]
    }
}

/// The background task that publishes alert events and heartbeats, and reports the outcome to the main loop.
struct PublishTask {
    connection: AlertConnection,
    clock: Clock,
    prefix: String,
    reports: mpsc::Sender<PublisherReport>,
    barrier: Barrier,
    /// The JetStream publishes that are awaiting an acknowledgement.
    storing: JoinSet<(u64, u64, Stored)>,
    /// The alert connection's state as last reported to the daemon, so that only changes are reported.
    known: AlertLink,
    /// The client's connection count at the last `Connected` event that we handled. While this lags behind
    /// the client's current count, queued connection events may still refer to an earlier connection.
    announced_generation: u64,
    /// The client's connection count when `check_connection` last ran.
    checked_generation: u64,
    has_logged_inbox_denial: bool,
    /// A heartbeat that is waiting for a connection, and when it was queued.
    heartbeat: Option<(Box<Heartbeat>, Stamp)>,
    lost: Arc<LossCounts>,
}

impl PublishTask {
    async fn run(mut self, mut orders: mpsc::Receiver<Order>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.report_connection().await;
            self.send_waiting_heartbeat().await;
            tokio::select! {
                // Handle connection events first, so that a permission denial for an alert is seen before the
                // later reply that would confirm its delivery.
                biased;
                news = self.connection.news() => self.handle_connection_event(&news).await,
                Some(Ok((place, generation, outcome))) = self.storing.join_next() => {
                    self.report(DeliveryReport::Stored { place, generation, outcome }).await;
                }
                (generation, passed) = self.barrier.passed() => {
                    let passed = passed && generation == self.connection.generation();
                    self.report(DeliveryReport::Confirmed { generation, passed }).await;
                }
                order = orders.recv() => match order {
                    Some(order) => self.execute(order).await,
                    None => return,
                },
                _ = ticks.tick() => self.check_connection().await,
            }
        }
    }

    async fn report(&self, report: DeliveryReport) {
        // Ignore send errors, because the channel is closed only after the main loop has ended.
        self.reports.send(PublisherReport::Delivery(report)).await.ok();
    }

    /// Runs periodically to detect a reconnect whose `Connected` event the client dropped in a flood of other
    /// events. If a new connection has lasted for two checks without that event, acts as if the event had
    /// arrived.
    async fn check_connection(&mut self) {
        let generation = self.connection.generation();
        let is_unchanged = std::mem::replace(&mut self.checked_generation, generation) == generation;
        if is_unchanged && !self.connection.is_shared() && self.announced_generation != generation {
            self.handle_connection_event(&LinkEvent::Connected).await;
        }
        self.lost.connection_events.store(self.connection.dropped(), Ordering::Relaxed);
        if let Some(client) = self.connection.lend() {
            self.reports.send(PublisherReport::Client(client)).await.ok();
        }
    }

    async fn report_connection(&mut self) {
        let client = self.connection.client();
        let generation = self.connection.generation();
        let is_announced = self.connection.is_shared() || self.announced_generation == generation;
        let max_payload =
            client.as_ref().map_or(self.known.max_payload, |client| client.server_info().max_payload);
        let link = AlertLink { generation, up: client.is_some() && is_announced, max_payload };
        if link != self.known {
            self.known = link;
            self.report(DeliveryReport::Link(link)).await;
        }
    }

    /// Handles an event of the separate alert connection.
    async fn handle_connection_event(&mut self, event: &LinkEvent) {
        match event {
            LinkEvent::Connected => {
                self.announced_generation = self.connection.generation();
                self.storing = JoinSet::new();
                self.barrier.cancel();
            }
            LinkEvent::PermissionDenied { operation: Operation::Publish, subject } => {
                let generation = self.connection.generation();
                match self.barrier.handle_denial(subject) {
                    DenialMeaning::Passed => {
                        self.report(DeliveryReport::Confirmed { generation, passed: true }).await
                    }
                    DenialMeaning::Inconclusive { is_first } => {
                        if is_first {
                            log_barrier_denied();
                        }
                        self.report(DeliveryReport::Confirmed { generation, passed: false }).await;
                    }
                    DenialMeaning::Other => {
                        if subject.starts_with(&format!("{}.alert.", self.prefix)) {
                            self.barrier.cancel();
                        }
                        self.report(DeliveryReport::Refused { subject: subject.clone() }).await;
                    }
                }
            }
            LinkEvent::PermissionDenied { operation: Operation::Subscribe, subject } => {
                self.log_inbox_denial(subject);
                self.reports.send(PublisherReport::News(event.clone())).await.ok();
            }
            LinkEvent::Disconnected
            | LinkEvent::SlowConsumer
            | LinkEvent::AuthorizationViolation
            | LinkEvent::LameDuck
            | LinkEvent::Closed
            | LinkEvent::Error(_) => {}
        }
    }

    async fn execute(&mut self, order: Order) {
        match order {
            Order::Publish { batch, generation, confirm } => self.publish(batch, generation, confirm).await,
            Order::Confirm { generation } => self.confirm(generation).await,
            Order::Store { event, generation } => self.store(*event, generation).await,
            Order::Heartbeat(heartbeat) => {
                if self.heartbeat.replace((heartbeat, self.clock.now())).is_some() {
                    self.lose_heartbeat("not connected");
                }
            }
        }
    }

    /// Returns the client if it is connected and hasn't reconnected since `generation`.
    fn client_of(&self, generation: u64) -> Option<Client> {
        self.connection.client().filter(|_| self.connection.generation() == generation)
    }

    async fn publish(&mut self, batch: Vec<Dispatched>, generation: u64, confirm: bool) {
        let mut published = Published { generation, ..Published::default() };
        let deadline = self.clock.instant(self.clock.now()) + SEND_TIMEOUT;
        let mut client = self.client_of(generation);
        for Dispatched { place, outgoing } in batch {
            let Some(current) = &client else {
                published.not_accepted.push(place);
                continue;
            };
            let span = span_of(&outgoing);
            match timeout_at(deadline, publish(current, &outgoing)).instrument(span.clone()).await {
                Ok(PublishResult::Done) => {
                    tracing::trace!(parent: &span, "handed to the client");
                    published.accepted.push((place, self.clock.now()));
                    publish_critical(current, &outgoing).instrument(span).await;
                    // Flush after each event, so that on a slow connection the batch doesn't delay the
                    // messages that renew this watcher's active role. Then check that the client hasn't
                    // reconnected during the flush.
                    let is_out = matches!(timeout_at(deadline, current.flush()).await, Ok(Ok(())));
                    client = self.client_of(generation).filter(|_| is_out);
                }
                Ok(PublishResult::Never(why)) => published.impossible.push((place, why)),
                Ok(PublishResult::NotNow) | Err(_) => {
                    published.not_accepted.push(place);
                    client = None;
                }
            }
        }
        let any = !published.accepted.is_empty();
        self.report(DeliveryReport::Published(published)).await;
        if confirm && any {
            self.confirm(generation).await;
        } else if confirm {
            self.report(DeliveryReport::Confirmed { generation, passed: false }).await;
        }
    }

    async fn confirm(&mut self, generation: u64) {
        match self.client_of(generation) {
            Some(client) => self.barrier.send(client, generation),
            None => self.report(DeliveryReport::Confirmed { generation, passed: false }).await,
        }
    }

    async fn store(&mut self, event: Dispatched, generation: u64) {
        let Dispatched { place, outgoing } = event;
        let Some(client) = self.client_of(generation) else {
            let outcome =
                Stored::NotYet { reason: "not connected".into(), hint: String::new(), refused: false };
            return self.report(DeliveryReport::Stored { place, generation, outcome }).await;
        };
        let span = span_of(&outgoing);
        publish_critical(&client, &outgoing).instrument(span.clone()).await;
        let prefix = self.prefix.clone();
        let store = async move { (place, generation, jetstream::store(&client, &outgoing, &prefix).await) };
        self.storing.spawn(store.instrument(span));
    }

    /// Sends the pending heartbeat once there is a connection, or drops it after [`SEND_TIMEOUT`]. The wait
    /// is needed during a failover, which ends the current epoch and so produces a heartbeat before the
    /// client has reconnected.
    async fn send_waiting_heartbeat(&mut self) {
        let Some((heartbeat, ordered)) = self.heartbeat.take() else { return };
        match self.connection.client() {
            _ if self.clock.now().since(ordered) > SEND_TIMEOUT => self.lose_heartbeat("not connected"),
            Some(client) => self.send_heartbeat(&client, &heartbeat).await,
            None => self.heartbeat = Some((heartbeat, ordered)),
        }
    }

    async fn send_heartbeat(&self, client: &Client, heartbeat: &Heartbeat) {
        let payload = match serde_json::to_vec(heartbeat) {
            Ok(payload) => payload,
            Err(error) => return self.lose_heartbeat(&error.to_string()),
        };
        let headers = header_map([
            ("Content-Type", "application/json"),
            ("Metawatch-Summary", printable(&heartbeat.summary).as_ref()),
        ]);
        let subject = format!("{}.heartbeat", self.prefix);
        match timeout(SEND_TIMEOUT, client.publish_with_headers(subject, headers, payload.into())).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.lose_heartbeat(&error.to_string()),
            Err(_) => self.lose_heartbeat("timed out"),
        }
    }

    fn lose_heartbeat(&self, reason: &str) {
        tracing::debug!(reason, "a heartbeat was not published");
        self.lost.heartbeats.fetch_add(1, Ordering::Relaxed);
    }

    /// Logs once that the server has denied the subscription to our inbox.
    fn log_inbox_denial(&mut self, subject: &str) {
        if let AlertConnection::Own { inbox_prefix: inbox, .. } = &self.connection
            && subject.starts_with(inbox)
            && !std::mem::replace(&mut self.has_logged_inbox_denial, true)
        {
            let hint =
                format!("add \"{inbox}.>\" to the user's subscribe permissions, or set --alert-inbox-prefix");
            tracing::error!(subject, hint, "cannot confirm that alerts arrive, so they are sent repeatedly");
        }
    }
}

/// Publishes a copy of a critical event for subscribers that want only critical alerts. The copy is sent on
/// the same connection after every publish of the original, so its delivery isn't tracked separately.
async fn publish_critical(client: &Client, outgoing: &Outgoing) {
    let Some(copy) = outgoing.critical_copy() else { return };
    match timeout(SEND_TIMEOUT, publish(client, &copy)).await {
        Ok(PublishResult::Done) => {}
        Ok(PublishResult::NotNow) | Err(_) => {
            tracing::debug!(subject = copy.subject, "cannot publish the copy of a critical alert")
        }
        Ok(PublishResult::Never(why)) => {
            tracing::warn!(
                subject = copy.subject,
                why,
                "cannot copy an alert to the subject for critical alerts; publishing it only on its usual \
                 subject"
            );
        }
    }
}

/// Returns the span for everything that is logged while this event is published.
fn span_of(outgoing: &Outgoing) -> Span {
    tracing::debug_span!("publish", event = outgoing.event.id, subject = outgoing.subject)
}

fn log_barrier_denied() {
    let hint = format!("add \"{}\" to the user's publish permissions", barrier::SUBJECT);
    tracing::warn!(hint, "alerts are being delivered, but the server logs a permissions violation each time");
}

#[cfg(test)]
mod tests;
