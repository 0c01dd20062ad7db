//! Detects afterwards that all servers of a group were down at once, for example in a power failure.
//!
//! During the outage, the watcher can neither poll nor publish, and a partition looks the same. But a server
//! gets a new ID at every start, so if all IDs have changed afterwards, all servers have restarted. That
//! could also be a rolling restart that the watcher missed, unless the servers come back without a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ages::HistoryTimes;
use super::{Answer, ClusterView, Extent, GroupView, PeerView, RouteMesh, restarted_together};
use crate::base::name::{Name, PeerId};
use crate::base::rules::SILENT_EPOCHS_MIN;
use crate::base::stamp::{Stamp, millis};

/// The minimum duration of a rolling restart. If all servers restart faster, they were down together.
const ROLLING_RESTART_MIN: Duration = Duration::from_secs(3);
/// How long after its first response a server may need to connect to the other running clusters. It dials its
/// gateways 1 s after it starts, and can win an election before that (nats-server `server/gateway.go`,
/// `startGateways`).
const GATEWAYS_DIALED: Duration = Duration::from_secs(3);
/// How long a surviving server may keep using a dead gateway connection before its pings time out. We
/// measured up to 53 s (2.12.8 and 2.15.3).
const STALE_GATEWAY_MAX: Duration = Duration::from_mins(1);

/// Why no responses were received from a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SilenceReason {
    /// The group responded in the last epoch, and has not been polled since.
    #[default]
    BetweenEpochs,
    /// Servers of other groups responded, so other checks report this group's outage.
    OnlyThisGroup,
    NoServerAnswered,
    /// The group's state was restored, and the group has not responded since.
    Restored,
}

/// A period in which no peer of a group responded, and after which all responding peers had new server IDs.
#[derive(Clone, Debug)]
pub(crate) struct TotalOutage {
    /// The time of the last response before the outage.
    pub(crate) since: Stamp,
    /// The time of the first response after the outage.
    pub(crate) until: Stamp,
    pub(crate) facts: TotalOutageFacts,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TotalOutageFacts {
    /// False if a rolling restart could also explain the new server IDs.
    pub(crate) is_certain: bool,
    /// Whether a watcher kept polling throughout the outage.
    pub(crate) was_watched: bool,
    /// The peers that have responded with a new ID.
    pub(crate) restarted: BTreeSet<PeerId>,
    /// The previous server IDs of the peers that have not responded yet.
    awaited: BTreeMap<PeerId, Name>,
    pub(crate) stage: OutageStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutageStage {
    /// Unconfirmed, because a peer may still respond with its old server ID.
    Possible,
    Confirmed,
    /// An alert has been opened for the outage.
    Reported,
}

/// The saved outage state of a group. Times are ages in milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedTotalOutage {
    /// The time since the group last responded. Absent if it responded in the last epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unheard_ms: Option<u64>,
    #[serde(rename = "blackout", default, skip_serializing_if = "Option::is_none")]
    total_outage: Option<(u64, u64, TotalOutageFacts)>,
    /// Whether the group spans several clusters. Releases up to 0.7.0 neither write nor read this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    spans_clusters: bool,
}

impl SavedTotalOutage {
    /// Returns the fields that are compared to decide whether to save again. Times are left out.
    pub(super) fn facts(&self) -> (bool, bool, Option<&TotalOutageFacts>) {
        (self.unheard_ms.is_some(), self.spans_clusters, self.total_outage.as_ref().map(|(.., facts)| facts))
    }
}

#[derive(Clone, Debug, Default)]
struct GroupOutages {
    /// The last known server ID of each peer.
    runs: BTreeMap<PeerId, Name>,
    heard: Option<Stamp>,
    silence_reason: SilenceReason,
    last: Option<TotalOutage>,
    /// Whether peers have responded from several clusters. A restarted watcher may reach only one of them at
    /// first.
    spans_clusters: bool,
}

/// The last total outage of each group, by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct TotalOutages(BTreeMap<Name, GroupOutages>);

impl TotalOutages {
    pub(super) fn forget(&mut self, key: &Name) {
        self.0.remove(key);
    }

