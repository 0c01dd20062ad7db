//! Compares the open pages with the truth.
//!
//! 1. While a server is out, the quorum is lost, a leaf cluster is lost or no watcher sees the servers, a page about
//!    that is open at every receiver that a running forwarder reaches. It may take 15 s from the time at which that
//!    forwarder both reaches the receiver and should know.
//!    - A leaf cluster is lost once the watchers could have seen it unreachable for 30 s without a break.
//!    - It should know after 20 s, whatever the watchers say. Up to a minute in which it hears only blind watchers
//!      does not count. It knows sooner if a watcher calls the fault critical, or if it hears none for 10 s.
//!    - The page about a lost quorum and that about missing heartbeats count for every server. While the watchers
//!      are blind, any page does.
//!    - If PagerDuty has forgotten a page, it may take a minute more.
//!    - A page that has named the fault must not end, unless its end was on the way before any forwarder could know
//!      of the fault. Nobody can call a post back, so the next page is then due within the same 15 s. This is counted.
//! 2. No page is open 60 s after the last repair, unless it is about a fault that lasts.
//! 3. A forwarder that starts and hears a watcher opens no page for a fault that is over. Each fault pages once, and a
//!    cut once more from its other side, and once for a leaf cluster that it hides. Further pages are counted.

use std::collections::{BTreeMap, BTreeSet};

use metawatch::alert::State;
use metawatch::check::Severity;
use metawatch::name::PeerId;

use super::network::Message;
use super::receivers::{Page, PageChange, QUIET, Receiver, Receivers};
use super::servers::Servers;
use crate::base::code;

const OPENS_WITHIN: i64 = 15_000;
pub(super) const PAGE_CLOSES_WITHIN: i64 = 60_000;
/// After this long without a heartbeat, nobody is watching.
const QUIET_AFTER: i64 = 10_000;
/// A heartbeat this early in a fault may still list the alert of the one before, which is about to end.
const LISTED_AFTER: i64 = 3_000;
/// The watchers have this long to call a fault critical. They may have to move and to elect another one first.
const DETECTED_WITHIN: i64 = 20_000;
/// The watchers have this long to see that a fault is over.
const RESOLVED_WITHIN: i64 = 10_000;
/// A leaf cluster that is unreachable for less than this may only be reconnecting.
const LEAF_LOST_AFTER: i64 = 30_000;
/// A heartbeat is current for two intervals.
const HEARTBEAT_CURRENT_FOR: i64 = 4_000;
/// Blind watchers page after this long.
const BLIND_FOR: i64 = 60_000;
/// The time between two triggers of a page.
const REPEATED_EVERY: i64 = 60_000;
/// A forwarder counts as starting until it has waited for late news, and has posted them.
const STARTS_FOR: i64 = 20_000;
/// After this long, every fault must have a page, unless PagerDuty has forgotten it.
pub(super) const PAGED_WITHIN: i64 = BLIND_FOR + DETECTED_WITHIN + OPENS_WITHIN;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Server(String),
    Quorum,
    /// The whole leaf cluster. Only the first one ever fails.
    Leaf,
    /// No watcher sees the servers.
    Watchers,
}

impl Subject {
    fn is_named_by(&self, check: &str, peer: &str) -> bool {
        match self {
            // After a restart, neither the servers nor a watcher without its state know the name of an absent peer.
            Self::Server(name) => name == peer || PeerId::of_server(name).as_str() == peer,
            Self::Quorum => check == code::META_006,
            Self::Leaf => check == code::META_101,
            Self::Watchers => false,
        }
    }

    fn is_covered_by(&self, page: &Page) -> bool {
        self.is_named_by(&page.check, &page.peer) || covers_all_faults(page)
    }
}

fn covers_all_faults(page: &Page) -> bool {
    [code::META_006, QUIET].contains(&page.check.as_str())
}

/// What a running forwarder has heard.
struct Listener {
    /// When it has started or thawed.
    started: i64,
    /// The check and the name of each critical alert in the last heartbeat.
    listed: Vec<(String, String)>,
    /// When the last heartbeat came.
    last_heartbeat_at: Option<i64>,
    /// The last time in which all heartbeats came from blind watchers. Its end is `None` while it lasts.
    blind: Option<(i64, Option<i64>)>,
}

