//! The one judgement of each replica and each asset. Impact, catch-up, the checks and the gate only read it.
//!
//! The servers are asked one after the other, so a snapshot shows no single moment. A replica is therefore compared
//! with what the others held in an *earlier* snapshot. Only [`gaps`] needs more.
//!
//! **Invariant:** a replica is in sync only on its own word and its leader's, so nothing that is missing from a
//! snapshot can make it look so.

mod condition;
mod gaps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use condition::AssetCondition;
pub use condition::Availability;
pub(crate) use gaps::{Comparison, Difference, sample_wanted};

use super::asset_snapshot::{
    Asset, AssetKey, AssetSnapshot, ListDetail, RaftzSupport, Replica, ReplicaFault, StreamSettings,
};
use crate::base::name::PeerId;

/// A leader hears each follower once a second.
const CONTACT_MAX: Duration = Duration::from_secs(3);
/// A follower of a busy group is always some Raft entries behind.
const LAG_MAX: u64 = 100;

/// Whether a leader's row shows a follower that keeps up with the Raft log. The row's `current` does not: it
/// stays true for 9 to 12 s after a crash.
pub(crate) fn keeps_up(active_ns: i64, lag: u64) -> bool {
    active_ns > 0 && Duration::from_nanos(active_ns.unsigned_abs()) < CONTACT_MAX && lag < LAG_MAX
}

/// Returns how many of so many voters form a quorum.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplicaState {
    InSync,
    /// Its server does not answer.
    Offline,
    /// Its server answers, and does not list it.
    Missing,
    /// Its server has the store, but takes no part in the Raft group.
    NoRaftNode,
    /// Its server reports a write error for it, which only a restart of that server ends.
    WriteFailed,
    /// Its Raft node has stopped. That is all that servers before 2.14 show of a write error.
    Stopped,
    /// Its server is at its limit for this kind of storage. It may be behind, too.
    Full,
    /// Its last sequence is below what another one had earlier. A leader shows no lag for that.
    Behind,
    /// It has the last sequence, but not all messages before it. No server repairs that.
    Holes,
    /// It holds what the others hold, but the asset has no leader.
    Leaderless,
    /// It does not follow the leader, or the leader does not show it as keeping up.
    #[serde(other)]
    Lagging,
}

/// One replica, judged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JudgedReplica {
    pub(crate) state: ReplicaState,
    pub(crate) sequence: u64,
    /// How many messages it lacks, if it is behind or has holes.
    pub(crate) missing: u64,
    /// Whether it leads or keeps up with the leader, as a replica with holes can.
    pub(crate) keeps_up: bool,
    /// Whether it votes but cannot become leader, as on a leaf node with `jetstream_cluster_migrate` and no uplink.
    pub(crate) is_observer: bool,
}

/// Why an asset cannot be judged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Only the later snapshot has it.
    Created,
    /// It is being scaled or moved.
    Members,
    /// A server has given up its replica between the two, or still has a copy that is no longer assigned to it.
    Deleted,
}

/// One stream or consumer, judged.
#[derive(Clone, Debug)]
pub(crate) struct JudgedAsset<'a> {
    pub(crate) key: &'a AssetKey,
    pub(crate) replicas: BTreeMap<PeerId, JudgedReplica>,
    /// What the servers say about the replicas that cannot write.
    pub(crate) errors: BTreeMap<PeerId, Arc<str>>,
    /// The configured number of replicas; 0 if it is not known.
    pub(crate) configured: usize,
    /// The size of its Raft group, which can be larger than the number of its replicas.
    pub(crate) voters: usize,
    /// Why `voters` may be too low; [`RaftzSupport::Optional`] if it is not.
    pub(crate) uncounted: RaftzSupport,
    pub(crate) has_leader: bool,
    /// Whether it had no leader in either snapshot, although enough replicas run to elect one.
    pub(crate) is_stuck: bool,
    pub(crate) change: Option<Change>,
    /// The highest sequence of its replicas, and the one that each must have reached.
    pub(crate) sequence: u64,
    pub(crate) target: u64,
    pub(crate) comparison: Comparison,
    pub(crate) is_mirror: bool,
    /// Whether another stream mirrors it, or takes it as a source.
    pub(crate) is_origin: bool,
    pub(crate) in_memory: bool,
    /// Whether it holds messages or is being written to. A consumer always has a position.
    pub(crate) has_messages: bool,
    /// When a stream was created, and when it was listed, by the clocks of the servers.
    pub(crate) created_ns: i64,
    pub(crate) listed_ns: i64,
}