    /// Checks every group in the view for a total outage.
    pub(super) fn update<'a>(
        &mut self,
        view: &ClusterView,
        mesh_of: impl Fn(&Name) -> Option<&'a RouteMesh>,
    ) {
        for group in &view.groups {
            self.0.entry(group.key.clone()).or_default().follow(group, view, mesh_of(&group.key));
        }
        // Keep restored groups, which appear in no view until they respond.
        let is_restored = |group: &GroupOutages| group.silence_reason == SilenceReason::Restored;
        if self.0.len() > view.groups.len() {
            self.0.retain(|key, group| is_restored(group) || view.group(key).is_some());
        }
    }

    pub(crate) fn last(&self, group: &Name) -> Option<&TotalOutage> {
        self.0.get(group)?.last.as_ref()
    }

    /// Records that the alert about the confirmed total outage of a group is open.
    pub(crate) fn mark_reported(&mut self, group: &Name) {
        let last = self.0.get_mut(group).and_then(|group| group.last.as_mut());
        if let Some(last) = last.filter(|last| last.facts.stage == OutageStage::Confirmed) {
            last.facts.stage = OutageStage::Reported;
        }
    }

    pub(super) fn save(&self, group: &Name, now: Stamp) -> SavedTotalOutage {
        let Some(group) = self.0.get(group) else { return SavedTotalOutage::default() };
        let age = |at| millis(now.since(at));
        let saved = |last: &TotalOutage| (age(last.since), age(last.until), last.facts.clone());
        SavedTotalOutage {
            unheard_ms: group.heard.filter(|_| group.silence_reason != SilenceReason::BetweenEpochs).map(age),
            total_outage: group.last.as_ref().map(saved),
            spans_clusters: group.spans_clusters,
        }
    }

    /// Merges in the server IDs and the outage that this watcher saved before a restart, or that the active
    /// watcher sent.
    pub(super) fn restore(
        &mut self,
        key: &Name,
        saved: &SavedTotalOutage,
        runs: BTreeMap<PeerId, Name>,
        times: HistoryTimes,
    ) {
        let heard = saved.unheard_ms.map_or(times.confirmed, |age| times.ago(age));
        let last = saved.total_outage.clone().map(|(since, until, facts)| TotalOutage {
            since: times.ago(since),
            until: times.ago(until),
            facts,
        });
        let group = self.0.entry(key.clone()).or_default();
        group.spans_clusters |= saved.spans_clusters;
        let is_newer = group.heard.is_none_or(|own| heard > own);
        let stays = group.last.as_ref().is_some_and(|own| match own.facts.stage {
            OutageStage::Reported => last.as_ref().is_none_or(|other| other.since < own.until),
            // If the other watcher has seen the new server IDs, let it decide whether there was an outage: we
            // may just have been disconnected during a rolling restart.
            OutageStage::Possible | OutageStage::Confirmed => {
                !own.facts.restarted.iter().any(|peer| runs.get(peer) == group.runs.get(peer))
            }
        });
        if !stays && (is_newer || group.last.is_some() || runs == group.runs) {
            group.last = last;
        }
        if is_newer {
            (group.runs, group.heard, group.silence_reason) = (runs, Some(heard), SilenceReason::Restored);
        }
    }
}

