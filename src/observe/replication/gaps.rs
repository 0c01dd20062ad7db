//! Detects replicas with a gap. Suppose that s3 has a stream's last sequence, but is missing 300 earlier
//! messages. The servers call it current, yet consumers miss those messages if it becomes leader.
//!
//! A replica has a gap if it persistently has fewer messages than another replica, and fewer than the stream
//! is known to [`need`], or if it holds [`foreign`] messages. Any other persistent difference raises no alert, and
//! blocks no stop if the extra messages are [`leftovers`].
//!
//! Servers report only counts, and a busy stream's counts change between two replies. So if the two snapshots
//! are inconclusive, the replicas are compared in further samples, most of which must agree.
//!
//! A *sample* is one more round of message counts from the replicas' servers. A *queue* is a stream with
//! interest or work queue retention. A replica's *front* is its first stored sequence.

mod foreign;
mod leftovers;
mod need;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{
    Asset, AssetSnapshot, ListDetail, Replica, ReplicaCounts, Retention, SampleScope, StreamSample,
    StreamSettings,
};

/// The pause before each sample, which lets in-flight replication finish.
pub(crate) const SAMPLE_PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of extra rounds of message counts (samples) that follow the two snapshots.
const SAMPLES_MAX: usize = 12;
/// A gap is ruled out once the samples that show no gap outnumber those with a shortfall by this margin. One
/// sample is not enough: in a busy queue, about 3 in 100 samples hide a small gap, and `ok-to-stop --wait`
/// would retry until it drew one of those.
const NO_GAP_MARGIN: usize = 3;
/// How many samples must show a gap to confirm it. Even in a healthy, busy queue, about 1 sample in 10 shows
/// a difference.
const GAP_SAMPLES_MIN: usize = 5;
/// The interval between a server's removals of messages with an expired TTL, which run at most four times a
/// second.
const TTL_STEP: Duration = Duration::from_millis(300);
/// A message this close to its `max_age` may already be gone on a server whose clock is ahead.
const EXPIRY_MARGIN_NS: i64 = 60_000_000_000;

/// Returns the servers and accounts whose message counts must be sampled again; `None` if no more samples are
/// needed or possible.
pub(crate) fn sample_wanted(earlier: &AssetSnapshot, later: &AssetSnapshot) -> Option<SampleScope> {
    if later.samples >= SAMPLES_MAX || !later.failures.is_empty() {
        return None;
    }
    let mut scope = SampleScope::default();
    for (key, asset) in later.assets.iter().filter(|(key, _)| key.consumer.is_none()) {
        let Some(before) = earlier.assets.get(key) else { continue };
        if let Some(detail) = Comparison::of(before, asset, later.began.since(earlier.began)).next_sample {
            scope.add(&key.account, asset.replicas.iter().map(|replica| replica.server), detail);
        }
    }
    (!scope.servers.is_empty()).then_some(scope)
}

/// How the replicas of one stream differ.
#[derive(Clone, Debug, Default)]
pub(crate) struct Comparison {
    /// For each pair of replicas (A, B), the number of messages by which A persistently falls short of B.
    shortfalls: BTreeMap<(PeerId, PeerId), Shortfall>,
    /// The replicas that hold other messages under the same sequences.
    foreign: BTreeSet<PeerId>,
    /// The last sequence of an outdated follower, up to which no count will show its gap.
    pub(crate) reused_until: Option<u64>,
    /// Whether the next sample must include consumers, or only streams; `None` if no more samples are needed.
    next_sample: Option<ListDetail>,
    pub(crate) difference: Option<Difference>,
}

#[derive(Clone, Copy, Debug)]
struct Shortfall {
    messages: u64,
    is_gap: bool,
    /// Whether the evidence shows that nobody needs the other replica's extra messages.
    is_unneeded: bool,
}

/// A difference in message counts that is not proof of a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// A replica of an interest or work queue stream has this many fewer messages, but enough to cover the
    /// consumers' backlog.
    InQueue(u64),
    /// A replica of a stream with limits retention has this many fewer messages, which may have been purged
    /// or have expired.
    UnderLimits(u64),
    /// Repeated samples of the message counts disagree on whether a replica has fewer messages.
    Unclear,
}

