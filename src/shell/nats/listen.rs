//! The subscriber behind `metawatch listen`. It reports alert events, heartbeats and missing heartbeats.

use std::time::Duration;

use async_nats::{Message, Subscriber};
use futures_util::StreamExt;
use tokio::time::{Instant, sleep_until};

use super::ask_watcher::query_watcher;
use super::service::history::request;
use crate::base::failure::{Failure, FailureKind};
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::decide::watcher_report::NoResponse;
use crate::message::incidents::{Incidents, Missed, Novelty, OtherSender, Quiet};
use crate::message::{ActiveAlert, Event, Heartbeat, State};
use crate::publish::history::{HistoryQuery, HistoryReply, IncidentRecord};
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Link, LinkEvent, Operation, Retry, connect_subscriber};

/// The largest payload that is read, in bytes. An event has a few kilobytes.
const PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// When to stop listening, and which alerts to report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListenOptions {
    /// Stop after this many alerts. Each event counts, and so does each incident learned only from a
    /// heartbeat.
    pub(crate) count: Option<u64>,
    /// Report and count only alerts with this state.
    pub(crate) state: Option<State>,
    /// Stop after this time.
    pub(crate) within: Option<Duration>,
}

/// What [`listen`] reports to its caller.
#[derive(Debug)]
pub(crate) enum ListenEvent<'a> {
    /// Listening has begun.
    Begun {
        /// The subject of the alerts.
        subject: &'a str,
        /// The name of the connected server.
        server: &'a str,
    },
    /// The first heartbeat, which shows the active watcher and the current state. It is also reported as
    /// [`Self::Heartbeat`].
    First(&'a Heartbeat),
    /// An alert event.
    Alert {
        /// The subject that the event was published on.
        subject: &'a str,
        /// The decoded event.
        event: Box<Event>,
        /// The unchanged payload.
        raw: &'a [u8],
    },
    /// A heartbeat.
    Heartbeat(Box<Heartbeat>),
    /// An incident learned from a heartbeat, because its event was never received.
    Missed {
        /// When the heartbeat was sent.
        at: &'a str,
        /// The subject of the heartbeat.
        subject: &'a str,
        /// The incident in its current state.
        incident: &'a ActiveAlert,
    },
    /// A message that is neither a valid event nor a valid heartbeat.
    Unreadable {
        /// The subject of the message.
        subject: &'a str,
        /// Why the message is invalid, with control characters escaped.
        detail: String,
    },
    /// More systems publish under this prefix than can be tracked. Reported once.
    TooManySystems,
    /// Someone else publishes on the same subjects. Reported once.
    OtherSender(&'a OtherSender),
    /// Heartbeats are overdue, because no watcher is running or its messages don't reach us. Reported once.
    Quiet {
        /// The system, if its heartbeats named one.
        system: Option<String>,
        /// When the last heartbeat was received; `None` if there never was one.
        since: Option<Stamp>,
        /// How long heartbeats have been missing.
        duration: Duration,
    },
    /// Heartbeats are received again.
    BackAgain {
        /// The system, if its heartbeats name one.
        system: Option<&'a str>,
        /// The system's previous ID, if it has changed since its heartbeats were reported missing.
        formerly: Option<&'a str>,
    },
}

/// Why listening ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenEnd {
    /// The `shutdown` future completed.
    Stopped,
    /// The requested number of alerts arrived or, if no count was set, at least one arrived before the time
    /// limit.
    Counted,
    /// The time limit expired before enough alerts arrived.
    TimedOut,
}

