//! Drives the outbox: decides what to publish when and over which connection, and evaluates the results. Core
//! NATS has no acknowledgements, so delivery is *confirmed* by the reply to a later request on the same
//! connection: either the next poll or a dedicated confirmation request.

use std::time::Duration;

use super::effect::{AlertLink, DeliveryReport, Effect, LinkNews, Order, Published, Stored};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::message::Heartbeat;
use crate::publish::event::{Fit, Outgoing, fit_heartbeat, fit_to, header_bytes};
use crate::publish::outbox::{Dispatched, Outbox};

/// The maximum number of events that may wait for delivery.
const OUTBOX_MAX: usize = 10_000;
/// The maximum number of events that may be published but not confirmed. Further ones wait.
const IN_FLIGHT_MAX: usize = 1_000;
/// The maximum number of events that may be waiting for a JetStream acknowledgement.
const STORING_MAX: usize = 256;
/// How many of the `STORING_MAX` events in flight may be retries.
const STORING_RETRIES_MAX: usize = 64;
/// The retry delay after an event's first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The maximum retry delay for an event.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long to wait before publishing again after a permissions violation.
const DENIED_RETRY_AFTER: Duration = Duration::from_mins(1);
/// How long a watcher prefers to leave the active role to others after it was denied permission to publish
/// alerts. The time is limited because the permission can be granted without a reconnect, which we notice
/// only by publishing again.
const DENIAL_EXPIRES_AFTER: Duration = Duration::from_mins(10);
/// How long the clients of a stopping server may need to fail over: they try a server at once, and retry
/// after 2 s. The alert about the stop is published just as they disconnect, and core NATS keeps no messages
/// for absent subscribers. Events from this period are therefore published again afterwards.
const CLIENT_RECONNECT_TIME: Duration = Duration::from_secs(3);
/// The approximate size in bytes of the shortest possible event, with its headers.
const PAYLOAD_MIN: usize = 1_024;

/// When an event counts as delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// An event is delivered once a server has received it. Only connected subscribers get it.
    #[default]
    Core,
    /// An event is delivered once a stream has acknowledged it.
    JetStream,
}

/// Whether the server lets us publish alerts or heartbeats. Each of the two is tracked separately.
#[derive(Clone, Copy, Debug, Default)]
struct PublishPermission {
    /// When publishing was last denied. A successful publish or a reconnect clears this.
    denied_at: Option<Stamp>,
    /// Publishing was denied and has not succeeded since, so events are tried one at a time.
    is_probing: bool,
}

impl PublishPermission {
    fn may_publish(&self, now: Stamp) -> bool {
        self.denied_at.is_none_or(|denied_at| now.since(denied_at) >= DENIED_RETRY_AFTER)
    }

    /// Clears the denial after a successful publish, so that the next denial is logged again.
    fn succeeded(&mut self) {
        *self = Self::default();
    }
}

/// The outbox, and the state of the connection that its events go over.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutboxSender {
    /// The events that wait for delivery.
    pub(crate) outbox: Outbox,
    mode: Mode,
    /// Whether alerts are published on the polling connection. If so, a reply to the next poll confirms their
    /// delivery.
    shared: bool,
    prefix: String,
    pub(super) connection: AlertLink,
    /// Whether we are waiting for the server to confirm that it received a batch of events. Used only if
    /// alerts have their own connection.
    busy: bool,
    alerts: PublishPermission,
    heartbeats: PublishPermission,
    /// Whether the missing permission for the critical subjects has been logged.
    warned_critical: bool,
    /// When to resume publishing, after the NATS client did not accept events or their delivery could not be
    /// confirmed.
    paused: Option<Stamp>,
    stopped: Option<Stamp>,
    /// The last JetStream failure that was logged, kept to avoid logging it repeatedly.
    logged: Option<String>,
    warned_small: bool,
    /// How many events were shortened to the size that the server accepts.
    pub(super) shortened: u64,
}

impl OutboxSender {
    /// Creates a sender with an empty outbox. `shared`: alerts go over the polling connection.
    pub(crate) fn new(mode: Mode, shared: bool, prefix: &str) -> Self {
        Self { outbox: Outbox::new(OUTBOX_MAX), mode, shared, prefix: prefix.to_owned(), ..Self::default() }
    }

    /// Adds a new event. If a server has just stopped, the event is published twice, because that server's
    /// clients may be reconnecting. JetStream mode needs no repeat, since the stream keeps the event.
    pub(crate) fn enqueue(&mut self, outgoing: Outgoing, now: Stamp) {
        let clients_reconnecting =
            self.stopped.is_some_and(|at| now.since(at) <= CLIENT_RECONNECT_TIME) && self.mode == Mode::Core;
        self.outbox.enqueue(outgoing, clients_reconnecting.then(|| now.plus(CLIENT_RECONNECT_TIME)));
    }

