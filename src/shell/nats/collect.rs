//! Polls the servers: runs one [`Epoch`] at a time, and listens for server events in between.
//!
//! The collector makes no decisions about the cluster. [`Collector::epoch`] returns when the epoch ends,
//! within one absolute deadline. Without a connection or the required permissions, it returns immediately
//! with the reason. Messages that arrive between epochs go into a bounded buffer, and are passed to the next
//! epoch.
//!
//! An *epoch* is one round of requests to all servers. A connection's *generation* is the number of times
//! that the client has connected, so it changes with every reconnect.

mod capture;
mod diagnose_access;
#[cfg(test)]
pub(crate) mod fake;
mod message_buffer;
mod permissions;
mod reply;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::VecDeque;
use std::time::Duration;

use async_nats::{Client, Message, StatusCode};
use tokio::time::{timeout, timeout_at};

pub(crate) use capture::Capture;
pub(crate) use diagnose_access::{Access, Trouble};
pub(crate) use transport::{Incoming, NatsTransport, Subscription, Transport, next_message};

use crate::base::stamp::Stamp;
use crate::observe::epoch::{Epoch, EpochData, EpochInput, Plan};
use crate::shell::clock::Clock;
use crate::shell::nats::connect::LinkEvent;
use crate::watcher::daemon::LossKind;
use message_buffer::MessageBuffer;
use permissions::{Permission, Permissions};
use reply::InboxToken;

/// The request that is broadcast in every epoch.
pub(crate) const PING_JSZ: &str = "$SYS.REQ.SERVER.PING.JSZ";
/// An additional broadcast, sent only while some server isn't responding.
pub(crate) const PING_STATSZ: &str = "$SYS.REQ.SERVER.PING.STATSZ";

/// How many connection events are kept for [`Collector::take_news`]; more are dropped.
const CONNECTION_EVENTS_MAX: usize = 64;
/// How many messages are handled before checking again whether the epoch has ended.
const BATCH: usize = 1_024;
/// If an epoch's timer fires this much too late, the process was suspended or the host was busy.
const OVERSLEPT: Duration = Duration::from_millis(50);
/// How long to keep reading queued messages after an epoch or an idle wait has overrun its deadline.
const GRACE: Duration = Duration::from_millis(20);
/// How long the client may take to accept a request. After that, the request counts as not sent.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to stay connected to a server in lame duck mode, so that the alert about it can be published
/// first. The server waits 10 s, and then closes its client connections over 2 minutes (nats-server
/// `server/const.go`).
const LAME_DUCK_STAY: Duration = Duration::from_secs(1);
/// After leaving a server in lame duck mode, how long the next poll waits for the connection to another
/// server.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why [`Collector::idle_until`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// The deadline was reached.
    Time,
    /// A server announced a shutdown, sent a storage or membership advisory, or was elected leader. The event
    /// is passed to the next epoch.
    Event,
    /// The connection is back.
    Connected,
}

/// Optional features of a [`Collector`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CollectorOptions {
    /// Whether to subscribe to server events.
    pub(crate) events: bool,
    /// Whether to keep the payloads of each epoch for [`Collector::take_capture`].
    pub(crate) raw: bool,
}

/// Sends requests to the servers, and receives their replies and events. Runs one epoch at a time.
#[derive(Debug)]
pub(crate) struct Collector<P = NatsTransport> {
    transport: P,
    clock: Clock,
    options: CollectorOptions,
    permissions: Permissions,
    buffer: MessageBuffer,
    connection_events: VecDeque<LinkEvent>,
    /// How many connection events were dropped because `connection_events` was full.
    connection_events_dropped: u64,
    /// How many polls had a request that the NATS client failed to queue for sending.
    unsent: u64,
    capture: Capture,
    /// Whether a server event or an election has arrived since the last epoch opened, so that the next epoch
    /// should start immediately.
    urgent: bool,
    /// When to fail over from the connected server, which is in lame duck mode.
    leave_at: Option<Stamp>,
    /// During a failover, the deadline for connecting to another server.
    failover_deadline: Option<Stamp>,
}

impl Collector<NatsTransport> {
    /// Returns the client, for publishing.
    pub(crate) fn client(&self) -> &Client {
        &self.transport.link.client
    }

    /// Sends what is still buffered, and closes the connection.
    pub(crate) async fn close(mut self) {
        if let Err(error) = self.transport.link.client.drain().await {
            return tracing::debug!(%error, "the connection is already closed");
        }
        while !matches!(self.transport.next().await, Incoming::Link(LinkEvent::Closed)) {}
    }
}

