//! Finds out whether anybody needs the extra messages of a replica, when the counts prove no gap in the others.
//!
//! *Leftovers* are messages that the other replicas have rightly removed. They are common after a crash and where
//! consumers come and go, so they must not block a rolling restart.

use super::{Pair, need};
use crate::observe::asset_snapshot::{Backlog, Retention, StreamSample};

impl Pair<'_> {
    /// Whether the first of two successive samples shows that the extra messages on `other` are leftovers.
    /// `is_beyond_expiry` is whether some of them are not at the front, where the stream's limits explain them.
    pub(super) fn shows_leftovers(&self, samples: [&StreamSample; 2], is_beyond_expiry: bool) -> bool {
        let settings = self.before.settings;
        // A lost block file looks like a raised limit, but is unlikely on two servers at once.
        if !is_beyond_expiry && (self.is_near_max_age() || samples[0].replicas.len() > 2) {
            return true;
        }
        if settings.retention != Retention::Limits {
            return false;
        }
        let Some(missing) = need::missing_keys_or_messages(settings, self.peer, self.other, samples) else {
            return false;
        };
        let has_only_old_revisions = settings.limits_each_subject && missing == 0;
        let is_outvoted = need::may_undo_removals(settings)
            && need::others_agree(settings, samples[0], self.other, missing / 4);
        // Every crash brings back the records of ended MQTT sessions, so after two, no replicas agree.
        has_only_old_revisions || is_outvoted || settings.is_for_mqtt
    }

    /// Whether every durable consumer of a queue has got past the messages that both replicas had in the first
    /// snapshot. Ephemeral consumers don't count, because an abandoned one keeps its backlog until it is deleted.
    pub(super) fn have_consumers_passed(&self) -> bool {
        let (stream, (own, other)) = (self.before, self.listed[0]);
        let has_passed = |name| {
            let first = stream.backlogs.get(name).copied().flatten();
            let later = self.samples.iter().filter_map(|it| *it.backlogs.as_ref()?.get(name)?);
            first.into_iter().chain(later).any(|backlog: Backlog| {
                // A leader that lacks the messages has none pending either. With a filter, that is all there is to
                // go by, because the position stays at the last matching message.
                let is_counted_in_full =
                    backlog.leader == self.other || stream.consumer_filters.contains_key(name);
                let has_received = backlog.delivered >= own.last.min(other.last)
                    || (backlog.pending == 0 && is_counted_in_full);
                // A worker that keeps up always has a few messages in progress.
                let is_acking = first.is_some_and(|first| backlog.acked_ns > first.acked_ns);
                has_received && (backlog.ack_pending == 0 || is_acking)
            })
        };
        let is_all_awaited = match stream.settings.retention {
            Retention::Limits => false,
            Retention::Interest => true,
            // A work queue keeps the messages that match no consumer for a later one, and they stay at its front.
            Retention::WorkQueue => {
                let fronts =
                    self.samples.iter().filter_map(|it| it.replicas.get(&self.peer)).map(|it| it.front());
                stream.durable_consumers.iter().any(|name| !stream.consumer_filters.contains_key(name))
                    || own.messages == 0
                    || fronts.chain([self.listed[1].0.front()]).any(|front| front > own.front())
            }
        };
        is_all_awaited && stream.durable_consumers.iter().all(has_passed)
    }
}
