//! Evaluates how a stop affects each stream and consumer. Both are called *assets* here. A replica with a
//! *gap* is missing older messages, and one without gaps is *complete*.

use std::collections::BTreeSet;

use super::decision::{AssetQuorum, EvidenceKind, GateDecision};
use super::members::{RemainingQuorum, absence, is_out};
use super::restart_loss::emptied_server;
use super::restart_order::{could_elect_a_laggard, first_to_restart, is_down_at_limit, shortfalls};
use super::snapshots::GroupSnapshots;
use super::stopped_streams::stopped_streams;
use super::{KnownGaps, REPLICATED, RestartLoss, StopRequest, Upgrade};
use crate::base::name::PeerId;
use crate::base::text::printable;
use crate::decide::asset_text::{
    counted, describe_difference, describe_membership, describe_replica, describe_unchecked, with_error,
};
use crate::decide::impact::InGroup;
use crate::decide::lost_data::describe_fall;
use crate::message::AffectedAsset;
use crate::observe::asset_snapshot::{RaftzSupport, UnlistedStreamHealth};
use crate::observe::replication::{self, Change, JudgedAsset, JudgedReplica, ReplicaState, quorum};
use crate::observe::view::GroupView;

/// If the remaining replicas of a new stream are more than this many messages behind, the stream is still
/// being filled, for example from a backup or by a mirror.
const NEW_BACKLOG_MAX: u64 = 1_000;

/// How stopping a set of peers affects the streams and consumers of their meta group.
#[derive(Debug)]
pub(super) struct AssetDecision {
    pub(super) stopping: BTreeSet<PeerId>,
    pub(super) decision: GateDecision,
    /// Why Raft voters could not be counted, if the decision depends on them.
    pub(super) uncounted: Option<String>,
    pub(super) gaps: KnownGaps,
}

/// The list in [`GateDecision`] that a stream or consumer is added to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DecisionList {
    Blocking,
    Changing,
    Interrupted,
}

impl DecisionList {
    fn of(self, decision: &mut GateDecision, is_ignored: bool) -> &mut Vec<AssetQuorum> {
        match self {
            Self::Blocking | Self::Changing if is_ignored => &mut decision.ignored,
            Self::Blocking => &mut decision.blocking,
            Self::Changing => &mut decision.changing,
            Self::Interrupted => &mut decision.interrupted,
        }
    }
}

/// The evidence about the streams and consumers of one meta group.
#[derive(Clone, Copy)]
struct AssetEvidence<'a> {
    group: &'a GroupView,
    snapshots: &'a GroupSnapshots,
    /// Whether another server has come back with an emptied store.
    doubts_store: bool,
    /// The servers whose disk is read-only or reports I/O errors.
    failing_disks: &'a BTreeSet<PeerId>,
    first_to_restart: &'a BTreeSet<PeerId>,
}

