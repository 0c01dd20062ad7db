//! Compares the open pages with the truth.
//!
//! 1. While a server is out or the quorum is lost, a page about that is open at every receiver that a running
//!    forwarder reaches. It may take 15 s from the time at which that forwarder both reaches the receiver and could
//!    know: a watcher that it hears has called the fault critical, or it has heard no watcher for 10 s. The page
//!    about a lost quorum and that about missing heartbeats count for every server. A page that has named the fault
//!    must not end, unless its end was on the way before any forwarder could know of the fault. Nobody can call a
//!    post back, so the next page is then due within the same 15 s, and this is counted.
//! 2. No page is open 60 s after all is well.
//! 3. Each fault pages once, and a cut once more from its other side. This is only counted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use metawatch::alert::State;
use metawatch::check::Severity;
use metawatch::name::PeerId;

use super::network::Message;
use super::receivers::{Page, QUIET, Receiver, Receivers};
use super::servers::Servers;
use crate::base::code;

const OPENS_WITHIN: i64 = 15_000;
pub(super) const ENDS_WITHIN: i64 = 60_000;
/// After this long without a heartbeat, nobody is watching.
const QUIET_AFTER: i64 = 10_000;
/// A heartbeat this early in a fault may still list the alert of the one before, which is about to end.
const LISTED_AFTER: i64 = 3_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Server(String),
    Quorum,
}

impl Subject {
    fn is_named_by(&self, check: &str, peer: &str) -> bool {
        match self {
            // After a restart, neither the servers nor a watcher without its state know the name of an absent peer.
            Self::Server(name) => name == peer || PeerId::of_server(name).as_str() == peer,
            Self::Quorum => check == code::META_006,
        }
    }

    fn is_covered_by(&self, page: &Page) -> bool {
        self.is_named_by(&page.check, &page.peer) || [code::META_006, QUIET].contains(&page.check.as_str())
    }
}

/// Something that is wrong now.
#[derive(Default)]
struct Trouble {
    since: i64,
    /// Since when the forwarder of each host could know.
    known: BTreeMap<usize, i64>,
    /// The receivers at which a page has named it. There, no further 15 s are granted.
    paged: BTreeSet<Receiver>,
}

#[derive(Default)]
pub(super) struct Judge {
    troubles: BTreeMap<Subject, Trouble>,
    /// When each running forwarder has started or last heard a heartbeat.
    heard_at: BTreeMap<usize, i64>,
    /// Since when the forwarder of a host has reached a receiver.
    reaches: BTreeMap<(usize, Receiver), i64>,
    /// How many pages the faults so far justify at each receiver.
    pub(super) justified: usize,
    /// When the posts were sent that the receivers have taken in this step.
    taken: Vec<(Receiver, i64)>,
    /// Whether an end that was sent before a fault was known has closed its page.
    pub(super) has_crossed_end: bool,
}

impl Judge {
    /// Takes in a message that is published now, and that nothing keeps from this forwarder.
    pub(super) fn forwarder_hears(&mut self, host: usize, message: &Message, now: i64) {
        let Some(heard_at) = self.heard_at.get_mut(&host) else { return };
        let pages =
            |state: State, severity: Severity| state == State::Firing && severity == Severity::Critical;
        if let Message::Heartbeat(..) = message {
            *heard_at = now;
        }
        for (subject, trouble) in &mut self.troubles {
            let is_told = match message {
                Message::Event(event, _) => {
                    let peer = event.peer.as_ref().map_or("", |peer| &peer.id);
                    pages(event.state, event.severity) && subject.is_named_by(&event.check, peer)
                }
                Message::Heartbeat(heartbeat, _) => {
                    let mut critical = heartbeat.active.iter().filter(|it| pages(it.state, it.severity));
                    now >= trouble.since + LISTED_AFTER
                        && critical.any(|it| subject.is_named_by(&it.check, &it.name))
                }
                Message::Peer(_) | Message::Announcement(..) => false,
            };
            if is_told {
                trouble.known.entry(host).or_insert(now);
            }
        }
    }

    /// A receiver that refuses a post is away for that moment.
    pub(super) fn forwarder_is_refused(&mut self, host: usize, receiver: Receiver) {
        self.reaches.remove(&(host, receiver));
    }

    pub(super) fn receiver_takes(&mut self, receiver: Receiver, sent_at: i64) {
        self.taken.push((receiver, sent_at));
    }

