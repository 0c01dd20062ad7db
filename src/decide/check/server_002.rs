//! SERVER_002: a peer runs another version of nats-server than most of its group, for example after an
//! upgrade that was not finished. During every rolling upgrade this is the case for a while.

use std::collections::BTreeMap;

use super::level::{each_peer, fault};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::name::Name;
use crate::message::{CauseKind, Severity};
use crate::observe::view::{GroupView, PeerView};
use crate::observe::wire::{self, Version};

pub(super) const CHECK: Check = Check {
    code: "SERVER_002",
    title: "NATS Server Version Mismatch",
    category: "Consistency",
    severity: Severity::Warning,
    event: "version_mismatch",
    usual: false,
    about: Subject::Condition,
    well: "{} is running the same version as its peers",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let version = |peer: &PeerView| {
        let version = &peer.load.as_ref()?.version;
        Some((wire::version(version.as_str())?, version.clone()))
    };
    let mut counts: BTreeMap<(Version, Name), usize> = BTreeMap::new();
    for version in group.peers.iter().filter_map(version) {
        *counts.entry(version).or_default() += 1;
    }
    // If two versions are equally common, the later one is taken as the target of the upgrade.
    let usual = counts.iter().max_by_key(|(version, count)| (**count, *version));
    each_peer(check, group, context, results, |result, peer| {
        let ((_, usual), count) = usual?;
        let (_, own) = version(peer)?;
        if own == *usual {
            return Some(result.with(Verdict::Clear));
        }
        let words = format!("{} is running nats-server {own} instead of {usual}", peer.label());
        let because = vec![format!("{count} of {} peers on {usual}", counts.values().sum::<usize>())];
        Some(fault(result, CauseKind::VersionMismatch, words, because))
    });
}