impl Comparison {
    /// Compares every pair of replicas. `before` and `asset` come from two snapshots, and `apart` is the time
    /// between them. Without a second snapshot, both are the same reference.
    pub(super) fn of(before: &Asset, asset: &Asset, apart: Duration) -> Self {
        let servers = || asset.replicas.iter().map(|replica| replica.server);
        let pairs = servers()
            .flat_map(|peer| servers().filter_map(move |other| Pair::new(before, asset, apart, peer, other)));
        let (mut shortfalls, mut unsettled) = (BTreeMap::new(), Vec::new());
        for pair in pairs.filter(|pair| !pair.is_clearly_complete()) {
            let (votes, is_settled) = pair.votes();
            shortfalls.extend(pair.shortfall(&votes).map(|shortfall| ((pair.peer, pair.other), shortfall)));
            let wants_consumers = before.settings.retention != Retention::Limits && !votes.fewer.is_empty();
            let detail = if wants_consumers { ListDetail::Consumers } else { ListDetail::Streams };
            unsettled.extend((!is_settled).then_some((pair.peer, pair.other, detail)));
        }
        // Once A is known to have fewer messages than B, the reverse comparison needs no more samples.
        unsettled.retain(|(peer, other, _)| !shortfalls.contains_key(&(*other, *peer)));
        let next_sample = unsettled.into_iter().map(|(.., detail)| detail).max();
        let is_unclear = next_sample.is_some() && !asset.samples.is_empty();
        let foreign = foreign::replicas(before, asset);
        let difference = is_unclear.then_some(Difference::Unclear);
        Self { shortfalls, foreign, reused_until: None, next_sample, difference }
            .with_largest_difference(before.settings.retention)
    }

    /// Adds the followers of this leader that are [outdated](foreign::outdated).
    pub(super) fn with_outdated(
        mut self,
        stream: &Asset,
        leader: Option<&Replica>,
        settings: StreamSettings,
    ) -> Self {
        for own in leader.into_iter().flat_map(|leader| foreign::outdated(stream, leader, settings)) {
            self.add_outdated(own.server, own.sequence);
        }
        self
    }

    /// Records that a replica holds old messages under sequences up to this one, which the stream has used again.
    pub(crate) fn add_outdated(&mut self, peer: PeerId, until: u64) {
        self.foreign.insert(peer);
        self.reused_until = self.reused_until.max(Some(until));
    }

    /// Treats the extra messages on these servers as a difference, instead of proof that another replica has a gap.
    /// A replica whose gap is proven without them is left as it is.
    pub(super) fn excusing(mut self, retention: Retention, is_outdated: impl Fn(PeerId) -> bool) -> Self {
        let proofs = self.shortfalls.iter().filter(|((_, other), it)| it.is_gap && !is_outdated(*other));
        let with_gaps: Vec<PeerId> = proofs.map(|((own, _), _)| *own).collect();
        for ((own, other), shortfall) in &mut self.shortfalls {
            shortfall.is_gap &= with_gaps.contains(own);
            shortfall.is_unneeded |= is_outdated(*other);
        }
        self.with_largest_difference(retention)
    }

    fn with_largest_difference(self, retention: Retention) -> Self {
        let largest = self.shortfalls.values().filter(|it| !it.is_gap).map(|it| it.messages).max();
        let difference = match retention {
            Retention::Interest | Retention::WorkQueue => largest.map(Difference::InQueue),
            Retention::Limits => largest.map(Difference::UnderLimits),
        };
        Self { difference: difference.or(self.difference), ..self }
    }

    /// Returns how many messages the replica on this server is missing, if it has a gap. The number is 0 if the
    /// counts don't show it.
    pub(super) fn gap(&self, peer: PeerId) -> Option<u64> {
        let gaps = self.shortfalls.iter().filter(|((own, _), it)| *own == peer && it.is_gap);
        gaps.map(|(_, it)| it.messages).max().or(self.is_foreign(peer).then_some(0))
    }

    /// Whether the replica on this server holds other messages under the same sequences.
    pub(crate) fn is_foreign(&self, peer: PeerId) -> bool {
        self.foreign.contains(&peer)
    }

    /// Whether the replica on `other` persistently has more messages than that on `peer`, and somebody may need them.
    pub(crate) fn may_lack_needed(&self, peer: PeerId, other: PeerId) -> bool {
        self.shortfalls.get(&(peer, other)).is_some_and(|it| !it.is_unneeded)
    }

