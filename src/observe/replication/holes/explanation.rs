//! Why a replica can have fewer messages than another one, and lack nothing. These reasons are only likely: they
//! keep an alert back, and never allow a stop.

use std::collections::BTreeMap;

use super::Pair;
use crate::observe::asset_snapshot::{ConsumerProgress, Retention};

/// So many revisions more, in a stream with rollups, prove no loss.
const FEW_REVISIONS: u64 = 32;

/// What explains a difference between the replicas of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Explanation {
    /// A replica of a queue keeps messages that no consumer waits for. Each server removes those that have
    /// exhausted `max_deliver` at its own time, minutes apart.
    Acknowledged,
    /// After a crash, a replica has got back revisions that a purge of their key had removed.
    Purged,
    /// After a crash, a replica keeps messages whose own time to live is over.
    Expired,
    /// The difference was another one in nearly every list, so a small hole cannot be ruled out.
    Traffic,
}

impl Explanation {
    /// Returns it as a clause about a stream.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Acknowledged => "a replica seems to keep messages that no consumer waits for",
            Self::Purged => "a replica has more revisions of the same keys, as after a purge and a crash",
            Self::Expired => "a replica keeps messages whose time to live may be over",
            Self::Traffic => "its counts change too fast to rule out a small hole",
        }
    }
}

/// Returns by how many messages the replica of this shortfall differs from the others that are compared with.
fn among_others(shortfall: u64, all: &[u64]) -> u64 {
    all.iter().map(|it| it.abs_diff(shortfall)).max().unwrap_or(0)
}