impl AssetDecision {
    pub(super) fn judge(
        stop: &StopRequest,
        stopping: BTreeSet<PeerId>,
        group: &GroupView,
        snapshots: &GroupSnapshots,
    ) -> Self {
        let emptied_server = emptied_server(group, snapshots, &stopping);
        let servers = snapshots.earlier.servers.keys().copied();
        let failing_disks =
            &servers.filter(|peer| snapshots.earlier.faults.has_failing_disk(*peer)).collect();
        let (doubts_store, first_to_restart) =
            (emptied_server.is_some(), &first_to_restart(group, snapshots));
        let evidence = AssetEvidence { group, snapshots, doubts_store, failing_disks, first_to_restart };
        let first: BTreeSet<String> = first_to_restart.iter().map(|peer| group.label_of(*peer)).collect();
        let mut decision = GateDecision {
            upgrade: Upgrade::of(group),
            emptied_server,
            first_to_restart: first.into_iter().collect(),
            ..GateDecision::default()
        };
        let mut trailing = BTreeSet::new();
        let (mut uncounted, mut new_streams, mut gaps) = (BTreeSet::new(), 0, KnownGaps::default());
        let mut cannot_write: BTreeSet<PeerId> =
            stopping.iter().copied().filter(|peer| snapshots.cannot_write(*peer).is_some()).collect();
        let [ignored, accepted] = [&stop.ignore, &stop.accept_difference].map(BTreeSet::from_iter);
        let is_among = |key: &_, names: &BTreeSet<&String>| {
            !names.is_empty() && snapshots.names_of(key).iter().any(|name| names.contains(name))
        };
        let stopped = stopped_streams(snapshots, group, &stopping);
        for asset in snapshots.assets() {
            cannot_write.extend(asset.members(ReplicaState::cannot_write));
            gaps.add(&asset, &snapshots.later);
            let accepts_difference = is_among(asset.key, &accepted);
            let remaining = RemainingReplicas::of(&asset, evidence, stop, &stopping, accepts_difference);
            let is_ignored = is_among(asset.key, &ignored);
            let counts = remaining.is_touched && !is_ignored;
            trailing.extend(remaining.laggards.iter().filter(|peer| first_to_restart.contains(peer)));
            new_streams += u64::from(counts && asset.change == Some(Change::Created));
            let list = remaining.list(stop).filter(|_| !stopped.contains_key(asset.key));
            if let Some(difference) = asset.comparison.difference.filter(|_| counts).map(describe_difference)
            {
                let AssetQuorum { mut asset, quorum, .. } = remaining.describe(evidence);
                asset.reason = Some(difference);
                decision.diverged.push(InGroup { asset, group: quorum.group });
            }
            match list {
                Some(list) => list.of(&mut decision, is_ignored).push(remaining.describe(evidence)),
                None => {
                    uncounted.extend((counts && asset.change.is_none()).then_some(asset.uncounted));
                    // The asset stays available, but its accepted loss must be reported.
                    let has_loss = !remaining.restart_losses.is_empty() && !stopped.contains_key(asset.key);
                    decision.interrupted.extend(has_loss.then(|| remaining.describe(evidence)));
                }
            }
        }
        for (key, stream) in stopped {
            DecisionList::Blocking.of(&mut decision, is_among(&key, &ignored)).push(stream);
        }
        // A refusal for a failing disk comes with its own advice.
        if !decision.blocking.iter().any(|it| it.losses.contains(&RestartLoss::FailingDisk)) {
            let broken = cannot_write.intersection(&stopping);
            decision.notes.extend(broken.map(|peer| copy_first(&group.label_of(*peer))));
        }
        decision.notes.extend(trailing.into_iter().map(|peer| least_behind(&group.label_of(peer))));
        let uncounted = record_evidence(&mut decision, evidence, &stopping, new_streams, &uncounted);
        Self { stopping, decision, uncounted, gaps }
    }
}

/// Records which evidence about the assets was checked. Returns why the Raft voters are needed but were not counted.
fn record_evidence(
    decision: &mut GateDecision,
    AssetEvidence { group, snapshots, .. }: AssetEvidence<'_>,
    stopping: &BTreeSet<PeerId>,
    new_streams: u64,
    uncounted: &BTreeSet<RaftzSupport>,
) -> Option<String> {
    let listed = snapshots.earlier.began;
    let failure = snapshots.failures().next();
    decision.record(EvidenceKind::Replicas, failure.map_or(Ok(listed), |why| Err(why.to_string())));
    if new_streams > 0 {
        let why = format!("{} appeared while this command was running", counted(new_streams, "stream"));
        decision.record(EvidenceKind::NewStreams, Err(why));
    }
    let raftz_failure = snapshots.earlier.raftz_failure.as_deref();
    let why = raftz_failure.unwrap_or("no server responded to RAFTZ").to_owned();
    decision.voters_unchecked = uncounted.contains(&RaftzSupport::Absent);
    let uncounted = uncounted.contains(&RaftzSupport::Needed).then_some(why);
    let too_old = decision.voters_unchecked.then(|| "requires nats-server 2.10.26 or later".to_owned());
    if failure.is_none() {
        let unseen = too_old.or_else(|| raftz_failure.map(str::to_owned)).or_else(|| uncounted.clone());
        decision.record(EvidenceKind::Voters, unseen.map_or(Ok(listed), Err));
        decision.record(EvidenceKind::WriteErrors, Ok(listed));
        let unchecked = snapshots.earlier.faults.unchecked().filter(|(peer, _)| !stopping.contains(peer));
        for why in describe_unchecked(unchecked.map(|(peer, why)| (group.label_of(peer), why))) {
            decision.record(EvidenceKind::WriteErrors, Err(why));
        }
    }
    uncounted
}

/// Even if a server that cannot write may stop, the repair that follows can discard the page cache.
fn copy_first(server: &str) -> String {
    format!(
        "{server} cannot write, so copy its store before you unmount its disk, reboot or delete its pod, or R1 \
         streams can lose their latest messages. See `metawatch explain write-error`"
    )
}

