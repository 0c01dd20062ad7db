//! Informational notes that accompany the verdicts: full disks, peers that stay behind, and operator actions.

use std::time::Duration;

use super::remarks::{RemarkKind, RemarkScope, Remarks};
use super::{GroupView, PeerView};
use crate::base::number::bytes;
use crate::base::rules::{Rules, STORAGE_BELIEVED_MAX};
use crate::base::stamp::human_duration;
use crate::base::text::printable;
use crate::observe::epoch::EpochData;
use crate::observe::wire::{Advisory, AdvisoryKind};

/// Adds notes about this epoch's advisories, lowered quorums, lagging peers and implausible storage usage.
pub(super) fn of_epoch(epoch: &EpochData, groups: &[GroupView], rules: &Rules, remarks: &mut Remarks) {
    for (_, advisory) in &epoch.advisories {
        // Ignore advisories about unknown servers, because any client in the system account can publish one.
        if groups.iter().any(|group| group.peer(advisory.peer).is_some())
            && let Some(text) = describe_advisory(advisory)
        {
            let Advisory { domain, peer, id, .. } = advisory;
            let scope = RemarkScope::Server { domain: domain.clone(), peer: *peer, run: id.clone() };
            remarks.add(RemarkKind::Note, scope, text);
        }
    }
    let mut add =
        |group: &GroupView, text| remarks.add(RemarkKind::Note, RemarkScope::Group(group.key.clone()), text);
    for group in groups {
        rescued(group).into_iter().for_each(|text| add(group, text));
    }
    for group in groups {
        let of_peer = |peer| behind(peer, rules.limits.behind).into_iter().chain(overfull(peer));
        group.peers.iter().flat_map(of_peer).for_each(|text| add(group, text));
    }
}

/// Describes a server's advisory. The text becomes a note rather than a warning, because an operator may have
/// caused the event on purpose.
fn describe_advisory(advisory: &Advisory) -> Option<String> {
    let name = printable(advisory.name.as_str());
    Some(match &advisory.kind {
        AdvisoryKind::OutOfStorage { stream } if stream.is_empty() => {
            format!("{name} reports that its storage is full")
        }
        AdvisoryKind::OutOfStorage { stream } => {
            let stream = printable(stream.as_str());
            format!("{name} reports that its storage is full, so it could not store stream {stream}")
        }
        AdvisoryKind::Removed => format!("{name} reports that it was removed from the meta group"),
        AdvisoryKind::MetaRescue => {
            format!("{name} reports that an operator lowered the quorum of its meta group (rescue)")
        }
        // Elections need no note, because the view already shows the leader.
        AdvisoryKind::Elected => return None,
    })
}

/// Describes a group whose quorum an operator lowered below the usual majority.
fn rescued(group: &GroupView) -> Option<String> {
    let quorum = group.quorum.filter(|_| group.rescue)?;
    let (key, size) = (&group.key, group.size.unwrap_or_default());
    Some(format!("an operator lowered the quorum of meta group {key} to {quorum} of {size} (rescue)"))
}

/// Describes a peer that has not been current for minutes: it is not offline, but cannot take over either.
fn behind(peer: &PeerView, limit: Duration) -> Option<String> {
    let (streak, first, last) = peer.symptoms.behind.filter(|(streak, ..)| streak.duration() >= limit)?;
    let grows = if last > first { format!(", up from {first}") } else { String::new() };
    let duration = human_duration(streak.duration());
    Some(format!("{} has not been current for {duration}, {last} operations behind{grows}", peer.label()))
}

/// Describes a reported storage usage that is implausibly far above the server's limit.
pub(super) fn overfull(peer: &PeerView) -> Option<String> {
    let usage = &peer.load.as_ref()?.usage;
    let (stored, limit) = (usage.storage.get()?, usage.max_storage.get().filter(|limit| *limit > 0)?);
    (stored > limit.max(STORAGE_BELIEVED_MAX)).then(|| {
        let (name, stored, limit) = (peer.label(), bytes(stored), bytes(limit));
        format!(
            "{name} reports that it stores {stored} although its limit is {limit}, so the value is ignored"
        )
    })
}
