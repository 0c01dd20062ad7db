//! What a watcher knows about an incident and its meta group, from which the runbook becomes a plan.
//!
//! Every default value means "unknown", for which a plan leaves nothing out.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{IncidentLog, IncidentRecord};
use crate::base::code;
use crate::base::rules::CHANGE_SHOWN;
use crate::base::stamp::{Stamp, between, parse_wall_ns};
use crate::decide::impact::{AssetReport, AssetReports};
use crate::message::{Advice, AdviceKind};
use crate::observe::view::{Answer, ClusterView, GroupView, PeerView, RemovedPeer};

/// How many incidents have a plan. The open ones come first, and then the latest.
const SITUATIONS_MAX: usize = 32;
/// How many streams a plan names in one list.
const STREAMS_MAX: usize = 20;
/// An older inventory has missed a routine refresh, so a stream's retention may have changed.
const INVENTORY_AGE_MAX: Duration = Duration::from_mins(6);
/// A stream that has lost its interest retention this recently may be in the middle of a repair, whose reader still
/// needs the remaining steps.
const REPAIR_MAX: Duration = Duration::from_hours(24);
/// With these causes, the server that needs the repair is not the one in the alert, or has another name.
const ABOUT_ANOTHER_SERVER: [&str; 3] = ["gateway_cut_off", "renamed", "damaged_id"];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Situation {
    /// The incident's ID, followed by those of the incidents that were merged into it.
    pub(crate) ids: Vec<String>,
    pub(crate) check: String,
    /// The section of the check's runbook entry.
    pub(crate) section: Option<String>,
    pub(crate) summary: String,
    pub(crate) is_open: bool,
    pub(crate) timestamp: String,
    /// The procedure to start with, if the advice names one.
    pub(crate) procedure: Option<String>,
    /// The server that needs the repair.
    pub(crate) server: Option<String>,
    /// Whether the meta leader lists that server as a peer.
    pub(crate) is_still_a_peer: bool,
    /// The servers that were removed during the incident or just before it, and have not rejoined.
    pub(crate) removed: Vec<String>,
    /// Whether all other servers have been healthy throughout the incident.
    pub(crate) is_only_fault: bool,
    /// The versions of all peers; empty if any is unknown.
    pub(crate) versions: BTreeSet<String>,
    pub(crate) has_one_domain: bool,
    pub(crate) has_one_cluster: bool,
    /// The ID of the account, if only one has streams.
    pub(crate) account: Option<String>,
    pub(crate) interest_streams: Option<StreamList>,
    pub(crate) lost_streams: StreamList,
}

/// How many streams there are, and the account and name of the first ones, unless names are hidden.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamList {
    pub(crate) count: usize,
    pub(crate) named: Vec<(String, String)>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredEvent {
    topic: Option<String>,
    advice: Vec<Advice>,
}

impl IncidentLog {
    /// Returns the situation of each open or recent incident. `poll` is the latest poll, unless it is outdated.
    pub(crate) fn situations(
        &self,
        poll: Option<(&ClusterView, &AssetReports)>,
        now: Stamp,
    ) -> Vec<Situation> {
        let mut records = self.worst_first();
        records.retain(|record| !record.events.is_empty());
        // A lost quorum comes first, because its plan covers all servers, and the steps for one of them can be unsafe.
        records.sort_by_key(|it| {
            std::cmp::Reverse((it.is_open(), it.ended.as_ref(), it.check == code::META_006))
        });
        let situation = |record: &&IncidentRecord| {
            let mut situation = Situation::of(record, now);
            let group =
                poll.and_then(|(view, _)| view.groups.iter().find(|it| it.key.as_str() == record.group));
            if let Some(((view, assets), group)) = poll.zip(group.filter(|group| group.heard)) {
                situation.add_group(record, view, group, assets.get(&group.key));
                situation.is_only_fault &= !self.incidents.values().any(|other| overlaps(record, other));
            }
            let is_any_removed = group.is_some_and(|group| group.heard && !group.removed.is_empty());
            situation.procedure = first_procedure(record, is_any_removed).map(str::to_owned);
            situation
        };
        records.iter().take(SITUATIONS_MAX).map(situation).collect()
    }
}

/// Whether another server or the quorum has failed since the incident began. The history decides that, so that the
/// steps for two failed servers don't vanish once the first is repaired.
fn overlaps(record: &IncidentRecord, other: &IncidentRecord) -> bool {
    [code::META_001, code::META_006].contains(&other.check.as_str())
        && other.group == record.group
        && other.peer != record.peer
        && other.ended.as_ref().is_none_or(|ended| *ended >= record.since)
}

/// Returns the latest event that has advice. A resolution has some only after a removal.
fn advising_event(record: &IncidentRecord) -> StoredEvent {
    let mut events = record.events.values().rev().filter_map(|raw| serde_json::from_str(raw.get()).ok());
    events.find(|event: &StoredEvent| !event.advice.is_empty()).unwrap_or_default()
}

impl Situation {
    fn of(record: &IncidentRecord, now: Stamp) -> Self {
        let section = advising_event(record).topic.or_else(|| record.worst.cause.clone());
        let is_about_peer = record.check == code::META_001
            && section.as_deref().is_none_or(|section| !ABOUT_ANOTHER_SERVER.contains(&section));
        // The subjects use the peer's ID if its name is unknown.
        let has_name = record.peer.as_ref().is_some_and(|id| *id != record.name);
        Self {
            ids: [&record.incident].into_iter().chain(&record.merged).cloned().collect(),
            check: record.check.clone(),
            section,
            summary: record.worst.summary.clone(),
            is_open: record.is_open(),
            timestamp: now.to_string(),
            server: (is_about_peer && has_name).then(|| record.name.clone()),
            ..Self::default()
        }
    }

