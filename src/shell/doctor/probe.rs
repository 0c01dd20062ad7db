//! Tests the permissions of a connection's user. Every wait has a timeout.
//!
//! Permission to publish alerts is tested with trace-only messages (nats-server 2.11 and later). The servers
//! don't deliver such a message, but send *trace events* that say who would have received it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, Message, StatusCode, Subscriber};
use tokio::time::{Instant, timeout_at};

use crate::base::stamp::Stamp;
use crate::doctor::judge::{Reach, reached};
use crate::doctor::rights::{Right, SHIPPED_INBOX, Trial, Tried, trace_only};
use crate::doctor::user_info::{USER_INFO, UserInfo};
use crate::doctor::{Item, Operation};
use crate::observe::epoch::{Epoch, EpochInput, REPLY_WINDOW};
use crate::observe::view::History;
use crate::observe::wire::version::has_message_tracing;
use crate::publish::event::Outgoing;
use crate::shell::clock::Clock;
use crate::shell::nats::collect::next_message;
use crate::shell::nats::connect::{Link, LinkEvent};
use crate::shell::nats::publish::header_map;

/// The longest wait for a reply.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a permissions violation if the user may not subscribe to its inbox, and therefore
/// can't receive replies.
const INBOX_DENIED_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to collect the trace events that say who would have received a test message. The wait is extended
/// if none of them has named a subscriber by then.
const TRACE_WINDOW: Duration = Duration::from_millis(300);
/// How long to wait for permissions violations after a reply. The server sends them before the reply, but the
/// client may deliver them later, on another channel.
const VIOLATION_WINDOW: Duration = Duration::from_millis(30);
/// The maximum number of replies to collect for one request.
const REPLIES_MAX: usize = 10_000;

/// How many replies to expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedReplies {
    One,
    /// One reply per server. Collection ends once there are as many replies as [`Probe::poll`] received, or
    /// when replies stop arriving.
    All,
}

/// A reply: its payload, and when it arrived.
pub(super) type TimedPayload = (Vec<u8>, Stamp);

/// The result of one request.
#[derive(Debug, Default)]
pub(super) struct Responses {
    pub(super) sent_at: Option<Stamp>,
    pub(super) replies: Vec<TimedPayload>,
    /// The server returned "no responders" (503).
    pub(super) no_responders: bool,
    pub(super) denied: bool,
}

impl Responses {
    fn is_over(&self) -> bool {
        self.no_responders || self.denied || self.replies.len() >= REPLIES_MAX
    }

    /// Interprets the responses as the result of a permission test.
    pub(super) fn tried(&self) -> Tried {
        match self.replies.len() {
            _ if self.denied => Tried::Refused,
            0 if self.no_responders => Tried::NobodyThere,
            0 => Tried::Silence,
            count => Tried::Answered(count),
        }
    }
}

/// A connection whose permissions are being tested.
#[derive(Debug)]
pub(super) struct Probe {
    connection: Link,
    clock: Clock,
    inbox: String,
    /// The subject to which the servers send the trace of a test message. `None` means not determined yet,
    /// and `Some(None)` that this user may not publish to any of the candidate subjects.
    destination: Option<Option<String>>,
    subscription: Option<Subscriber>,
    number: u64,
    denied: BTreeSet<(Operation, String)>,
    responses: BTreeMap<u64, Responses>,
    reports: Vec<Vec<u8>>,
    /// How many servers responded to the poll.
    servers: Option<usize>,
    /// Whether the server has denied the subscription to our reply inbox.
    is_inbox_denied: bool,
    /// Whether the probe fell back to [`SHIPPED_INBOX`], the inbox prefix of our example configurations,
    /// because the configured prefix was denied.
    uses_shipped_inbox: bool,
}