fn least_behind(server: &str) -> String {
    format!(
        "every full server is behind in some stream, and {server} by the fewest messages. Consumers can skip these \
         once it is elected. See `metawatch explain SERVER_019`"
    )
}

fn is_complete(asset: &JudgedAsset<'_>, own: &JudgedReplica) -> bool {
    let is_idle = [ReplicaState::Leaderless, ReplicaState::Full].contains(&own.state);
    (own.state == ReplicaState::InSync || (is_idle && !own.has_earlier_position))
        && own.sequence >= asset.target
}

fn is_full(own: &JudgedReplica) -> bool {
    own.state == ReplicaState::Full
}

/// Whether every stopping replica is unable to store messages, and the asset has no other kind of fault. A
/// restart repairs such a replica, and if there are several, one of them has to be stopped first.
fn is_a_repair(
    asset: &JudgedAsset<'_>,
    group: &GroupView,
    going: &[(PeerId, JudgedReplica)],
    staying: &[(PeerId, JudgedReplica)],
    has_data: bool,
) -> bool {
    let [going, mut staying] = [going, staying].map(|replicas| replicas.iter().map(|(_, own)| own));
    let cannot_store = |own: &JudgedReplica| is_full(own) || own.state.cannot_write();
    if going.len() == 0 || !going.clone().all(cannot_store) {
        return false;
    }
    // A replica in memory comes back empty, and a full one can't become the leader that would refill it.
    let can_refill = staying.clone().any(|own| is_complete(asset, own) && !is_full(own));
    if asset.log_in_memory && has_data && going.clone().any(is_full) && !can_refill {
        return false;
    }
    // On older servers, a replica that is behind leads only at times, so `--wait` would find a moment in between.
    let could_be_elected = could_elect_a_laggard(asset, group);
    let is_stalled =
        !asset.log_in_memory && going.clone().all(is_full) && is_down_at_limit(asset) && !could_be_elected;
    // An empty replica has probably lost its disk, and the next server would too. One that leads would get its
    // quorum back, and consumers would skip what it lacks.
    let only_waits =
        |own: &JudgedReplica| own.state == ReplicaState::Behind && own.sequence > 0 && !own.keeps_up;
    staying.all(|own| cannot_store(own) || is_complete(asset, own) || (is_stalled && only_waits(own)))
}

/// Whether an asset has no fault but the storage limit, which has taken it down.
fn is_only_down_at_limit(asset: &JudgedAsset<'_>, replicas: &[(PeerId, JudgedReplica)]) -> bool {
    let is_explained = |own| is_full(own) || is_complete(asset, own) || own.state == ReplicaState::Behind;
    is_down_at_limit(asset) && replicas.iter().all(|(_, own)| is_explained(own))
}

/// The state that a stream or consumer would be in after the stop.
struct RemainingReplicas<'a> {
    asset: &'a JudgedAsset<'a>,
    staying: Vec<(PeerId, JudgedReplica)>,
    is_touched: bool,
    /// How many replicas the asset should have.
    size: usize,
    in_sync: usize,
    needed: usize,
    loses_messages: bool,
    /// Whether the last complete replica stops while a replica with a gap remains, which could then become
    /// leader.
    stops_last_complete_replica: bool,
    is_a_repair: bool,
    /// Whether every stopping replica has a gap, while a complete replica and a voting quorum remain. Such a
    /// stop is allowed so that the replicas can be rebuilt. It is also true if the stop affects none of this
    /// stream's replicas and they are all voting. Otherwise this stream's gaps would block the repair of
    /// other streams.
    stops_only_replicas_with_gaps: bool,
    /// A stopping server that persistently has more messages than every remaining in-sync replica, unless nobody
    /// needs them.
    fullest: Option<PeerId>,
    /// The losses that don't depend on the states of the remaining replicas.
    restart_losses: Vec<RestartLoss>,
    /// The stopping servers that are full and behind, and whose restart could make them the leader.
    laggards: Vec<PeerId>,
    /// Whether another server should restart before these.
    elects_a_laggard: bool,
    /// The higher last sequence that a watcher has seen. It will page once it has confirmed the loss.
    fallen_from: Option<u64>,
}