/// Returns what a second snapshot must list to settle the doubts of the first; `None` if there are none.
pub(crate) fn recheck_detail(snapshot: &AssetSnapshot) -> Option<ListDetail> {
    let uncertain = judge(snapshot, snapshot).filter(JudgedAsset::needs_recheck);
    uncertain
        .map(|asset| if asset.key.consumer.is_some() { ListDetail::Consumers } else { ListDetail::Streams })
        .max()
}

/// Judges all assets. `earlier` has the configurations and the voters. `later` lists at least what [`recheck_detail`]
/// asks for; without doubts it can be `earlier` again.
pub(crate) fn judge<'a>(
    earlier: &'a AssetSnapshot,
    later: &'a AssetSnapshot,
) -> impl Iterator<Item = JudgedAsset<'a>> {
    let known = earlier.assets.iter().filter_map(move |(key, before)| {
        let once = || Evidence { key, before, asset: before, earlier, latest: earlier }.judge();
        // A consumer that was sound is not looked at again: its client may be deleting it by now.
        if let Some(healthy) = key.consumer.as_ref().map(|_| once()).filter(|it| !it.needs_recheck()) {
            return Some(healthy);
        }
        match later.assets.get(key) {
            Some(asset) => Some(Evidence { key, before, asset, earlier, latest: later }.judge()),
            None if before.replicas.iter().any(|own| later.servers.contains_key(&own.server)) => None,
            None => Some(once()),
        }
    });
    let is_new = |key: &AssetKey| key.consumer.is_none() && !earlier.assets.contains_key(key);
    let new = later.assets.iter().filter(move |(key, _)| is_new(key)).map(move |(key, asset)| JudgedAsset {
        change: Some(Change::Created),
        ..Evidence { key, before: asset, asset, earlier, latest: later }.judge()
    });
    known.chain(new)
}

impl ReplicaState {
    /// Whether the replica can vote.
    pub(crate) fn votes(self) -> bool {
        match self {
            Self::InSync | Self::Behind | Self::Holes | Self::Leaderless | Self::Lagging => true,
            Self::Offline
            | Self::Missing
            | Self::NoRaftNode
            | Self::WriteFailed
            | Self::Stopped
            | Self::Full => false,
        }
    }

    /// Whether a failed write has ended the replica.
    pub(crate) fn cannot_write(self) -> bool {
        matches!(self, Self::WriteFailed | Self::Stopped)
    }

    /// Whether this is a fault of the replica itself, on a server that answers.
    pub(crate) fn is_flaw(self) -> bool {
        !matches!(self, Self::InSync | Self::Offline | Self::Leaderless)
    }

    /// Whether this is a flaw that waiting does not mend.
    pub(crate) fn is_broken(self) -> bool {
        matches!(self, Self::Missing | Self::NoRaftNode | Self::Holes) || self.cannot_write()
    }
}

impl JudgedAsset<'_> {
    /// Returns the servers whose replica is in a state for which `is` holds.
    pub(crate) fn members(&self, is: impl Fn(ReplicaState) -> bool) -> impl Iterator<Item = PeerId> {
        self.replicas.iter().filter(move |(_, replica)| is(replica.state)).map(|(peer, _)| *peer)
    }

    /// Whether the replica on this server has fewer messages than another, or the counts cannot rule that out.
    pub(crate) fn may_be_short(&self, peer: PeerId) -> bool {
        let is_not_compared =
            |state| [ReplicaState::Offline, ReplicaState::Missing, ReplicaState::Behind].contains(&state);
        self.comparison.is_short(peer)
            || self.comparison.is_unsettled()
            || self.members(is_not_compared).next().is_some()
    }

    fn needs_recheck(&self) -> bool {
        self.is_stuck
            || self.comparison.is_unsettled()
            || self.members(ReplicaState::is_flaw).next().is_some()
    }
}

/// What two snapshots say about one asset.
struct Evidence<'a> {
    key: &'a AssetKey,
    before: &'a Asset,
    asset: &'a Asset,
    earlier: &'a AssetSnapshot,
    /// The snapshot from which `asset` is.
    latest: &'a AssetSnapshot,
}