    /// Records that a server has announced its shutdown, so that the next events are published twice for its
    /// reconnecting clients.
    pub(crate) fn server_stopped(&mut self, at: Stamp) {
        self.stopped = self.stopped.max(Some(at));
    }

    /// Whether no request to confirm a delivery, and no JetStream publish, is still waiting for its reply.
    pub(crate) fn is_settled(&self) -> bool {
        match self.mode {
            Mode::JetStream => self.outbox.in_flight() == 0,
            Mode::Core => !self.busy,
        }
    }

    /// Handles the result of a delivery attempt, or a change to the connection that alerts are published on.
    pub(crate) fn receive(&mut self, report: DeliveryReport, now: Stamp, lines: &mut Vec<Line>) {
        match report {
            DeliveryReport::Link(connection) => self.connection(connection, lines),
            DeliveryReport::Published(published) => self.published(published, now),
            DeliveryReport::Confirmed { generation, passed } => self.confirmed(generation, passed, now),
            DeliveryReport::Stored { place, generation, outcome } => {
                self.stored(place, generation, outcome, now, lines);
            }
            DeliveryReport::Refused { subject } => self.handle_denial(&subject, now, lines),
        }
    }

    fn connection(&mut self, connection: AlertLink, lines: &mut Vec<Line>) {
        if connection.generation != self.connection.generation {
            self.outbox.reconnected(connection.generation);
            self.busy = false;
            self.paused = None;
            (self.alerts.denied_at, self.heartbeats.denied_at) = (None, None);
        }
        if connection.up
            && connection.max_payload < PAYLOAD_MIN
            && !std::mem::replace(&mut self.warned_small, true)
        {
            let text = format!(
                "the server's max_payload is only {} bytes, so alert events and heartbeats are shortened, \
                 and dropped if they still do not fit",
                connection.max_payload
            );
            let hint =
                format!("raise max_payload on the servers that receive alerts to at least {PAYLOAD_MIN}");
            lines.push(Line::error(text).hint(hint));
        }
        self.connection = connection;
    }

    /// Handles a permissions error on the polling connection, if alerts are published on it.
    pub(crate) fn receive_link_news(&mut self, news: &LinkNews, now: Stamp, lines: &mut Vec<Line>) {
        if let LinkNews::Refused { subject, publish: true } = news
            && self.shared
        {
            self.handle_denial(subject, now, lines);
        }
    }

    /// Uses a finished poll to confirm the events that were published on the same connection before `opened`.
    /// A server handles a connection's messages in order, so any reply to the poll proves that our server
    /// received those events.
    pub(crate) fn epoch_ended(&mut self, answered: bool, generation: u64, opened: Stamp) {
        if self.shared && self.mode == Mode::Core && answered {
            self.confirm(generation, opened);
        }
    }

    fn confirm(&mut self, generation: u64, before: Stamp) {
        if self.outbox.confirm(generation, before) > 0 {
            self.alerts.succeeded();
        }
    }

    /// Records which events of a batch the NATS client accepted for sending, and requeues or drops the
    /// others.
    fn published(&mut self, published: Published, now: Stamp) {
        let Published { generation, accepted, not_accepted, impossible } = published;
        for (place, at) in accepted {
            self.outbox.accepted(place, generation, at);
        }
        for (place, why) in impossible {
            self.outbox.give_up(place, why);
        }
        if !not_accepted.is_empty() {
            self.paused = Some(now.plus(PAUSE_MIN));
        }
        for place in not_accepted {
            self.outbox.not_accepted(place, generation);
        }
    }

    /// Handles the result of the request that follows each batch of events. A reply to it proves that the
    /// server received the batch.
    fn confirmed(&mut self, generation: u64, passed: bool, now: Stamp) {
        if generation != self.connection.generation {
            return;
        }
        self.busy = false;
        if passed {
            self.confirm(generation, now);
        } else {
            self.paused = Some(now.plus(PAUSE_MIN));
        }
    }

    /// Records the result of storing an event in a stream.
    fn stored(&mut self, place: u64, generation: u64, outcome: Stored, now: Stamp, lines: &mut Vec<Line>) {
        if !self.outbox.is_in_flight(place, generation) {
            return;
        }
        match outcome {
            Stored::Done => {
                if self.outbox.failures(place) > 0 && self.logged.take().is_some() {
                    lines.push(Line::warn("alert events are being stored again"));
                }
                self.outbox.arrived(place, generation);
                self.alerts.succeeded();
            }
            // Requeue the event without counting a failure or blaming the stream: the connection is down, or
            // we have no permission to publish.
            Stored::NotYet { .. } if !self.connection.up || !self.alerts.may_publish(now) => {
                self.outbox.not_accepted(place, generation);
            }
            Stored::NotYet { reason, hint, refused } => {
                let doublings = self.outbox.failures(place).min(10);
                let pause = (PAUSE_MIN * 2_u32.pow(doublings)).min(PAUSE_MAX);
                self.outbox.park(place, now.plus(pause), refused);
                if self.logged.as_deref() != Some(reason.as_str()) {
                    let text = format!("cannot store alert events (will retry): {reason}");
                    lines.push(Line::error(text).hint(hint));
                    self.logged = Some(reason);
                }
            }
            Stored::Never(why) => self.outbox.give_up(place, why),
        }
    }

