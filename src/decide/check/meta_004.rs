//! META_004: a peer takes long to encode the snapshot of the meta group. The reported duration covers JSON
//! encoding and compression, but no disk I/O (`encodeMetaSnapshot`). So either the meta state is large, or
//! the server lacks CPU.
//!
//! Source: `meta_cluster.snapshot` of each peer's own reply, since nats-server 2.11.11 and 2.12.2. The values
//! stay until the next snapshot. A server writes one every minute, but only if streams or consumers have
//! changed (`server/jetstream_cluster.go`, `monitorCluster`). So on a quiet system the last one can be days
//! old. It then blocks nothing, and the alert about it resolves.

use std::time::Duration;

use super::level::{compare, each_peer};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::rules::CHANGE_SHOWN;
use crate::base::stamp::{Stamp, human_duration, millis};
use crate::message::{CauseKind, Measure, Severity, Unit};
use crate::observe::view::{GroupView, PeerView};
use crate::observe::wire::Usage;

pub(super) const CHECK: Check = Check {
    code: "META_004",
    title: "NATS Meta Snapshot Slow",
    category: "Performance",
    severity: Severity::Warning,
    event: "snapshot_slow",
    usual: true,
    about: Subject::Condition,
    well: "{} is writing meta snapshots at normal speed",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let limits = &context.rules.limits;
    each_peer(check, group, context, results, |result, peer: &PeerView| {
        let usage = peer.load.as_ref()?.usage;
        let Some(took) = usage.snapshot_ns.get().map(Duration::from_nanos) else {
            let has_none = usage.snapshot_time.get() == Some(0) && context.is_open(&result);
            let words = || format!("{} has not written a meta snapshot since it started", peer.label());
            return has_none.then(|| cleared(result, words()));
        };
        let measure = Measure {
            value: millis(took),
            limit: millis(limits.snapshot_warning),
            critical: Some(millis(limits.snapshot_critical)),
            unit: Unit::Ms,
        };
        let words = || format!("{} took {} for its last meta snapshot", peer.label(), human_duration(took));
        let result = compare(result, measure, context, CauseKind::SnapshotSlow, || {
            let limit = human_duration(limits.snapshot_warning);
            (words(), vec![format!("less than {limit} is normal")])
        });
        if result.verdict != Verdict::Fault || !is_old(&usage, took, context.now) {
            return Some(result);
        }
        let age = human_duration(CHANGE_SHOWN);
        Some(cleared(result, format!("{}, and has written none for {age}", words())))
    });
}

/// Whether the last snapshot ended too long ago to matter. Servers report its start time, so its duration
/// `took` is added.
fn is_old(usage: &Usage, took: Duration, now: Stamp) -> bool {
    let now = u64::try_from(now.wall_ns()).unwrap_or(0) / 1_000_000_000;
    let written = usage.snapshot_time.get().filter(|written| *written > 0);
    written.is_some_and(|written| now.saturating_sub(written) >= (took + CHANGE_SHOWN).as_secs())
}

/// Returns a result that resolves the alert although no faster snapshot was written. `words` gives the
/// reason.
fn cleared(mut result: Finding, words: String) -> Finding {
    result.problem.words = Some(words);
    result.with(Verdict::Clear)
}