impl<'a> RemainingReplicas<'a> {
    fn of(
        asset: &'a JudgedAsset<'a>,
        evidence: AssetEvidence<'_>,
        stop: &StopRequest,
        stopping: &BTreeSet<PeerId>,
        accepts_difference: bool,
    ) -> Self {
        let replicas = asset.replicas.iter().map(|(peer, own)| (*peer, *own));
        let (going, mut staying): (Vec<_>, Vec<_>) = replicas.partition(|(peer, _)| stopping.contains(peer));
        let counts_nowhere = |peer| {
            evidence.group.peer(peer).is_some_and(is_out) || evidence.snapshots.cannot_write(peer).is_some()
        };
        for (_, own) in staying.iter_mut().filter(|(peer, _)| counts_nowhere(*peer)) {
            own.state = ReplicaState::Offline;
        }
        let size = asset.replicas.len().max(asset.configured);
        let states = || staying.iter().map(|(_, own)| own.state);
        let is_complete = |own: &JudgedReplica| is_complete(asset, own);
        let has_copy = staying.iter().any(|(_, own)| is_complete(own));
        // Stopping a replica that is still empty loses nothing, and the restart may repair it.
        let holds_some = going.iter().any(|(_, own)| own.sequence > 0 || own.state == ReplicaState::InSync);
        // Even an empty stream can lose its sequence number. A surviving consumer, mirror or source would
        // then skip the messages that reuse old numbers.
        let is_outlived = !staying.is_empty() || asset.is_origin;
        let is_at_stake = asset.has_messages || (asset.sequence > 0 && is_outlived);
        let stops_last_complete_replica = !has_copy
            && states().any(|state| state == ReplicaState::Gap)
            && going.iter().any(|(_, own)| is_complete(own));
        let in_sync = || staying.iter().filter(|(_, own)| own.state == ReplicaState::InSync);
        let (has_one_in_sync, needed) = (in_sync().next().is_some(), quorum(size.max(asset.voters)));
        let voting = staying.iter().filter(|(_, own)| {
            own.keeps_up && [ReplicaState::InSync, ReplicaState::Gap].contains(&own.state)
        });
        let stops_only_replicas_with_gaps = has_one_in_sync
            && voting.count() >= if going.is_empty() { size.max(needed) } else { needed }
            && going.iter().all(|(_, own)| own.state == ReplicaState::Gap);
        let is_fullest = |(other, own): &&(PeerId, JudgedReplica)| {
            // The extra messages of a full replica prove no gap, but in memory, a restart would discard them.
            let any_counts = stop.strict || (asset.in_memory && is_full(own));
            in_sync().all(|(peer, _)| {
                asset.comparison.may_lack_needed(*peer, *other)
                    || (any_counts && asset.comparison.shortfall(*peer, *other).is_some())
            })
        };
        let fullest = going.iter().find(is_fullest).filter(|_| has_one_in_sync && !accepts_difference);
        let is_at_limit =
            |peer| evidence.snapshots.earlier.servers.get(peer).is_some_and(|it| it.reached_limits.any());
        // With more servers than replicas, every full server could otherwise be refused for another one's stream.
        let is_repair_elsewhere =
            going.is_empty() && stopping.iter().all(is_at_limit) && is_only_down_at_limit(asset, &staying);
        let mut restart_losses =
            RestartLoss::at_start(stop, asset, evidence.group, &going, evidence.doubts_store);
        restart_losses.extend(RestartLoss::at_unmount(asset, &going, evidence.failing_disks));
        let laggards = shortfalls(asset, evidence.group).into_iter().filter(|(_, messages)| *messages > 0);
        let laggards: Vec<_> =
            laggards.map(|(peer, _)| peer).filter(|peer| stopping.contains(peer)).collect();
        Self {
            asset,
            is_touched: !going.is_empty(),
            size,
            in_sync: in_sync().count(),
            needed,
            loses_messages: asset.in_memory && is_at_stake && holds_some && !has_copy,
            stops_last_complete_replica,
            is_a_repair: is_repair_elsewhere
                || is_a_repair(asset, evidence.group, &going, &staying, is_at_stake),
            stops_only_replicas_with_gaps,
            fullest: fullest.map(|(peer, _)| *peer),
            restart_losses,
            elects_a_laggard: laggards.iter().any(|peer| !evidence.first_to_restart.contains(peer)),
            laggards,
            fallen_from: evidence.snapshots.inventory.as_ref().and_then(|it| it.fallen_from(asset)),
            staying,
        }
    }

