//! The history that lets another watcher take over without relearning the system: which servers exist, when
//! each last responded, and how long any has been silent.
//!
//! Clocks differ between watchers, so the saved history holds ages instead of times. A server that responded
//! in the last epoch has no age, and counts as seen when the saved history was last confirmed. The unobserved
//! time until the next epoch does not count against any server, and the timer for a missing leader restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use super::{
    CLUSTERS_MAX, GATEWAYS_MAX, GROUPS_MAX, GroupHistory, History, LeaderTerm, PeerHistory, RESPONSES_MIN,
    ServerHistory,
};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, millis};
use crate::observe::epoch::{REPLIES_MAX, ServerKey};
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::contact::TermStart;
use crate::observe::view::load::RunHistory;
use crate::observe::view::removals::SavedRemovals;
use crate::observe::view::restarts::Restarts;
use crate::observe::view::{Streak, UnagreedRemoval};
use crate::observe::wire::Server;

/// The format version of [`SavedHistory`]. Other versions are ignored, and the history is learned again.
const SAVED_VERSION: u32 = 1;
/// The approximate maximum size of the saved history in bytes. Groups that don't fit are left out.
const BYTES_MAX: usize = 4 << 20;
/// The approximate size of a peer in bytes, without its names.
const PEER_BYTES: usize = 64;
/// A saved history is rejected if it gives a group more peers than this.
const SIZE_MAX: u64 = 100_000;
/// Shorter server response times are not saved, because they do not change the reply timeout.
const DELAY_MIN: Duration = Duration::from_millis(100);

/// One watcher's history of the servers, saved so that another watcher can take over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedHistory {
    v: u32,
    groups: Vec<SavedGroup>,
    /// The clusters to which servers have reported gateway connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<Name>,
}