    /// Returns how many fewer messages the replica on `peer` persistently has than the replica on `other`.
    pub(crate) fn shortfall(&self, peer: PeerId, other: PeerId) -> Option<u64> {
        self.shortfalls.get(&(peer, other)).map(|it| it.messages)
    }

    /// Whether the replica on `peer` persistently has fewer messages than another replica, even if the
    /// difference is not a gap.
    pub(crate) fn is_short(&self, peer: PeerId) -> bool {
        self.shortfalls.keys().any(|(own, _)| *own == peer)
    }

    /// Whether more samples could still show a gap, or that there is none.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.next_sample.is_some()
    }
}

/// Counts how many samples show that one replica of a [`Pair`] has fewer messages, and how many show equal
/// counts. A sample in which traffic could hide a gap counts only in `samples`.
#[derive(Default)]
struct Votes {
    samples: usize,
    equal: usize,
    /// The size of the shortfall in each sample in which the replica had fewer messages.
    fewer: Vec<u64>,
    /// Of the samples in `fewer`, the number in which the replica has fewer messages than a complete replica
    /// must have. `enough` counts those in which it has enough. Samples without the necessary consumer data
    /// count in neither.
    below_need: usize,
    enough: usize,
    /// Of the samples in `fewer`, the number in which the counts show that the extra messages are leftovers.
    leftovers: usize,
    is_gap: bool,
}

impl Votes {
    fn proves_gap(&self) -> bool {
        let against = self.samples - self.fewer.len() + self.enough;
        self.below_need >= GAP_SAMPLES_MIN && self.below_need > against
    }

    fn rules_out_gap(&self) -> bool {
        self.equal >= self.fewer.len() + NO_GAP_MARGIN
            || (self.show_fewer() && self.enough >= self.below_need + NO_GAP_MARGIN)
    }

    fn show_fewer(&self) -> bool {
        2 * self.fewer.len() > self.samples
    }
}

/// Two replicas to compare, to find out whether `peer` is missing messages that `other` has.
struct Pair<'a> {
    before: &'a Asset,
    samples: &'a [StreamSample],
    apart: Duration,
    peer: PeerId,
    other: PeerId,
    /// The counts of `peer` and `other`, in the earlier and the later snapshot.
    listed: [(ReplicaCounts, ReplicaCounts); 2],
    is_listed_twice: bool,
    /// The age of the oldest message on `peer` in the later snapshot.
    oldest_age_ns: i64,
}

impl<'a> Pair<'a> {
    /// Returns `None` if either replica is not in both snapshots, or is still catching up.
    fn new(
        before: &'a Asset,
        asset: &'a Asset,
        apart: Duration,
        peer: PeerId,
        other: PeerId,
    ) -> Option<Self> {
        let counts = |asset: &Asset| Some((asset.replica(peer)?.counts(), asset.replica(other)?.counts()));
        let listed @ [then, now] = [counts(before)?, counts(asset)?];
        let is_listed_twice = !std::ptr::eq(before, asset);
        let oldest_age_ns = asset.replica(peer)?.oldest_age_ns;
        let pair = Self {
            before,
            samples: &asset.samples,
            apart,
            peer,
            other,
            listed,
            is_listed_twice,
            oldest_age_ns,
        };
        (peer != other && now.1.last >= then.0.last && now.0.last >= then.1.last).then_some(pair)
    }

    fn counts(&self, sample: &StreamSample) -> Option<(ReplicaCounts, ReplicaCounts)> {
        Some((*sample.replicas.get(&self.peer)?, *sample.replicas.get(&self.other)?))
    }

