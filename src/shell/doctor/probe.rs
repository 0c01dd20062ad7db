//! Tries what the user of a connection may do, and reports the results. Every wait has a time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, Message, StatusCode, Subscriber};
use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};

use crate::base::stamp::Stamp;
use crate::observe::epoch::{Epoch, EpochInput, REPLY_WINDOW};
use crate::observe::view::History;
use crate::publish::event::Outgoing;
use crate::shell::clock::Clock;
use crate::shell::nats::connect::{Link, LinkEvent};
use crate::shell::nats::publish::header_map;
use crate::tools::doctor::judge::{Reach, reached};
use crate::tools::doctor::rights::{Right, SHIPPED_INBOX, Tried, knows_traces, trace_only};
use crate::tools::doctor::user_info::{USER_INFO, UserInfo};
use crate::tools::doctor::{Item, Operation};

/// The longest wait for a reply.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a refusal if no reply can arrive.
const DEAF_TIMEOUT: Duration = Duration::from_millis(500);
/// How long reports on an undelivered message are collected, if they name a subscriber by then.
const QUIET: Duration = Duration::from_millis(300);
/// How long to wait for refusals after a reply. They were sent before it, but may arrive later over another
/// channel.
const AFTERWARDS: Duration = Duration::from_millis(30);
/// The most replies to one request.
const ANSWERS_MAX: usize = 10_000;

/// How many replies to expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedReplies {
    One,
    /// From all servers: until as many have arrived as for [`Probe::poll`], or no more arrive.
    All,
}

/// A reply: its payload, and when it arrived.
pub(super) type TimedPayload = (Vec<u8>, Stamp);

/// The result of one request.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) asked: Option<Stamp>,
    pub(super) came: Vec<TimedPayload>,
    /// Nobody listens to the request (503).
    pub(super) nobody: bool,
    pub(super) refused: bool,
}

impl Answers {
    fn is_over(&self) -> bool {
        self.nobody || self.refused || self.came.len() >= ANSWERS_MAX
    }

    /// Returns the result of the trial.
    pub(super) fn tried(&self) -> Tried {
        match self.came.len() {
            _ if self.refused => Tried::Refused,
            0 if self.nobody => Tried::NobodyThere,
            0 => Tried::Silence,
            count => Tried::Answered(count),
        }
    }
}

/// A connection whose permissions are tried.
#[derive(Debug)]
pub(super) struct Probe {
    link: Link,
    clock: Clock,
    inbox: String,
    /// Where reports on undelivered messages go. `None`: not determined yet. `Some(None)`: there is no such
    /// place.
    destination: Option<Option<String>>,
    answers: Option<Subscriber>,
    number: u64,
    refused: BTreeSet<(Operation, String)>,
    heard: BTreeMap<u64, Answers>,
    reports: Vec<Vec<u8>>,
    /// How many servers have answered the poll.
    servers: Option<usize>,
    /// Whether this user may not subscribe to replies.
    is_deaf: bool,
    /// Whether replies arrive under the shipped inbox prefix, because the configured one was refused.
    uses_shipped_inbox: bool,
}

impl Probe {
    pub(super) async fn new(link: Link, clock: Clock) -> Self {
        let inbox = link.client.new_inbox();
        let answers = link.client.subscribe(format!("{inbox}.*")).await.ok();
        let (heard, refused) = (BTreeMap::new(), BTreeSet::new());
        let mut probe = Self {
            link,
            clock,
            inbox,
            destination: None,
            answers,
            number: 0,
            refused,
            heard,
            reports: Vec::new(),
            servers: None,
            is_deaf: false,
            uses_shipped_inbox: false,
        };
        probe.barrier().await;
        if probe.is_deaf {
            probe.inbox = format!("{SHIPPED_INBOX}.{}", probe.inbox.rsplit('.').next().unwrap_or_default());
            probe.answers = probe.link.client.subscribe(format!("{}.*", probe.inbox)).await.ok();
            probe.is_deaf = false;
            probe.uses_shipped_inbox = probe.barrier().await && !probe.is_deaf;
        }
        probe
    }

