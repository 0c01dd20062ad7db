//! Whether a replica of a stream lacks messages that another one has.
//!
//! Servers only give counts, and those of a busy stream change between two replies. So two replicas are compared
//! in the two snapshots and, where that settles nothing, in further samples: a hole has the same size in most of
//! them, and traffic does not. A lasting difference is harmless only if the counts prove that ([`proof`]). One that
//! merely has a likely [`Explanation`] raises no alert, and allows no stop that depends on it. Any other is a hole.

mod explanation;
mod proof;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(crate) use explanation::Explanation;

use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{Asset, AssetSnapshot, ReplicaCounts, Retention, SampleScope};

/// The most samples that are taken.
const SAMPLES_MAX: usize = 10;
/// How many more lists must show a replica whole than short. In a busy queue, about 3 in 100 lists hide a small
/// hole, and `--wait` keeps trying until one call misses it.
const WHOLE_LEAD: usize = 3;
/// How many more lists must show the same hole than none. About 1 in 10 shows one in a healthy, busy queue.
const HOLE_LEAD: usize = 5;
/// In so many lists a replica must have fewer messages than the other has in any, to be suspected of a hole.
/// In a stream that grows or drains, one or two lists are like that.
const LOW_LISTS_MIN: usize = 3;
/// A server removes the messages whose own time to live is over at most four times a second.
const TTL_STEP: Duration = Duration::from_millis(300);

/// Returns what the next sample must cover; `None` if no more is needed, or none can be had.
pub(crate) fn sample_wanted(earlier: &AssetSnapshot, later: &AssetSnapshot) -> Option<SampleScope> {
    if later.samples >= SAMPLES_MAX || !later.failures.is_empty() {
        return None;
    }
    let mut scope = SampleScope::default();
    for (key, asset) in later.assets.iter().filter(|(key, _)| key.consumer.is_none()) {
        let Some(before) = earlier.assets.get(key) else { continue };
        let lists = Lists::new(before, asset, earlier, later);
        let servers = || asset.replicas.iter().map(|replica| replica.server);
        if servers().any(|server| lists.holes(server).is_unsettled) {
            scope.servers.extend(servers());
            scope.accounts.insert(key.account.clone());
        }
    }
    (!scope.accounts.is_empty()).then_some(scope)
}

/// What one replica lacks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Holes {
    /// How many messages another replica has beyond its own, without an explanation.
    pub(super) lacks: u64,
    /// Why a difference from another replica is not taken for a hole.
    pub(super) explanation: Option<Explanation>,
    /// Whether another list could change this.
    pub(super) is_unsettled: bool,
    /// Whether the positions of the consumers in a later list could prove a difference harmless.
    pub(super) wants_consumers: bool,
    pub(super) doubt: Option<HoleDoubt>,
}

/// Why a replica is neither known to be whole, nor to have a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HoleDoubt {
    /// The lists point to a hole, but traffic keeps them from showing its size.
    Blurred,
    /// It has so many messages fewer than another replica, for a reason that is likely but not proved.
    Unproved(u64),
}

/// All lists of one stream.
#[derive(Clone, Copy)]
pub(super) struct Lists<'a> {
    before: &'a Asset,
    asset: &'a Asset,
    /// The time between the two snapshots.
    apart: Duration,
}

/// Two replicas: one that may lack messages, and one that may have them.
struct Pair<'a> {
    lists: Lists<'a>,
    peer: PeerId,
    other: PeerId,
    /// The counts of both in each list that has both, the earliest first. There is at least one.
    counts: Vec<(ReplicaCounts, ReplicaCounts)>,
}

/// What one list shows of a [`Pair`].
#[derive(Clone, Copy)]
enum Shown {
    Whole,
    /// The replica lacks at least so many messages.
    Short(u64),
    /// It has at least so many more than the other.
    Long(u64),
    /// The messages that only one of the two has been sent could hide a hole.
    Unclear,
}

impl<'a> Lists<'a> {
    /// `asset` and `later` may be `before` and `earlier` again.
    pub(super) fn new(
        before: &'a Asset,
        asset: &'a Asset,
        earlier: &AssetSnapshot,
        later: &AssetSnapshot,
    ) -> Self {
        Self { before, asset, apart: later.began.since(earlier.began) }
    }