    /// Handles a permissions violation for publishing on `subject`. Rejected events are retried later.
    fn handle_denial(&mut self, subject: &str, now: Stamp, lines: &mut Vec<Line>) {
        let Some(rest) = subject.strip_prefix(&self.prefix).and_then(|rest| rest.strip_prefix('.')) else {
            return;
        };
        let (permission, what) = if rest.starts_with("alert.") {
            self.outbox.requeue_in_flight();
            self.busy = false;
            (&mut self.alerts, "Retrying every minute, unless another watcher can send the alerts")
        } else if rest.starts_with("critical.") {
            // Only the copy on the `critical` subject is lost. The event is still published on its `alert`
            // subject.
            if !std::mem::replace(&mut self.warned_critical, true) {
                let text = format!(
                    "this user has no permission to publish to {subject}, so its \
                 subscribers receive nothing"
                );
                let hint = format!("add \"{}.>\" to the user's publish permissions", self.prefix);
                lines.push(Line::warn(text).hint(hint));
            }
            return;
        } else if rest == "heartbeat" {
            (&mut self.heartbeats, "Subscribers cannot tell whether this watcher is running")
        } else {
            return;
        };
        permission.denied_at = Some(now);
        if !std::mem::replace(&mut permission.is_probing, true) {
            let hint = format!(
                "add \"{}.>\" to the user's permissions {{ publish: {{ allow: [ … ] }} }}, or choose another \
                 --prefix",
                self.prefix
            );
            lines.push(
                Line::error(format!("this user has no permission to publish to {subject}. {what}"))
                    .hint(hint),
            );
        }
    }

    /// Publishes whatever may be published now.
    pub(crate) fn advance(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        self.outbox.wake(now);
        self.paused.take_if(|until| now.has_reached(*until));
        if !self.connection.up || self.paused.is_some() || !self.alerts.may_publish(now) {
            return;
        }
        let generation = self.connection.generation;
        let at_once = if self.alerts.is_probing { 1 } else { IN_FLIGHT_MAX };
        match self.mode {
            Mode::JetStream => {
                let room = at_once.min(STORING_MAX).saturating_sub(self.outbox.in_flight());
                let again = STORING_RETRIES_MAX.saturating_sub(self.outbox.in_flight_again());
                let batch = self.outbox.dispatch_to_stream(room, again, generation);
                for event in self.fitted(batch) {
                    effects.push(Effect::Deliver(Order::Store { event: Box::new(event), generation }));
                }
            }
            Mode::Core if self.shared => {
                let room = at_once.saturating_sub(self.outbox.in_flight());
                let batch = self.outbox.dispatch(room, generation, false);
                self.publish(batch, false, effects);
            }
            Mode::Core if self.busy => {}
            // Events were published, but the request that confirms their delivery got no reply. Repeat only
            // that request, not the events.
            Mode::Core if self.outbox.in_flight() > 0 => {
                self.busy = true;
                effects.push(Effect::Deliver(Order::Confirm { generation }));
            }
            Mode::Core => {
                // Send only one event per incident at a time, to keep each incident in order. After a
                // reconnect, the client flushes its buffered messages ahead of the events that we resend.
                let batch = self.outbox.dispatch(at_once, generation, true);
                self.busy = self.publish(batch, true, effects);
            }
        }
    }

    fn publish(&mut self, batch: Vec<Dispatched>, confirm: bool, effects: &mut Vec<Effect>) -> bool {
        let batch = self.fitted(batch);
        let any = !batch.is_empty();
        if any {
            let generation = self.connection.generation;
            effects.push(Effect::Deliver(Order::Publish { batch, generation, confirm }));
        }
        any
    }

    /// Shortens the events to the size that the server accepts, and drops those that can never fit.
    fn fitted(&mut self, mut batch: Vec<Dispatched>) -> Vec<Dispatched> {
        let limit = self.connection.max_payload;
        batch.retain_mut(|event| match fit_to(&mut event.outgoing, limit) {
            Fit::Whole => true,
            Fit::Shortened => {
                self.shortened += 1;
                true
            }
            Fit::TooLarge(bytes) => {
                let why = format!("it has {bytes} bytes, but the server accepts only {limit}");
                self.outbox.give_up(event.place, why);
                false
            }
        });
        batch
    }

