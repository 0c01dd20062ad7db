//! SERVER_019: a member has nearly used up the disk space that its JetStream may use. Beyond that limit every
//! publish fails, and on a full disk the server switches JetStream off. This is the most preventable cause of
//! META_001.
//!
//! Source: `storage` and `config.max_storage` of the member's own reply. The server compares the same numbers
//! before it stores anything. The usage can be far above the limit: without `max_file_store`, the limit is
//! 75 % of the disk space that is free at the start of the server, and up to 2.14 this leaves out what its
//! streams already occupy (`server/jetstream.go`, `dynJetStreamConfig`).

use super::level::{compare, each_member};
use super::{CauseKind, Check, Context, Finding, Measure, Severity, Subject, Unit};
use crate::name::bytes;
use crate::rules::STORAGE_BELIEVED_MAX;
use crate::stamp::human_duration;
use crate::view::{GroupView, Load, PeerView};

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

/// The space that the usage is compared with.
pub(super) struct Room {
    pub(super) bytes: u64,
    pub(super) called: &'static str,
    pub(super) critical: Option<u64>,
    /// A larger share, in percent, is not judged.
    pub(super) share_max: u64,
}

fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Finding>) {
    each_member(check, group, context, findings, |finding, peer| {
        let load = peer.load.as_ref()?;
        let room = Room {
            bytes: load.usage.max_storage.get()?,
            called: "its JetStream storage limit",
            critical: Some(context.rules.limits.storage_critical),
            share_max: u64::MAX,
        };
        share(finding, peer, load, &room, context, CauseKind::StorageFilling)
    });
}

/// Compares the usage of a member with the available space. Returns `None` if the share is not known.
pub(super) fn share(
    finding: Finding,
    peer: &PeerView,
    load: &Load,
    room: &Room,
    context: &Context<'_>,
    kind: CauseKind,
) -> Option<Finding> {
    let stored = load.usage.storage.get().filter(|stored| *stored <= room.bytes.max(STORAGE_BELIEVED_MAX))?;
    // Both values are below 2^60, so a hundred times as much fits in 128 bits.
    let value = u64::try_from(u128::from(stored) * 100 / u128::from(room.bytes).max(1)).ok();
    let value = value.filter(|share| room.bytes > 0 && *share <= room.share_max)?;
    let measure = Measure {
        value,
        limit: context.rules.limits.storage_warning,
        critical: room.critical,
        unit: Unit::Percent,
    };
    Some(compare(finding, measure, context, kind, || {
        let (used, all) = (bytes(stored), bytes(room.bytes));
        let growth = load.growth.filter(|_| stored < room.bytes);
        let full = growth.map(|growth| human_duration(growth.time_for(room.bytes - stored)));
        let when = full.map_or_else(String::new, |full| format!(", full in {full} at this rate"));
        let words = format!("{} has used {value} % of {}, {used} of {all}{when}", peer.label(), room.called);
        let mut because = vec![format!("it stores {used} of {all}")];
        because.extend(growth.map(|growth| {
            format!("it grew by {} in {}", bytes(growth.bytes), human_duration(growth.within))
        }));
        (words, because)
    }))
}
