//! META_102: a peer responds but has been behind its leader for minutes. It is not offline, but it cannot
//! take over either. This check is specific to metawatch.

use super::level::{each_peer, fault};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::number::thousands;
use crate::base::stamp::human_duration;
use crate::message::{CauseKind, Severity};
use crate::observe::view::{GroupView, PeerView};

pub(super) const CHECK: Check = Check {
    code: "META_102",
    title: "NATS Meta Peer Behind",
    category: "Performance",
    severity: Severity::Warning,
    event: "peer_behind",
    usual: false,
    about: Subject::Condition,
    well: "{} is current",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    each_peer(check, group, context, results, |result, peer: &PeerView| {
        peer.load.as_ref()?;
        let Some((streak, first, last)) = peer.symptoms.behind else {
            let current = peer.leader || peer.row.as_ref()?.current;
            return current.then_some(result.with(Verdict::Clear));
        };
        if streak.duration() < context.rules.limits.behind {
            // Lagging behind the leader for a few seconds is normal, so it opens no alert.
            return (!context.is_open(&result)).then_some(result.with(Verdict::Clear));
        }
        let (name, duration) = (peer.label(), human_duration(streak.duration()));
        let words =
            format!("{name} has not been current for {duration}, {} operations behind", thousands(last));
        let grows = if last > first {
            "so it is falling further behind"
        } else {
            "so it is not falling further behind"
        };
        let because = vec![format!(
            "it was {} operations behind and is now {} behind, {grows}",
            thousands(first),
            thousands(last)
        )];
        Some(fault(result, CauseKind::Behind, words, because).since(Some(streak.since)))
    });
}