impl<'a> Evidence<'a> {
    fn judge(&self) -> JudgedAsset<'a> {
        let Self { key, before, asset, earlier, latest } = *self;
        let (members, settings) = (asset.members(), before.settings);
        let sequence = highest(asset, settings);
        // The stream may have been created anew since.
        let target = highest(before, settings).min(sequence);
        let is_replicated = members.len().max(settings.replicas) > 1;
        let leader = leader_of(asset, is_replicated);
        let comparison = Comparison::of(before, asset, latest.began.since(earlier.began));
        let judge = |peer| (peer, self.replica(peer, leader, target, comparison.gap(peer), is_replicated));
        let replicas: BTreeMap<PeerId, JudgedReplica> = members.iter().copied().map(judge).collect();
        let counted = earlier.voters.get(&key.account);
        let size = counted.zip(before.raft_group.as_ref()).and_then(|(groups, name)| groups.get(name));
        let voters = members.len().max(size.copied().unwrap_or(0));
        let needs = members.iter().filter_map(|peer| Some(earlier.servers.get(peer)?.raftz)).max();
        let can_elect = replicas.values().filter(|replica| replica.state.votes()).count() >= quorum(voters);
        let holds_messages = before.replicas.iter().chain(&asset.replicas).any(|own| own.messages > 0);
        let error_of = |peer: &PeerId| match self.fault(*peer)? {
            ReplicaFault::WriteError(error) => Some((*peer, error)),
            ReplicaFault::Stopped => None,
        };
        JudgedAsset {
            key,
            replicas,
            errors: members.iter().filter_map(error_of).collect(),
            configured: settings.replicas,
            voters,
            uncounted: needs.filter(|_| is_replicated && counted.is_none()).unwrap_or(RaftzSupport::Optional),
            has_leader: leader.is_some(),
            is_stuck: can_elect
                && ((is_leaderless(before, earlier, is_replicated)
                    && is_leaderless(asset, latest, is_replicated))
                    || leader.is_some_and(|leader| self.leads_without_writing(leader))),
            change: self.change(members.len(), leader),
            sequence,
            target,
            comparison,
            is_mirror: settings.is_mirror,
            is_origin: earlier.is_origin(key),
            in_memory: settings.in_memory,
            has_messages: holds_messages || sequence > target || key.consumer.is_some(),
            created_ns: asset.created_ns,
            listed_ns: asset.listed_ns,
        }
    }

    fn replica(
        &self,
        peer: PeerId,
        leader: Option<&Replica>,
        target: u64,
        gap: Option<u64>,
        is_replicated: bool,
    ) -> JudgedReplica {
        let Some(own) = self.asset.replica(peer) else {
            let answers = self.latest.servers.contains_key(&peer);
            let state = if answers { ReplicaState::Missing } else { ReplicaState::Offline };
            return JudgedReplica { state, sequence: 0, missing: 0, keeps_up: false, is_observer: false };
        };
        let fault = self.fault(peer);
        let keeps_up = leader.is_some_and(|leader| {
            leader.server == peer || (leader.sequence >= target && self.follows(own, leader))
        });
        let (state, missing) = match gap {
            _ if fault == Some(ReplicaFault::Stopped) => (ReplicaState::Stopped, 0),
            _ if fault.is_some() => (ReplicaState::WriteFailed, 0),
            _ if is_replicated && !own.has_raft_node => (ReplicaState::NoRaftNode, 0),
            _ if own.sequence < target => {
                // Messages that have expired need not be copied.
                let stored = self.asset.replicas.iter().map(|replica| replica.messages).max().unwrap_or(0);
                (ReplicaState::Behind, (target - own.sequence).min(stored))
            }
            Some(missing) => (ReplicaState::Holes, missing),
            None if leader.is_none() => (ReplicaState::Leaderless, 0),
            None if keeps_up => (ReplicaState::InSync, 0),
            None => (ReplicaState::Lagging, 0),
        };
        // Holes outlast a full server, so they stay in sight.
        let is_full = state.votes() && state != ReplicaState::Holes && self.is_full(peer);
        let observed = self.earlier.observers.get(&peer).zip(self.before.raft_group.as_ref());
        JudgedReplica {
            state: if is_full { ReplicaState::Full } else { state },
            sequence: own.sequence,
            missing,
            keeps_up: keeps_up && !self.is_full(peer),
            is_observer: observed.is_some_and(|(groups, name)| groups.contains(name)),
        }
    }

    /// A consumer stores no messages, and the storage of a stream is not known without its configuration.
    fn is_full(&self, peer: PeerId) -> bool {
        let (settings, server) = (self.before.settings, self.latest.servers.get(&peer));
        let is_at_limit = server.is_some_and(|it| {
            if settings.in_memory { it.reached_limits.memory } else { it.reached_limits.files }
        });
        is_at_limit && self.key.consumer.is_none() && settings.replicas > 0
    }

    /// Before 2.14, a leader that cannot write refuses every message and goes on leading, so no other is elected.
    fn leads_without_writing(&self, leader: &Replica) -> bool {
        self.fault(leader.server).is_some() && hears_a_follower(leader)
    }

    fn fault(&self, peer: PeerId) -> Option<ReplicaFault> {
        let of =
            |snapshot: &AssetSnapshot| snapshot.faults.of(peer, self.key, self.before.raft_group.as_deref());
        self.asset.replica(peer).and_then(|_| of(self.latest).or_else(|| of(self.earlier)))
    }

    /// A healthy follower's lag is the rate times the round trip, so what the leader has written between the
    /// snapshots does not count.
    fn follows(&self, own: &Replica, leader: &Replica) -> bool {
        let written =
            self.before.replica(leader.server).map_or(0, |then| leader.work.saturating_sub(then.work));
        let row = leader.others.iter().find(|row| row.peer == own.server && !row.offline);
        own.leader == Some(leader.server)
            && row.is_some_and(|row| keeps_up(row.active, row.lag.saturating_sub(written)))
    }

    fn change(&self, members: usize, leader: Option<&Replica>) -> Option<Change> {
        let Self { before, asset, latest, .. } = self;
        let has_dropped = |peer| latest.servers.contains_key(&peer) && asset.replica(peer).is_none();
        let is_disputed = leader.is_some_and(|leader| leader.members().count() != members);
        let has_orphan = before.settings.replicas <= 1
            && members > 1
            && asset.replicas.iter().all(|own| !own.has_raft_node);
        if has_orphan || before.replicas.iter().any(|replica| has_dropped(replica.server)) {
            Some(Change::Deleted)
        } else {
            let is_moving =
                asset.migrating || is_disputed || (1..members).contains(&before.settings.replicas);
            is_moving.then_some(Change::Members)
        }
    }
}