impl Listener {
    fn has_only_blind_watchers(&self) -> bool {
        self.blind.is_some_and(|(_, end)| end.is_none())
    }

    /// Returns when it should know of a fault that began at `since`, if no watcher tells it.
    fn should_know_at(&self, since: i64) -> i64 {
        let since = since.max(self.started);
        let by_heartbeats = match self.blind {
            None => since + DETECTED_WITHIN,
            Some((from, None)) => since.max(from + BLIND_FOR),
            Some((_, Some(end))) => since.max(end) + DETECTED_WITHIN,
        };
        let by_silence = since.max(self.last_heartbeat_at.unwrap_or(since)) + QUIET_AFTER;
        by_heartbeats.min(by_silence).min(since + BLIND_FOR + DETECTED_WITHIN)
    }
}

/// Something that is wrong now.
#[derive(Default)]
struct OngoingFault {
    since: i64,
    /// Since when the forwarder of each host could know.
    known: BTreeMap<usize, i64>,
    /// The receivers at which a page has named it. There, no further 15 s are granted.
    paged: BTreeSet<Receiver>,
}

#[derive(Default)]
pub(super) struct Judge {
    faults: BTreeMap<Subject, OngoingFault>,
    /// When a page about each subject was last true, on any side of a cut.
    true_at: BTreeMap<Subject, i64>,
    /// Since when the watchers could have seen that the leaf cluster is unreachable.
    leaf_unreachable_since: Option<i64>,
    /// Since when a partition has kept a running server from the leaf cluster.
    leaf_hidden_since: Option<i64>,
    /// When a page about a subject has last ended at a receiver.
    resolved_at: BTreeMap<(Subject, Receiver), i64>,
    /// When the process of each forwarder has started. One that thaws does not start.
    pub(super) started_at: BTreeMap<usize, i64>,
    /// The running forwarders, by host.
    listeners: BTreeMap<usize, Listener>,
    /// Since when the forwarder of a host has reached a receiver.
    reaches: BTreeMap<(usize, Receiver), i64>,
    /// How many pages the faults so far justify at each receiver.
    pub(super) justified: usize,
    /// When the posts were sent that the receivers have taken in this step.
    accepted: Vec<(Receiver, i64)>,
    /// Whether an end that was sent before a fault was known has closed its page.
    pub(super) has_racing_resolution: bool,
}

impl Judge {
    /// Takes in a message that is published now, and that nothing keeps from this forwarder.
    pub(super) fn record_message(&mut self, host: usize, message: &Message, is_blind: bool, now: i64) {
        let Some(listener) = self.listeners.get_mut(&host) else { return };
        let pages =
            |state: State, severity: Severity| state == State::Firing && severity == Severity::Critical;
        if let Message::Heartbeat(heartbeat, _) = message {
            let critical = heartbeat.active.iter().filter(|it| pages(it.state, it.severity));
            listener.listed = critical.map(|it| (it.check.clone(), it.name.clone())).collect();
            let silence = now - listener.last_heartbeat_at.replace(now).unwrap_or(listener.started);
            // This silence was too short to owe a page, and the minute of a blind watcher follows it.
            if is_blind && (QUIET_AFTER..QUIET_AFTER + OPENS_WITHIN).contains(&silence) {
                for fault in self.faults.values_mut() {
                    fault.known.retain(|who, at| *who != host || *at <= now - silence);
                }
            }
            match (&mut listener.blind, is_blind) {
                (Some((_, end @ None)), false) => *end = Some(now),
                (None | Some((_, Some(_))), true) => listener.blind = Some((now, None)),
                (Some((_, None)), true) | (None | Some((_, Some(_))), false) => {}
            }
        }
        for (subject, fault) in &mut self.faults {
            let is_reported = match message {
                Message::Event(event, _) => {
                    let peer = event.peer.as_ref().map_or("", |peer| &peer.id);
                    pages(event.state, event.severity) && subject.is_named_by(&event.check, peer)
                }
                Message::Heartbeat(heartbeat, _) => {
                    let mut critical = heartbeat.active.iter().filter(|it| pages(it.state, it.severity));
                    now >= fault.since + LISTED_AFTER
                        && critical.any(|it| subject.is_named_by(&it.check, &it.name))
                }
                Message::Peer(_) | Message::Announcement(..) => false,
            };
            if is_reported {
                fault.known.entry(host).or_insert(now);
            }
        }
    }

