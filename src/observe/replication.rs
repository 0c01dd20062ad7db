//! Classifies each asset (a stream or a consumer) and each of its replicas. Impact, catch-up, the checks and
//! `ok-to-stop` all use this classification.
//!
//! The servers are queried one after the other, so in a busy stream the first replica would always appear to
//! be behind the last. A replica is therefore compared with what the others held in an *earlier* snapshot.
//! Only [`gaps`] needs further samples.
//!
//! **Invariant:** a replica is in sync only if both its own server and its leader report that, so missing
//! data can never make it look in sync.

mod condition;
mod gaps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use condition::AssetCondition;
pub(crate) use gaps::{Comparison, Difference, SAMPLE_PAUSE, sample_wanted};

use super::asset_snapshot::{
    Asset, AssetKey, AssetSnapshot, ListDetail, RaftzSupport, Replica, ReplicaFault, Retention,
    StreamSettings,
};
use crate::base::name::PeerId;

/// A follower is lagging after this long without contact. Its leader normally hears from it once a second.
const CONTACT_MAX: Duration = Duration::from_secs(3);
/// A follower counts as lagging once it is this many Raft entries behind. A lag of a few entries is normal in
/// a busy group.
const LAG_MAX: u64 = 100;

/// Whether a follower keeps up with the Raft log, given the `active` and `lag` that its leader reports.
/// `current` is not used, because it stays true for 9 to 12 s after a crash.
pub(crate) fn keeps_up(active_ns: i64, lag: u64) -> bool {
    active_ns > 0 && Duration::from_nanos(active_ns.unsigned_abs()) < CONTACT_MAX && lag < LAG_MAX
}

/// Returns the quorum of a Raft group with this many voters.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The state of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplicaState {
    InSync,
    /// The replica's server does not respond.
    #[default]
    Offline,
    /// The server responds, but does not list the replica.
    Missing,
    /// The replica's account lost JetStream while the server was running. Enabling it again loads the replica, but
    /// only a restart makes it work (measured on 2.10.25, 2.12.8 and 2.15.4). Only the inventory can know this.
    AccountDisabled,
    /// The server has the replica's data, but runs no Raft node for it.
    NoRaftNode,
    /// The server reports a write error for the replica, which persists until the server restarts.
    WriteFailed,
    /// The replica's Raft node has stopped. Before 2.14, this can be the only symptom of a write error.
    Stopped,
    /// The server has reached its limit for the asset's storage type. The replica may also be behind.
    Full,
    /// The replica's last sequence is below what another replica had in the earlier snapshot. The leader's
    /// `lag` does not show this.
    Behind,
    /// The replica has a gap: it has the last sequence, but is missing earlier messages. The servers don't
    /// repair that.
    #[serde(rename = "holes")]
    Gap,
    /// So many followers, including this one, are fetching missed Raft entries that the leader can commit nothing.
    /// Under load, that can last indefinitely while the leader calls them current (measured on 2.12.8 and 2.14.2).
    Replaying,
    /// The replica has the same data as the others, but the asset has no leader.
    Leaderless,
    /// The replica does not follow the leader, or the leader does not show it as keeping up.
    #[serde(other)]
    Lagging,
}

/// The classification of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JudgedReplica {
    pub(crate) state: ReplicaState,
    pub(crate) sequence: u64,
    /// How many messages the replica is missing, if it is behind or has a gap.
    pub(crate) missing: u64,
    /// Whether another replica of a consumer with memory storage has a later position. Without a leader,
    /// nothing else shows that a restart has emptied this one.
    pub(crate) has_earlier_position: bool,
    /// Whether the replica leads or keeps up with the leader. This can be true despite a gap.
    pub(crate) keeps_up: bool,
    /// Whether the replica votes but cannot become leader, as on a leaf node with `jetstream_cluster_migrate`
    /// and no uplink.
    pub(crate) is_observer: bool,
}