/// What a saved alert reveals about a group before the first epoch: the affected peer and the group's size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AlertedGroup {
    /// The key of the group.
    pub(crate) group: Name,
    /// The group's domain.
    pub(crate) domain: Name,
    /// The peer that the alert is about, with its name; `None` if the alert is about the whole group.
    pub(crate) peer: Option<(PeerId, Name)>,
    /// The meta group's last committed size, and its quorum.
    pub(crate) size: Option<(u64, u64)>,
    /// Since when the peer has been suspected of being offline, if its alert has not fired yet.
    pub(crate) suspected_since: Option<Stamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedGroup {
    pub(super) key: Name,
    #[serde(default, skip_serializing_if = "Name::is_empty")]
    pub(super) domain: Name,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    clusters: Vec<Name>,
    /// Whether the peers come from a leader's complete list.
    #[serde(default)]
    listed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    rescue: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leader: Option<PeerId>,
    /// The upper and lower bounds on the length of the leader's term. Absent if the term began before
    /// monitoring did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    led_ms: Option<(u64, u64)>,
    /// The time since any peer last responded. Absent if a peer responded in the last epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unheard_ms: Option<u64>,
    /// A peer removal that no quorum could have committed: its age, the reported group size, and the removed
    /// peers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unagreed: Option<(u64, u64, BTreeSet<PeerId>)>,
    #[serde(default, skip_serializing_if = "SavedRemovals::is_empty")]
    removed: SavedRemovals,
    #[serde(flatten)]
    restarts: TrackerFields,
    peers: Vec<SavedPeer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPeer {
    /// Absent if the peer ID can be derived from the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<PeerId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<Name>,
    /// Whether the server is tracked although it is not a peer of the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    outside: bool,
    /// Whether no leader has ever reported the peer's name, lag or last contact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unmet: bool,
    /// Absent if the peer has never responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    server: Option<SavedServer>,
    #[serde(flatten)]
    trackers: TrackerFields,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedServer {
    /// The ID of the server's current run.
    run: Name,
    #[serde(default, skip_serializing_if = "Name::is_empty")]
    cluster: Name,
    /// The server ID with which the server last responded as a peer. Absent if it equals `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member_run: Option<Name>,
    /// Whether the server has never responded as part of a meta group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_member: bool,
    /// The time since the server last responded. Absent if it responded in the last epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heard_ms: Option<u64>,
    /// The server's response time. Absent if it is below [`DELAY_MIN`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delay_ms: Option<u64>,
}

/// Whether a group can have this size and quorum. On old servers, a group of one peer has a quorum of two.
pub(crate) fn is_possible_size((size, quorum): &(u64, u64)) -> bool {
    (1..=SIZE_MAX).contains(size) && (1..=(*size).max(2)).contains(quorum)
}

/// Deserializes a saved history. Returns `None` if it has another format version or is invalid.
pub(crate) fn read_leniently<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SavedHistory>, D::Error> {
    let document = Option::<serde_json::Value>::deserialize(deserializer)?;
    let read = document.and_then(|document| serde_json::from_value::<SavedHistory>(document).ok());
    Ok(read.filter(SavedHistory::is_valid))
}

impl SavedHistory {
    fn is_valid(&self) -> bool {
        let peers: usize = self.groups.iter().map(|group| group.peers.len()).sum();
        self.v == SAVED_VERSION
            && self.groups.len() <= GROUPS_MAX
            && self.gateways.len() <= GATEWAYS_MAX
            && peers <= REPLIES_MAX
            && self.groups.iter().all(SavedGroup::is_valid)
    }

    /// Whether two saved histories are equal, ignoring the ages and counts that change with every epoch.
    pub(crate) fn tells_the_same(&self, other: &Self) -> bool {
        self.groups.len() == other.groups.len()
            && self.gateways == other.gateways
            && self.groups.iter().zip(&other.groups).all(|(one, other)| one.equals_ignoring_ages(other))
    }
}

impl SavedGroup {
    /// Whether a server has the name and the cluster of a peer. The domain is ignored, because a server
    /// without JetStream reports none. A group has no clusters if JetStream was disabled on all its peers for as
    /// long as its watcher ran, and then the name has to be enough.
    pub(super) fn has_member(&self, server: &Server) -> bool {
        (self.clusters.is_empty() || self.clusters.contains(&server.cluster))
            && self.peers.iter().any(|peer| !peer.outside && peer.name.as_ref() == Some(&server.name))
    }

    /// Whether a server is in one of this group's clusters and in its domain, whatever its own name is.
    pub(super) fn has_cluster_of(&self, server: &Server) -> bool {
        self.domain == server.domain && self.clusters.contains(&server.cluster)
    }

    pub(super) fn shares_cluster_with(&self, other: &Self) -> bool {
        self.clusters.iter().any(|cluster| other.clusters.contains(cluster))
    }

    pub(super) fn is_valid(&self) -> bool {
        self.clusters.len() <= CLUSTERS_MAX
            && self.size.as_ref().is_none_or(is_possible_size)
            && self.peers.iter().all(|peer| peer.id.is_some() || peer.name.is_some())
    }

    fn equals_ignoring_ages(&self, other: &Self) -> bool {
        let of = |group: &Self| {
            let is_unheard = group.unheard_ms.is_some();
            (group.listed, group.size, group.rescue, group.leader, is_unheard, group.peers.len())
        };
        of(self) == of(other)
            && self.removed.equals_ignoring_ages(&other.removed)
            && self.unagreed.as_ref().map(|held| &held.2) == other.unagreed.as_ref().map(|held| &held.2)
            && (&self.key, &self.domain, &self.clusters) == (&other.key, &other.domain, &other.clusters)
            && self.peers.iter().zip(&other.peers).all(|(one, other)| one.equals_ignoring_ages(other))
    }

    pub(super) fn of(key: &Name, group: &GroupHistory, history: &History, now: Stamp) -> Self {
        let age = |at: Stamp| millis(now.since(at));
        let is_old = |at: &Stamp| history.last_informative.is_some_and(|last| !at.has_reached(last));
        let unagreed = group.unagreed_removal.as_ref();
        let term_start = group.leader_term.and_then(|term| term.began);
        let shown =
            group.peers.iter().filter(|(id, peer)| group.members.contains(*id) || peer.trackers.is_away());
        Self {
            key: key.clone(),
            domain: group.domain.clone(),
            clusters: group.clusters.iter().cloned().collect(),
            listed: group.has_list,
            // Leave out an impossible group size, because it would make readers reject the whole saved
            // history.
            size: group.size.zip(group.quorum).filter(is_possible_size),
            rescue: group.rescue,
            leader: group.leader_term.and_then(|term| term.leader),
            led_ms: term_start.map(|start| (age(start.after), age(start.seen))),
            unheard_ms: group.last_heard.filter(is_old).map(age),
            unagreed: unagreed.map(|held| (age(held.streak.since), held.reported, held.lacks.clone())),
            removed: group.removals.save(now),
            restarts: group.restarts.save(now),
            peers: shown.map(|(id, peer)| SavedPeer::of(*id, peer, group, history, now)).collect(),
        }
    }

    fn bytes(&self) -> usize {
        let of = |name: &Option<Name>| name.as_ref().map_or(0, |name| name.as_str().len());
        let of_server = |server: &SavedServer| server.run.as_str().len() + server.cluster.as_str().len();
        let of_peer =
            |peer: &SavedPeer| PEER_BYTES + of(&peer.name) + peer.server.as_ref().map_or(0, of_server);
        self.peers.iter().map(of_peer).sum::<usize>() + PEER_BYTES
    }

    pub(super) fn restore(self, history: &mut History, at: HistoryTimes) {
        let known = history.group(&self.key);
        let is_newer = |known: &GroupHistory| {
            known.first_heard.is_none()
                || known.last_heard.is_none_or(|heard| at.confirmed.has_reached(heard))
        };
        if !known.is_none_or(is_newer) {
            return;
        }
        // Merge both watchers' restarts, because the other watcher may have missed a crash that this one
        // counted.
        let mut restarts = Restarts::restore(&self.restarts, at);
        if let Some(known) = known {
            restarts.add(known.restarts.clone(), at.now);
        }
        let mut removals = known.map(|known| known.removals.clone()).unwrap_or_default();
        removals.restore(self.removed, at);
        let heard = self.unheard_ms.map_or(at.confirmed, |age| at.ago(age));
        let term_start =
            |(after, seen): (u64, u64)| TermStart { after: at.ago(after), seen: at.ago(seen.min(after)) };
        let began = self.led_ms.map(term_start);
        let mut group = GroupHistory {
            domain: self.domain,
            clusters: self.clusters.into_iter().collect(),
            has_list: self.listed,
            knows_all: self.listed,
            size: self.size.map(|(size, _)| size),
            quorum: self.size.map(|(_, quorum)| quorum),
            rescue: self.rescue,
            leader_term: self.leader.map(|leader| LeaderTerm { leader: Some(leader), began }),
            unagreed_removal: self.unagreed.map(|(age, reported, lacks)| {
                let streak = Streak { since: at.ago(age), until: at.confirmed, epochs: 1 };
                UnagreedRemoval { streak, reported, lacks }
            }),
            removals,
            restarts,
            first_heard: Some(heard),
            last_heard: Some(heard),
            ..GroupHistory::default()
        };
        for peer in self.peers {
            let named = peer.name.as_ref().map(|name| PeerId::of_server(name.as_str()));
            let Some(id) = peer.id.or(named) else { continue };
            if !peer.outside {
                group.members.insert(id);
            }
            if let Some(server) = peer.server.as_ref().filter(|_| history.servers.len() < REPLIES_MAX) {
                let key = ServerKey { peer: id, domain: group.domain.clone() };
                let name = peer.name.clone().unwrap_or_default();
                history.servers.insert(key, Box::new(server.restore(name, at)));
            }
            group.peers.insert(id, peer.restore(at));
        }
        history.put(self.key, Box::new(group));
    }
}

impl SavedPeer {
    fn of(id: PeerId, peer: &PeerHistory, group: &GroupHistory, history: &History, now: Stamp) -> Self {
        let server = history.server_in(&group.domain, id);
        let name = peer.name.clone().or_else(|| server.map(|server| server.name.clone()));
        let is_of_name = name.as_ref().is_some_and(|name| PeerId::of_server(name.as_str()) == id);
        Self {
            id: (!is_of_name).then_some(id),
            name,
            outside: !group.members.contains(&id),
            unmet: !peer.known_to_leader,
            server: server.map(|server| SavedServer::of(server, history, now)),
            trackers: if peer.trackers.is_default() {
                TrackerFields::default()
            } else {
                peer.trackers.save(now)
            },
        }
    }

    fn equals_ignoring_ages(&self, other: &Self) -> bool {
        (self.id, &self.name, self.outside, self.unmet) == (other.id, &other.name, other.outside, other.unmet)
            && self.trackers.equals_ignoring_ages(&other.trackers)
            && self.server.as_ref().map(SavedServer::facts) == other.server.as_ref().map(SavedServer::facts)
    }

    fn restore(self, at: HistoryTimes) -> PeerHistory {
        let mut peer = PeerHistory { name: self.name, known_to_leader: !self.unmet, ..Default::default() };
        peer.trackers.change(|trackers| trackers.restore(&self.trackers, at));
        peer
    }
}

impl SavedServer {
    /// Returns the fields that are compared to decide whether the saved history has changed. Times are left
    /// out.
    fn facts(&self) -> (&Name, &Name, &Option<Name>, bool) {
        (&self.run, &self.cluster, &self.member_run, self.no_member)
    }

    fn of(server: &ServerHistory, history: &History, now: Stamp) -> Self {
        let is_old = history.last_informative.is_some_and(|last| !server.last_heard.has_reached(last));
        Self {
            run: server.id.clone(),
            cluster: server.cluster.clone(),
            member_run: (server.member_run != server.id).then(|| server.member_run.clone()),
            no_member: !server.member,
            heard_ms: is_old.then(|| millis(now.since(server.last_heard))),
            delay_ms: (server.delay >= DELAY_MIN).then(|| millis(server.delay)),
        }
    }

    fn restore(&self, name: Name, at: HistoryTimes) -> ServerHistory {
        ServerHistory {
            name,
            id: self.run.clone(),
            cluster: self.cluster.clone(),
            first_heard: None,
            last_heard: self.heard_ms.map_or(at.confirmed, |age| at.ago(age)),
            missed: u32::from(self.heard_ms.is_some()),
            answered: if self.heard_ms.is_some() { 0 } else { RESPONSES_MIN },
            delay: Duration::from_millis(self.delay_ms.unwrap_or(0)).min(super::LATENESS_MAX),
            stopped: false,
            member: !self.no_member,
            member_run: self.member_run.clone().unwrap_or_else(|| self.run.clone()),
            // The server's version is not saved. A restart during the takeover therefore looks like an
            // upgrade, and is not reported.
            runs: RunHistory::default(),
        }
    }
}

impl History {
    /// Restores the groups and peers that saved alerts name, without overwriting what epochs have shown.
    pub(crate) fn remember(&mut self, remembered: impl IntoIterator<Item = AlertedGroup>, now: Stamp) {
        for reported in remembered {
            let mut group = self.take(&reported.group);
            group.settled = false;
            if group.first_heard.is_none() {
                group.domain = reported.domain;
                group.last_heard = group.last_heard.or(Some(now));
                group.size = group.size.max(reported.size.map(|(size, _)| size));
                group.quorum = group.quorum.max(reported.size.map(|(_, quorum)| quorum));
                // Treat an alert that gives the group's size like a leader's peer list, so that the alert's
                // peer stays in the group until a quorum removes it.
                group.has_list |= reported.size.is_some();
                group.members.extend(reported.peer.iter().map(|(id, _)| *id));
            }
            if let Some((id, name)) = reported.peer {
                let peer = group.peers.entry(id).or_default();
                // An alert about a peer without a known name carries the ID as its name.
                let named = (name.as_str() != id.as_str()).then_some(name);
                peer.name = peer.name.take().or(named);
                if let Some(since) = reported.suspected_since {
                    peer.trackers.change(|trackers| trackers.stuck.resume(now.since(since)));
                }
            }
            self.put(reported.group, group);
        }
    }

    /// Returns what another watcher needs to continue in place of this one.
    pub(crate) fn save(&self, now: Stamp) -> SavedHistory {
        let (mut bytes, mut peers) = (0, 0);
        // Groups that are known only from saved alerts are left out: the next watcher receives those alerts
        // too, and restores the groups from them.
        let heard = self.groups.iter().filter(|(_, group)| group.first_heard.is_some());
        let groups = heard.map(|(key, group)| SavedGroup::of(key, group, self, now)).take_while(|group| {
            bytes += group.bytes();
            peers += group.peers.len();
            bytes <= BYTES_MAX && peers <= REPLIES_MAX
        });
        SavedHistory {
            v: SAVED_VERSION,
            groups: groups.collect(),
            gateways: self.gateways.iter().cloned().collect(),
        }
    }

    /// Restores another watcher's saved history, except where this watcher has newer information.
    pub(crate) fn restore(&mut self, saved: SavedHistory, at: HistoryTimes) {
        if self.last_informative.is_none_or(|last| at.confirmed.has_reached(last)) {
            self.last_informative = Some(at.confirmed);
        }
        self.blind_until = Some(at.now);
        if self.gateways.is_empty() {
            self.gateways.extend(saved.gateways);
        }
        for group in saved.groups {
            group.restore(self, at);
        }
    }
}