/// Returns the highest sequence of the replicas. An empty mirror takes its origin's on the leader only.
fn highest(asset: &Asset, settings: StreamSettings) -> u64 {
    let is_empty_mirror = settings.is_mirror && asset.replicas.iter().all(|replica| replica.messages == 0);
    let sequences = asset.replicas.iter().map(|replica| replica.sequence);
    sequences.max().filter(|_| !is_empty_mirror).unwrap_or(0)
}

/// Returns the replica that leads. One without a Raft node names itself, too, and so does a former leader whose
/// node has stopped. So among several, only those count that hear a follower.
fn leader_of(asset: &Asset, is_replicated: bool) -> Option<&Replica> {
    let claims = |own: &&Replica| own.leader == Some(own.server) && (own.has_raft_node || !is_replicated);
    let claimants = || asset.replicas.iter().filter(claims);
    let is_disputed = claimants().nth(1).is_some();
    let mut leaders = claimants().filter(|own| !is_disputed || hears_a_follower(own));
    leaders.next().filter(|_| leaders.next().is_none())
}

fn hears_a_follower(leader: &Replica) -> bool {
    leader.others.iter().any(|row| keeps_up(row.active, 0))
}

/// Whether an asset has no leader, other than in the seconds in which its replicas still wait for a dead one.
fn is_leaderless(asset: &Asset, snapshot: &AssetSnapshot, is_replicated: bool) -> bool {
    let waits = |own: &Replica| own.leader.is_some_and(|leader| !snapshot.servers.contains_key(&leader));
    leader_of(asset, is_replicated).is_none() && !asset.replicas.iter().all(waits)
}
