//! The merged view of one epoch: meta groups, their leaders, their peers, and each peer's state according to
//! each server that sends a peer list (a reporter).
//!
//! [`merge`] combines the replies with what earlier epochs showed ([`History`]). It keeps the opinions of the
//! reporters apart and does not judge them: [`crate::check`] gives the verdicts. **Invariant:** the view of a
//! set of replies does not depend on their order.
//!
//! These terms are used throughout the module. An *epoch* is one poll of all servers. A *run* is one lifetime
//! of a server process, identified by its server ID. A *row* is one peer's entry in a peer list
//! (`meta_cluster.replicas`). A peer is *silent* if it doesn't respond to our polls, and *flagged* if the
//! leader's list marks it `offline`.

mod ages;
mod changes;
mod contact;
mod group;
mod grouping;
mod history;
mod inconsistencies;
mod joint_restart;
mod leader;
mod load;
mod membership;
mod mesh;
mod meta_health;
mod notes;
mod observation;
mod opinions;
mod peer;
mod queries;
mod remarks;
mod removals;
mod reply_index;
mod restarts;
mod settled;
mod stores;
mod streak;
mod total_outages;
mod trackers;
mod types;
mod unheard;

use std::collections::BTreeSet;

use crate::base::name::{Name, ShortNames};
use crate::base::rules::Rules;
use crate::observe::epoch::EpochData;
use inconsistencies::Inconsistencies;

pub(crate) use ages::HistoryTimes;
pub(crate) use contact::TermLength;
pub(crate) use history::{AlertedGroup, History, SavedHistory, SavedRuns, is_possible_size, read_leniently};
pub(crate) use joint_restart::{Extent, restarted_together};
pub(crate) use load::{Load, Run};
pub(crate) use mesh::{MESH_MAX, RouteMesh};
pub(crate) use meta_health::{HealthReport, HealthRequest, MetaHealth};
pub(crate) use remarks::{RemarkKind, RemarkScope, Remarks};
pub(crate) use restarts::{CrashLoop, LOOP_WINDOW, Restarts};
pub(crate) use stores::{LossEvidence, LostStores, StoreUsage, Stores};
pub(crate) use streak::Streak;
pub(crate) use total_outages::{OutageStage, TotalOutage};
pub(crate) use trackers::ROUTE_TIMEOUT_MIN;
pub(crate) use types::{
    Answer, Authority, Contact, EpochFacts, GroupView, LeaderChange, Opinion, Part, PeerView, Removed,
    RemovedPeer, Route, ServerView, Symptoms, UnagreedRemoval, label,
};

/// At most this many missing servers and bad replies are listed.
const NAMED_MAX: usize = 32;

/// The state of a whole NATS system, merged from the current epoch and the history.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    /// The epoch that the view was made from.
    pub(crate) epoch: EpochFacts,
    /// The meta groups, ordered by key.
    pub(crate) groups: Vec<GroupView>,
    /// How many of the groups have a peer that responds.
    pub(crate) answering_groups: usize,
    /// The old keys of groups that now have a different key, for example after a domain change. Any state
    /// stored under these keys is obsolete.
    pub(crate) superseded: BTreeSet<Name>,
    /// Every server that responded, ordered by domain and name.
    pub(crate) servers: Vec<ServerView>,
    /// The smallest ID among the responding servers. An unnamed system derives its ID from it.
    pub(crate) smallest_run: Option<Name>,
    /// The warnings and notes.
    pub(crate) remarks: Remarks,
}

impl ClusterView {
    /// Returns the group with this key.
    pub(crate) fn group(&self, key: &Name) -> Option<&GroupView> {
        self.groups.binary_search_by(|group| group.key.cmp(key)).ok().map(|index| &self.groups[index])
    }

    /// Returns the short forms of the peers' printable names.
    pub(crate) fn short_names(&self) -> ShortNames {
        let names = |group: &GroupView| -> Vec<String> {
            group.peers.iter().filter(|peer| peer.name.is_some()).map(PeerView::label).collect()
        };
        ShortNames::of_groups(self.groups.iter().map(names))
    }
}

/// Merges what an epoch gathered with what is remembered from earlier epochs.
pub(crate) fn merge(epoch: &EpochData, history: &mut History, rules: &Rules) -> ClusterView {
    let epoch = &*history.follow_domains(epoch);
    let mut remarks = Remarks::default();
    inconsistencies::conflicts(epoch, &mut remarks);
    history.discard_replaced_groups(epoch);
    history.restore_missing_groups(epoch);
    history.begin(epoch, rules);
    let replies_by_group = grouping::group_replies(epoch, history, &mut remarks);
    let (groups, superseded) = group::merge_all(epoch, replies_by_group, history, rules, &mut remarks);
    history.end(epoch);
    groups.iter().for_each(|group| inconsistencies::sizes(group, &mut remarks));
    inconsistencies::unknown_leader_elections(epoch, &groups, &mut remarks);
    inconsistencies::flaws(epoch, &mut remarks);
    notes::of_epoch(epoch, &groups, rules, &mut remarks);
    for (key, text) in history.notes_on_domains() {
        remarks.add(RemarkKind::Caveat, RemarkScope::Group(key.clone()), text);
    }
    let (servers, smallest_run) = servers(epoch);
    let view = ClusterView {
        epoch: facts(epoch, history),
        answering_groups: groups.iter().filter(|group| group.answering > 0).count(),
        groups,
        superseded,
        servers,
        smallest_run,
        remarks,
    };
    history.stores.update(&view);
    history.track_total_outages(&view);
    view
}

/// Returns the timing and the response statistics of an epoch.
pub(crate) fn facts(epoch: &EpochData, history: &History) -> EpochFacts {
    let missing = epoch.missing().take(NAMED_MAX).map(|missing| {
        let name = missing.name.as_ref().or_else(|| Some(&history.server(&missing.key)?.name));
        name.cloned().unwrap_or_else(|| Name::new(&label(None, missing.key.peer)))
    });
    let rejects = epoch.rejects.iter().take(NAMED_MAX).map(|reject| {
        let sender =
            reject.server.as_ref().map_or("unknown server".to_owned(), |server| server.name.to_string());
        (reject.reason, format!("{sender}: {}", reject.detail))
    });
    EpochFacts {
        number: epoch.number,
        opened: epoch.opened,
        closed: epoch.closed,
        ended: epoch.ended,
        expected: epoch.respondents.len(),
        heard: epoch.heard,
        missing: missing.collect(),
        counts: epoch.counts,
        rejects: rejects.collect(),
        informative: !epoch.replies.is_empty(),
    }
}

/// Returns the servers that responded, and their smallest server ID.
fn servers(epoch: &EpochData) -> (Vec<ServerView>, Option<Name>) {
    let mut servers: Vec<_> = epoch
        .replies
        .iter()
        .map(|reply| ServerView {
            name: reply.server.name.clone(),
            id: reply.server.id.clone(),
            cluster: reply.server.cluster.clone(),
            domain: reply.server.domain.clone(),
            version: reply.server.version.clone(),
            part: Part::of(&reply.jetstream),
            is_jetstream_configured: reply.server.is_jetstream_configured,
        })
        .collect();
    servers.chunk_by_mut(|one, other| one.domain == other.domain).for_each(<[_]>::sort_unstable);
    let smallest_run = servers.iter().map(|server| &server.id).filter(|id| !id.is_empty()).min().cloned();
    (servers, smallest_run)
}