    /// Whether the server has recently rejected alerts, and has accepted none since. This stays true for much
    /// longer than the retry delay, because watchers that all lack the publish permission would otherwise
    /// keep passing the active role to each other.
    pub(crate) fn is_refused(&self, now: Stamp) -> bool {
        self.alerts.denied_at.is_some_and(|denied_at| now.since(denied_at) < DENIAL_EXPIRES_AFTER)
    }

    /// Completes a heartbeat with the delivery counts. Returns `None` if it cannot be sent.
    pub(super) fn heartbeat(&self, mut heartbeat: Heartbeat, now: Stamp) -> Option<Effect> {
        if !self.connection.up || !self.heartbeats.may_publish(now) {
            return None;
        }
        heartbeat.undelivered = self.outbox.dropped();
        heartbeat.waiting = self.outbox.waiting() as u64;
        heartbeat.shortened = self.shortened;
        let summary = printable(&heartbeat.summary).into_owned();
        let headers = [("Content-Type", "application/json"), ("Metawatch-Summary", summary.as_str())];
        // Ignore the result. If the heartbeat still doesn't fit, the NATS client rejects it, and we have
        // already logged that `max_payload` is too small.
        fit_heartbeat(&mut heartbeat, header_bytes(headers.into_iter()), self.connection.max_payload);
        Some(Effect::Deliver(Order::Heartbeat(Box::new(heartbeat))))
    }

    /// Logs the events that were dropped.
    pub(crate) fn log_losses(&mut self, lines: &mut Vec<Line>) {
        let dropped = self.outbox.dropped();
        for (id, loss) in self.outbox.take_losses() {
            lines.push(Line::warn(format!("dropped alert event {id} ({dropped} so far): {loss}")));
        }
    }

    /// Returns the next time at which an event is due to be published again, if any.
    pub(crate) fn next_due(&self, now: Stamp) -> Option<Stamp> {
        let due = self.outbox.next_due(now).filter(|_| self.connection.up);
        due.into_iter().chain(self.paused).min_by_key(|at| at.steady_ns())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRING: &str = include_str!("../../../tests/data/events/v1/meta_001-firing-reported.json");

    fn outgoing(incident: usize) -> Outgoing {
        let mut event: crate::message::Event = serde_json::from_str(FIRING).unwrap();
        event.incident = format!("i{incident}");
        event.id = format!("i{incident}.1");
        Outgoing { subject: "metawatch.alert.x".to_owned(), headers: Vec::new(), event }
    }

    /// Advances the sender to `now`. For each event that it then sends to JetStream, returns the position
    /// of that event in the outbox.
    fn stored(sender: &mut OutboxSender, now: Stamp) -> Vec<u64> {
        let mut effects = Vec::new();
        sender.advance(now, &mut effects);
        let place = |effect: &Effect| {
            if let Effect::Deliver(Order::Store { event, .. }) = effect { Some(event.place) } else { None }
        };
        effects.iter().filter_map(place).collect()
    }

    /// After a permissions violation, only one event is retried. The others follow once JetStream has stored
    /// it.
    #[test]
    fn retries_one_event_after_permission_error() {
        let at = |seconds: i64| Stamp::new(seconds * 1_000_000_000, 0);
        let (mut sender, mut lines) = (OutboxSender::new(Mode::JetStream, false, "metawatch"), Vec::new());
        let connection = AlertLink { generation: 1, up: true, max_payload: 1 << 20 };
        sender.receive(DeliveryReport::Link(connection), at(0), &mut lines);
        (0..9).for_each(|incident| sender.enqueue(outgoing(incident), at(0)));
        sender.outbox.release(u64::MAX);
        for (begin, left) in [(0, 9), (100, 8)] {
            assert_eq!(stored(&mut sender, at(begin)).len(), left);
            let refused = DeliveryReport::Refused { subject: "metawatch.alert.x".to_owned() };
            sender.receive(refused, at(begin), &mut lines);
            assert!(stored(&mut sender, at(begin + 59)).is_empty());
            let tried = stored(&mut sender, at(begin + 60));
            assert_eq!(tried.len(), 1);
            assert!(sender.is_refused(at(begin + 60)) && !sender.is_refused(at(begin + 600)));
            let done = DeliveryReport::Stored { place: tried[0], generation: 1, outcome: Stored::Done };
            sender.receive(done, at(begin + 60), &mut lines);
            assert!(!sender.is_refused(at(begin + 60)));
        }
        assert_eq!(lines.len(), 2, "each refusal is told: {lines:?}");
    }
}