impl<P: Transport> Collector<P> {
    /// Creates a collector on any transport.
    pub(crate) async fn on(mut transport: P, clock: Clock, options: CollectorOptions) -> Self {
        for subscription in Subscription::ALL {
            if options.events || subscription == Subscription::Inbox {
                transport.listen(subscription).await;
            }
        }
        Self {
            transport,
            clock,
            options,
            permissions: Permissions::default(),
            buffer: MessageBuffer::default(),
            connection_events: VecDeque::new(),
            connection_events_dropped: 0,
            unsent: 0,
            capture: Capture::default(),
            urgent: false,
            leave_at: None,
            failover_deadline: None,
        }
    }

    /// Runs one epoch. Cancelling the future discards the messages received for this epoch, but leaves the
    /// collector usable.
    pub(crate) async fn epoch(&mut self, mut plan: Plan) -> EpochData {
        self.wait_for_failover().await;
        // Buffer pending messages first, so that their timestamps precede the start of the epoch.
        self.drain();
        self.urgent = false;
        let now = self.clock.now();
        plan.ask_statsz &= self.permissions.may_use(Permission::PingStatsz, now);
        let may_request = self.transport.connected() && self.prepare_permissions(now).await;
        let number = plan.number;
        let (learning, filters) = (plan.learning, plan.statsz_requests());
        self.capture = Capture::new(self.transport.server_name(), self.options.raw);
        let (generation, opened) = (self.transport.generation(), self.clock.now());
        let mut open = OpenEpoch { number, generation, epoch: Epoch::open(plan, opened) };
        open.epoch.receive(opened, EpochInput::ConnectedTo(&self.capture.connected_to));
        self.buffer.deliver_to(&mut open.epoch, self.clock.now(), self.transport.inbox(), &mut self.capture);
        if may_request {
            self.send_requests(number, learning, filters).await;
        } else {
            let why = if self.transport.connected() { EpochInput::Denied } else { EpochInput::Disconnected };
            open.epoch.receive(self.clock.now(), why);
        }
        self.receive_until_ended(open).await
    }

    /// Receives messages between epochs. Returns at the deadline `at`, after a reconnect, or when a server
    /// event calls for an immediate poll.
    pub(crate) async fn idle_until(&mut self, at: Stamp) -> WakeReason {
        self.listen(at, true).await
    }

    /// Like [`Self::idle_until`], but server events don't end the wait early.
    pub(crate) async fn listen_until(&mut self, at: Stamp) -> WakeReason {
        self.listen(at, false).await
    }

    /// Waits until `at` or a reconnect. With `or_urgent`, a server event such as a shutdown also ends the
    /// wait.
    pub(crate) async fn listen(&mut self, at: Stamp, or_urgent: bool) -> WakeReason {
        if self.urgent && or_urgent {
            return WakeReason::Event;
        }
        loop {
            let until = self.clock.instant(self.leave_at.map_or(at, |leave| leave.min(at)));
            let Ok(incoming) = timeout_at(until, self.transport.next()).await else {
                self.leave_when_due().await;
                if self.clock.now().has_reached(at) {
                    return WakeReason::Time;
                }
                continue;
            };
            let connected = matches!(incoming, Incoming::Link(LinkEvent::Connected));
            self.handle_while_idle(incoming);
            if connected {
                return WakeReason::Connected;
            }
            if self.urgent && or_urgent {
                return WakeReason::Event;
            }
            // Check the deadline explicitly. During a flood a message is always ready, so the timeout would
            // never fire.
            if self.clock.now().since(at) > GRACE {
                return WakeReason::Time;
            }
        }
    }

    /// Waits until the connection is back, or until `at`. Returns whether there is a connection.
    pub(crate) async fn reconnected(&mut self, at: Stamp) -> bool {
        let at = self.clock.instant(at);
        while !self.transport.connected() {
            let Ok(incoming) = timeout_at(at, self.transport.next()).await else { return false };
            self.handle_while_idle(incoming);
        }
        true
    }

    /// Fails over from a server in lame duck mode once `leave_at` is reached, if another server is known.
    async fn leave_when_due(&mut self) {
        let now = self.clock.now();
        if !self.leave_at.is_some_and(|leave| now.has_reached(leave)) {
            return;
        }
        let left = timeout(SEND_TIMEOUT, self.transport.leave()).await.unwrap_or(false);
        self.leave_at = None;
        self.failover_deadline = left.then(|| self.clock.now().plus(FAILOVER_TIMEOUT));
    }

    /// Waits for the new connection if a failover is in progress.
    async fn wait_for_failover(&mut self) {
        while let Some(until) = self.failover_deadline {
            match timeout_at(self.clock.instant(until), self.transport.next()).await {
                Ok(incoming) => self.handle_while_idle(incoming),
                Err(_) => self.failover_deadline = None,
            }
        }
    }

    /// Removes and returns the queued connection events: every disconnect and reconnect, and the permission
    /// denials that the collector doesn't handle itself.
    pub(crate) fn take_news(&mut self) -> VecDeque<LinkEvent> {
        std::mem::take(&mut self.connection_events)
    }

