//! Whether the counts prove that a replica of a queue has every message that a consumer waits for.
//!
//! A consumer's leader counts the waiting messages in its own store, and so misses a hole there. Its count is used only
//! for other replicas, and only beside the stream's counts from the same list.

use super::Pair;
use crate::observe::asset_snapshot::{Asset, ConsumerProgress, Retention};

impl Pair<'_> {
    /// Whether the messages that the replica has fewer than the other are proved to be of no use.
    pub(super) fn is_proved_harmless(&self) -> bool {
        let has_all_consumers = match self.lists.before.settings.retention {
            // Anybody may still read any message.
            Retention::Limits => false,
            Retention::Interest => true,
            // A work queue keeps the messages that match no filter for a consumer that is yet to come.
            Retention::WorkQueue => self.consumer_progress().any(|consumer| consumer.filter.is_none()),
        };
        let lists = [self.lists.before, self.lists.asset];
        let is_served = |name: &str| lists.iter().any(|list| self.serves(name, list).unwrap_or(false));
        has_all_consumers
            && (self.named_readers().all(|(name, _)| is_served(name))
                || lists.iter().any(|list| self.holds_just_the_backlog(list).unwrap_or(false)))
    }

    /// Whether a list shows that a consumer waits for nothing that the replica could lack.
    fn serves(&self, consumer: &str, list: &Asset) -> Option<bool> {
        let (progress, own) = (list.consumer_progress.get(consumer)?, list.replica(self.peer)?.counts());
        let (first, other) = self.earliest();
        let has_passed = progress.finished? >= first.last.max(other.last);
        let has_the_rest = !own.has_gaps() && own.front() <= progress.finished?.saturating_add(1);
        // The floor of a consumer with a filter stays behind while its subjects get no messages.
        let is_idle = self.lists.before.consumer_progress.get(consumer)?.filter.is_some()
            && self.witnessed(progress, list).is_some_and(|(waiting, _)| waiting == 0);
        Some(has_passed || has_the_rest || is_idle)
    }

    /// Returns how many messages a consumer waits for, and up to which sequence, if its leader is a witness: the other
    /// replica, or a third one with the same counts.
    fn witnessed(&self, consumer: &ConsumerProgress, list: &Asset) -> Option<(u64, u64)> {
        let (leader, waiting) = consumer.waiting.filter(|(leader, _)| *leader != self.peer)?;
        let (witness, other) = (list.replica(leader)?.counts(), list.replica(self.other)?.counts());
        (witness == other).then_some((waiting, witness.last))
    }

    /// Whether the replica has exactly as many messages as the consumers wait for. If it has more, some are unwanted,
    /// and any number of those can stand in the place of awaited ones.
    fn holds_just_the_backlog(&self, list: &Asset) -> Option<bool> {
        let own = list.replica(self.peer)?.counts();
        let (mut backlogs, mut finished) = (Vec::<(&str, u64)>::new(), u64::MAX);
        for (name, configured) in self.named_readers() {
            let consumer = list.consumer_progress.get(name)?;
            let (waiting, _) = self.witnessed(consumer, list).filter(|(_, last)| *last == own.last)?;
            if waiting == 0 {
                continue;
            }
            finished = finished.min(consumer.finished?);
            let filter = configured.filter.as_deref().unwrap_or(">");
            match backlogs.iter_mut().find(|(other, _)| filters_overlap(filter, other)) {
                // Consumers with the same filter wait for the same last messages.
                Some((other, most)) if *other == filter => *most = waiting.max(*most),
                Some(_) => return None,
                None => backlogs.push((filter, waiting)),
            }
        }
        let awaited = backlogs.iter().map(|(_, waiting)| *waiting).fold(0, u64::saturating_add);
        Some(own.messages == awaited && own.front() > finished)
    }
}

/// Whether a subject can match both of these lists of filters.
fn filters_overlap(one: &str, other: &str) -> bool {
    let overlap = |one: &str, other: &str| {
        let mut tokens = one.split('.').zip(other.split('.'));
        match tokens.find(|(a, b)| [*a, *b].contains(&">") || (a != b && ![*a, *b].contains(&"*"))) {
            Some((a, b)) => a == ">" || b == ">",
            None => one.split('.').count() == other.split('.').count(),
        }
    };
    one.split(' ').any(|one| other.split(' ').any(|other| overlap(one, other)))
}

#[cfg(test)]
mod tests {
    use super::filters_overlap;

    #[test]
    fn filters_overlap_if_a_subject_can_match_both() {
        let others = ["a.b", "a.*", ">", "*.>", "x a.b", "a", "a.c", "a.b.>", "b.*"];
        let overlapping: Vec<&str> =
            others.into_iter().filter(|other| filters_overlap("a.b", other)).collect();
        assert_eq!(overlapping, others[..5]);
    }
}