/// An ongoing change that prevents an asset from being classified yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The asset was just created: it appears only in the second of the two snapshots.
    Created,
    /// A backup is being uploaded. Until that ends, the server that receives it leads the Raft group without listing
    /// the stream, and the others are empty (measured on 2.10.25 to 2.15.4).
    Restoring,
    /// The asset is being scaled or moved.
    Members,
    /// A server has dropped its replica between the two snapshots, or still has a copy that is no longer
    /// assigned to it.
    Deleted,
}

/// The classification of one stream or consumer and its replicas.
#[derive(Clone, Debug)]
pub(crate) struct JudgedAsset<'a> {
    pub(crate) key: &'a AssetKey,
    pub(crate) replicas: BTreeMap<PeerId, JudgedReplica>,
    /// The write error of each replica that has one.
    pub(crate) errors: BTreeMap<PeerId, Arc<str>>,
    /// The configured number of replicas; 0 if it is not known.
    pub(crate) configured: usize,
    /// The size of the asset's Raft group, which can be larger than the number of its replicas.
    pub(crate) voters: usize,
    /// Shows whether `voters` is reliable, in which case the value is [`RaftzSupport::Optional`]. Otherwise
    /// there was no `RAFTZ` reply, and `voters` may be too low.
    pub(crate) uncounted: RaftzSupport,
    pub(crate) has_leader: bool,
    /// Whether the asset had no leader in either snapshot, although enough replicas run to elect one.
    pub(crate) is_stuck: bool,
    pub(crate) change: Option<Change>,
    /// The highest last sequence among the replicas. A replica below `target` counts as behind.
    pub(crate) sequence: u64,
    pub(crate) target: u64,
    /// The replica with the highest sequence that a quorum has reached; `None` if too few replicas are listed.
    /// One replica alone proves nothing, because a server that was down briefly reports a stream that has
    /// since been created again.
    pub(super) held_by_quorum: Option<&'a Replica>,
    pub(super) held_by_leader: Option<&'a Replica>,
    /// The highest first sequence among the replicas.
    pub(crate) first_sequence: u64,
    /// When the oldest message of any replica was stored, by the clocks of the servers.
    pub(crate) oldest_ns: Option<i64>,
    /// When a stream was created or last stored a message, by the clocks of the servers.
    pub(crate) active_ns: i64,
    pub(crate) comparison: Comparison,
    /// Whether this is a stream with interest retention.
    pub(crate) is_interest: bool,
    /// Whether this is a replicated interest stream that has a consumer.
    pub(crate) has_interest: bool,
    pub(crate) is_mirror: bool,
    /// Whether another stream mirrors or sources this stream.
    pub(crate) is_origin: bool,
    pub(crate) in_memory: bool,
    /// Whether a restart empties a replica. Unlike `in_memory`, this includes all consumers of a memory stream.
    pub(crate) log_in_memory: bool,
    /// Whether the stream holds messages or is being written to. Always true for a consumer, which has a
    /// position to lose.
    pub(crate) has_messages: bool,
    /// When a stream was created, and when it was listed, by the clocks of the servers.
    pub(crate) created_ns: i64,
    pub(crate) listed_ns: i64,
}

/// Returns the level of detail for a second snapshot, which rechecks the assets that look unhealthy; `None`
/// if no asset needs a recheck.
pub(crate) fn recheck_detail(snapshot: &AssetSnapshot) -> Option<ListDetail> {
    let uncertain = judge(snapshot, snapshot).filter(JudgedAsset::needs_recheck);
    uncertain
        .map(|asset| if asset.key.consumer.is_some() { ListDetail::Consumers } else { ListDetail::Streams })
        .max()
}

/// Whether messages in flight can explain every doubt about a snapshot, so that the next one may settle them at once.
pub(crate) fn may_be_in_flight(snapshot: &AssetSnapshot) -> bool {
    use ReplicaState::{Behind, InSync, Lagging};
    judge(snapshot, snapshot)
        .all(|asset| asset.members(|state| ![InSync, Behind, Lagging].contains(&state)).next().is_none())
}

