//! The evidence that `ok-to-stop` has collected, and how the decision is derived from it.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::assets::AssetDecision;
use super::decision::{BrokenRoute, EvidenceKind, GateDecision, Safety};
use super::descriptors::DescriptorEvidence;
use super::members::{RemainingQuorum, has_stopped_following, is_out, meta_quorum};
use super::routes::{RouteEvidence, RouteState, pairs};
use super::snapshots::GroupSnapshots;
use super::{DeletionCause, DoomedServer, KnownGaps, REPLICATED, StopRequest, any};
use crate::base::failure::Why;
use crate::base::name::{Name, PeerId, ShortNames};
use crate::base::text::{join_some, printable};
use crate::decide::lost_data::describe_doubt;
use crate::decide::open_alert::forbidding;
use crate::decide::watcher_report::WatcherResponse;
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::gate_reports::GateReport;
use crate::observe::view::{Answer, ClusterView, GroupView, PeerView};

/// What each stop means for the streams and consumers, by meta group. With `any`, there is an entry for each peer.
pub(super) type AssetDecisions = BTreeMap<(StopRequest, Name), Vec<AssetDecision>>;

/// Everything that `ok-to-stop` collected from the servers and a watcher to decide on one or more proposed
/// stops.
#[derive(Debug)]
pub(crate) struct GateEvidence {
    /// The initial poll, in which server names are looked up. `last` is the poll after all other requests.
    pub(super) first: ClusterView,
    pub(super) last: ClusterView,
    pub(super) snapshots: BTreeMap<Name, GroupSnapshots>,
    pub(super) assets: AssetDecisions,
    pub(super) routes: RouteEvidence,
    pub(super) descriptors: DescriptorEvidence,
    pub(super) watcher: WatcherResponse,
    /// Whether a watcher keeps an inventory, but did not send it.
    pub(super) lacks_inventory: bool,
    /// How many streams each silent peer holds that is running as a standalone server.
    pub(super) standalone: BTreeMap<PeerId, u64>,
}

impl GateEvidence {
    /// Decides on one of the stops that this evidence was gathered for. Call [`GateDecision::decided_at`]
    /// afterwards, to check that the evidence is still fresh.
    pub(crate) fn decision(&self, stop: &StopRequest) -> GateDecision {
        let unreachable = self.watcher.report().and_then(|report| report.unreachable_in(&self.first));
        let groups = match stop.groups(&self.first) {
            Ok(groups) => groups,
            Err(why) => {
                let unknown = [why].into_iter().chain(unreachable.map(|it| it.description())).collect();
                return GateDecision { unknown, ..GateDecision::default() };
            }
        };
        let mut decision = GateDecision { short_names: self.short_names(), ..GateDecision::default() };
        groups.iter().for_each(|group| decision.merge(self.of_group(stop, group)));
        if let Some(unreachable) = unreachable.filter(|_| stop.group.is_none()) {
            let list =
                if stop.any && unreachable.forbids_ok { &mut decision.unknown } else { &mut decision.notes };
            list.push(unreachable.description());
            decision.unchecked_groups = stop.any.then(|| unreachable.description());
        }
        // If a group responded only after the first poll, its streams were never listed, so it cannot be
        // evaluated.
        for group in stop.groups(&self.last).unwrap_or_default() {
            if self.first.group(&group.key).is_none() {
                decision.unknown.push(format!("meta group {} responded too late to be checked", group.key));
            }
        }
        let snapshots: Vec<&GroupSnapshots> =
            groups.iter().filter_map(|group| self.snapshots.get(&group.key)).collect();
        if snapshots.iter().all(|snapshots| snapshots.is_complete()) {
            decision.notes.extend(unmatched_names(stop, &snapshots));
        }
        decision
    }

    /// Returns why servers did not list their streams.
    pub(crate) fn list_failures(&self) -> impl Iterator<Item = &Why> {
        self.snapshots.values().flat_map(GroupSnapshots::failures)
    }