    fn add_group(
        &mut self,
        record: &IncidentRecord,
        view: &ClusterView,
        group: &GroupView,
        assets: Option<&AssetReport>,
    ) {
        let members = || group.peers.iter().filter(|peer| peer.member);
        let is_own = |peer: &PeerView| record.peer.as_deref() == Some(peer.id.as_str());
        let is_listed = group.led
            && group.unagreed_removal.is_none()
            && group.authority.as_ref().is_some_and(|leader| leader.complete);
        let is_healthy = |peer: &PeerView| {
            peer.answer == Answer::Member && assets.is_some_and(|it| !it.catch_up.contains_key(&peer.id))
        };
        self.is_still_a_peer = is_listed && self.server.is_some() && members().any(is_own);
        self.is_only_fault = is_listed && members().all(|peer| is_own(peer) || is_healthy(peer));
        self.removed = own_removals(record, &group.removed);
        let version = |peer: &PeerView| {
            let listed = || assets?.inventory.hosts.get(&peer.id).filter(|it| !it.outdated)?.version.as_ref();
            Some(peer.load.as_ref().map(|load| &load.version).or_else(listed)?.as_str().to_owned())
        };
        if group.size == Some(members().count() as u64) {
            self.versions = members().map(version).collect::<Option<_>>().unwrap_or_default();
            self.has_one_cluster =
                group.clusters.len() == 1 && members().all(|peer| group.clusters.contains(&peer.cluster));
        }
        self.has_one_domain =
            view.groups.len() == 1 && view.answering_groups == 1 && group.domain.as_str().is_empty();
        if let Some(assets) = assets {
            self.add_streams(assets, view.epoch.closed);
        }
    }

    fn add_streams(&mut self, assets: &AssetReport, now: Stamp) {
        let inventory = &assets.inventory;
        let list = |streams: BTreeSet<(&str, &str)>| {
            let named = streams.iter().take(if assets.names { STREAMS_MAX } else { 0 });
            let name = |id: &str| inventory.accounts.get(id).map_or(id, String::as_str).to_owned();
            let named = named.map(|(account, stream)| (name(account), (*stream).to_owned()));
            StreamList { count: streams.len(), named: named.collect() }
        };
        let lost = inventory.recent_losses(now.wall_ns()).flat_map(|loss| &loss.named);
        let lost = lost.map(|it| (it.account.as_deref().unwrap_or(&it.label.account), &*it.label.stream));
        let lost: BTreeSet<_> = lost.collect();
        let mut accounts: BTreeSet<&str> = lost.iter().map(|(account, _)| *account).collect();
        self.lost_streams = list(lost);
        if assets.impact.complete && between(inventory.taken_ns, now.wall_ns()) < INVENTORY_AGE_MAX {
            let may_be_protected =
                inventory.interest_ended_ns.is_some_and(|ns| between(ns, now.wall_ns()) < REPAIR_MAX);
            let interest = inventory.interest_streams.as_deref().filter(|_| !may_be_protected);
            self.interest_streams = interest.map(|all| list(all.iter().map(|it| (&*it.0, &*it.1)).collect()));
            accounts.extend(inventory.placements.iter().flat_map(|it| it.accounts()));
            let only = accounts.first().filter(|_| accounts.len() == 1 && assets.names);
            self.account = only.map(|id| (*id).to_owned());
        }
    }
}

/// Returns the names of the incident's own removed servers. The group also remembers those that were retired on
/// purpose, which a plan must not tell the reader to bring back.
pub(super) fn own_removals(record: &IncidentRecord, removed: &[RemovedPeer]) -> Vec<String> {
    let (since, ended) = (parse_wall_ns(&record.since), record.ended.as_deref().and_then(parse_wall_ns));
    let is_own = |peer: &&RemovedPeer| {
        let at = peer.at.wall_ns();
        since.is_some_and(|since| between(at, since) <= CHANGE_SHOWN) && ended.is_none_or(|ended| at <= ended)
    };
    removed.iter().filter(is_own).map(RemovedPeer::label).collect()
}

fn first_procedure(record: &IncidentRecord, is_any_removed: bool) -> Option<&'static str> {
    let is_start = |kind: &AdviceKind| match kind {
        // One disabled server is repaired on its own, whereas `meta-log` stops the applications.
        AdviceKind::RestartWarning => record.peer.is_none(),
        // During an outage, this is only a warning about which servers to leave out.
        AdviceKind::RemovalWarning => {
            ![code::META_006, code::META_101].contains(&record.check.as_str())
                && (record.reason == "removed" || is_any_removed)
        }
        AdviceKind::SaveStores
        | AdviceKind::RepairDisk
        | AdviceKind::EnableAccount
        | AdviceKind::SaveStandalone => true,
        // The alert's own entry says which replica a rebuild must keep.
        AdviceKind::RebuildReplicas | AdviceKind::Rescue | AdviceKind::ReadRunbook => false,
    };
    advising_event(record).advice.iter().filter_map(Advice::kind).find(is_start)?.topic()
}