    /// A receiver that refuses a post is away for that moment.
    pub(super) fn record_failed_post(&mut self, host: usize, receiver: Receiver) {
        self.reaches.remove(&(host, receiver));
    }

    /// The time for the next trigger begins now.
    pub(super) fn pagerduty_forgets(&mut self) {
        self.reaches.retain(|(_, receiver), _| *receiver != Receiver::PagerDuty);
    }

    pub(super) fn record_accepted_post(&mut self, receiver: Receiver, sent_at: i64) {
        self.accepted.push((receiver, sent_at));
    }

    /// Takes in which receivers a forwarder reaches; `None` if it does not run.
    pub(super) fn observe_forwarder(&mut self, host: usize, reached: Option<[bool; 3]>, now: i64) {
        for (receiver, is_reached) in Receiver::ALL.into_iter().zip(reached.unwrap_or_default()) {
            if is_reached {
                self.reaches.entry((host, receiver)).or_insert(now);
            } else {
                self.reaches.remove(&(host, receiver));
            }
        }
        if reached.is_none() {
            self.listeners.remove(&host);
            self.faults.values_mut().for_each(|fault| fault.known.retain(|known, _| *known != host));
            return;
        }
        let listener = self.listeners.entry(host).or_insert(Listener {
            started: now,
            listed: Vec::new(),
            last_heartbeat_at: None,
            blind: None,
        });
        for fault in self.faults.values_mut().filter(|it| now >= listener.should_know_at(it.since)) {
            fault.known.entry(host).or_insert(now);
        }
    }

    pub(super) fn observe_servers(
        &mut self,
        servers: &Servers,
        is_watched: bool,
        is_leaf_unreachable: bool,
        now: i64,
    ) {
        let out = servers.all().filter(|who| servers.is_offline(*who));
        let pages = |who| 1 + usize::from(servers.is_partitioned(who));
        let mut wrong: BTreeMap<Subject, usize> =
            out.map(|who| (Subject::Server(servers.system.servers[who].name.clone()), pages(who))).collect();
        wrong.extend(servers.is_quorum_lost().then_some((Subject::Quorum, 1)));
        wrong.extend((!is_watched).then_some((Subject::Watchers, 0)));
        self.leaf_unreachable_since =
            self.leaf_unreachable_since.or(Some(now)).filter(|_| is_leaf_unreachable && is_watched);
        let is_leaf_lost = self.faults.contains_key(&Subject::Leaf)
            || self.leaf_unreachable_since.is_some_and(|since| now >= since + LEAF_LOST_AFTER);
        wrong.extend((is_leaf_unreachable && is_leaf_lost).then_some((Subject::Leaf, 1)));
        self.true_at.extend(is_leaf_unreachable.then_some((Subject::Leaf, now)));
        self.true_at.extend(wrong.keys().map(|subject| (subject.clone(), now)));
        // Before 2.14, a leader that cannot write still takes part. A page about it is true, but is not owed.
        let unwritable = servers.system.servers.iter().filter(|server| server.write_failed);
        self.true_at.extend(unwritable.map(|server| (Subject::Server(server.name.clone()), now)));
        if !servers.agree_on_a_leader() || servers.all().any(|who| servers.is_partitioned(who)) {
            self.true_at.insert(Subject::Quorum, now);
        }
        // A shorter gap, such as a move to another server, justifies no page.
        let unwatched = self.faults.get(&Subject::Watchers);
        self.justified += usize::from(unwatched.is_some_and(|it| now == it.since + QUIET_AFTER));
        self.faults.retain(|subject, _| wrong.contains_key(subject));
        for (subject, pages) in wrong {
            self.faults.entry(subject).or_insert_with(|| {
                self.justified += pages;
                OngoingFault { since: now, ..OngoingFault::default() }
            });
        }
    }

    /// Allows a page about a leaf cluster from the side of a partition that cannot reach it.
    pub(super) fn observe_leaf_partition(&mut self, is_hidden: bool, now: i64) {
        self.leaf_hidden_since = self.leaf_hidden_since.or(Some(now)).filter(|_| is_hidden);
        self.justified += usize::from(self.leaf_hidden_since == Some(now - LEAF_LOST_AFTER));
    }