    /// Returns the gaps for the next attempt to remember; `None` if the streams could not all be listed.
    pub(crate) fn gaps(&self) -> Option<KnownGaps> {
        let is_complete =
            !self.snapshots.is_empty() && self.snapshots.values().all(GroupSnapshots::is_complete);
        let mut gaps = KnownGaps::default();
        self.assets.values().flatten().for_each(|it| gaps.merge(&it.gaps));
        is_complete.then_some(gaps)
    }

    /// Returns the summaries of an `ok-to-stop --any` decision to send to the watchers. Each meta group gets
    /// its own, because one blocked group says nothing about the others.
    pub(crate) fn reports(&self, stop: &StopRequest) -> Vec<GateReport> {
        let groups = stop.groups(&self.first).unwrap_or_default();
        let names = self.watcher.report().map(|report| report.names.clone()).unwrap_or_default();
        groups
            .iter()
            .map(|group| any::report(stop, names.theirs(&group.key), &self.of_group(stop, group)))
            .collect()
    }

    /// Returns the display names of all peers, including those that appear only in an asset's replica list.
    fn short_names(&self) -> ShortNames {
        ShortNames::of_groups(self.first.groups.iter().map(|group| {
            let listed =
                self.snapshots.get(&group.key).into_iter().flat_map(|it| it.earlier.peer_names.values());
            let polled = group.peers.iter().filter_map(|peer| peer.name.as_ref());
            polled.chain(listed).map(ToString::to_string).collect::<BTreeSet<String>>()
        }))
    }

    /// Returns the last poll of the servers.
    pub(crate) fn view(&self) -> &ClusterView {
        &self.last
    }

    /// Returns false if no watcher is running, as far as the request for its alerts shows.
    pub(crate) fn may_have_watcher(&self) -> bool {
        match self.watcher {
            WatcherResponse::Absent(_) => false,
            WatcherResponse::Received { .. } | WatcherResponse::Forbidden(_) | WatcherResponse::Silent => {
                true
            }
        }
    }

    /// Returns each set of stopping peers in a meta group with its decision; `None` if the group stopped responding.
    pub(super) fn alternatives(
        &self,
        stop: &StopRequest,
        first: &GroupView,
    ) -> Option<Vec<(&BTreeSet<PeerId>, GateDecision)>> {
        let key = &first.key;
        let (last, snapshots) = (self.last.group(key)?, self.snapshots.get(key)?);
        let alternatives = self.assets.get(&(stop.clone(), key.clone()))?.iter().map(|assets| {
            let stopping = &assets.stopping;
            (stopping, GroupStop { evidence: self, first, last, snapshots, stopping }.judge(stop, assets))
        });
        Some(alternatives.collect())
    }

    fn of_group(&self, stop: &StopRequest, first: &GroupView) -> GateDecision {
        let key = &first.key;
        let (Some(last), Some(alternatives)) = (self.last.group(key), self.alternatives(stop, first)) else {
            return GateDecision::cannot_tell(format!("meta group {key} stopped responding"));
        };
        let mut decision = GateDecision::default();
        for (stopping, own) in alternatives {
            if stop.any && own.safety() == Safety::Unsafe {
                decision.may_not_stop.extend(stopping.iter().map(|peer| last.label_of(*peer)));
            }
            decision.merge(own);
        }
        let removed = DoomedServer::removed(stop, &self.last, last, self.watcher.report());
        decision
            .may_not_stop
            .extend(removed.iter().filter(|it| stop.any && !it.accepted).map(|it| it.server.clone()));
        decision.doomed.extend(removed);
        decision
    }
}

/// The evidence for stopping one set of peers in one meta group.
struct GroupStop<'a> {
    evidence: &'a GateEvidence,
    first: &'a GroupView,
    last: &'a GroupView,
    snapshots: &'a GroupSnapshots,
    stopping: &'a BTreeSet<PeerId>,
}