    /// Returns the total numbers of unsent requests and dropped connection events.
    pub(crate) fn lost(&self) -> [(LossKind, u64); 2] {
        let events = self.connection_events_dropped.saturating_add(self.transport.dropped());
        [(LossKind::Questions, self.unsent), (LossKind::ConnectionEvents, events)]
    }

    /// Takes the raw replies and server events of the last poll, for a recording. They are empty unless
    /// [`CollectorOptions::raw`] is set.
    pub(crate) fn take_capture(&mut self) -> Capture {
        std::mem::take(&mut self.capture)
    }

    /// Returns the number of connections made so far, which identifies the current one.
    pub(crate) fn generation(&self) -> u64 {
        self.transport.generation()
    }

    /// Returns the name of the connected server; empty when not known.
    pub(crate) fn server_name(&self) -> String {
        self.transport.server_name()
    }

    /// Returns why the epoch received no replies, or `None` if it received any.
    pub(crate) fn trouble(&self, gathered: &EpochData) -> Option<Trouble> {
        let [request_denied, inbox_denied] = Permission::REQUIRED.map(|it| self.permissions.is_denied(it));
        Trouble::of(gathered, request_denied, inbox_denied)
    }

    /// Buffers the messages that have already arrived for the next epoch, and handles pending connection
    /// events. Doesn't wait for more.
    pub(crate) fn drain(&mut self) {
        for _ in 0..crate::observe::epoch::REPLIES_MAX {
            let Some(incoming) = self.transport.ready() else { return };
            self.handle_while_idle(incoming);
        }
    }

    fn handle_while_idle(&mut self, incoming: Incoming) {
        let now = self.clock.now();
        match incoming {
            Incoming::Reply(message) => self.buffer.reply(now, &message),
            Incoming::ServerEvent(message) => {
                self.urgent = true;
                self.buffer.event(now, &message);
            }
            Incoming::Elected(message) => {
                self.urgent = true;
                self.buffer.election(now, &message);
            }
            Incoming::Link(event) => {
                if event == LinkEvent::SlowConsumer {
                    self.buffer.lost();
                }
                self.handle_connection_event(event, now);
            }
        }
    }

    /// Returns whether we have the permissions to poll. A denied permission is tried again once its retry
    /// interval has elapsed.
    async fn prepare_permissions(&mut self, now: Stamp) -> bool {
        if !Permission::REQUIRED.into_iter().all(|permission| self.permissions.may_use(permission, now)) {
            return false;
        }
        self.permissions.try_again(Permission::Jsz);
        for subscription in Subscription::ALL {
            let permission = Permission::Subscribe(subscription);
            // The server discarded the denied subscription, so subscribe again.
            if self.permissions.is_denied(permission) && self.permissions.may_use(permission, now) {
                self.permissions.try_again(permission);
                self.transport.listen(subscription).await;
            }
        }
        true
    }

    async fn send_requests(&mut self, number: u64, learning: bool, filters: Vec<String>) {
        let now = self.clock.now();
        let requesting = async {
            let inbox = self.transport.inbox().to_owned();
            let statsz = || InboxToken::Statsz(number).subject(&inbox);
            let mut sent = self.transport.ask(PING_JSZ, "", InboxToken::Jsz(number).subject(&inbox)).await;
            let server = if learning { self.transport.server_id() } else { String::new() };
            if !server.is_empty() && self.permissions.may_use(Permission::OwnStatsz, now) {
                sent &= self.transport.ask(&format!("$SYS.REQ.SERVER.{server}.STATSZ"), "", statsz()).await;
            }
            for filter in filters {
                sent &= self.transport.ask(PING_STATSZ, &filter, statsz()).await;
            }
            sent
        };
        if !timeout(SEND_TIMEOUT, requesting).await.unwrap_or(false) {
            self.unsent += 1;
        }
    }

    async fn receive_until_ended(&mut self, mut open: OpenEpoch) -> EpochData {
        let ended = loop {
            let now = self.clock.now();
            if let Some(ended) = open.epoch.ended(now) {
                break ended;
            }
            let wake = self.clock.instant(open.epoch.wake_at());
            match timeout_at(wake, self.transport.next()).await {
                Ok(incoming) => self.receive_batch(&mut open, incoming),
                Err(_) => self.drain_at_deadline(&mut open, wake).await,
            }
        };
        open.epoch.close(self.clock.now(), ended)
    }

    /// Handles a batch of messages. All of them have already arrived, so the clock is read only once.
    fn receive_batch(&mut self, open: &mut OpenEpoch, first: Incoming) {
        let now = self.clock.now();
        self.receive(open, now, first);
        for _ in 1..BATCH {
            let Some(incoming) = self.transport.ready() else { return };
            self.receive(open, now, incoming);
        }
    }

