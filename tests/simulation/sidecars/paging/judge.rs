//! The test oracle, which compares the open pages with the faults that really exist. A watcher that sees no
//! servers is *blind*, and so are its heartbeats. The oracle checks three promises:
//!
//! 1. While a server is offline, the quorum is lost, a leaf cluster is lost or no watcher sees the servers, a
//!    page about that is open at every receiver that a running forwarder reaches. The deadline is 15 s after
//!    that forwarder both reaches the receiver and should know of the fault.
//!    - A leaf cluster is lost once the watchers could have seen it unreachable for 30 s without a break.
//!    - A forwarder should know after 20 s, whatever the watchers report. Up to a minute in which all
//!      heartbeats are blind does not count. It knows sooner if a watcher reports the fault as critical, or
//!      if no heartbeat arrives for 10 s.
//!    - The pages about a lost quorum and about missing heartbeats count for every server. While the watchers
//!      are blind, any page does.
//!    - If PagerDuty has discarded a page, the deadline is a minute later.
//!    - A page that has named the fault must stay open, unless its resolution was in flight before any
//!      forwarder could know of the fault. A post can't be cancelled, so the next page is then due within the
//!      same 15 s. These cases are counted.
//! 2. No page is open 60 s after the last repair, unless its fault still exists.
//! 3. A starting forwarder that receives heartbeats opens no page for a fault that is over. Each fault pages
//!    once. A partition may page once more from its other side, and once for a leaf cluster that it hides.
//!    Further pages are counted.

use std::collections::{BTreeMap, BTreeSet};

use super::network::Message;
use super::receivers::{Page, PageChange, QUIET, Receiver, Receivers};
use super::servers::Servers;
use crate::base::code;
use crate::base::name::PeerId;
use crate::message::{Severity, State};

const OPENS_WITHIN: i64 = 15_000;
pub(super) const PAGE_CLOSES_WITHIN: i64 = 60_000;
/// After this long without a heartbeat, a forwarder should know that monitoring is down.
const QUIET_AFTER: i64 = 10_000;
/// For this long after a fault begins, a heartbeat may still list the previous fault's alert, which is about
/// to resolve.
const LISTED_AFTER: i64 = 3_000;
/// The watchers have this long to report a fault as critical. They may first have to fail over and elect a
/// new active watcher.
const DETECTED_WITHIN: i64 = 20_000;
/// The watchers have this long to see that a fault is over.
const RESOLVED_WITHIN: i64 = 10_000;
/// A leaf cluster that is unreachable for less than this may only be reconnecting.
const LEAF_LOST_AFTER: i64 = 30_000;
/// A heartbeat counts as fresh for two poll intervals.
const HEARTBEAT_CURRENT_FOR: i64 = 4_000;
/// The forwarder pages after receiving heartbeats only from blind watchers (which see no servers) for this
/// long.
const BLIND_FOR: i64 = 60_000;
/// How often an open page is re-triggered at PagerDuty.
const REPEATED_EVERY: i64 = 60_000;
/// How long a forwarder counts as newly started. This covers the time for which it holds back old
/// notifications, and the time to post them.
const STARTS_FOR: i64 = 20_000;
/// After this long, every fault must have a page, unless PagerDuty has discarded it.
pub(super) const PAGED_WITHIN: i64 = BLIND_FOR + DETECTED_WITHIN + OPENS_WITHIN;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Server(String),
    Quorum,
    /// A whole leaf cluster. No index is needed, because only the first leaf cluster ever fails.
    Leaf,
    /// No watcher sees the servers.
    Watchers,
}