    /// Whether the counts rule out a gap, regardless of how much time passed between the two servers'
    /// replies.
    fn is_clearly_complete(&self) -> bool {
        let all = || self.listed.into_iter().chain(self.samples.iter().filter_map(|it| self.counts(it)));
        let other_front = all().map(|(_, other)| other.front()).max().unwrap_or(0);
        // A replica can get a gap while it catches up, so its counts clear it only once it has every sequence
        // of the earlier snapshot.
        let target = self.listed[0].0.last.max(self.listed[0].1.last);
        let has_caught_up = |(own, _): &(ReplicaCounts, ReplicaCounts)| own.last >= target;
        let twice = |equal: &dyn Fn(&(ReplicaCounts, ReplicaCounts)) -> bool| {
            self.is_listed_twice && all().filter(has_caught_up).take(2).filter(equal).count() == 2
        };
        // A replica that is ahead has new messages that can make up for missing ones.
        let has_as_many = twice(&|(own, other)| own.messages == other.messages && own.last <= other.last);
        // Missing messages count as removed, so they can make up for the removals that a replica has yet to
        // apply while it is behind.
        let only_grows = self.listed[0].1.removed() == self.listed[1].1.removed();
        let has_removed_as_many =
            twice(&|(own, other)| own.removed() == other.removed() && (own.last >= other.last || only_grows));
        let holds_the_rest = |(own, _): &(ReplicaCounts, ReplicaCounts)| {
            !own.has_interior_deletes() && (self.front_is_expiring() || other_front >= own.front())
        };
        // If new messages only replace old ones, as in a busy KV bucket, the count doesn't depend on when a
        // server replies.
        let count = self.listed[0].1.messages;
        let only_overwrites =
            self.listed.iter().all(|(own, other)| [own.messages, other.messages] == [count; 2]);
        // In a queue, equal counts don't rule out a gap: the other replica may just have applied more acks,
        // which lowers its count too.
        let agree = self.before.settings.retention == Retention::Limits
            && (only_overwrites
                || all().any(|(own, other)| (own.last, own.messages) == (other.last, other.messages)));
        agree
            || other_front > target
            || self.listed.iter().any(|counts| has_caught_up(counts) && holds_the_rest(counts))
            || has_as_many
            || has_removed_as_many
    }

    /// Whether `peer` has fewer messages although new messages only replace old ones. The counts then don't
    /// depend on when a server replies, so equal numbers of removed messages are a coincidence.
    fn is_steadily_short(&self) -> bool {
        let [then, now] = self.listed.map(|(own, other)| (own.messages, other.messages));
        // Acks and expiry can keep the counts steady too, but they don't coincide with new messages, so a
        // complete replica has fewer while it is behind.
        let (own, other) = self.listed[1];
        let removes_separately = self.before.settings.retention != Retention::Limits
            || (self.about_to_be_removed() > 0 && own.front() == other.front());
        self.is_listed_twice && then == now && now.0 < now.1 && !removes_separately
    }

    fn shortfall(&self, votes: &Votes) -> Option<Shortfall> {
        let mut sizes = votes.fewer.clone();
        sizes.sort_unstable();
        votes.show_fewer().then(|| Shortfall {
            messages: sizes[sizes.len() / 2],
            is_gap: votes.is_gap,
            is_unneeded: 2 * votes.leftovers > sizes.len() || self.have_consumers_passed(),
        })
    }

    /// Tallies the samples for and against a gap. Also returns whether the tally is conclusive.
    fn votes(&self) -> (Votes, bool) {
        let mut votes = Votes::default();
        // The stream is idle, so further samples would show the same counts.
        if self.is_listed_twice && self.listed[0] == self.listed[1] {
            let list = self.before.as_sample();
            self.vote(&mut votes, [&list, &list]);
            return (Votes { is_gap: votes.below_need > 0, ..votes }, true);
        }
        for samples in self.samples.windows(2) {
            self.vote(&mut votes, [&samples[0], &samples[1]]);
            votes.is_gap = votes.proves_gap();
            // Stop at the first conclusive result. Any later samples were taken for other streams.
            if votes.is_gap || votes.rules_out_gap() {
                return (votes, true);
            }
        }
        (votes, false)
    }

    /// Records in `votes` whether the first of two successive samples shows `peer` with fewer messages than
    /// `other`. The second sample shows which messages were about to be removed.
    fn vote(&self, votes: &mut Votes, samples: [&StreamSample; 2]) {
        let [Some((own, other)), Some((_, next))] = samples.map(|sample| self.counts(sample)) else { return };
        let in_front = own.front().saturating_sub(other.front());
        let expired = |at_front: u64| self.expired_in_a_step().saturating_add(at_front);
        let passing = expired(in_front.min(self.about_to_be_removed()));
        let fewer =
            expected_count(own, [other, next].map(|it| (it.messages, it.last))).saturating_sub(own.messages);
        votes.samples += 1;
        if fewer > passing {
            votes.fewer.push(fewer - passing);
            let is_beyond_expiry =
                fewer > expired(if self.limits_explain_front(other) { in_front } else { 0 });
            votes.leftovers += usize::from(self.shows_leftovers(samples, is_beyond_expiry));
            match need::is_below_need(self.before, self.peer, self.other, samples) {
                Some(true) if is_beyond_expiry => votes.below_need += 1,
                Some(_) => votes.enough += 1,
                None => {}
            }
        } else {
            // One replica may receive a new message before the other. That raises its message count or, if
            // the message replaces an old one, its removed count. So the replicas count as equal if either
            // number matches.
            let has_as_many = own.messages.abs_diff(other.messages) <= passing;
            let has_removed_as_many = own.removed().abs_diff(other.removed()) <= passing;
            votes.equal += usize::from(has_as_many || (has_removed_as_many && !self.is_steadily_short()));
        }
    }