impl Probe {
    pub(super) async fn new(connection: Link, clock: Clock) -> Self {
        let inbox = connection.client.new_inbox();
        let subscription = connection.client.subscribe(format!("{inbox}.*")).await.ok();
        let mut probe = Self {
            connection,
            clock,
            inbox,
            destination: None,
            subscription,
            number: 0,
            denied: BTreeSet::new(),
            responses: BTreeMap::new(),
            reports: Vec::new(),
            servers: None,
            is_inbox_denied: false,
            uses_shipped_inbox: false,
        };
        probe.barrier().await;
        if probe.is_inbox_denied {
            probe.inbox = format!("{SHIPPED_INBOX}.{}", probe.inbox.rsplit('.').next().unwrap_or_default());
            probe.subscription = probe.connection.client.subscribe(format!("{}.*", probe.inbox)).await.ok();
            probe.is_inbox_denied = false;
            probe.uses_shipped_inbox = probe.barrier().await && !probe.is_inbox_denied;
        }
        probe
    }

    pub(super) fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Converts the result of a permission test into a finding in `doctor`'s output.
    pub(super) fn judge(&self, permission: &Right, tried: &Tried) -> Item {
        if self.uses_shipped_inbox && permission.is_inbox() {
            permission.forgotten_flag()
        } else {
            permission.judge(tried)
        }
    }

    /// Requests `JSZ` from all servers, with the same timeout as the first poll of any other command.
    /// `statsz` is the connected server's `STATSZ` reply, which contains the number of servers.
    pub(super) async fn poll(&mut self, statsz: Option<&Responses>) -> Responses {
        let (opened, number) = (self.clock.now(), self.send(super::PING_JSZ, "", &[]).await);
        let plan = History::default().plan(number, opened, self.timeout()).for_one_shot();
        let (mut epoch, mut handled) = (Epoch::open(plan, opened), 0);
        for (payload, _) in statsz.iter().flat_map(|responses| &responses.replies) {
            epoch.receive(opened, EpochInput::Statsz { epoch: number, payload });
        }
        loop {
            let responses = self.responses.entry(number).or_default();
            responses.denied |= self.denied.contains(&(Operation::Publish, super::PING_JSZ.to_owned()));
            for (payload, at) in &responses.replies[handled..] {
                epoch.receive(*at, EpochInput::Jsz { epoch: number, payload });
            }
            handled = responses.replies.len();
            let until = self.clock.instant(epoch.wake_at());
            if responses.is_over() || !self.receive(until).await {
                break;
            }
        }
        self.servers = (handled > 0).then_some(handled);
        self.responses.remove(&number).unwrap_or_default()
    }

    /// Sends a request and waits for the replies.
    pub(super) async fn request(
        &mut self,
        subject: &str,
        payload: &str,
        expected_replies: ExpectedReplies,
    ) -> Responses {
        let number = self.send(subject, payload, &[]).await;
        let until = self.until(self.timeout());
        let mut quiet_at = until;
        let expected = match expected_replies {
            ExpectedReplies::One => 1,
            ExpectedReplies::All => self.servers.unwrap_or(REPLIES_MAX),
        };
        loop {
            let denied = self.denied.contains(&(Operation::Publish, subject.to_owned()));
            let responses = self.responses.entry(number).or_default();
            responses.denied |= denied;
            let before = responses.replies.len();
            if responses.is_over() || before >= expected || !self.receive(quiet_at).await {
                break;
            }
            if self.responses.entry(number).or_default().replies.len() > before {
                quiet_at = self.until(REPLY_WINDOW).min(until);
            }
        }
        self.responses.remove(&number).unwrap_or_default()
    }

    /// Tests the permissions to subscribe, and returns all subjects for which the server has denied a
    /// subscription.
    pub(super) async fn try_subscriptions(&mut self, rights: &[Right]) -> BTreeSet<String> {
        let mut subscribers = Vec::new();
        for permission in rights.iter().filter(|permission| permission.trial == Trial::Subscribe) {
            subscribers.push(self.connection.client.subscribe(permission.tried.clone()).await);
        }
        self.barrier().await;
        let denied = self.denied.iter().filter(|(operation, _)| *operation == Operation::Subscribe);
        denied.map(|(_, subject)| subject.clone()).collect()
    }

