//! Checks the running watchers for `doctor`, by listening to their heartbeats and to the messages with which
//! they elect the active watcher.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::{Item, Outcome};
use crate::base::text::{join_some, printable};
use crate::message::Heartbeat;
use crate::watcher::election::{MESSAGE_VERSION, PeerMessage, Role};

/// The maximum number of watchers to track. Any others appear only in the count that heartbeats report.
const WATCHERS_MAX: usize = 64;
/// The largest message that is read, in bytes. Watchers send no larger ones.
const BYTES_MAX: usize = 1 << 20;

/// What `doctor` has learned from the watchers' messages and heartbeats.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watchers {
    /// Each watcher's name and role, by instance ID.
    roles: BTreeMap<String, (String, Role)>,
    /// The name and problem of each watcher that can't do its job, by instance ID.
    problems: BTreeMap<String, (String, WatcherProblem)>,
    /// The names of watchers that use another version of the message format.
    incompatible: BTreeSet<String>,
    /// The name, version and reported watcher count of each heartbeat sender, by instance ID.
    heartbeat_senders: BTreeMap<String, (String, String, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatcherProblem {
    /// The watcher gets no response from any server, or its alert connection is down.
    Blind,
    /// The watcher isn't permitted to publish alerts, or can't save its state.
    Unfit,
}

/// Returns the sender's name, unescaped, if an election message uses another protocol version.
pub(crate) fn incompatible_sender(payload: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct MessageHeader {
        v: u32,
        name: String,
        #[serde(rename = "instance")]
        _instance: String,
    }
    let header = serde_json::from_slice::<MessageHeader>(payload).ok()?;
    (header.v != MESSAGE_VERSION).then_some(header.name)
}

impl Watchers {
    /// Records a watcher's name, role and problems from one of its election messages.
    pub(crate) fn message(&mut self, payload: &[u8]) {
        if payload.len() > BYTES_MAX {
            return;
        }
        match serde_json::from_slice::<PeerMessage>(payload) {
            Ok(message) if message.v == MESSAGE_VERSION => {
                if message.leaving {
                    self.roles.remove(&message.instance);
                    self.problems.remove(&message.instance);
                } else if self.roles.len() < WATCHERS_MAX {
                    // Watchers that run as sidecars all have the same name, so add the name of each one's
                    // NATS server.
                    let PeerMessage { name, server, .. } = &message;
                    let name = if server.is_empty() { name.clone() } else { format!("{name} on {server}") };
                    // A watcher that is still joining hasn't polled yet, so it isn't expected to see any
                    // servers.
                    if !message.sees_servers && message.role != Role::Joining {
                        let trouble =
                            if message.unfit { WatcherProblem::Unfit } else { WatcherProblem::Blind };
                        self.problems.insert(message.instance.clone(), (name.clone(), trouble));
                    }
                    self.roles.insert(message.instance, (name, message.role));
                }
            }
            Ok(_) | Err(_) => {
                let has_room = self.incompatible.len() < WATCHERS_MAX;
                self.incompatible.extend(incompatible_sender(payload).filter(|_| has_room));
            }
        }
    }

    /// Handles a heartbeat.
    pub(crate) fn heartbeat(&mut self, payload: &[u8]) {
        if payload.len() > BYTES_MAX || self.heartbeat_senders.len() >= WATCHERS_MAX {
            return;
        }
        if let Ok(Heartbeat { monitor, watchers, epoch, .. }) = serde_json::from_slice::<Heartbeat>(payload) {
            if epoch.heard == 0 {
                // Prefer the name from the watcher's election messages, because only that name includes its
                // server.
                let name = self.roles.get(&monitor.instance).map_or(&monitor.name, |(name, _)| name);
                self.problems.insert(monitor.instance.clone(), (name.clone(), WatcherProblem::Blind));
            }
            self.heartbeat_senders.insert(monitor.instance, (monitor.name, monitor.version, watchers));
        }
    }

    /// Whether `doctor` can stop listening, because it has received both a heartbeat and an active watcher's
    /// election message.
    pub(crate) fn tell_enough(&self) -> bool {
        !self.heartbeat_senders.is_empty() && !self.active().is_empty()
    }

    /// Whether any watcher was heard.
    pub(crate) fn any(&self) -> bool {
        !self.roles.is_empty() || !self.heartbeat_senders.is_empty()
    }

    /// Returns the names of the active watchers.
    fn active(&self) -> Vec<&str> {
        let roles = self.roles.values().filter(|(_, role)| *role == Role::Active);
        roles.map(|(name, _)| name.as_str()).collect()
    }

    /// Reports the watchers that run but cannot do their work.
    fn trouble(&self) -> Option<Item> {
        let report = |wanted, outcome, text: &str, next: &str| {
            let problems = self.problems.values().filter(|(_, trouble)| *trouble == wanted);
            let names: Vec<_> = problems.map(|(name, _)| printable(name).into_owned()).collect();
            (!names.is_empty())
                .then(|| Item::new("watchers", outcome, format!("{}: {text}", join_some(names))).next(next))
        };
        let blind = "not monitoring, because no server is responding to it or its alert connection is down";
        let next = "check its log. Usually --inbox-prefix is missing, or its user lacks a permission";
        let unfit = "has no permission to publish alerts, or cannot save its state";
        report(WatcherProblem::Blind, Outcome::Failed, blind, next)
            .or_else(|| report(WatcherProblem::Unfit, Outcome::Warning, unfit, "check its log"))
    }

    /// Reports the state of the watchers. `can_subscribe` is whether this user may subscribe to their
    /// messages.
    pub(crate) fn judge(&self, can_subscribe: bool, own_version: &str) -> Item {
        if let Some(trouble) = self.trouble() {
            return trouble;
        }
        let item = |outcome, text: String| Item::new("watchers", outcome, text);
        let reported = self.heartbeat_senders.values().map(|(_, _, watchers)| *watchers).max().unwrap_or(0);
        let observed = self.roles.len().max(self.heartbeat_senders.len()) as u64;
        let (active, count) = (self.active(), reported.max(observed));
        let others: BTreeSet<&str> = self
            .heartbeat_senders
            .values()
            .map(|(_, version, _)| version.as_str())
            .filter(|own| *own != own_version)
            .collect();
        let names = |names: Vec<&str>| join_some(names.into_iter().map(|name| printable(name).into_owned()));
        if !self.incompatible.is_empty() {
            let incompatible = names(self.incompatible.iter().map(String::as_str).collect());
            return item(
                Outcome::Warning,
                format!("{incompatible}: version is not compatible with this one"),
            )
            .next("upgrade the remaining watchers. Until then, alerts are duplicated");
        }
        if active.len() > 1 {
            let text = format!("{} are active at the same time and cannot reach each other", names(active));
            return item(Outcome::Warning, text)
                .next("check that each has permission to publish and subscribe to PREFIX.watcher.*");
        }
        if !others.is_empty() {
            let others = names(others.into_iter().collect());
            return item(
                Outcome::Warning,
                format!("{count} running, version {others} (this command is version {own_version})"),
            )
            .next("upgrade the remaining watchers");
        }
        let sender = self.heartbeat_senders.values().next().map(|(name, ..)| name.as_str());
        match (active.first().copied().or(sender), count) {
            (Some(name), 1) => {
                item(Outcome::Ok, format!("1 running ({}), version {own_version}", printable(name)))
            }
            (Some(name), count) => {
                let text = format!("{count} running, {} is active, version {own_version}", printable(name));
                item(Outcome::Ok, text)
            }
            (None, 0) if can_subscribe => item(Outcome::Note, "no running watcher found".to_owned()),
            (None, 0) => item(Outcome::Unknown, "this user cannot receive messages from watchers".to_owned()),
            (None, count) => item(Outcome::Note, format!("{count} found, none is active yet")),
        }
    }
}
