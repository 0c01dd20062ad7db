//! What people should know about a system although it is no fault: full disks, members that stay behind, and
//! what an operator changed.

use std::time::Duration;

use super::{GroupView, PeerView};
use crate::epoch::EpochData;
use crate::name::{bytes, printable};
use crate::rules::{Rules, STORAGE_BELIEVED_MAX};
use crate::stamp::human_duration;
use crate::wire::{Advisory, AdvisoryKind};

/// At most this many missing servers, bad replies and notes are listed.
pub(super) const NAMED_MAX: usize = 32;

/// Returns the notes about an epoch. `unchanged` tells for each group whether it is the same as in the last
/// epoch.
pub(super) fn of_epoch(
    gathered: &EpochData,
    groups: &[GroupView],
    unchanged: &[bool],
    rules: &Rules,
) -> Vec<String> {
    // Anyone can publish an advisory under a name that no peer has.
    let of_a_peer = |advisory: &&Advisory| groups.iter().any(|group| group.peer(advisory.peer).is_some());
    let reports =
        gathered.advisories.iter().map(|(_, advisory)| advisory).filter(of_a_peer).filter_map(in_words);
    // An unchanged group has no peer that is behind, and none whose storage is nearly full.
    let changed = groups.iter().zip(unchanged).filter(|(_, unchanged)| !**unchanged);
    let of_peers = changed
        .flat_map(|(group, _)| &group.peers)
        .flat_map(|peer| behind(peer, rules.limits.behind).into_iter().chain(overfull(peer)));
    reports.chain(groups.iter().filter_map(rescued)).chain(of_peers).take(NAMED_MAX).collect()
}

/// Describes what a server reported about itself. It is only a note: an operator may have done it on purpose.
fn in_words(advisory: &Advisory) -> Option<String> {
    let name = printable(advisory.name.as_str());
    Some(match &advisory.kind {
        AdvisoryKind::OutOfStorage { stream } if stream.is_empty() => {
            format!("{name} says that its storage is full")
        }
        AdvisoryKind::OutOfStorage { stream } => {
            let stream = printable(stream.as_str());
            format!("{name} says that its storage is full: it could not store stream {stream}")
        }
        AdvisoryKind::Removed => format!("{name} says that it was removed from the meta group"),
        AdvisoryKind::MetaRescue => {
            format!("{name} says that an operator lowered the quorum of its meta group (rescue)")
        }
        // The leader's list shows who leads.
        AdvisoryKind::Elected => return None,
    })
}

/// Describes a group whose quorum an operator lowered below Raft's own.
fn rescued(group: &GroupView) -> Option<String> {
    let quorum = group.quorum.filter(|_| group.rescue)?;
    let (key, size) = (&group.key, group.size.unwrap_or_default());
    Some(format!("an operator lowered the quorum of meta group {key} to {quorum} of {size} (rescue)"))
}

/// Describes a member that has not been current for minutes: it is not offline, but cannot take over either.
fn behind(peer: &PeerView, limit: Duration) -> Option<String> {
    let (streak, first, last) = peer.symptoms.behind.filter(|(streak, ..)| streak.duration() >= limit)?;
    let grows = if last > first { format!(", up from {first}") } else { String::new() };
    let duration = human_duration(streak.duration());
    Some(format!("{} has not been current for {duration}, {last} operations behind{grows}", peer.label()))
}

/// Describes a storage that is too far above its limit to be believed.
pub(super) fn overfull(peer: &PeerView) -> Option<String> {
    let usage = &peer.load.as_ref()?.usage;
    let (stored, limit) = (usage.storage.get()?, usage.max_storage.get().filter(|limit| *limit > 0)?);
    (stored > limit.max(STORAGE_BELIEVED_MAX)).then(|| {
        let (name, stored, limit) = (peer.label(), bytes(stored), bytes(limit));
        format!("{name} reports that it stores {stored} although its limit is {limit}: this is not judged")
    })
}
