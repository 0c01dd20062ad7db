//! Estimates how many messages a complete replica must have. The fullest replica is not a reliable reference:
//! after a crash it can keep acknowledged or purged messages, which would make the others look incomplete.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::expected_count;
use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{Asset, ReplicaCounts, Retention, StreamSample};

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
    // Compare KV buckets by subject count, because a crash can bring back the revisions of a purged key. Fall
    // back to messages if the server reports no subject count.
    let count = |it: &ReplicaCounts| {
        if settings.limits_each_subject && it.subjects > 0 { it.subjects } else { it.messages }
    };
    let of_other = [sample.replicas.get(&other)?, next.replicas.get(&other)?].map(|it| (count(it), it.last));
    // Cap the subject count at the message count, because a replica that lost a storage block can still
    // report its old number of subjects.
    let missing = expected_count(own, of_other).saturating_sub(count(&own).min(own.messages));

    // With deletes, TTLs or rollups, a crash can bring back removed subjects and inflate a replica's count.
    // That is unlikely to happen identically on two servers, so require the other replicas to agree with each
    // other.
    let may_undo_deletes = settings.limits_each_subject && settings.allows_deletes;
    let others_must_agree = may_undo_deletes || settings.has_ttls || settings.may_undo_rollups;
    let others = || sample.replicas.iter().filter(|(server, _)| **server != peer).map(|(_, it)| count(it));
    let spread = others().max()? - others().min()?;
    let others_agree = others().count() > 1 && spread <= if may_undo_deletes { 0 } else { missing / 4 };
    Some(missing > 0 && (others_agree || !others_must_agree))
}

/// Returns a lower bound on the number of distinct messages in the consumers' backlogs, and the highest
/// sequence that the backlogs can include.
fn awaited(stream: &Asset, sample: &StreamSample) -> Option<(u64, u64)> {
    let mut backlogs: Vec<_> =
        sample.backlogs.as_ref()?.iter().filter(|(_, backlog)| **backlog > 0).collect();
    backlogs.sort_by_key(|(_, backlog)| Reverse(**backlog));
    let (mut counted, mut total) = (Filters::default(), 0_u64);
    for (name, backlog) in backlogs {
        // A consumer that was created after the snapshot has unknown filters, so assume that it matches every
        // subject.
        let filters = stream.consumer_filters.get(name).map_or(">", |filters| filters).split(' ');
        if !filters.clone().any(|filter| counted.overlap(filter)) {
            filters.for_each(|filter| counted.insert(filter));
            total = total.saturating_add(*backlog);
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