    pub(super) fn client(&self) -> &Client {
        &self.link.client
    }

    /// Returns the result of a trial as an item.
    pub(super) fn judge(&self, right: &Right, tried: &Tried) -> Item {
        if self.uses_shipped_inbox && right.is_inbox() { right.forgotten_flag() } else { right.judge(tried) }
    }

    /// Asks all servers for `JSZ`, and waits as long as the first epoch of any other command. `statsz` is the reply
    /// of the connected server, which counts the servers.
    pub(super) async fn poll(&mut self, statsz: Option<&Answers>) -> Answers {
        let (opened, number) = (self.clock.now(), self.send(super::PING_JSZ, "", &[]).await);
        let plan = History::default().plan(number, opened, self.timeout()).for_one_answer();
        let (mut epoch, mut taken) = (Epoch::open(plan, opened), 0);
        for (payload, _) in statsz.iter().flat_map(|answers| &answers.came) {
            epoch.receive(opened, EpochInput::Statsz { epoch: number, payload });
        }
        loop {
            let heard = self.heard.entry(number).or_default();
            heard.refused |= self.refused.contains(&(Operation::Publish, super::PING_JSZ.to_owned()));
            for (payload, at) in &heard.came[taken..] {
                epoch.receive(*at, EpochInput::Jsz { epoch: number, payload });
            }
            taken = heard.came.len();
            let until = self.clock.instant(epoch.wake_at());
            if heard.is_over() || !self.receive(until).await {
                break;
            }
        }
        self.servers = (taken > 0).then_some(taken);
        self.heard.remove(&number).unwrap_or_default()
    }

    /// Sends a request and waits for the replies.
    pub(super) async fn ask(
        &mut self,
        subject: &str,
        payload: &str,
        expected_replies: ExpectedReplies,
    ) -> Answers {
        let number = self.send(subject, payload, &[]).await;
        let until = self.until(self.timeout());
        let mut quiet_at = until;
        let expected = match expected_replies {
            ExpectedReplies::One => 1,
            ExpectedReplies::All => self.servers.unwrap_or(ANSWERS_MAX),
        };
        loop {
            let refused = self.refused.contains(&(Operation::Publish, subject.to_owned()));
            let heard = self.heard.entry(number).or_default();
            heard.refused |= refused;
            if heard.is_over() || heard.came.len() >= expected {
                break;
            }
            let before = heard.came.len();
            if !self.receive(quiet_at).await {
                break;
            }
            let heard = self.heard.entry(number).or_default();
            if heard.came.len() > before {
                quiet_at = self.until(REPLY_WINDOW).min(until);
            }
        }
        self.heard.remove(&number).unwrap_or_default()
    }

    /// Subscribes to each of these subjects. Returns those that the server refused.
    pub(super) async fn subscribe(&mut self, subjects: impl Iterator<Item = String>) -> BTreeSet<String> {
        let mut subscribers = Vec::new();
        for subject in subjects {
            subscribers.push(self.link.client.subscribe(subject).await);
        }
        self.barrier().await;
        let refused = self.refused.iter().filter(|(operation, _)| *operation == Operation::Subscribe);
        refused.map(|(_, subject)| subject.clone()).collect()
    }

    /// Publishes an event, and waits until the server has taken it.
    pub(super) async fn publish(&mut self, outgoing: &Outgoing) -> Result<(), String> {
        let payload = serde_json::to_vec(&outgoing.document()).map_err(|error| error.to_string())?;
        let (subject, headers) = (outgoing.subject.clone(), header_map(outgoing.sent_headers()));
        let sent = self.link.client.publish_with_headers(subject.clone(), headers, payload.into()).await;
        sent.map_err(|error| error.to_string())?;
        let reacted = self.barrier().await;
        if self.refused.contains(&(Operation::Publish, subject)) {
            return Err("this user has no permission to publish to it".to_owned());
        }
        reacted.then_some(()).ok_or_else(|| "the server did not confirm the message".to_owned())
    }