/// Receives what watchers publish under `prefix`, until `shutdown` is ready or enough was received.
///
/// Every event is reported once, even if it is delivered several times. Incidents that are open at the start,
/// or were missed while the connection was lost, are learned from heartbeats, and their events are fetched from
/// a watcher.
///
/// Fails if no first connection can be made, or if the user may not subscribe to alerts. A connection that is
/// lost later is made again.
pub(crate) async fn listen(
    config: &ConnectConfig,
    prefix: &str,
    options: ListenOptions,
    shutdown: impl Future<Output = ()>,
    emit: &mut dyn FnMut(ListenEvent<'_>),
) -> Result<ListenEnd, Failure> {
    tokio::pin!(shutdown);
    let clock = Clock::new();
    let link = connect_subscriber(config, Retry::Once, prefix, |_| {}).await?;
    let mut history = Some(link.failover_handle());
    let Link { client, mut events, .. } = link;
    let (alerts_on, heartbeats_on) = (format!("{prefix}.alert.>"), format!("{prefix}.heartbeat"));
    let mut alerts = subscribe(&client, &alerts_on).await?;
    let mut heartbeats = subscribe(&client, &heartbeats_on).await?;
    let mut listener = Listener { options, started: clock.now(), ..Listener::default() };
    emit(ListenEvent::Begun { subject: &alerts_on, server: &client.server_info().server_name });
    let over = options.within.map(|within| clock.instant(clock.now().plus(within)));
    while !listener.is_enough() {
        let quiet_at = listener.quiet_at().map(|at| clock.instant(at));
        tokio::select! {
            biased;
            () = &mut shutdown => return Ok(ListenEnd::Stopped),
            Some(event) = events.recv() => handle_denied_subscription(&event, &alerts_on, &heartbeats_on, &mut listener.heartbeats_denied)?,
            Some(message) = alerts.next() => listener.alert(&message, clock.now(), emit),
            Some(message) = heartbeats.next() => match read::<Heartbeat>(&message.payload) {
                Ok(heartbeat) => {
                    let now = clock.now();
                    let missed = listener.heartbeat(&heartbeat, now, emit);
                    let records = if missed.is_empty() { Vec::new() } else { fetch(&mut history, prefix).await };
                    for incident in &missed {
                        let (at, subject) = (&*heartbeat.timestamp, &*message.subject);
                        if !listener.report_from_history(incident, &records, prefix, now, emit) {
                            emit(ListenEvent::Missed { at, subject, incident });
                        }
                    }
                    emit(ListenEvent::Heartbeat(heartbeat));
                }
                Err(detail) => emit(ListenEvent::Unreadable { subject: &message.subject, detail }),
            },
            () = wait_until(over) => {
                let enough = options.count.is_none() && listener.alerts_reported > 0;
                return Ok(if enough { ListenEnd::Counted } else { ListenEnd::TimedOut });
            }
            () = wait_until(quiet_at) => listener.quiet(clock.now(), emit),
        }
    }
    Ok(ListenEnd::Counted)
}

/// Requests the last hour's incidents and their events. Returns an empty list if no watcher responds. Clears
/// `link` if permission is denied, so that the request isn't repeated.
async fn fetch(link: &mut Option<FailoverHandle>, prefix: &str) -> Vec<IncidentRecord> {
    let Some(failover_handle) = link else { return Vec::new() };
    let (subject, body) =
        request(prefix, &HistoryQuery { since: Some("1h".to_owned()), events: true, situations: false });
    let reply = query_watcher::<HistoryReply>(failover_handle, subject, body).await;
    if matches!(reply, Err(NoResponse::NoPermission)) {
        let hint = format!("allow this user to publish to {prefix}.alerts, and subscribe to its inbox");
        tracing::warn!(hint, "cannot query the watchers, so missed alerts will lack their details");
        *link = None;
    }
    reply.map(|excerpt| excerpt.incidents).unwrap_or_default()
}

#[derive(Default)]
struct Listener {
    options: ListenOptions,
    started: Stamp,
    incidents: Incidents,
    /// Whether the subscription to heartbeats was denied. Missing heartbeats are then not reported, until one
    /// arrives after all.
    heartbeats_denied: bool,
    alerts_reported: u64,
    reported_first: bool,
}

impl Listener {
    fn is_enough(&self) -> bool {
        self.options.count.is_some_and(|count| self.alerts_reported >= count)
    }

    fn is_wanted(&self, state: State) -> bool {
        self.options.state.is_none_or(|wanted| wanted == state)
    }

    fn alert(&mut self, message: &Message, now: Stamp, emit: &mut dyn FnMut(ListenEvent<'_>)) {
        let (subject, raw) = (message.subject.as_str(), &message.payload[..]);
        let event = match read::<Event>(raw) {
            Ok(event) => event,
            Err(detail) => return emit(ListenEvent::Unreadable { subject, detail }),
        };
        match self.incidents.event(&event, now.since(self.started)) {
            Novelty::News { .. } if self.is_wanted(event.state) => {
                self.alerts_reported += 1;
                emit(ListenEvent::Alert { subject, event, raw });
            }
            Novelty::News { .. } | Novelty::Duplicate => {}
            Novelty::Invalid => {
                emit(ListenEvent::Unreadable {
                    subject,
                    detail: format!("{} is not a valid seq", event.seq),
                });
            }
        }
    }

    /// Returns the deadline for the next heartbeat, after which heartbeats are reported as missing.
    fn quiet_at(&self) -> Option<Stamp> {
        let at = self.incidents.quiet_at().filter(|_| !self.heartbeats_denied)?;
        Some(self.started.plus(at))
    }

    fn quiet(&mut self, now: Stamp, emit: &mut dyn FnMut(ListenEvent<'_>)) {
        for Quiet { system, since, duration } in self.incidents.quiet(now.since(self.started)) {
            emit(ListenEvent::Quiet { system, since: since.map(|since| self.started.plus(since)), duration });
        }
    }

    /// Handles a heartbeat, and reports any change in who is publishing. Returns the incidents whose events
    /// we missed, for the caller to report.
    fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Stamp,
        emit: &mut dyn FnMut(ListenEvent<'_>),
    ) -> Vec<ActiveAlert> {
        self.heartbeats_denied = false;
        if !std::mem::replace(&mut self.reported_first, true) {
            emit(ListenEvent::First(heartbeat));
        }
        let learned = self.incidents.heartbeat(heartbeat, now.since(self.started));
        if learned.back {
            let (system, formerly) = (heartbeat.system.as_deref(), learned.formerly.as_deref());
            emit(ListenEvent::BackAgain { system, formerly });
        }
        if learned.too_many {
            emit(ListenEvent::TooManySystems);
        }
        if let Some(other_sender) = &learned.other_sender {
            emit(ListenEvent::OtherSender(other_sender));
        }
        let mut wanted = Vec::new();
        for Missed { incident, .. } in learned.missed {
            if self.is_wanted(incident.state) && !self.is_enough() {
                self.alerts_reported += 1;
                wanted.push(incident);
            }
        }
        wanted
    }

    /// Reports the latest event of a missed incident from the watcher's history. Returns false if it isn't
    /// there.
    fn report_from_history(
        &mut self,
        incident: &ActiveAlert,
        records: &[IncidentRecord],
        prefix: &str,
        now: Stamp,
        emit: &mut dyn FnMut(ListenEvent<'_>),
    ) -> bool {
        let record = records.iter().find(|record| record.incident == incident.incident);
        let Some((_, raw)) = record.and_then(|record| record.events.last_key_value()) else { return false };
        let raw = raw.get().as_bytes();
        let is_it = |event: &Event| event.state == incident.state && event.seq >= incident.seq;
        let Some(event) = read::<Event>(raw).ok().filter(|event| is_it(event)) else { return false };
        // Record the event, so that it is recognized as a duplicate if it is published again.
        self.incidents.event(&event, now.since(self.started));
        emit(ListenEvent::Alert { subject: &event.subject(prefix, &incident.name), event, raw });
        true
    }
}

pub(in crate::shell) async fn subscribe(
    client: &async_nats::Client,
    subject: &str,
) -> Result<Subscriber, Failure> {
    client.subscribe(subject.to_owned()).await.map_err(|error| {
        Failure::new(
            FailureKind::Config,
            format!("cannot subscribe to {subject}: {error}"),
            "choose another --prefix such as ops.metawatch, without wildcards or spaces",
        )
    })
}

/// Waits until `at`; forever if that is `None`.
pub(in crate::shell) async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Handles a denied subscription. It is an error for alerts, but only a warning for heartbeats, which are
/// optional.
pub(in crate::shell) fn handle_denied_subscription(
    event: &LinkEvent,
    alerts: &str,
    heartbeats: &str,
    heartbeats_denied: &mut bool,
) -> Result<(), Failure> {
    let LinkEvent::PermissionDenied { operation: Operation::Subscribe, subject } = event else {
        return Ok(());
    };
    let hint = format!("add {subject:?} to the user's permissions {{ subscribe: {{ allow: [ … ] }} }}");
    if subject == alerts {
        let message = format!("this user has no permission to subscribe to {subject}");
        return Err(Failure::new(FailureKind::Permission, message, hint));
    }
    if subject == heartbeats && !std::mem::replace(heartbeats_denied, true) {
        tracing::warn!(
            subject,
            hint,
            "no permission for heartbeats, so a stopped watcher cannot be reported"
        );
    }
    Ok(())
}

pub(in crate::shell) fn read<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<Box<T>, String> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {PAYLOAD_BYTES_MAX}", payload.len()));
    }
    serde_json::from_slice(payload).map_err(|error| printable(&error.to_string()).into_owned())
}

#[cfg(test)]
mod tests;
