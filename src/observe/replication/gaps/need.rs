//! Estimates how many messages a complete replica must have. The fullest replica is not a reliable reference:
//! after a crash it can keep acknowledged or purged messages, which would make the others look incomplete.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::expected_count;
use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{Asset, ReplicaCounts, Retention, StreamSample, StreamSettings};

/// How many tokens of a consumer's filter subject are compared.
const TOKENS_MAX: usize = 32;

/// Whether the replica on `peer` has fewer messages than a complete replica must have, in the first of two
/// successive samples. `other` hosts a replica with more messages. Returns `None` if the answer depends on
/// consumer data that the samples don't include.
pub(super) fn is_below_need(
    stream: &Asset,
    peer: PeerId,
    other: PeerId,
    [sample, next]: [&StreamSample; 2],
) -> Option<bool> {
    let (settings, own) = (stream.settings, *sample.replicas.get(&peer)?);
    let depends_on_consumers = match settings.retention {
        Retention::Limits => false,
        Retention::Interest => true,
        Retention::WorkQueue => !sample.backlogs.as_ref()?.is_empty(),
    };
    if depends_on_consumers {
        return Some(own.messages < expected_count(own, [awaited(stream, sample)?, awaited(stream, next)?]));
    }
    let missing = missing_keys_or_messages(settings, peer, other, [sample, next])?;
    // A crash can inflate a replica's count. That is unlikely to happen identically on two servers, so require the
    // other replicas to agree with each other.
    let tolerance = if may_undo_deletes(settings) { 0 } else { missing / 4 };
    Some(missing > 0 && (!may_undo_removals(settings) || others_agree(settings, sample, peer, tolerance)))
}

/// Whether a crash can bring back messages that were deleted, had expired or were rolled up.
pub(super) fn may_undo_removals(settings: StreamSettings) -> bool {
    may_undo_deletes(settings) || settings.has_ttls || settings.may_undo_rollups
}

fn may_undo_deletes(settings: StreamSettings) -> bool {
    settings.limits_each_subject && settings.allows_deletes
}

/// Returns the count by which replicas are compared. KV buckets are compared by subjects, because a crash can bring
/// back the revisions of a purged key. Falls back to messages if the server reports no subject count.
fn count(settings: StreamSettings, replica: &ReplicaCounts) -> u64 {
    if settings.limits_each_subject && replica.subjects > 0 { replica.subjects } else { replica.messages }
}

/// Returns by how much the [`count`] of the replica on `peer` falls short of that on `other`.
pub(super) fn missing_keys_or_messages(
    settings: StreamSettings,
    peer: PeerId,
    other: PeerId,
    [sample, next]: [&StreamSample; 2],
) -> Option<u64> {
    let own = *sample.replicas.get(&peer)?;
    let of_other =
        [sample.replicas.get(&other)?, next.replicas.get(&other)?].map(|it| (count(settings, it), it.last));
    // Cap the subject count at the message count, because a replica that lost a storage block can still
    // report its old number of subjects.
    Some(expected_count(own, of_other).saturating_sub(count(settings, &own).min(own.messages)))
}

/// Whether there are several replicas besides the one on `peer`, and their counts differ by at most `tolerance`.
pub(super) fn others_agree(
    settings: StreamSettings,
    sample: &StreamSample,
    peer: PeerId,
    tolerance: u64,
) -> bool {
    let others =
        || sample.replicas.iter().filter(|(server, _)| **server != peer).map(|(_, it)| count(settings, it));
    others().count() > 1
        && others().max().zip(others().min()).is_some_and(|(most, least)| most - least <= tolerance)
}

/// Returns a lower bound on the number of distinct messages in the consumers' backlogs, and the highest
/// sequence that the backlogs can include.
fn awaited(stream: &Asset, sample: &StreamSample) -> Option<(u64, u64)> {
    let reported = sample.backlogs.as_ref()?.iter().filter_map(|(name, it)| Some((name, (*it)?.messages())));
    // A busy replica may not have a consumer yet that is newer than the snapshot, and then skips its first messages.
    let mut backlogs: Vec<_> =
        reported.filter(|(name, backlog)| *backlog > 0 && stream.backlogs.contains_key(*name)).collect();
    backlogs.sort_by_key(|(_, backlog)| Reverse(*backlog));
    let (mut counted, mut total) = (Filters::default(), 0_u64);
    for (name, backlog) in backlogs {
        let filters = stream.consumer_filters.get(name).map_or(">", |filters| filters).split(' ');
        if !filters.clone().any(|filter| counted.overlap(filter)) {
            filters.for_each(|filter| counted.insert(filter));
            total = total.saturating_add(backlog);
        }
    }
    Some((total, sample.replicas.values().map(|it| it.last).max()?))
}

/// The consumers' filter subjects as a tree of tokens. Comparing them pairwise would be too slow, because a
/// stream can have thousands of consumers.
#[derive(Default)]
struct Filters<'a> {
    ends_here: bool,
    next: BTreeMap<&'a str, Self>,
}

impl<'a> Filters<'a> {
    fn insert(&mut self, filter: &'a str) {
        // Limit the depth to protect the stack. A truncated filter overlaps more, which only lowers the
        // estimated number of messages that consumers are waiting for.
        let tokens =
            filter.splitn(TOKENS_MAX, '.').map(|token| if token.contains('.') { ">" } else { token });
        tokens.fold(self, |node, token| node.next.entry(token).or_default()).ends_here = true;
    }

    /// Whether a subject can match both this filter and one in the tree.
    fn overlap(&self, filter: &str) -> bool {
        let (token, rest) =
            filter.split_once('.').map_or((filter, None), |(token, rest)| (token, Some(rest)));
        let continues = |node: &Self| rest.map_or(node.ends_here, |rest| node.overlap(rest));
        match token {
            _ if self.next.contains_key(">") => true,
            ">" => !self.next.is_empty(),
            "*" => self.next.values().any(continues),
            _ => [token, "*"].iter().filter_map(|token| self.next.get(token)).any(continues),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Filters;

    #[test]
    fn detects_overlapping_subject_filters() {
        for (index, other) in ["a.b", "a.*", ">", "*.>", "a", "a.c", "a.b.>", "b.*"].into_iter().enumerate() {
            for (counted, asked) in [("a.b", other), (other, "a.b")] {
                let mut filters = Filters::default();
                filters.insert(counted);
                assert_eq!(filters.overlap(asked), index < 4, "{counted} and {asked}");
            }
        }
    }
}
