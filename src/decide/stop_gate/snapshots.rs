//! What the members of one meta group have listed, and what else they must be asked about that.

use std::time::Duration;

use crate::base::name::PeerId;
use crate::base::stamp::{Stamp, between};
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, RaftzSupport, TargetServer};
use crate::observe::replication::{self, Change, JudgedAsset, ReplicaState};

/// For how many missing replicas the servers are asked why.
const EXPLAINED_MAX: usize = 20;
/// A stream up to this age may be one of those that an application creates for a moment.
const SHORT_LIVED_MAX: Duration = Duration::from_secs(600);

/// Which snapshot of a meta group.
#[derive(Clone, Copy, Debug)]
pub(super) enum SnapshotRound {
    Earlier,
    Later,
    /// It shows whether a stream that was half gone in the later one has been deleted.
    Last,
}

#[derive(Debug)]
pub(super) struct GroupSnapshots {
    pub(super) targets: Vec<TargetServer>,
    pub(super) earlier: AssetSnapshot,
    pub(super) later: AssetSnapshot,
    last: Option<AssetSnapshot>,
}

impl GroupSnapshots {
    pub(super) fn new(targets: Vec<TargetServer>, now: Stamp) -> Self {
        Self { targets, earlier: AssetSnapshot::new(now), later: AssetSnapshot::new(now), last: None }
    }

    /// Returns a new, empty snapshot for this round, and whom to ask.
    pub(super) fn begin(
        &mut self,
        round: SnapshotRound,
        now: Stamp,
    ) -> (&mut AssetSnapshot, &[TargetServer]) {
        let snapshot = match round {
            SnapshotRound::Earlier => &mut self.earlier,
            SnapshotRound::Later => &mut self.later,
            SnapshotRound::Last => self.last.insert(AssetSnapshot::new(now)),
        };
        *snapshot = AssetSnapshot::new(now);
        (snapshot, &self.targets)
    }

    /// Returns a sentence about each server that was asked in vain.
    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        [&self.earlier, &self.later].into_iter().chain(&self.last).flat_map(|snapshot| &snapshot.failures)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.failures().next().is_none()
    }

    /// Returns the servers of which only `RAFTZ` can show that they cannot write their meta log.
    pub(super) fn may_hide_a_write_error(&self) -> impl Iterator<Item = &TargetServer> {
        let can_ask =
            |it: &TargetServer| it.raftz() != RaftzSupport::Absent && self.earlier.raftz_failure.is_none();
        self.targets.iter().filter(move |target| can_ask(target) && target.hides_write_errors())
    }

    /// Returns why a server that says it cannot write its meta log counts in no quorum, as a sentence.
    pub(super) fn cannot_write(&self, server: PeerId) -> Option<String> {
        let error = self.earlier.faults.meta_write_error(server)?;
        let target = self.targets.iter().find(|target| target.peer == server)?;
        Some(format!("{} cannot write ({error})", target.name))
    }

    /// Judges the assets that still exist.
    pub(super) fn assets(&self) -> impl Iterator<Item = JudgedAsset<'_>> {
        let exists = |asset: &JudgedAsset<'_>| {
            self.last.as_ref().is_none_or(|last| last.assets.contains_key(&asset.key.stream()))
        };
        replication::judge(&self.earlier, &self.later).filter(exists)
    }

    /// Whether a stream may have been deleted while the servers were asked, one after the other. A server takes a
    /// replica apart in steps, so it can look broken before it is gone.
    pub(super) fn may_show_a_deletion(&self) -> bool {
        let streams = self.assets().filter(|asset| asset.key.consumer.is_none());
        streams.into_iter().any(|stream| match stream.change {
            Some(Change::Deleted) => true,
            Some(Change::Created) => false,
            Some(Change::Members) | None => {
                let is_unhealthy = |state| ![ReplicaState::InSync, ReplicaState::Offline].contains(&state);
                between(stream.created_ns, stream.listed_ns) < SHORT_LIVED_MAX
                    && stream.members(is_unhealthy).next().is_some()
            }
        })
    }

    /// Returns the first streams that an answering server has not created, each with that server and with whether
    /// it is replicated.
    pub(super) fn unexplained(&self) -> Vec<(TargetServer, AssetKey, bool)> {
        let streams = self.assets().filter(|it| it.key.consumer.is_none() && it.change.is_none());
        let missing = streams.flat_map(|stream| {
            let lacks = |it: &&TargetServer| {
                stream.replicas.get(&it.peer).is_some_and(|own| own.state == ReplicaState::Missing)
            };
            let servers = self.targets.iter().filter(lacks);
            servers.map(|target| (target.clone(), stream.key.clone(), true)).collect::<Vec<_>>()
        });
        missing.take(EXPLAINED_MAX).collect()
    }

    /// Whether `ACCOUNT` or `ACCOUNT/STREAM` means this asset.
    pub(super) fn is_named(&self, key: &AssetKey, text: &str) -> bool {
        let name = self.earlier.accounts.get(&key.account).or_else(|| self.later.accounts.get(&key.account));
        let accounts = [&*key.account].into_iter().chain(name.map(String::as_str));
        let mut rests = accounts.filter_map(|account| text.strip_prefix(account));
        rests.any(|rest| rest.is_empty() || rest.strip_prefix('/') == Some(&key.stream))
    }

    /// Whether `ACCOUNT` or `ACCOUNT/STREAM` means any asset.
    pub(super) fn has(&self, text: &str) -> bool {
        self.earlier.assets.keys().chain(self.later.assets.keys()).any(|key| self.is_named(key, text))
    }
}