    /// Takes in which receivers a forwarder reaches; `None` if it does not run.
    pub(super) fn see_forwarder(&mut self, host: usize, reached: Option<[bool; 3]>, now: i64) {
        for (receiver, is_reached) in Receiver::ALL.into_iter().zip(reached.unwrap_or_default()) {
            if is_reached {
                self.reaches.entry((host, receiver)).or_insert(now);
            } else {
                self.reaches.remove(&(host, receiver));
            }
        }
        if reached.is_none() {
            self.heard_at.remove(&host);
            self.troubles.values_mut().for_each(|trouble| trouble.known.retain(|known, _| *known != host));
            return;
        }
        let heard_at = *self.heard_at.entry(host).or_insert(now);
        for trouble in self.troubles.values_mut().filter(|it| now >= heard_at.max(it.since) + QUIET_AFTER) {
            trouble.known.entry(host).or_insert(now);
        }
    }

    pub(super) fn see_servers(&mut self, servers: &Servers, now: i64) {
        let out = servers.all().filter(|who| servers.is_out(*who));
        // A server that is out although it takes part is cut off, and its side has lost the quorum.
        let pages = |who| 1 + usize::from(servers.system.takes_part(who));
        let mut wrong: BTreeMap<Subject, usize> =
            out.map(|who| (Subject::Server(servers.system.servers[who].name.clone()), pages(who))).collect();
        wrong.extend(servers.lack_a_quorum().then_some((Subject::Quorum, 1)));
        self.troubles.retain(|subject, _| wrong.contains_key(subject));
        for (subject, pages) in wrong {
            self.troubles.entry(subject).or_insert_with(|| {
                self.justified += pages;
                Trouble { since: now, ..Trouble::default() }
            });
        }
    }

    /// Judges the first promise.
    pub(super) fn pages_are_open(&mut self, receivers: &Receivers, now: i64) -> Result<(), String> {
        let taken = std::mem::take(&mut self.taken);
        for (subject, trouble) in &mut self.troubles {
            for receiver in Receiver::ALL {
                let open =
                    || receivers.open.iter().filter(|((at, _), _)| *at == receiver).map(|(_, page)| page);
                let owed =
                    |(host, known): (&usize, &i64)| Some(*self.reaches.get(&(*host, receiver))?.max(known));
                let Some(owed_since) = trouble.known.iter().filter_map(owed).min() else {
                    trouble.paged.remove(&receiver);
                    continue;
                };
                if open().any(|page| subject.is_named_by(&page.check, &page.peer)) {
                    trouble.paged.insert(receiver);
                }
                if open().any(|page| subject.is_covered_by(page)) {
                    continue;
                }
                let was_unknown = |sent_at: &i64| trouble.known.values().all(|known| sent_at < known);
                if taken.iter().any(|(at, sent_at)| *at == receiver && was_unknown(sent_at)) {
                    self.has_crossed_end |= trouble.paged.remove(&receiver);
                }
                if trouble.paged.contains(&receiver) {
                    return Err(format!(
                        "the page about {subject:?} has ended at {receiver:?}, and the fault lasts"
                    ));
                }
                if now > owed_since + OPENS_WITHIN {
                    return Err(format!(
                        "no page about {subject:?} is open at {receiver:?}, owed since {owed_since} ms"
                    ));
                }
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) outages: u64,
    pub(super) with_a_page: u64,
    pub(super) with_a_lost_page: u64,
    pub(super) with_an_endless_page: u64,
    /// The outages after which the webhook kept a page whose key only a lost state file had.
    pub(super) with_an_orphan: u64,
    pub(super) with_a_surplus_page: u64,
    /// The outages in which an earlier end arrived after the fault had begun, so that the page was opened again.
    pub(super) with_a_crossed_end: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            outages,
            with_a_page,
            with_a_lost_page,
            with_an_endless_page,
            with_an_orphan,
            with_a_surplus_page,
            with_a_crossed_end,
        } = self;
        let share = 100.0 * *with_a_surplus_page as f64 / (*outages).max(1) as f64;
        write!(
            f,
            "{outages} outages, {with_a_page} paged. Promise 1 broken: {with_a_lost_page}. Promise 2 broken: \
             {with_an_endless_page}. Left open at the webhook by a lost host: {with_an_orphan}. With a surplus page: \
             {with_a_surplus_page} ({share:.1} %). Closed by an end that was on its way: {with_a_crossed_end}."
        )
    }
}