    /// Publishes an event, and waits until the server has accepted it.
    pub(super) async fn publish(&mut self, outgoing: &Outgoing) -> Result<(), String> {
        let payload = serde_json::to_vec(&outgoing.event).map_err(|error| error.to_string())?;
        let (subject, headers) = (outgoing.subject.clone(), header_map(outgoing.header_pairs()));
        let sent =
            self.connection.client.publish_with_headers(subject.clone(), headers, payload.into()).await;
        sent.map_err(|error| error.to_string())?;
        let reacted = self.barrier().await;
        if self.denied.contains(&(Operation::Publish, subject)) {
            return Err("this user has no permission to publish to it".to_owned());
        }
        reacted.then_some(()).ok_or_else(|| "the server did not confirm the message".to_owned())
    }

    /// Publishes a trace-only message, which no server delivers. Returns whether that is permitted, and who
    /// would have received the message.
    pub(super) async fn publish_trace_only(
        &mut self,
        subject: &str,
        prefix: &str,
        info: Option<&UserInfo>,
    ) -> (Tried, Reach) {
        let by_permissions = |why| match info {
            Some(info) if info.may(Operation::Publish, subject) => Tried::Granted,
            Some(_) => Tried::Refused,
            None => Tried::Skipped(why),
        };
        if !has_message_tracing(&self.connection.client.server_info().version) {
            let why = "not tested, because servers before 2.11 would deliver the test message";
            return (by_permissions(why), Reach::TooOld);
        }
        let candidates = match &self.destination {
            Some(known) => known.iter().cloned().collect(),
            None => self.destinations(prefix, info),
        };
        for destination in candidates {
            self.reports.clear();
            let number = self.send(subject, "", &trace_only(&destination)).await;
            let reacted = self.barrier().await;
            let denied = |subject: &str| (Operation::Publish, subject.to_owned());
            if self.denied.contains(&denied(&destination)) {
                continue;
            }
            let reports_to_us = destination.starts_with(&self.inbox);
            self.destination = Some(Some(destination));
            let responses = self.responses.remove(&number).unwrap_or_default();
            if self.denied.contains(&denied(subject)) {
                let why = "not tested, because this user cannot publish alerts";
                return (Tried::Refused, Reach::Unknown(why));
            }
            if responses.no_responders {
                return (Tried::Granted, Reach::Nobody);
            }
            // We normally infer a subscriber from not getting "no responders". That inference is invalid if
            // this user can't receive responses at all.
            if self.is_inbox_denied || !reacted {
                return (Tried::Granted, Reach::Unknown("unknown, because this user receives no responses"));
            }
            return (Tried::Granted, self.reach(reports_to_us).await);
        }
        self.destination = Some(None);
        let why = "not tested, because this user cannot publish to any test subject";
        (by_permissions(why), Reach::Unknown(why))
    }

    /// Returns the candidate subjects for trace events, best first: our own inbox, and then subjects on which
    /// the events are harmless. The last ones are request subjects, because a server ignores a request
    /// without a reply subject (nats-server 2.11 to 2.15, `server/events.go`).
    ///
    /// Subjects that are known to be denied are skipped, because the server logs each violation.
    fn destinations(&self, prefix: &str, info: Option<&UserInfo>) -> Vec<String> {
        let own = format!("{prefix}.doctor.{}", self.inbox.rsplit('.').next().unwrap_or_default());
        let mut all = vec![format!("{}.trace", self.inbox), own];
        all.extend(info.map(|_| USER_INFO.to_owned()));
        all.push(super::PING_JSZ.to_owned());
        all.retain(|subject| info.is_none_or(|info| info.may(Operation::Publish, subject)));
        all
    }

    /// Returns the subscribers that the last trace-only message would have reached. Their names are known
    /// only if the trace events go to our inbox (`reports_to_us`).
    async fn reach(&mut self, reports_to_us: bool) -> Reach {
        if !reports_to_us {
            return Reach::Somebody(BTreeSet::new());
        }
        let (near, far) = (self.until(TRACE_WINDOW), self.until(REPLY_WINDOW));
        while self.receive(near).await {}
        if self.reports.iter().flat_map(|report| reached(report)).next().is_none() {
            while self.receive(far).await {}
        }
        let reports = std::mem::take(&mut self.reports);
        let who: BTreeSet<String> = reports.iter().flat_map(|report| reached(report)).collect();
        // Trace events that name no subscriber mean that there is none. Not getting "no responders" isn't
        // enough, because a server may forward a message to a gateway that has no subscriber.
        if who.is_empty() && !reports.is_empty() { Reach::Nobody } else { Reach::Somebody(who) }
    }

