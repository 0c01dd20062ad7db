//! SERVER_019: a peer has nearly used up the disk space or the memory that its JetStream may use. Beyond that
//! limit every publish fails, and on a full disk the server switches JetStream off. This is the most
//! preventable cause of META_001.
//!
//! Source: `storage` and `config.max_storage` of the peer's own reply. The server compares the same numbers
//! before it stores anything. The usage can be far above the limit: without `max_file_store`, the limit is
//! 75 % of the disk space that is free at the start of the server, and up to 2.14 this leaves out what its
//! streams already occupy (`server/jetstream.go`, `dynJetStreamConfig`).

use super::level::{compare, each_peer};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::number::bytes;
use crate::base::rules::STORAGE_BELIEVED_MAX;
use crate::base::stamp::human_duration;
use crate::message::{CauseKind, Measure, Severity, Unit};
use crate::observe::view::{GroupView, Load, PeerView};
use crate::observe::wire::Usage;

pub(super) const CHECK: Check = Check {
    code: "SERVER_019",
    title: "NATS JetStream Storage Limit",
    category: "Saturation",
    severity: Severity::Warning,
    event: "storage_limit",
    usual: true,
    about: Subject::Condition,
    well: "{} has enough free storage",
    run,
};

/// The default `max_payload`. Even streams with `max_bytes` need this much spare storage, because the server
/// needs room for a new message before it drops an old one.
const MESSAGE_BYTES: u64 = 1 << 20;
const MEMORY_LIMIT_REASON: &str = "at max_memory_store, its memory streams reject every publish";

/// The storage limit or reservation that a server's usage is compared with.
pub(super) struct StorageLimit {
    pub(super) bytes: u64,
    pub(super) label: &'static str,
    pub(super) critical: Option<u64>,
    /// A usage above this percentage of the limit is ignored as meaningless.
    pub(super) share_max: u64,
}

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    each_peer(check, group, context, results, |result, peer| {
        let load = peer.load.as_ref()?;
        let on_disk = judge(result.clone(), peer, load, "its JetStream storage limit", context);
        let memory = Load { usage: load.usage.of_memory(), growth: None, ..load.clone() };
        let in_memory = judge(result, peer, &memory, "its JetStream memory limit", context);
        let fault = |result: &Finding| {
            result.measure.filter(|_| result.verdict.is_bad()).map(|measure| measure.value)
        };
        if in_memory.as_ref().and_then(fault) <= on_disk.as_ref().and_then(fault) {
            // Fall back to the memory result if the server uses no file storage at all.
            return on_disk.or(in_memory.filter(|_| load.usage.storage.get() == Some(0)));
        }
        let mut worse = in_memory?;
        let mut because = worse.problem.cause.clone()?.because;
        because.push(MEMORY_LIMIT_REASON.to_owned());
        worse.explain(ProbableCause::MemoryFilling, because);
        Some(worse)
    });
}

fn judge(
    mut result: Finding,
    peer: &PeerView,
    load: &Load,
    label: &'static str,
    context: &Context<'_>,
) -> Option<Finding> {
    let limits = &context.rules.limits;
    let storage_limit = StorageLimit {
        bytes: load.usage.max_storage.get()?,
        label,
        critical: Some(limits.storage_critical),
        share_max: u64::MAX,
    };
    let measured = share(result.clone(), peer, load, &storage_limit, context, CauseKind::StorageFilling)?;
    if measured.verdict.is_bad() && is_bounded(&load.usage, storage_limit.bytes, limits.storage_warning) {
        result.measure = measured.measure;
        return Some(result.with(Verdict::Clear));
    }
    Some(measured)
}

/// Whether a storage usage above `warning` percent is harmless, because it comes from streams with
/// `max_bytes`, which stop growing. Any usage beyond their reservations comes from unlimited streams, and may
/// fill up to half of the unreserved space.
fn is_bounded(usage: &Usage, limit: u64, warning: u64) -> bool {
    let (Some(stored), Some(reserved)) = (usage.storage.get(), usage.reserved_storage.get()) else {
        return false;
    };
    let rest = limit.saturating_sub(reserved);
    u128::from(reserved) * 100 >= u128::from(limit) * u128::from(warning)
        && rest >= MESSAGE_BYTES.min(limit.div_ceil(100))
        && stored <= reserved + rest / 2
}

/// Compares the storage usage of a peer with the available space. Returns `None` if the percentage is not
/// known.
pub(super) fn share(
    result: Finding,
    peer: &PeerView,
    load: &Load,
    storage_limit: &StorageLimit,
    context: &Context<'_>,
    kind: CauseKind,
) -> Option<Finding> {
    let stored =
        load.usage.storage.get().filter(|stored| *stored <= storage_limit.bytes.max(STORAGE_BELIEVED_MAX))?;
    // Both values are below 2^60, so a hundred times as much fits in 128 bits.
    let value = u64::try_from(u128::from(stored) * 100 / u128::from(storage_limit.bytes).max(1)).ok();
    let value = value.filter(|share| storage_limit.bytes > 0 && *share <= storage_limit.share_max)?;
    let measure = Measure {
        value,
        limit: context.rules.limits.storage_warning,
        critical: storage_limit.critical,
        unit: Unit::Percent,
    };
    Some(compare(result, measure, context, kind, || {
        let (used, all) = (bytes(stored), bytes(storage_limit.bytes));
        let growth = load.growth.filter(|_| stored < storage_limit.bytes);
        let full = growth.map(|growth| human_duration(growth.time_for(storage_limit.bytes - stored)));
        let when = full.map_or_default(|full| format!(", full in {full} at this rate"));
        let words =
            format!("{} has used {value}% of {}, {used} of {all}{when}", peer.label(), storage_limit.label);
        let mut because = vec![format!("it stores {used} of {all}")];
        because.extend(growth.map(|growth| {
            format!("it grew by {} in {}", bytes(growth.bytes), human_duration(growth.within))
        }));
        (words, because)
    }))
}