impl GroupStop<'_> {
    fn judge(&self, stop: &StopRequest, assets: &AssetDecision) -> GateDecision {
        let mut decision = assets.decision.clone();
        decision.meta.push(self.meta());
        decision.unknown.extend(self.blind_spots(stop.strict));
        decision.record(EvidenceKind::Servers, Ok(self.evidence.last.epoch.opened));
        self.judge_routes(&mut decision);
        decision.doomed.extend(self.stopping.iter().filter_map(|peer| {
            Some(DoomedServer::new(self.last.label_of(*peer), self.deletion_cause(*peer)?, stop))
        }));
        self.judge_watcher_alerts(&mut decision);
        self.judge_descriptors(&mut decision);
        self.note_skipped_lists(&mut decision);
        if !decision.is_refused() && !self.stops_only_broken_servers() {
            decision.unknown.extend(self.watcher_doubt());
        }
        self.quote_failed_health_checks(&mut decision);
        // Missing voter counts matter only if the stop would otherwise be allowed. Extra voters can only
        // raise the quorum, so a refusal stands either way.
        if let Some(why) = assets.uncounted.as_ref().filter(|_| !decision.is_refused()) {
            decision.unknown.push(format!("cannot count the streams' Raft voters, because {why}"));
        }
        decision
    }

    fn meta(&self) -> RemainingQuorum {
        let staying = self.last.members().map(|peer| peer.id).filter(|peer| !self.stopping.contains(peer));
        // The leader's list can show a peer as current before it has applied the meta log.
        let is_counted = |peer: &PeerId| {
            self.last.peer(*peer).is_some_and(|it| it.answer == Answer::Member && !is_out(it))
        };
        let not_current = |peer| self.snapshots.is_not_current(peer).filter(|_| is_counted(&peer));
        let broken: BTreeMap<PeerId, String> = staying
            .filter_map(|peer| Some((peer, self.snapshots.cannot_write(peer).or_else(|| not_current(peer))?)))
            .collect();
        let mut left = meta_quorum(self.last, &self.stopping.iter().chain(broken.keys()).copied().collect());
        for (peer, why) in broken {
            // Before 2.14, a leader that cannot write stays leader, so the others elect no new one. The meta
            // group then cannot work, so no peer counts as in sync.
            let leads = self.last.authority.as_ref().is_some_and(|leader| leader.peer == peer);
            left.in_sync = if leads { 0 } else { left.in_sync };
            left.because.push(if leads { format!("its leader {why}") } else { why });
        }
        left
    }

    fn deletion_cause(&self, peer: PeerId) -> Option<DeletionCause> {
        let GateEvidence { standalone, descriptors, .. } = self.evidence;
        if standalone.get(&peer).is_some_and(|streams| *streams > 0) {
            return Some(DeletionCause::Standalone);
        }
        let lacks_snapshot = descriptors.may_lack_meta_snapshot(self.last.peer(peer)?, self.snapshots);
        lacks_snapshot.then_some(DeletionCause::NoMetaSnapshot)
    }

    /// A remaining server without descriptors was counted in the quorums, but would fail in the elections that the stop
    /// causes.
    fn judge_descriptors(&self, decision: &mut GateDecision) {
        let descriptors = &self.evidence.descriptors;
        if descriptors.is_inconclusive() {
            let why =
                "no server reports its memory use, which would show whether it has file descriptors left";
            decision.record(EvidenceKind::WriteErrors, Err(why.to_owned()));
        }
        let is_counted = |peer: &&PeerView| {
            !self.stopping.contains(&peer.id)
                && !is_out(peer)
                && self.snapshots.cannot_write(peer.id).is_none()
        };
        if !decision.is_refused() {
            let exhausted =
                self.last.members().filter(is_counted).filter(|peer| descriptors.has_none_left(peer));
            decision.unknown.extend(exhausted.map(|peer| {
                format!(
                    "{} seems to have run out of file descriptors, and then cannot vote. See `metawatch explain open-files`",
                    peer.label()
                )
            }));
        }
    }

    fn note_skipped_lists(&self, decision: &mut GateDecision) {
        let Some(inventory) = self.snapshots.inventory.as_ref().filter(|it| !it.skipped.is_empty()) else {
            return;
        };
        let skipped: BTreeSet<_> = inventory.skipped.iter().map(|peer| self.last.label_of(*peer)).collect();
        let why = format!(
            "the watcher cannot list the streams of {}, because a reply above max_payload would close a leaf node connection",
            join_some(skipped)
        );
        decision.record(EvidenceKind::EarlierLosses, Err(why));
    }

    /// Whether every stopping server is running but already counts in no quorum, so that the stop costs the
    /// group nothing.
    fn stops_only_broken_servers(&self) -> bool {
        let is_broken = |peer: &PeerView| {
            peer.answer == Answer::Member
                && (has_stopped_following(peer) || self.snapshots.cannot_write(peer.id).is_some())
        };
        self.stopping.iter().all(|peer| self.last.peer(*peer).is_some_and(is_broken))
    }

    /// Adds a note for each stopping server that fails its health check, because a startup probe such as the
    /// Helm chart's may keep it from becoming ready again.
    fn quote_failed_health_checks(&self, decision: &mut GateDecision) {
        for peer in self.stopping {
            let Some(description) = self.snapshots.earlier.faults.quote(*peer) else { continue };
            decision.notes.push(format!(
                "{} is failing its health check ({description}). A startup probe will also fail, unless the restart fixes the cause",
                self.last.label_of(*peer)
            ));
        }
    }

    fn judge_routes(&self, decision: &mut GateDecision) {
        let (mut since, mut unreported, mut unseen) = (self.evidence.last.epoch.opened, vec![], vec![]);
        for pair in pairs(self.last, self.stopping) {
            let between = pair.map(PeerView::label);
            match self.evidence.routes.between(pair) {
                RouteState::Works(asked) => since = since.min(asked),
                RouteState::Broken => {
                    decision.broken_routes.push(BrokenRoute { group: self.last.key.clone(), between })
                }
                RouteState::Unreported => unreported.push(between.join(" and ")),
                RouteState::Unseen => unseen.push(between.join(" and ")),
            }
        }
        decision.record(EvidenceKind::Routes, Ok(since));
        if !unreported.is_empty() {
            let why = format!("the state of the route between {} is unknown", join_some(unreported));
            decision.unknown.extend((!decision.is_refused()).then(|| why.clone()));
            decision.record(EvidenceKind::Routes, Err(why));
        }
        if !unseen.is_empty() {
            let why = format!(
                "STATSZ does not show the connection between {}, and metawatch cannot connect to either directly",
                join_some(unseen)
            );
            decision.record(EvidenceKind::Routes, Err(why));
        }
    }

    /// Returns why a watcher cannot rule out yet that the last restart has lost messages. The next one would too.
    fn watcher_doubt(&self) -> Option<String> {
        if self.evidence.lacks_inventory {
            return Some("a watcher is running, but did not send its inventory of the streams".to_owned());
        }
        let doubt =
            self.snapshots.inventory.as_ref()?.doubt(self.last, self.evidence.last.epoch.closed.wall_ns())?;
        Some(describe_doubt(doubt, self.last))
    }

    fn judge_watcher_alerts(&self, decision: &mut GateDecision) {
        let seen = match &self.evidence.watcher {
            WatcherResponse::Received { report, asked } => {
                if !self.stops_only_broken_servers() {
                    decision
                        .alerts
                        .extend(forbidding(&report.alerts, self.last, self.stopping).into_iter().cloned());
                }
                Ok(*asked)
            }
            WatcherResponse::Absent(subject) => Err(format!("no watcher is listening on {subject}")),
            WatcherResponse::Forbidden(subject) => {
                Err(format!("this user has no permission to query a watcher on {subject}"))
            }
            WatcherResponse::Silent => {
                let why =
                    "a watcher, or another subscriber to its subjects, is connected but is not responding";
                decision.unknown.extend((!decision.is_refused()).then(|| why.to_owned()));
                Err(why.to_owned())
            }
        };
        decision.record(EvidenceKind::Watcher, seen);
    }

    /// Returns the reasons why the evidence about the group is incomplete. A server that neither metawatch
    /// nor the leader can reach normally just counts as down.
    fn blind_spots(&self, strict: bool) -> BTreeSet<String> {
        let Self { evidence, first, last, snapshots, stopping } = *self;
        let mut spots: BTreeSet<String> = snapshots.failures().map(Why::to_string).collect();
        let answering = TargetServer::all_of(last);
        let has_listed = |snapshot: &AssetSnapshot| {
            let listed = snapshot.servers.iter().map(|(peer, server)| (peer, &server.run));
            listed.eq(answering.iter().map(|target| (&target.peer, &target.run)))
        };
        // If a peer dropped out between the first and last poll, its replicas were wrongly counted as
        // available. The decision must then be "cannot tell".
        let has_left = |target: &TargetServer| {
            let is_out_in = |group: &GroupView| group.peer(target.peer).is_some_and(is_out);
            !stopping.contains(&target.peer) && is_out_in(last) && !is_out_in(first)
        };
        let is_steady =
            has_listed(&snapshots.earlier) && has_listed(&snapshots.later) && !answering.iter().any(has_left);
        if spots.is_empty() && !is_steady {
            spots.insert("a server stopped or started while this command was running".to_owned());
        }
        if evidence.last.epoch.counts.conflicting > 0 {
            spots.insert("conflicting responses arrived with the same server name".to_owned());
        }
        let is_silent = |peer: &&PeerView| matches!(peer.answer, Answer::None | Answer::Unreadable);
        let silent: Vec<&PeerView> = last.members().filter(is_silent).collect();
        let watched = evidence.last.epoch.opened.since(snapshots.earlier.began);
        for peer in &silent {
            let contact = peer.row.as_ref().filter(|row| !row.offline).and_then(|row| row.last_contact());
            if peer.answer == Answer::Unreadable {
                spots.insert(format!("{} is running, but its response is unreadable", peer.label()));
            } else if contact.is_some_and(|ago| ago < watched) {
                spots.insert(format!("{} is running, but is not responding to metawatch", peer.label()));
            } else if strict && stopping.contains(&peer.id) {
                spots.insert(format!(
                    "{} is not responding, and may hold data that no other server has",
                    peer.label()
                ));
            }
        }
        let meta = meta_quorum(last, stopping);
        if silent.len() >= REPLICATED && meta.holds() {
            let count = silent.len();
            spots
                .insert(format!("{count} servers are not responding, and may hold all replicas of a stream"));
        }
        let staying = answering.iter().filter(|target| !stopping.contains(&target.peer)).count();
        if let Some(leader) = last.silent_leader.filter(|_| staying >= meta.needed) {
            spots.insert(format!("the meta leader {} is not responding", last.label_of(leader)));
        }
        spots
    }
}

/// Returns the notes about names in the request that match no stream.
fn unmatched_names(stop: &StopRequest, snapshots: &[&GroupSnapshots]) -> Vec<String> {
    /// Further names are only counted, so that the response of the NATS service fits in `max_payload`.
    const NAMED_MAX: usize = 20;
    let known: LazyCell<BTreeSet<String>, _> =
        LazyCell::new(|| snapshots.iter().flat_map(|it| it.names()).collect());
    let mut notes = Vec::new();
    for (flag, names) in [("--ignore", &stop.ignore), ("--accept-difference", &stop.accept_difference)] {
        let mut unmatched = names.iter().filter(|text| !known.contains(*text));
        let named = unmatched.by_ref().take(NAMED_MAX);
        notes.extend(named.map(|text| format!("{flag} {} matches no stream", printable(text))));
        if let more @ 1.. = unmatched.count() {
            notes.push(format!("{flag} matches no stream for {more} more of its names"));
        }
    }
    notes
}