    async fn send(&mut self, subject: &str, payload: &str, headers: &[(&'static str, String)]) -> u64 {
        self.number += 1;
        let reply = format!("{}.{}", self.inbox, self.number);
        let sent_at = Some(self.clock.now());
        self.responses.insert(self.number, Responses { sent_at, ..Responses::default() });
        let (subject, payload) = (subject.to_owned(), payload.to_owned().into());
        let headers = header_map(headers.iter().map(|(name, value)| (*name, value.as_str())));
        let sent = self.client().publish_with_reply_and_headers(subject, reply, headers, payload).await;
        if let Err(error) = sent {
            tracing::debug!(%error, "a request could not be sent");
        }
        self.number
    }

    /// Waits until the server has processed everything sent so far, and returns whether that was confirmed.
    /// The server handles a connection's messages in order, so any response to one more request is proof: a
    /// reply, "no responders" or a permissions violation.
    ///
    /// The server logs each violation, so the request is normally one that a correctly configured user may
    /// send. If the user can't send it or can't receive replies, a violation is the only possible response. A
    /// violation names only the subject, so each request then uses a unique subject.
    async fn barrier(&mut self) -> bool {
        let mut key = (Operation::Publish, USER_INFO.to_owned());
        let needs_violation = self.is_inbox_denied || self.denied.contains(&key);
        if needs_violation {
            key.1 = format!("{USER_INFO}.doctor.{}", self.number + 1);
        }
        let number = self.send(&key.1, "", &[]).await;
        let until = self.until(self.timeout());
        let has_response = |responses: &Responses| responses.is_over() || !responses.replies.is_empty();
        while !self.denied.contains(&key) && !self.responses.get(&number).is_some_and(has_response) {
            // Stop waiting for a reply once the inbox subscription has been denied. The server sends that
            // denial before it handles this request.
            let cannot_get_reply = self.is_inbox_denied && !needs_violation;
            if cannot_get_reply || !self.receive(until).await {
                break;
            }
        }
        let until = self.until(VIOLATION_WINDOW);
        while self.receive(until).await {}
        self.responses.remove(&number).as_ref().is_some_and(has_response) || self.denied.contains(&key)
    }

    /// Handles the next message or connection event. Returns false if nothing arrives before `until`.
    async fn receive(&mut self, until: Instant) -> bool {
        let next = async {
            tokio::select! {
                biased;
                Some(event) = self.connection.events.recv() => self.handle_event(event),
                message = next_message(&mut self.subscription) => self.handle_message(&message),
            }
        };
        timeout_at(until, next).await.is_ok()
    }

    fn handle_event(&mut self, event: LinkEvent) {
        let LinkEvent::PermissionDenied { operation, subject } = event else { return };
        self.is_inbox_denied |= operation == Operation::Subscribe && subject.starts_with(&self.inbox);
        self.denied.insert((operation, subject));
    }

    fn handle_message(&mut self, message: &Message) {
        let Some(token) = message.subject.rsplit('.').next() else { return };
        if token == "trace" {
            self.reports.push(message.payload.to_vec());
            return;
        }
        let now = self.clock.now();
        let Some(responses) = token.parse().ok().and_then(|number: u64| self.responses.get_mut(&number))
        else {
            return;
        };
        match message.status {
            Some(StatusCode::NO_RESPONDERS) => responses.no_responders = true,
            Some(_) => {}
            None => responses.replies.push((message.payload.to_vec(), now)),
        }
    }

    fn timeout(&self) -> Duration {
        if self.is_inbox_denied { INBOX_DENIED_TIMEOUT } else { TIMEOUT }
    }

    fn until(&self, duration: Duration) -> Instant {
        self.clock.instant(self.clock.now().plus(duration))
    }
}