    fn list(&self, stop: &StopRequest) -> Option<DecisionList> {
        let has_loss = !self.restart_losses.is_empty();
        match self.list_by_states(stop) {
            Some(DecisionList::Blocking) => Some(DecisionList::Blocking),
            _ if self.elects_a_laggard || (has_loss && stop.keep_messages) => Some(DecisionList::Blocking),
            // After its own restart, an outdated replica would pass for a rebuilt one, and could then be elected.
            _ if self.is_touched && self.asset.comparison.reused_until.is_some() => {
                Some(DecisionList::Blocking)
            }
            _ if self.fallen_from.is_some() => Some(DecisionList::Changing),
            // A file stream accepts no writes while it is interrupted, so its fullest replica returns as it was.
            Some(DecisionList::Interrupted) if !self.asset.in_memory => Some(DecisionList::Interrupted),
            _ if self.fullest.is_some() => Some(DecisionList::Changing),
            list @ (Some(DecisionList::Interrupted | DecisionList::Changing) | None) => list,
        }
    }

    fn list_by_states(&self, stop: &StopRequest) -> Option<DecisionList> {
        let Self { asset, is_touched, size, .. } = *self;
        let is_changing = match asset.change {
            // The consumer is being deleted by its client, so it doesn't block the stop.
            Some(Change::Deleted) if asset.key.consumer.is_some() => return None,
            // A new replicated asset doesn't block: it could just as well have been created right after the
            // decision, and the peers that were queried first could not list it. With short-lived streams,
            // blocking would refuse every stop.
            Some(Change::Created) if size >= REPLICATED && !self.is_being_filled() => return None,
            Some(Change::Created) => self.is_being_filled(),
            Some(Change::Restoring | Change::Members | Change::Deleted) => true,
            None => false,
        };
        if size >= REPLICATED && !is_changing {
            let may_go = self.is_a_repair && !self.loses_messages && !stop.strict;
            let lacks_quorum = self.in_sync < self.needed && !self.stops_only_replicas_with_gaps;
            let is_at_risk = lacks_quorum || self.keeps_a_gap() || self.leaves_only_observers();
            let list = if may_go { DecisionList::Interrupted } else { DecisionList::Blocking };
            return is_at_risk.then_some(list);
        }
        // Without `keep_messages`, the caller accepts the loss of a memory stream only if all its replicas stop.
        let must_keep = stop.keep_messages || asset.replicas.len() - self.staying.len() < size;
        let may_be_in_memory =
            (asset.in_memory && asset.has_messages) || asset.change == Some(Change::Created);
        is_touched.then_some(if size >= REPLICATED {
            DecisionList::Changing
        } else if stop.strict
            || self.stops_last_complete_replica
            || (self.loses_messages && must_keep)
            || self.ends_elections()
        {
            DecisionList::Blocking
        } else if is_changing && may_be_in_memory && must_keep {
            DecisionList::Changing
        } else {
            DecisionList::Interrupted
        })
    }

    /// Whether the stop would leave the asset without a leader for good. A replica that restarts with an empty log
    /// counts in an election only if every voter takes part, and a stale voter never does (measured on 2.12.8).
    fn ends_elections(&self) -> bool {
        let JudgedAsset { log_in_memory, has_leader, voters, .. } = *self.asset;
        log_in_memory && has_leader && voters > self.size && !self.staying.is_empty()
    }

    /// Whether a replica with a gap remains, and could become leader when another replica stops.
    fn keeps_a_gap(&self) -> bool {
        self.is_touched
            && !self.stops_only_replicas_with_gaps
            && self.staying.iter().any(|(_, own)| own.state == ReplicaState::Gap)
    }

    /// Whether the stop leaves replicas in sync, but none that can become leader.
    fn leaves_only_observers(&self) -> bool {
        let mut in_sync = self.staying.iter().filter(|(_, own)| own.state == ReplicaState::InSync);
        self.is_touched && self.in_sync > 0 && in_sync.all(|(_, own)| own.is_observer)
    }

    fn is_being_filled(&self) -> bool {
        let most = self.staying.iter().map(|(_, own)| own.sequence).max().unwrap_or(0);
        self.asset.sequence.saturating_sub(most) > NEW_BACKLOG_MAX
    }