    /// Judges the first promise.
    pub(super) fn pages_are_open(&mut self, receivers: &Receivers, now: i64) -> Result<(), String> {
        let accepted = std::mem::take(&mut self.accepted);
        let is_blind = self.listeners.values().any(Listener::has_only_blind_watchers);
        for (subject, fault) in &mut self.faults {
            for receiver in Receiver::ALL {
                let open =
                    || receivers.open.iter().filter(|((at, _), _)| *at == receiver).map(|(_, page)| page);
                let owed =
                    |(host, known): (&usize, &i64)| Some(*self.reaches.get(&(*host, receiver))?.max(known));
                let Some(owed_since) = fault.known.iter().filter_map(owed).min() else {
                    fault.paged.remove(&receiver);
                    continue;
                };
                if open().any(|page| subject.is_named_by(&page.check, &page.peer)) {
                    fault.paged.insert(receiver);
                }
                let covers = |page: &Page| is_blind || subject.is_covered_by(page);
                if open().any(covers) {
                    continue;
                }
                let is_forgotten =
                    receiver == Receiver::PagerDuty && receivers.forgotten.values().any(covers);
                let repeated_within = is_forgotten.then_some(REPEATED_EVERY);
                if repeated_within.is_some() {
                    fault.paged.remove(&receiver);
                }
                let was_unknown = |sent_at: &i64| fault.known.values().all(|known| sent_at < known);
                if accepted.iter().any(|(at, sent_at)| *at == receiver && was_unknown(sent_at)) {
                    self.has_racing_resolution |= fault.paged.remove(&receiver);
                }
                if fault.paged.contains(&receiver) {
                    return Err(format!(
                        "the page about {subject:?} has ended at {receiver:?}, and the fault lasts"
                    ));
                }
                if now > owed_since + repeated_within.unwrap_or(0) + OPENS_WITHIN {
                    return Err(format!(
                        "no page about {subject:?} is open at {receiver:?}, owed since {owed_since} ms"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether a page that PagerDuty has forgotten is the only one about a fault that lasts.
    pub(super) fn awaits_a_repetition(&self, receivers: &Receivers) -> bool {
        let open = || receivers.open.iter().filter(|((at, _), _)| *at == Receiver::PagerDuty);
        self.faults.keys().any(|subject| {
            receivers.forgotten.values().any(|page| subject.is_covered_by(page))
                && !open().any(|(_, page)| subject.is_covered_by(page))
        })
    }

    /// Returns when a page last had a reason to be open. Without a quorum or a watcher every page has, because nobody
    /// knows that its fault is over.
    pub(super) fn last_true(&self, page: &Page) -> i64 {
        let reasons = self.true_at.iter().filter(|(subject, _)| match subject {
            Subject::Server(_) | Subject::Leaf => subject.is_named_by(&page.check, &page.peer),
            Subject::Quorum | Subject::Watchers => true,
        });
        reasons.map(|(_, at)| *at).max().unwrap_or(0)
    }

    /// Judges the pages that starting forwarders have opened.
    pub(super) fn pages_are_current(&mut self, changes: &[PageChange], now: i64) -> Result<(), String> {
        for PageChange { host, receiver, page, opens } in changes {
            let named = self.true_at.keys().find(|it| it.is_named_by(&page.check, &page.peer));
            let Some(subject) = named.or((page.check == QUIET).then_some(&Subject::Watchers)) else {
                continue;
            };
            let (key, over_since) = ((subject.clone(), *receiver), self.last_true(page));
            if !opens {
                self.resolved_at.insert(key, now);
                continue;
            }
            let listener = &self.listeners[host];
            let is_starting = now < self.started_at[host] + STARTS_FOR;
            // The watchers keep an alert that flaps open for longer, and a forwarder must believe them.
            let could_know = listener.last_heartbeat_at.is_some_and(|at| now < at + HEARTBEAT_CURRENT_FOR)
                && !listener.listed.iter().any(|(check, name)| subject.is_named_by(check, name));
            let was_resolved = self.resolved_at.get(&key).is_some_and(|at| *at > over_since);
            if is_starting && could_know && (was_resolved || now > over_since + RESOLVED_WITHIN) {
                return Err(format!(
                    "forwarder {} starts, and pages about {subject:?} at {receiver:?}, over since {over_since} ms",
                    host + 1
                ));
            }
        }
        Ok(())
    }
}