    /// Compares the replica on this server with each of the others.
    pub(super) fn holes(self, peer: PeerId) -> Holes {
        let others = self.asset.replicas.iter().filter(|other| other.server != peer);
        let pairs: Vec<Pair<'_>> = others.filter_map(|other| self.pair(peer, other.server)).collect();
        let shortfalls: Vec<(u64, bool)> = pairs.iter().map(Pair::shortfall).collect();
        let mut holes = Holes::default();
        let all: Vec<u64> = shortfalls.iter().map(|(shortfall, _)| *shortfall).collect();
        for (pair, (shortfall, is_settled)) in pairs.iter().zip(shortfalls) {
            if let Some(fewer) = pair.lasting_shortfall_in_front() {
                holes.explanation = Some(Explanation::Expired);
                holes.doubt = holes.doubt.max(Some(HoleDoubt::Unproved(fewer)));
            }
            if is_settled && shortfall == 0 {
                continue;
            }
            if pair.is_proved_harmless() {
                holes.explanation =
                    holes.explanation.max((shortfall > 0).then_some(Explanation::Acknowledged));
                continue;
            }
            if !is_settled {
                let largest = pair.largest_hole();
                holes.is_unsettled = true;
                holes.wants_consumers |=
                    largest > 0 && pair.explanation(largest, &all) == Some(Explanation::Acknowledged);
                holes.doubt = holes.doubt.max(pair.stays_lower().then_some(HoleDoubt::Blurred));
            }
            match pair.explanation(shortfall, &all) {
                _ if shortfall == 0 => {}
                Some(explanation) => {
                    holes.explanation = Some(explanation);
                    holes.doubt = holes.doubt.max(Some(HoleDoubt::Unproved(shortfall)));
                }
                None => holes.lacks = holes.lacks.max(shortfall),
            }
        }
        if holes.is_unsettled && holes.lacks == 0 && !self.asset.samples.is_empty() {
            holes.explanation = Some(Explanation::Traffic);
        }
        holes
    }

    /// Returns `None` if either is not in both snapshots, or if the other one is still catching up.
    fn pair(self, peer: PeerId, other: PeerId) -> Option<Pair<'a>> {
        let listed = |asset: &Asset| Some((asset.replica(peer)?.counts(), asset.replica(other)?.counts()));
        let (then, now) = (listed(self.before)?, listed(self.asset)?);
        let sampled = self.asset.samples.iter().filter_map(|moment| {
            let of = |wanted| moment.iter().find(|(peer, _)| *peer == wanted).map(|(_, counts)| *counts);
            of(peer).zip(of(other))
        });
        let second = (!std::ptr::eq(self.before, self.asset)).then_some(now);
        let counts = [then].into_iter().chain(second).chain(sampled).collect();
        (now.1.last >= then.0.last).then_some(Pair { lists: self, peer, other, counts })
    }
}