impl Pair<'_> {
    /// Returns what explains this shortfall. `all` has the replica's shortfall against each of the others.
    pub(super) fn explanation(&self, shortfall: u64, all: &[u64]) -> Option<Explanation> {
        // Replicas that have lost nothing are equal, unless a crash has left expired messages on one of them.
        if self.lists.before.settings.has_ttls && among_others(shortfall, all) > shortfall / 4 {
            return Some(Explanation::Expired);
        }
        match self.lists.before.settings.retention {
            Retention::Limits => self.is_purged(shortfall, all).then_some(Explanation::Purged),
            Retention::Interest | Retention::WorkQueue => {
                let is_alone = !all.contains(&0);
                (self.has_all_of_interest(shortfall, is_alone) || self.is_acknowledged(is_alone))
                    .then_some(Explanation::Acknowledged)
            }
        }
    }

    /// Returns the consumers whose messages a replica must have. Each server creates and expires an ephemeral one at
    /// its own time, so the replicas of an interest stream differ around every reader that only comes and goes.
    pub(super) fn named_readers(&self) -> impl Iterator<Item = (&str, &ConsumerProgress)> {
        let before = self.lists.before;
        let is_selective = before.settings.retention == Retention::Interest
            && before.consumer_progress.values().any(|consumer| consumer.is_established);
        let consumer_progress = before.consumer_progress.iter().map(|(name, consumer)| (&**name, consumer));
        consumer_progress.filter(move |(_, consumer)| consumer.is_established || !is_selective)
    }

    pub(super) fn consumer_progress(&self) -> impl Iterator<Item = &ConsumerProgress> {
        self.named_readers().map(|(_, consumer)| consumer)
    }

    /// Whether a replica of an interest stream has all that the consumers wait for, and the rest is unwanted. A
    /// consumer's leader counts in its own store and misses a hole there, so something else must show unwanted
    /// messages: the replica keeps as many itself, or the other one has further subjects.
    fn has_all_of_interest(&self, shortfall: u64, is_alone: bool) -> bool {
        let (_, other) = self.latest();
        let (mut by_filter, mut has_counted_itself) = (BTreeMap::new(), false);
        for consumer in self.consumer_progress() {
            if consumer.filter.is_none() && consumer.ack_floor < other.front() {
                return false;
            }
            let Some((leader, waiting)) = consumer.waiting else { return false };
            // A replica that has messages for a filter of one subject lacks none of the consumer's subjects.
            let has_its_subject = waiting > 0
                && consumer.filter.as_ref().is_some_and(|filter| !filter.contains(['*', '>', ' ']));
            has_counted_itself |= leader == self.peer && !has_its_subject;
            // Consumers with the same filter wait for the same last messages.
            let most = by_filter.entry(consumer.filter.as_deref()).or_insert(0);
            *most = waiting.max(*most);
        }
        let awaited = by_filter.into_values().fold(0, u64::saturating_add);
        let keeps_unwanted = self.earliest().0.messages >= awaited.saturating_add(shortfall);
        let lacks_only_subjects = self.counts.iter().any(|(own, other)| other.subjects > own.subjects)
            && self.held_at_most() >= awaited
            && !(is_alone && has_counted_itself);
        self.lists.before.settings.retention == Retention::Interest && (keeps_unwanted || lacks_only_subjects)
    }

    /// Returns how many messages the replica may have held when the consumers of the first list were counted. Their
    /// leaders answered at another moment, so what was on its way to it, or was being removed, is added.
    fn held_at_most(&self) -> u64 {
        let ((own, _), (now, _)) = (self.earliest(), self.latest());
        let highest = self.lists.before.replicas.iter().map(|replica| replica.sequence).max().unwrap_or(0);
        let in_flight = highest.saturating_sub(own.last);
        own.messages.saturating_add(in_flight).saturating_add(now.removed().saturating_sub(own.removed()))
    }

    /// Whether the other replica keeps messages that are acknowledged. `is_alone` tells that every other one has more.
    fn is_acknowledged(&self, is_alone: bool) -> bool {
        let (settings, consumer_progress) = (self.lists.before.settings, || self.consumer_progress());
        let ((first, _), (own, other)) = (self.earliest(), self.latest());
        let is_work_queue = settings.retention == Retention::WorkQueue;
        let gives_up = consumer_progress().any(|consumer| consumer.gives_up);
        // The floor of a consumer whose subjects have no messages stays behind. But its leader counts in its own
        // store, and so misses what that lacks.
        let has_nothing = |consumer: &&ConsumerProgress| {
            let is_idle = |(leader, waiting)| waiting == 0 && (leader != self.peer || gives_up);
            consumer.filter.is_some() && consumer.waiting.is_some_and(is_idle)
        };
        let floors =
            consumer_progress().filter(|consumer| !has_nothing(consumer)).map(|consumer| consumer.ack_floor);
        let floor = floors.min().unwrap_or(u64::MAX);
        // Before 2.11, each server also removes by itself what one consumer has given up above the floor of another.
        let sweeps_anywhere = gives_up && settings.removes_locally;
        if (other.front() > floor && !sweeps_anywhere)
            || (is_work_queue && consumer_progress().next().is_none())
        {
            return false;
        }
        // A work queue also keeps the messages that match the filter of no consumer.
        let floor_covers_all =
            !is_work_queue || gives_up || consumer_progress().any(|consumer| consumer.filter.is_none());
        let has_swept = sweeps_anywhere || own.front() > other.front() || floor >= first.last;
        self.holds_what_is_awaited() && (!is_alone || (floor_covers_all && has_swept))
    }

    /// Whether the replica may have as many messages as the consumers wait for.
    fn holds_what_is_awaited(&self) -> bool {
        let before = self.lists.before;
        let waiting =
            self.consumer_progress().filter_map(|consumer| consumer.waiting).map(|(_, waiting)| waiting);
        let awaited = match before.settings.retention {
            // No two consumers of a work queue get the same message.
            Retention::WorkQueue => waiting.fold(0, u64::saturating_add),
            Retention::Interest | Retention::Limits => waiting.max().unwrap_or(0),
        };
        self.held_at_most() >= awaited
    }

    /// A purge leaves a marker, so undoing it brings back no key. Each crash undoes other purges, whereas the
    /// replicas that have lost nothing are equal. So a large shortfall is explained only if the others differ among
    /// themselves, by a part of it.
    fn is_purged(&self, shortfall: u64, all: &[u64]) -> bool {
        let (own, other) = self.latest();
        // A replica that has lost a block can keep its old number of subjects.
        let has_every_key = own.messages >= own.subjects
            && self.counts.iter().any(|(own, other)| own.subjects >= other.subjects.max(1));
        // One rollup of a whole stream can remove any number of messages.
        let parts = if shortfall <= other.messages / 4 { 20 } else { 4 };
        self.lists.before.settings.keeps_revisions
            && has_every_key
            && (shortfall <= FEW_REVISIONS || among_others(shortfall, all) > shortfall / parts)
    }
}