    /// Reads already queued messages before the epoch times out. Otherwise, a delay in this process would
    /// make the servers look unresponsive.
    async fn drain_at_deadline(&mut self, open: &mut OpenEpoch, wake: tokio::time::Instant) {
        tokio::task::yield_now().await;
        let overslept = self.clock.instant(self.clock.now()).duration_since(wake) > OVERSLEPT;
        if overslept {
            let until = self.clock.instant(self.clock.now().plus(GRACE));
            for _ in 0..crate::observe::epoch::REPLIES_MAX {
                let Ok(incoming) = timeout_at(until, self.transport.next()).await else { break };
                self.receive(open, self.clock.now(), incoming);
            }
        } else if let Some(incoming) = self.transport.ready() {
            self.receive_batch(open, incoming);
        }
        if !self.transport.connected() {
            open.epoch.receive(self.clock.now(), EpochInput::Disconnected);
        }
    }

    fn receive(&mut self, open: &mut OpenEpoch, now: Stamp, incoming: Incoming) {
        match incoming {
            Incoming::Reply(message) => self.receive_reply(open, now, &message),
            Incoming::ServerEvent(message) | Incoming::Elected(message) => {
                self.urgent = true;
                let (subject, payload) = (message.subject.as_str(), &message.payload[..]);
                self.capture.event(now, subject, payload);
                open.epoch.receive(now, EpochInput::Event { at: now, subject, payload });
            }
            Incoming::Link(event) => {
                let input = match &event {
                    // The connection is unchanged since the epoch opened, so this event is about an earlier
                    // disconnect.
                    LinkEvent::Disconnected
                        if self.transport.connected() && self.transport.generation() == open.generation =>
                    {
                        None
                    }
                    LinkEvent::Disconnected | LinkEvent::Closed => Some(EpochInput::Disconnected),
                    LinkEvent::SlowConsumer => Some(EpochInput::Dropped),
                    LinkEvent::Connected
                    | LinkEvent::PermissionDenied { .. }
                    | LinkEvent::AuthorizationViolation
                    | LinkEvent::LameDuck
                    | LinkEvent::Error(_) => None,
                };
                self.handle_connection_event(event, now);
                let denied = Permission::REQUIRED.into_iter().any(|it| self.permissions.is_denied(it));
                if let Some(input) = input.or_else(|| denied.then_some(EpochInput::Denied)) {
                    open.epoch.receive(now, input);
                }
            }
        }
    }

    fn receive_reply(&mut self, open: &mut OpenEpoch, now: Stamp, message: &Message) {
        let payload = &message.payload[..];
        let input = match (reply::token(&message.subject, self.transport.inbox()), message.status) {
            (Some(InboxToken::Jsz(epoch)), Some(StatusCode::NO_RESPONDERS)) => {
                EpochInput::NoResponders { epoch }
            }
            (Some(InboxToken::Statsz(_)), Some(StatusCode::NO_RESPONDERS)) => return,
            (None, _) | (_, Some(_)) => EpochInput::Unexpected,
            (Some(InboxToken::Jsz(epoch)), None) => {
                if epoch == open.number {
                    self.capture.jsz(payload);
                }
                EpochInput::Jsz { epoch, payload }
            }
            (Some(InboxToken::Statsz(epoch)), None) => {
                if epoch == open.number {
                    self.capture.statsz(payload);
                }
                EpochInput::Statsz { epoch, payload }
            }
        };
        open.epoch.receive(now, input);
    }

    /// Handles a connection event, and queues it for [`Self::take_news`] if it is relevant outside the
    /// collector.
    fn handle_connection_event(&mut self, event: LinkEvent, now: Stamp) {
        match &event {
            LinkEvent::Connected => {
                self.permissions.reset();
                (self.leave_at, self.failover_deadline) = (None, None);
            }
            LinkEvent::PermissionDenied { operation, subject } => {
                if let Some(permission) = Permission::of(*operation, subject, self.transport.inbox()) {
                    return self.permissions.record_denial(permission, subject, now);
                }
            }
            LinkEvent::Disconnected | LinkEvent::Closed => {}
            LinkEvent::LameDuck => {
                self.leave_at.get_or_insert(now.plus(LAME_DUCK_STAY));
                return;
            }
            LinkEvent::SlowConsumer | LinkEvent::AuthorizationViolation | LinkEvent::Error(_) => return,
        }
        if self.connection_events.len() < CONNECTION_EVENTS_MAX {
            self.connection_events.push_back(event);
        } else {
            self.connection_events_dropped += 1;
        }
    }
}

#[derive(Debug)]
struct OpenEpoch {
    number: u64,
    /// The client's connection count when the epoch opened, for detecting a reconnect since then.
    generation: u64,
    epoch: Epoch,
}
