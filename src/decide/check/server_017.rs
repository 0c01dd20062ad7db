//! SERVER_017: the streams of a peer have nearly used up the disk space that they reserve.
//!
//! Source: `storage` and `reserved_storage` of the peer's own reply. Streams without a limit reserve nothing
//! but still store data, so the ratio means little if there are such streams. The check is therefore off by
//! default, and is meant for systems where every stream has a limit.

use super::level::each_peer;
use super::{Check, Context, Finding, Subject, server_019};
use crate::base::rules::STORAGE_SHARE_MAX;
use crate::message::{CauseKind, Severity};
use crate::observe::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: "SERVER_017",
    title: "NATS JetStream Storage Pressure",
    category: "Saturation",
    severity: Severity::Warning,
    event: "storage_pressure",
    usual: false,
    about: Subject::Condition,
    well: "{} has room in its reserved storage",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    each_peer(check, group, context, results, |result, peer| {
        let load = peer.load.as_ref()?;
        let room = load.usage.reserved_storage.get()?;
        let of = server_019::StorageLimit {
            bytes: room,
            label: "its reserved storage",
            critical: None,
            share_max: STORAGE_SHARE_MAX,
        };
        server_019::share(result, peer, load, &of, context, CauseKind::ReservationFilling)
    });
}