    fn describe(&self, evidence: AssetEvidence<'_>) -> AssetQuorum {
        let Self { asset, size, in_sync, needed, loses_messages, .. } = *self;
        let members = asset.replicas.len();
        let flawed = self.staying.iter().filter(|(_, own)| {
            own.state != ReplicaState::InSync || own.is_observer || self.fullest.is_some()
        });
        let is_outdated = |peer| asset.comparison.reused_until.is_some() && asset.comparison.is_foreign(peer);
        let outdated = asset.replicas.iter().filter(|(peer, _)| is_outdated(**peer));
        let named = flawed.map(|(peer, own)| (peer, own)).chain(outdated);
        let because: BTreeSet<String> = named.map(|(peer, own)| self.why(evidence, *peer, own)).collect();
        let membership = describe_membership(members, size - members, asset.voters - members);
        let fallen = self.fallen_from.map(|earlier| describe_fall(earlier, asset.sequence));
        let laggards = self.laggards.iter().map(|peer| {
            let (name, sequence) = (evidence.group.label_of(*peer), asset.replicas[peer].sequence);
            format!("{name} is at sequence {sequence} of {}, and could be elected", asset.sequence)
        });
        let because = laggards.chain(because).chain(membership).chain(fallen).collect();
        let in_memory = loses_messages.then_some(RestartLoss::OnlyCopyInMemory);
        let losses: Vec<_> = in_memory.into_iter().chain(self.restart_losses.iter().copied()).collect();
        let lacks_account = |peer| evidence.snapshots.lacks_account(peer, asset.key);
        let online = asset.members(|state| state != ReplicaState::Offline).count();
        AssetQuorum {
            asset: AffectedAsset::new(asset.key, &evidence.snapshots.earlier.accounts, size, online),
            quorum: RemainingQuorum { group: evidence.group.key.clone(), in_sync, needed, because },
            loses_messages: !losses.is_empty(),
            losses,
            elects_a_laggard: self.elects_a_laggard,
            lacks_account: asset.members(|state| state == ReplicaState::Missing).any(lacks_account),
            is_scaling: members != size || asset.change == Some(Change::Members),
            has_gap: asset.members(|state| state == ReplicaState::Gap).next().is_some(),
            may_have_holes: self.fullest.is_some(),
            broken: replication::AssetCondition::of(asset).is_broken()
                || asset.members(|state| state == ReplicaState::Full).next().is_some(),
        }
    }

    fn why(&self, evidence: AssetEvidence<'_>, peer: PeerId, own: &JudgedReplica) -> String {
        let AssetEvidence { group, snapshots, .. } = evidence;
        let listed = snapshots.earlier.peer_names.get(&peer);
        let name = listed.map_or_else(|| group.label_of(peer), ToString::to_string);
        let key = self.asset.key;
        let description = describe_replica(&name, own.state);
        match (own.state, snapshots.later.health.get(&(key.clone(), peer))) {
            (ReplicaState::Offline, _) => {
                let absent = || group.peer(peer).map(|peer| absence(peer, &name));
                snapshots.cannot_write(peer).or_else(absent).unwrap_or(description)
            }
            (ReplicaState::InSync, _) if own.is_observer => {
                format!("{name} is an observer and cannot become leader")
            }
            (ReplicaState::InSync, _) => self.fullest.map_or(description, |other| {
                let fewer = self.asset.comparison.shortfall(peer, other).unwrap_or(0);
                format!("{name} has {} fewer than {}", counted(fewer, "message"), group.label_of(other))
            }),
            (ReplicaState::Behind, _) => {
                format!("{name} is at sequence {} of {}", own.sequence, self.asset.target)
            }
            (ReplicaState::Gap, _) if self.asset.comparison.is_foreign(peer) => {
                format!(
                    "{name} is missing messages that another replica has, and holds others in their place"
                )
            }
            (ReplicaState::Gap, _) if own.missing > 0 => {
                format!("{name} is missing {} that another replica has", counted(own.missing, "message"))
            }
            (ReplicaState::Missing, health) => {
                let is_off = snapshots.lacks_account(peer, key);
                let off = is_off
                    .then(|| format!(", and has JetStream disabled for account {}", printable(&key.account)));
                let said = match health {
                    Some(UnlistedStreamHealth::Assigned(Some(error))) => format!(" (HEALTHZ: {error})"),
                    // A server skips the health check of a stream with a setting that it doesn't know.
                    Some(UnlistedStreamHealth::Assigned(None)) => {
                        ", and may be too old for its settings".to_owned()
                    }
                    _ => String::new(),
                };
                format!("{description}{}{said}", off.unwrap_or_default())
            }
            _ => with_error(description, self.asset.errors.get(&peer)),
        }
    }
}