/// Whether two snapshots show that every replica is in sync, and that none has fewer messages than another.
pub(crate) fn are_all_in_sync(earlier: &AssetSnapshot, later: &AssetSnapshot) -> bool {
    let is_in_sync = |asset: JudgedAsset<'_>| {
        asset
            .replicas
            .iter()
            .all(|(peer, own)| own.state == ReplicaState::InSync && !asset.may_be_short(*peer))
    };
    later.failures.is_empty() && judge(earlier, later).all(is_in_sync)
}

/// Classifies all assets from two snapshots. `earlier` provides the configurations and the voters. `later`
/// must be at least as detailed as [`recheck_detail`] requires. If no recheck is needed, pass the same
/// snapshot twice.
pub(crate) fn judge<'a>(
    earlier: &'a AssetSnapshot,
    later: &'a AssetSnapshot,
) -> impl Iterator<Item = JudgedAsset<'a>> {
    let known = earlier.assets.iter().filter_map(move |(key, before)| {
        let once = || Evidence { key, before, asset: before, earlier, latest: earlier }.judge();
        // A consumer that was healthy is not rechecked, because its client may be deleting it by now.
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
            Self::InSync | Self::Behind | Self::Gap | Self::Leaderless | Self::Lagging => true,
            Self::Offline
            | Self::Missing
            | Self::AccountDisabled
            | Self::Replaying
            | Self::NoRaftNode
            | Self::WriteFailed
            | Self::Stopped
            | Self::Full => false,
        }
    }

    /// Whether the replica has stopped working because of a write error.
    pub(crate) fn cannot_write(self) -> bool {
        matches!(self, Self::WriteFailed | Self::Stopped)
    }

    /// Whether this is a fault of the replica itself, on a server that responds.
    pub(crate) fn is_flaw(self) -> bool {
        !matches!(self, Self::InSync | Self::Offline | Self::Leaderless)
    }

    /// Whether this is a fault that catching up will not fix.
    pub(crate) fn is_broken(self) -> bool {
        matches!(self, Self::Missing | Self::AccountDisabled | Self::NoRaftNode | Self::Gap)
            || self.cannot_write()
    }
}

impl JudgedAsset<'_> {
    /// Returns the servers whose replica state matches the predicate `is`.
    pub(crate) fn members(&self, is: impl Fn(ReplicaState) -> bool) -> impl Iterator<Item = PeerId> {
        self.replicas.iter().filter(move |(_, replica)| is(replica.state)).map(|(peer, _)| *peer)
    }

    /// Whether the replica on this server has fewer messages than another replica, or the reported counts
    /// cannot rule that out.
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
    /// The snapshot that `asset` comes from.
    latest: &'a AssetSnapshot,
}