    /// Tries to publish a message that no server delivers. Returns whether that is allowed, and who would
    /// have received it.
    pub(super) async fn publish_undelivered(
        &mut self,
        subject: &str,
        prefix: &str,
        info: Option<&UserInfo>,
    ) -> (Tried, Reach) {
        let by_permissions = |why| match info {
            Some(info) if info.may(Operation::Publish, subject) => Tried::Granted,
            Some(_) => Tried::Refused,
            None => Tried::NotTried(why),
        };
        if !knows_traces(&self.link.client.server_info().version) {
            return (
                by_permissions("not tested, because servers before 2.11 would deliver the test message"),
                Reach::TooOld,
            );
        }
        let candidates = match &self.destination {
            Some(known) => known.iter().cloned().collect(),
            None => self.destinations(prefix, info),
        };
        for destination in candidates {
            self.reports.clear();
            let number = self.send(subject, "", &trace_only(&destination)).await;
            let reacted = self.barrier().await;
            let refused = |subject: &str| (Operation::Publish, subject.to_owned());
            if self.refused.contains(&refused(&destination)) {
                continue;
            }
            let reports_to_us = destination.starts_with(&self.inbox);
            self.destination = Some(Some(destination));
            let heard = self.heard.remove(&number).unwrap_or_default();
            if self.refused.contains(&refused(subject)) {
                return (
                    Tried::Refused,
                    Reach::Unknown("not tested, because this user cannot publish alerts"),
                );
            }
            if heard.nobody {
                return (Tried::Granted, Reach::Nobody);
            }
            // A missing "no responders" proves a subscriber only if it could have arrived.
            if self.is_deaf || !reacted {
                return (Tried::Granted, Reach::Unknown("unknown, because this user receives no responses"));
            }
            return (Tried::Granted, self.reach(reports_to_us).await);
        }
        self.destination = Some(None);
        let why = "not tested, because this user cannot publish to any test subject";
        (by_permissions(why), Reach::Unknown(why))
    }

    /// Returns where the report on an undelivered message may go, the best place first: to us, or else where
    /// nobody receives it. The last places are subjects of requests: a server ignores a request without a
    /// reply subject (nats-server 2.11 to 2.15, `server/events.go`).
    ///
    /// The server logs a violation for each place that it refuses, so known permissions are respected.
    fn destinations(&self, prefix: &str, info: Option<&UserInfo>) -> Vec<String> {
        let own = format!("{prefix}.doctor.{}", self.inbox.rsplit('.').next().unwrap_or_default());
        let mut all = vec![format!("{}.trace", self.inbox), own];
        all.extend(info.map(|_| USER_INFO.to_owned()));
        all.push(super::PING_JSZ.to_owned());
        all.retain(|subject| info.is_none_or(|info| info.may(Operation::Publish, subject)));
        all
    }

    /// Returns who would have received the message, if the reports of the servers come to us.
    async fn reach(&mut self, reports_to_us: bool) -> Reach {
        if !reports_to_us {
            return Reach::Somebody(BTreeSet::new());
        }
        let (near, far) = (self.until(QUIET), self.until(REPLY_WINDOW));
        while self.receive(near).await {}
        if self.reports.iter().flat_map(|report| reached(report)).next().is_none() {
            while self.receive(far).await {}
        }
        let reports = std::mem::take(&mut self.reports);
        let who: BTreeSet<String> = reports.iter().flat_map(|report| reached(report)).collect();
        // A server may send the message through a gateway without knowing of a subscriber there. So a report
        // that names no subscriber means that there is none.
        if who.is_empty() && !reports.is_empty() { Reach::Nobody } else { Reach::Somebody(who) }
    }