    /// Whether per-message TTLs are about to remove the other replica's first messages. Its first sequence
    /// must be advancing, because a replica can keep expired messages after a crash.
    fn front_is_expiring(&self) -> bool {
        let [(_, then), (_, now)] = self.listed;
        self.ttls_explain_front() && !(self.apart > TTL_STEP && then.front() == now.front())
    }

    /// Whether per-message TTLs excuse any difference in the oldest messages. They don't in an interest or
    /// work queue stream, where every gap reaches the front as the consumers advance.
    fn ttls_explain_front(&self) -> bool {
        self.before.settings.has_ttls && self.before.settings.retention == Retention::Limits
    }

    /// Returns how many of its oldest sequences the other replica is about to remove. A difference of that
    /// size is normal while a limit is being enforced, and isn't reported.
    fn about_to_be_removed(&self) -> u64 {
        let [(_, then), (_, now)] = self.listed;
        if self.front_is_expiring() {
            u64::MAX
        } else if self.before.settings.has_limit && self.before.settings.retention == Retention::Limits {
            now.front().saturating_sub(then.front())
        } else {
            0
        }
    }

    /// Whether the stream's limits can explain why the replica starts at a later sequence than the `other`
    /// one.
    fn limits_explain_front(&self, other: ReplicaCounts) -> bool {
        let settings = self.before.settings;
        // A recently raised limit can also explain a later first sequence. Don't accept that in an interest
        // or work queue stream: consumed messages are removed there, so every gap reaches the start of the
        // stream, and would be hidden just when a consumer needs the missing messages.
        let may_have_raised_limit =
            settings.retention == Retention::Limits && settings.has_limit && other.front() > 1;
        self.ttls_explain_front() || self.is_near_max_age() || may_have_raised_limit
    }

    /// Whether the replica's oldest message is close to `max_age`, so that the earlier messages that it is missing may
    /// simply have expired. The age of the other replica's oldest message would not show that, because many recent
    /// messages can follow it.
    fn is_near_max_age(&self) -> bool {
        let max_age_ns = self.before.settings.max_age_ns;
        max_age_ns > 0 && self.oldest_age_ns >= max_age_ns - EXPIRY_MARGIN_NS
    }

    /// Returns how many messages with a per-message TTL one server may have removed before the other.
    fn expired_in_a_step(&self) -> u64 {
        // Measure the replica that was ahead, because whatever a replica skips while it catches up also counts
        // as removed.
        let was_behind = self.listed[0].0.last < self.listed[0].1.last;
        let [then, now] = self.listed.map(|(own, other)| if was_behind { other } else { own });
        let removed =
            if self.before.settings.has_ttls { now.removed().saturating_sub(then.removed()) } else { 0 };
        let in_a_step =
            (u128::from(removed) * TTL_STEP.as_millis()).div_ceil(self.apart.max(TTL_STEP).as_millis());
        u64::try_from(in_a_step).unwrap_or(u64::MAX)
    }
}

/// Returns the minimum number of messages (or subjects) that the replica `own` should have, based on a
/// reference count from other servers. `same` and `next` hold that count and the last sequence, from `own`'s
/// sample and from the following sample.
///
/// The result excludes messages that the replica has not received yet. It also excludes messages that are
/// gone by the next sample, because in a draining queue the server that responds last always has the fewest.
fn expected_count(own: ReplicaCounts, [same, next]: [(u64, u64); 2]) -> u64 {
    let received = |(count, last): (u64, u64)| count.saturating_sub(last.saturating_sub(own.last));
    // If the replica is ahead of the others, only their next sample covers all the messages that it has.
    let counted = if own.last > same.1 { received(same).max(received(next)) } else { received(same) };
    counted.min(next.0)
}