impl Subject {
    fn is_named_by(&self, check: &str, peer: &str) -> bool {
        match self {
            // Match the peer ID too. After the servers and watchers restart, none of them may know the name
            // of an absent peer.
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

/// The heartbeats that a running forwarder has received.
struct Listener {
    /// When the forwarder started, or resumed after a freeze.
    started: i64,
    /// The check code and peer name of each critical alert in the last heartbeat.
    listed: Vec<(String, String)>,
    last_heartbeat_at: Option<i64>,
    /// The start and end of the latest period in which all heartbeats came from blind watchers. The end is
    /// `None` while it lasts.
    blind: Option<(i64, Option<i64>)>,
}

impl Listener {
    fn has_only_blind_watchers(&self) -> bool {
        self.blind.is_some_and(|(_, end)| end.is_none())
    }

    /// Returns the time by which this forwarder should know of a fault that began at `since`, even if no
    /// watcher reports it.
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

/// A fault that exists now, and requires a page.
#[derive(Default)]
struct OngoingFault {
    since: i64,
    /// For each host, the earliest time at which its forwarder could have known of the fault.
    known: BTreeMap<usize, i64>,
    /// The receivers that have opened a page specifically about this fault. They must keep a page open until
    /// the fault is over.
    paged: BTreeSet<Receiver>,
}

#[derive(Default)]
pub(super) struct Judge {
    faults: BTreeMap<Subject, OngoingFault>,
    /// The last time at which each possible fault existed, or appeared to exist from one side of a partition.
    true_at: BTreeMap<Subject, i64>,
    /// The time from which the watchers could have seen that the leaf cluster is unreachable.
    leaf_unreachable_since: Option<i64>,
    /// The time at which a partition separated a running server from the leaf cluster.
    leaf_hidden_since: Option<i64>,
    /// When a page about each possible fault was last resolved at each receiver.
    resolved_at: BTreeMap<(Subject, Receiver), i64>,
    /// When each forwarder's process started. Resuming after a freeze doesn't count.
    pub(super) started_at: BTreeMap<usize, i64>,
    /// The running forwarders, by host.
    listeners: BTreeMap<usize, Listener>,
    /// Since when each host's forwarder has been able to reach each receiver.
    reaches: BTreeMap<(usize, Receiver), i64>,
    /// How many pages the faults so far justify at each receiver.
    pub(super) justified: usize,
    /// The HTTP posts that receivers accepted in this tick, as the receiver and the time of sending.
    accepted: Vec<(Receiver, i64)>,
    /// Whether a fault's page was closed by a resolution that had been sent before the fault was known.
    pub(super) has_racing_resolution: bool,
}

impl Judge {
    /// Records an event or heartbeat that reaches this host's forwarder. If it reports a fault as critical,
    /// the forwarder's deadline for paging starts.
    pub(super) fn record_message(&mut self, host: usize, message: &Message, is_blind: bool, now: i64) {
        let Some(listener) = self.listeners.get_mut(&host) else { return };
        let pages =
            |state: State, severity: Severity| state == State::Firing && severity == Severity::Critical;
        if let Message::Heartbeat(heartbeat) = message {
            let critical = heartbeat.active.iter().filter(|it| pages(it.state, it.severity));
            listener.listed = critical.map(|it| (it.check.clone(), it.name.clone())).collect();
            let silence = now - listener.last_heartbeat_at.replace(now).unwrap_or(listener.started);
            // Heartbeats resumed before their absence required a page, but come from a watcher that sees no
            // servers. The forwarder tolerates such heartbeats for a minute, so cancel the paging deadlines
            // that started during the gap.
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
                Message::Heartbeat(heartbeat) => {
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

    /// Treats a receiver that fails a post as briefly unreachable, which restarts the deadline for paging.
    pub(super) fn record_failed_post(&mut self, host: usize, receiver: Receiver) {
        self.reaches.remove(&(host, receiver));
    }

    /// Restarts the deadline for paging at PagerDuty, which has just discarded its pages.
    pub(super) fn pagerduty_forgets(&mut self) {
        self.reaches.retain(|(_, receiver), _| *receiver != Receiver::PagerDuty);
    }

    pub(super) fn record_accepted_post(&mut self, receiver: Receiver, sent_at: i64) {
        self.accepted.push((receiver, sent_at));
    }

    /// Records which receivers a forwarder can reach. `reached` is `None` if the forwarder isn't running.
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
        // Before 2.14, a leader that cannot write still takes part in Raft. A page about it is allowed, but
        // not required.
        let unwritable = servers.system.servers.iter().filter(|server| server.write_failed);
        self.true_at.extend(unwritable.map(|server| (Subject::Server(server.name.clone()), now)));
        if !servers.agree_on_a_leader() || servers.all().any(|who| servers.is_partitioned(who)) {
            self.true_at.insert(Subject::Quorum, now);
        }
        // A gap in monitoring that is shorter than `QUIET_AFTER`, such as a failover, justifies no page.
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

    /// Raises the number of justified pages by one once a partition has hidden a healthy leaf cluster from
    /// some server for `LEAF_LOST_AFTER`.
    pub(super) fn observe_leaf_partition(&mut self, is_hidden: bool, now: i64) {
        self.leaf_hidden_since = self.leaf_hidden_since.or(Some(now)).filter(|_| is_hidden);
        self.justified += usize::from(self.leaf_hidden_since == Some(now - LEAF_LOST_AFTER));
    }

    /// Checks promise 1: every ongoing fault has an open page by its deadline.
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

    /// Whether an ongoing fault has no page at PagerDuty because PagerDuty discarded it.
    pub(super) fn awaits_a_repetition(&self, receivers: &Receivers) -> bool {
        let open = || receivers.open.iter().filter(|((at, _), _)| *at == Receiver::PagerDuty);
        self.faults.keys().any(|subject| {
            receivers.forgotten.values().any(|page| subject.is_covered_by(page))
                && !open().any(|(_, page)| subject.is_covered_by(page))
        })
    }

    /// Returns the last time at which a real fault justified keeping this page open. Any page is justified
    /// while the quorum is lost or no watcher sees the servers, because no recovery can be observed then.
    pub(super) fn last_true(&self, page: &Page) -> i64 {
        let reasons = self.true_at.iter().filter(|(subject, _)| match subject {
            Subject::Server(_) | Subject::Leaf => subject.is_named_by(&page.check, &page.peer),
            Subject::Quorum | Subject::Watchers => true,
        });
        reasons.map(|(_, at)| *at).max().unwrap_or(0)
    }

    /// Checks promise 3: a starting forwarder opens no page for a fault that is over.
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
            // Watchers keep a flapping alert open after its fault is over, so a forwarder may page as long as
            // the heartbeat lists the alert.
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