    async fn send(&mut self, subject: &str, payload: &str, headers: &[(&'static str, String)]) -> u64 {
        self.number += 1;
        let reply = format!("{}.{}", self.inbox, self.number);
        let asked = Some(self.clock.now());
        self.heard.insert(self.number, Answers { asked, ..Answers::default() });
        let (client, subject, payload) = (&self.link.client, subject.to_owned(), payload.to_owned().into());
        let sent = if headers.is_empty() {
            client.publish_with_reply(subject, reply, payload).await
        } else {
            let headers = header_map(headers.iter().map(|(name, value)| (*name, value.as_str())));
            client.publish_with_reply_and_headers(subject, reply, headers, payload).await
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "a request could not be sent");
        }
        self.number
    }

    /// Waits until the server has reacted to everything that was sent before. It handles the messages of one
    /// connection in order, so any reaction to one more request proves that: a reply, "no responders" or a
    /// refusal.
    ///
    /// The server logs each refusal, so the request is one that a user with all permissions may send. A user
    /// who may not send it, or who receives no replies, needs the refusals. They name only the subject, so
    /// each request then has its own, below the one that is refused.
    ///
    /// Returns whether the reaction arrived.
    async fn barrier(&mut self) -> bool {
        let mut key = (Operation::Publish, USER_INFO.to_owned());
        let needs_refusal = self.is_deaf || self.refused.contains(&key);
        if needs_refusal {
            key.1 = format!("{USER_INFO}.doctor.{}", self.number + 1);
        }
        let number = self.send(&key.1, "", &[]).await;
        let until = self.until(self.timeout());
        let is_answered = |heard: &Answers| heard.is_over() || !heard.came.is_empty();
        while !self.refused.contains(&key) && !self.heard.get(&number).is_some_and(is_answered) {
            // The refusal of the inbox comes before this request is handled. No reply will follow.
            let is_in_vain = self.is_deaf && !needs_refusal;
            if is_in_vain || !self.receive(until).await {
                break;
            }
        }
        let until = self.until(AFTERWARDS);
        while self.receive(until).await {}
        self.heard.remove(&number).as_ref().is_some_and(is_answered) || self.refused.contains(&key)
    }

    /// Handles what arrives next. Returns false if nothing arrives until `until`.
    async fn receive(&mut self, until: Instant) -> bool {
        enum Came {
            Event(LinkEvent),
            Message(Message),
        }
        let Self { link, answers, .. } = self;
        let next = async {
            tokio::select! {
                biased;
                Some(event) = link.events.recv() => Came::Event(event),
                Some(message) = next_of(answers) => Came::Message(message),
                else => std::future::pending().await,
            }
        };
        match timeout_at(until, next).await {
            Ok(Came::Event(LinkEvent::PermissionDenied { operation, subject })) => {
                if operation == Operation::Subscribe && subject.starts_with(&self.inbox) {
                    self.is_deaf = true;
                }
                self.refused.insert((operation, subject));
                true
            }
            Ok(Came::Event(_)) => true,
            Ok(Came::Message(message)) => {
                self.take(&message);
                true
            }
            Err(_) => false,
        }
    }

    fn take(&mut self, message: &Message) {
        let Some(token) = message.subject.rsplit('.').next() else { return };
        if token == "trace" {
            self.reports.push(message.payload.to_vec());
            return;
        }
        let now = self.clock.now();
        let Some(heard) = token.parse().ok().and_then(|number: u64| self.heard.get_mut(&number)) else {
            return;
        };
        match message.status {
            Some(StatusCode::NO_RESPONDERS) => heard.nobody = true,
            Some(_) => {}
            None => heard.came.push((message.payload.to_vec(), now)),
        }
    }

    fn timeout(&self) -> Duration {
        if self.is_deaf { DEAF_TIMEOUT } else { TIMEOUT }
    }

    fn until(&self, duration: Duration) -> Instant {
        self.clock.instant(self.clock.now().plus(duration))
    }
}

async fn next_of(subscriber: &mut Option<Subscriber>) -> Option<Message> {
    match subscriber {
        Some(subscriber) => subscriber.next().await,
        None => std::future::pending().await,
    }
}