impl Pair<'_> {
    fn earliest(&self) -> (ReplicaCounts, ReplicaCounts) {
        self.counts[0]
    }

    fn latest(&self) -> (ReplicaCounts, ReplicaCounts) {
        self.counts[self.counts.len() - 1]
    }

    /// Returns how many messages the replica has fewer than the other, and whether that is settled.
    fn shortfall(&self) -> (u64, bool) {
        if self.is_plainly_whole() {
            return (0, true);
        }
        let shown: Vec<Shown> = self.counts.iter().map(|(own, other)| self.shown(*own, *other)).collect();
        let is_idle = self.counts.len() > 1 && self.counts[0] == self.counts[1];
        let mut lasting = 0;
        // The first lists that settle it decide. Later ones were taken for other streams.
        for seen in (1..=shown.len()).map(|count| &shown[..count]) {
            let (mut whole, mut short, mut long) = (0, Vec::new(), Vec::new());
            for shown in seen {
                match *shown {
                    Shown::Whole => whole += 1,
                    Shown::Short(messages) => short.push(messages),
                    Shown::Long(messages) => long.push(messages),
                    Shown::Unclear => {}
                }
            }
            // A surplus counts when it recurs. Otherwise it is traffic, which can as well hide a hole.
            whole += most_common(&long).1.saturating_sub(1);
            let (size, alike) = most_common(&short);
            let against = seen.len() - short.len();
            if whole >= short.len() + WHOLE_LEAD {
                return (0, true);
            }
            if alike >= against + HOLE_LEAD || (is_idle && seen.len() == 2) {
                return (size, true);
            }
            lasting = if alike > against && alike > 1 { size } else { 0 };
        }
        (lasting.max(self.proven()), false)
    }

    /// Whether the counts leave no room for a hole, however far apart the replies were.
    fn is_plainly_whole(&self) -> bool {
        let (settings, (first, _), (_, other)) = (self.lists.before.settings, self.earliest(), self.latest());
        let all = |equal: fn(&(ReplicaCounts, ReplicaCounts)) -> bool| {
            self.counts.len() > 1 && self.counts.iter().all(equal)
        };
        let has_passed = other.front() > first.last;
        let holds_the_rest = |(own, _): &(ReplicaCounts, ReplicaCounts)| {
            !own.has_gaps() && (settings.is_expiring || other.front() >= own.front())
        };
        // In a queue, acknowledgements that only the other has applied can make up for a hole.
        let agree = |(own, other): &(ReplicaCounts, ReplicaCounts)| {
            settings.retention == Retention::Limits
                && (own.last, own.messages) == (other.last, other.messages)
        };
        has_passed
            || self.counts.iter().take(2).any(holds_the_rest)
            || self.counts.iter().any(agree)
            || all(|(own, other)| own.messages == other.messages)
            || all(|(own, other)| own.removed() == other.removed())
    }

    /// Returns the largest hole that at least half of the lists leave room for.
    fn largest_hole(&self) -> u64 {
        let mut sizes: Vec<i128> =
            self.counts.iter().map(|(own, other)| difference(*own, *other).1).collect();
        sizes.sort_unstable();
        u64::try_from(sizes[sizes.len() / 2]).unwrap_or(0)
    }

    /// Whether the replica often has fewer messages than the other ever has. Traffic lifts the counts of both from
    /// time to time, but only a hole lowers the level to which one of them returns.
    fn stays_lower(&self) -> bool {
        let lowest = self.counts.iter().map(|(_, other)| other.messages).min().unwrap_or(0);
        let is_lower = |(own, other): &&(ReplicaCounts, ReplicaCounts)| {
            own.last >= self.earliest().1.last
                && own.messages.saturating_add(self.expired(*own, *other)) < lowest
        };
        self.counts.iter().filter(is_lower).count() >= LOW_LISTS_MIN
    }

    fn shown(&self, own: ReplicaCounts, other: ReplicaCounts) -> Shown {
        let ((least, most), expired) = (difference(own, other), i128::from(self.expired(own, other)));
        if least > expired {
            Shown::Short(u64::try_from(least - expired).unwrap_or(u64::MAX))
        } else if most < 0 {
            Shown::Long(u64::try_from(-most).unwrap_or(u64::MAX))
        } else if least >= 0 || most <= expired {
            Shown::Whole
        } else {
            Shown::Unclear
        }
    }

    /// Returns how many messages may have expired on the replica, and not yet on the other.
    fn expired(&self, own: ReplicaCounts, other: ReplicaCounts) -> u64 {
        let Lists { before, apart, .. } = self.lists;
        let in_front =
            if before.settings.is_expiring { own.front().saturating_sub(other.front()) } else { 0 };
        let in_a_step = self.counts.get(1).filter(|_| before.settings.has_ttls).map_or(0, |(now, _)| {
            let removed = now.removed().saturating_sub(self.earliest().0.removed());
            (u128::from(removed) * TTL_STEP.as_millis()).div_ceil(apart.max(TTL_STEP).as_millis())
        });
        in_front.saturating_add(u64::try_from(in_a_step).unwrap_or(u64::MAX))
    }

    /// Returns how many messages the replica has fewer, if only their own time to live excuses its later beginning, and
    /// the other has not removed its first message in the time that this takes.
    fn lasting_shortfall_in_front(&self) -> Option<u64> {
        let ((own, other), (_, other_now)) = (self.earliest(), self.latest());
        let lasts = self.lists.before.settings.has_ttls
            && self.lists.apart > TTL_STEP
            && own.front() > other.front()
            && other_now.front() == other.front();
        let fewer = self.counts.iter().map(|(own, other)| difference(*own, *other).0).min()?;
        u64::try_from(fewer).ok().filter(|fewer| lasts && *fewer > 0)
    }

    /// Returns how many messages the replica lacked in the first snapshot that the other still has in the second.
    /// What is removed in the ordinary way has left the other by then.
    fn proven(&self) -> u64 {
        let ((then, _), (now, other)) = (self.earliest(), *self.counts.get(1).unwrap_or(&self.counts[0]));
        let lacked = then.removed().min(now.removed());
        lacked.saturating_sub(other.removed().saturating_add(self.expired(then, other)))
    }
}

/// Returns how many messages a replica has fewer than the other, at least and at most. Each message that only one
/// of the two has been sent either adds to its count or replaces another.
fn difference(own: ReplicaCounts, other: ReplicaCounts) -> (i128, i128) {
    let ends = [(other.messages, own.messages), (own.removed(), other.removed())];
    let [one, two] = ends.map(|(more, less)| i128::from(more) - i128::from(less));
    (one.min(two), one.max(two))
}

/// Returns the size that the most sizes are within a quarter of, and how many are.
fn most_common(sizes: &[u64]) -> (u64, usize) {
    let count = |size: u64, margin| sizes.iter().filter(|other| other.abs_diff(size) <= margin).count();
    let best = sizes.iter().map(|size| (count(*size, size / 4), count(*size, 0), *size)).max();
    best.map_or((0, 0), |(alike, _, size)| (size, alike))
}