impl GroupOutages {
    fn follow(&mut self, group: &GroupView, view: &ClusterView, mesh: Option<&RouteMesh>) {
        self.spans_clusters |= group.clusters.len() > 1;
        let answers = |peer: &&PeerView| peer.answer != Answer::None && !peer.server_id.is_empty();
        let answering = || group.peers.iter().filter(answers);
        if answering().next().is_none() {
            self.silence_reason = match self.silence_reason {
                SilenceReason::BetweenEpochs | SilenceReason::OnlyThisGroup if view.epoch.informative => {
                    SilenceReason::OnlyThisGroup
                }
                SilenceReason::BetweenEpochs | SilenceReason::OnlyThisGroup => {
                    SilenceReason::NoServerAnswered
                }
                SilenceReason::NoServerAnswered | SilenceReason::Restored => self.silence_reason,
            };
            return;
        }
        let now = view.epoch.closed;
        let ids = || answering().filter_map(|peer| Some((self.runs.get(&peer.id)?, &peer.server_id)));
        let is_pending = self.last.as_ref().is_some_and(|last| last.facts.stage != OutageStage::Reported);
        if !is_pending && ids().next().is_some() && restarted_together(ids(), Extent::All) {
            self.last = self.possible_total_outage(group, now).or(self.last.take());
        }
        if let Some(last) = self.last.as_mut().filter(|last| last.facts.stage == OutageStage::Possible) {
            // A missing leader does not prove a total outage at first, because a single server also knows no
            // leader for a moment in a rolling restart.
            let is_conclusive = !group.quorum_gone() || now.since(last.until) >= ROLLING_RESTART_MIN;
            last.facts.is_certain |= is_conclusive && !group.led && !group.followed;
        }
        self.last.take_if(|last| {
            let back_for = now.since(last.until);
            let may_run = |peer: &PeerView| self.spans_clusters && may_run_unheard(peer, mesh, back_for);
            last.facts.stage == OutageStage::Possible && !last.facts.follow(group, answering(), may_run)
        });
        if group.led {
            self.runs.retain(|id, _| group.peer(*id).is_some());
        }
        for peer in answering() {
            if self.runs.get(&peer.id) != Some(&peer.server_id) {
                self.runs.insert(peer.id, peer.server_id.clone());
            }
        }
        (self.heard, self.silence_reason) = (Some(now), SilenceReason::BetweenEpochs);
    }

    fn possible_total_outage(&self, group: &GroupView, until: Stamp) -> Option<TotalOutage> {
        let since = self.heard?;
        let is_certain = until.since(since) < ROLLING_RESTART_MIN;
        // New server IDs between two epochs don't prove an outage, because on-demand polls can be days apart,
        // which leaves time for a rolling restart.
        if self.silence_reason == SilenceReason::OnlyThisGroup
            || (self.silence_reason == SilenceReason::BetweenEpochs && group.led && !is_certain)
        {
            return None;
        }
        let facts = TotalOutageFacts {
            is_certain,
            was_watched: self.silence_reason == SilenceReason::NoServerAnswered,
            restarted: BTreeSet::new(),
            awaited: self.runs.clone(),
            stage: OutageStage::Possible,
        };
        Some(TotalOutage { since, until, facts })
    }
}

/// Whether a peer in another cluster may be running although neither we nor the new leader hear from it. Each
/// direction of a gateway has its own connection, so restarted servers can reconnect to a surviving cluster
/// before that cluster reconnects to them.
fn may_run_unheard(peer: &PeerView, mesh: Option<&RouteMesh>, back_for: Duration) -> bool {
    // We ask the other servers about their connections to a peer only after the peer has missed an epoch.
    let were_requested = peer.symptoms.silence.is_some_and(|silence| silence.epochs >= SILENT_EPOCHS_MIN);
    let is_connected = peer.symptoms.routes_held
        || mesh.is_some_and(|mesh| mesh.gateways.is_connected_but_silent(&peer.cluster));
    back_for < STALE_GATEWAY_MAX && (back_for < GATEWAYS_DIALED || !were_requested || is_connected)
}

impl TotalOutageFacts {
    /// Records the responding peers. Returns false if any still has its old server ID, which disproves the
    /// outage.
    fn follow<'a>(
        &mut self,
        group: &GroupView,
        answering: impl Iterator<Item = &'a PeerView>,
        may_run: impl Fn(&PeerView) -> bool,
    ) -> bool {
        for peer in answering {
            match self.awaited.remove(&peer.id) {
                Some(run) if run == peer.server_id => return false,
                Some(_) => self.restarted.extend([peer.id]),
                None => {}
            }
        }
        // A peer that has not returned counts as down, so that it doesn't block the outage report. The
        // exception is a peer that the new leader hears from, or that may still be running.
        let is_down = |id: &PeerId| {
            group.online.is_some() && group.peer(*id).is_none_or(|peer| !peer.online && !may_run(peer))
        };
        let are_enough = group.quorum.is_some_and(|quorum| self.restarted.len() as u64 >= quorum);
        if are_enough && self.awaited.keys().all(is_down) {
            (self.stage, self.awaited) = (OutageStage::Confirmed, BTreeMap::new());
        }
        true
    }
}