impl<'a> Evidence<'a> {
    fn judge(&self) -> JudgedAsset<'a> {
        let Self { key, before, asset, earlier, latest } = *self;
        let (members, settings) = (asset.members(), before.settings);
        let sequence = highest(asset, settings);
        // Cap the sequence that replicas must have reached, because the stream may have been recreated with a
        // lower sequence since the earlier snapshot.
        let target = highest(before, settings).min(sequence);
        // The only peer of a meta group runs its streams without Raft nodes, whatever their replica count.
        let is_alone = |peer| latest.servers.get(peer).is_some_and(|server| server.is_only_peer);
        let is_replicated = members.len() > 1 || (settings.replicas > 1 && !members.iter().any(is_alone));
        let leader = leader_of(asset, is_replicated);
        let comparison = Comparison::of(before, asset, latest.began.since(earlier.began))
            .excusing(settings.retention, |peer| self.has_missed_removals(peer, leader, members.len()))
            .with_outdated(asset, leader, settings);
        let judge = |peer| (peer, self.replica(peer, leader, target, comparison.gap(peer), is_replicated));
        let mut replicas: BTreeMap<PeerId, JudgedReplica> = members.iter().copied().map(judge).collect();
        if let Some(leader) = leader.filter(|_| sequence == target && key.consumer.is_none()) {
            self.mark_replaying(&mut replicas, leader.server);
        }
        let counted = earlier.voters.get(&key.account);
        let size = counted.zip(before.raft_group.as_ref()).and_then(|(groups, name)| groups.get(name));
        let voters = members.len().max(size.copied().unwrap_or(0));
        let needs = members.iter().filter_map(|peer| Some(earlier.servers.get(peer)?.raftz)).max();
        let can_elect = replicas.values().filter(|replica| replica.state.votes()).count() >= quorum(voters);
        let holds_messages = before.replicas.iter().chain(&asset.replicas).any(|own| own.messages > 0);
        let mut held: Vec<&Replica> = asset.replicas.iter().collect();
        held.sort_unstable_by_key(|it| std::cmp::Reverse(it.sequence));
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
            held_by_quorum: held.get(quorum(members.len()) - 1).copied(),
            held_by_leader: leader,
            first_sequence: asset.replicas.iter().map(|own| own.first).max().unwrap_or(0),
            oldest_ns: asset.replicas.iter().map(|own| own.first_ns).filter(|ns| *ns > 0).min(),
            active_ns: asset.latest(|own| own.created_ns.max(own.last_ns)),
            comparison,
            is_interest: settings.retention == Retention::Interest,
            has_interest: settings.retention == Retention::Interest && !before.backlogs.is_empty(),
            is_mirror: settings.is_mirror,
            is_origin: earlier.is_origin(key),
            in_memory: settings.in_memory,
            log_in_memory: settings.log_in_memory == Some(true),
            has_messages: holds_messages || sequence > target || key.consumer.is_some(),
            created_ns: asset.latest(|own| own.created_ns),
            listed_ns: asset.latest(|own| own.listed_ns),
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
            return JudgedReplica { state, ..JudgedReplica::default() };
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
                // Cap the backlog at the number of stored messages, because expired messages need not be
                // copied.
                let stored = self.asset.replicas.iter().map(|replica| replica.messages).max().unwrap_or(0);
                (ReplicaState::Behind, (target - own.sequence).min(stored))
            }
            Some(missing) => (ReplicaState::Gap, missing),
            None if leader.is_none() => (ReplicaState::Leaderless, 0),
            None if keeps_up => (ReplicaState::InSync, 0),
            None => (ReplicaState::Lagging, 0),
        };
        // `Gap` takes precedence over `Full`, because the gap remains after space is freed.
        let is_at_limit = self.is_at_limit(own);
        let is_full = state.votes() && state != ReplicaState::Gap && is_at_limit;
        let observed = self.earlier.observers.get(&peer).zip(self.before.raft_group.as_ref());
        JudgedReplica {
            state: if is_full { ReplicaState::Full } else { state },
            sequence: own.sequence,
            missing,
            has_earlier_position: self.before.settings.log_in_memory == Some(true)
                && self.asset.replicas.iter().any(|other| other.position > own.position),
            keeps_up: keeps_up && !is_at_limit,
            is_observer: observed.is_some_and(|(groups, name)| groups.contains(name)),
        }
    }

    /// Marks the followers that are catching up with the Raft log, if the others are too few for a quorum.
    fn mark_replaying(&self, replicas: &mut BTreeMap<PeerId, JudgedReplica>, leader: PeerId) {
        let is_replaying = |peer: &PeerId, own: &JudgedReplica| {
            let groups = self.earlier.catching_up.get(peer).zip(self.before.raft_group.as_ref());
            *peer != leader
                && [ReplicaState::InSync, ReplicaState::Lagging].contains(&own.state)
                && groups.is_some_and(|(groups, name)| groups.contains(name))
        };
        if replicas.iter().filter(|(peer, own)| !is_replaying(peer, own)).count() < quorum(replicas.len()) {
            let replaying = replicas.iter_mut().filter(|(peer, own)| is_replaying(peer, own));
            replaying.for_each(|(_, own)| (own.state, own.keeps_up) = (ReplicaState::Replaying, false));
        }
    }

    /// Whether a replica has stopped because its server has reached the limit for its storage type. A consumer
    /// stores no messages, so it stops only if it has a Raft node.
    fn is_at_limit(&self, own: &Replica) -> bool {
        let limits = self.latest.servers.get(&own.server).map(|server| server.reached_limits);
        let is_reached = limits
            .zip(self.before.settings.log_in_memory)
            .is_some_and(|(limits, in_memory)| if in_memory { limits.memory } else { limits.files });
        is_reached && (self.key.consumer.is_none() || own.has_raft_node)
    }

    /// Whether this replica is full while the others keep working. It then ignores purges and acknowledgements, so
    /// it can have more messages than a complete replica. A leader alone isn't enough, because full replicas still
    /// vote, and can elect one that has a gap.
    fn has_missed_removals(&self, peer: PeerId, leader: Option<&Replica>, members: usize) -> bool {
        let Some(leader) = leader.filter(|leader| !self.is_at_limit(leader)) else { return false };
        let works = |own: &&Replica| own.leader == Some(leader.server) && !self.is_at_limit(own);
        self.asset.replica(peer).is_some_and(|own| self.is_at_limit(own))
            && self.asset.replicas.iter().filter(works).count() >= quorum(members)
    }

    /// Whether the leader cannot write but still has a follower. Before 2.14, such a leader rejects every
    /// message without stepping down, so no new leader is elected.
    fn leads_without_writing(&self, leader: &Replica) -> bool {
        self.fault(leader.server).is_some() && hears_a_follower(leader)
    }

    fn fault(&self, peer: PeerId) -> Option<ReplicaFault> {
        let of =
            |snapshot: &AssetSnapshot| snapshot.faults.of(peer, self.key, self.before.raft_group.as_deref());
        self.asset.replica(peer).and_then(|_| of(self.latest).or_else(|| of(self.earlier)))
    }

    /// Whether a replica follows the leader and keeps up. The leader's writes between the snapshots are
    /// subtracted from the lag, because a healthy follower lags by the write rate times the round-trip time.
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
        let awaits_upload = |own: &Replica| own.sequence == 0 && own.leader.is_some_and(has_dropped);
        if has_orphan || before.replicas.iter().any(|replica| has_dropped(replica.server)) {
            Some(Change::Deleted)
        } else if self.key.consumer.is_none() && asset.replicas.iter().all(awaits_upload) {
            Some(Change::Restoring)
        } else {
            let is_moving =
                asset.migrating || is_disputed || (1..members).contains(&before.settings.replicas);
            is_moving.then_some(Change::Members)
        }
    }
}

/// Returns the highest last sequence among the replicas. Returns 0 for an empty mirror, because only its
/// leader adopts the origin stream's sequence, and the followers would appear to be behind.
fn highest(asset: &Asset, settings: StreamSettings) -> u64 {
    let is_empty_mirror = settings.is_mirror && asset.replicas.iter().all(|replica| replica.messages == 0);
    let sequences = asset.replicas.iter().map(|replica| replica.sequence);
    sequences.max().filter(|_| !is_empty_mirror).unwrap_or(0)
}

/// Returns the leading replica. A replica without a Raft node also claims to lead, as does a former leader
/// whose node has stopped. So if there are several claims, only a replica that hears from a follower counts.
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

/// Whether an asset has no leader. This excludes the seconds after a leader's crash, in which all replicas
/// still name that leader.
fn is_leaderless(asset: &Asset, snapshot: &AssetSnapshot, is_replicated: bool) -> bool {
    let waits = |own: &Replica| own.leader.is_some_and(|leader| !snapshot.servers.contains_key(&leader));
    leader_of(asset, is_replicated).is_none() && !asset.replicas.iter().all(waits)
}
