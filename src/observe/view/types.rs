//! The types of the merged view, which is the input to the checks.
//!
//! The *authoritative list* is the peer list of the leader that we trust, and a *row* is one peer's entry in
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Load, Streak, TermLength};
use crate::base::name::{Name, PeerId};
use crate::base::rare::{Rare, StaticDefault};
use crate::base::rules::{HEARD_LATELY, TOGETHER_MAX};
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::observe::epoch::{Counts, Ended};
use crate::observe::wire::{AnnouncementKind, JetStream, RejectReason, Row};

/// The timing and the response statistics of an epoch (one poll).
#[derive(Clone, Debug)]
pub(crate) struct EpochFacts {
    /// The number of the epoch.
    pub(crate) number: u64,
    /// When the epoch's requests were sent.
    pub(crate) opened: Stamp,
    /// When the epoch ended. All conclusions from the epoch use this as the current time.
    pub(crate) closed: Stamp,
    /// Why the epoch ended.
    pub(crate) ended: Ended,
    /// How many servers should have responded.
    pub(crate) expected: usize,
    /// How many servers responded.
    pub(crate) heard: usize,
    /// The servers that did not respond; at most 32.
    pub(crate) missing: Vec<Name>,
    /// How many messages could not be used.
    pub(crate) counts: Counts,
    /// The first rejected messages: the reason, and a description.
    pub(crate) rejects: Vec<(RejectReason, String)>,
    /// Whether the epoch received at least one readable reply.
    pub(crate) informative: bool,
}

impl EpochFacts {
    /// Whether nothing cut the epoch short, so that every server had the time to respond.
    pub(crate) fn ended_normally(&self) -> bool {
        let in_time = matches!(self.ended, Ended::AllHeard | Ended::Quiet | Ended::Deadline);
        in_time && self.counts.dropped == 0
    }

    /// Whether the epoch ended normally with at least one readable reply. Servers may still be missing.
    pub(crate) fn is_complete(&self) -> bool {
        self.informative && self.ended_normally()
    }
}

/// A server that responded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerView {
    /// The server's name.
    pub(crate) name: Name,
    /// The server ID, which changes at every start.
    pub(crate) id: Name,
    /// The server's cluster.
    pub(crate) cluster: Name,
    /// The server's domain.
    pub(crate) domain: Name,
    /// The server's version.
    pub(crate) version: Name,
    /// How the server takes part in JetStream.
    pub(crate) part: Part,
    /// Whether the server's configuration enables JetStream, even if it isn't running.
    pub(crate) is_jetstream_configured: bool,
}

/// How a server takes part in JetStream, by its own report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// A peer of a meta group.
    Member,
    /// The server runs JetStream without a meta group.
    Standalone,
    /// JetStream is off.
    Disabled,
}

impl Part {
    pub(super) fn of(jetstream: &JetStream) -> Self {
        match jetstream {
            JetStream::Member(_) => Self::Member,
            JetStream::Standalone => Self::Standalone,
            JetStream::Disabled => Self::Disabled,
        }
    }
}

/// One meta group.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupView {
    /// The key of the group, as used in subjects: the domain, or `default` without one. If another group has
    /// that key, the cluster is appended.
    pub(crate) key: Name,
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: Name,
    /// The clusters from which the group's peers responded.
    pub(crate) clusters: BTreeSet<Name>,
    /// The leader whose peer list we trust, if any.
    pub(crate) authority: Option<Authority>,
    /// The peers that name themselves as leader.
    pub(crate) claimants: Vec<Name>,
    /// The leader that each responding peer names.
    pub(crate) named_leaders: BTreeMap<Name, Option<Name>>,
    /// How many peers the group has, including dead ones. `None` if unknown.
    pub(crate) size: Option<u64>,
    /// How many peers form a quorum.
    pub(crate) quorum: Option<u64>,
    /// Whether an operator lowered the quorum.
    pub(crate) rescue: bool,
    /// How many peers responded with JetStream enabled.
    pub(crate) answering: u64,
    /// The servers that respond in this group but are in no peer list. They are not peers, whatever they
    /// report.
    pub(crate) outsiders: BTreeSet<Name>,
    /// How many peers are online: the leader, and the peers in its list that are neither offline nor out of
    /// contact. `None` if the list does not account for every peer. Rows that cannot be read count as not
    /// online. A peer that is flagged offline still counts if it responds normally and the leader is in
    /// contact with it.
    pub(crate) online: Option<u64>,
    /// The most recent known set of online peers; `None` if it is too old.
    pub(crate) last_online: Option<BTreeSet<PeerId>>,
    /// How long the responding peers have had no leader. A server's claim to lead doesn't reset this if the
    /// claim is briefer than an election, or comes without a peer list.
    pub(crate) leaderless: Option<Streak>,
    /// Since when a peer has claimed to lead with too few followers, or without a peer list.
    pub(crate) claimed: Option<Streak>,
    /// Whether a quorum of known peers follows a leader that has no peer list yet, and no other peer has
    /// claimed to lead since the group lost its leader.
    pub(crate) claim_followed: bool,
    /// Since when a quorum of peers has been responding.
    pub(crate) enough: Option<Streak>,
    /// The peers that have claimed to lead without a list of peers since the group lost its leader.
    pub(crate) without_list: BTreeSet<Name>,
    /// Whether there is positive evidence for a leader: enough peers online in its list, or enough followers.
    /// After a time without a leader, only recent contact with enough peers counts.
    pub(crate) led: bool,
    /// How long the authoritative leader has led. `None` without one, or if it led when we began to watch.
    pub(crate) led_for: Option<TermLength>,
    /// How many peers the authoritative leader has heard from within the last 2 s, including itself.
    pub(crate) heard_by_leader: u64,
    /// The leader that the responding peers agree on, if that leader does not respond itself. Peers that
    /// report no leader are ignored.
    pub(crate) silent_leader: Option<PeerId>,
    /// Whether a quorum of peers, or all that respond, follow one leader that does not respond to us or whose
    /// response cannot be read.
    pub(crate) followed: bool,
    /// Set while the leader's list omits peers whose removal no quorum could have committed.
    pub(crate) unagreed_removal: Option<UnagreedRemoval>,
    /// Whether any peer of the group responded in this epoch.
    pub(crate) heard: bool,
    /// When a peer first responded to this watcher.
    pub(crate) first_heard: Option<Stamp>,
    /// Since when the group has been unreachable: no peer has responded, although other servers have.
    pub(crate) unheard: Option<Streak>,
    /// Whether other servers of the group's own cluster respond although no peer does.
    pub(crate) neighbours_answer: bool,
    /// Since when peers have reported different group sizes, and the size that each peer reports.
    pub(crate) sizes: Option<(Streak, BTreeMap<Name, i64>)>,
    /// The leader that the peers report, if that leader's own response is unreadable.
    pub(crate) unreadable_leader: Option<Name>,
    /// How long the leader's complete peer list has shown too few online peers for a quorum.
    pub(crate) short: Option<Streak>,
    /// Since when peers have named different leaders.
    pub(crate) disagreement: Option<Streak>,
    /// Whether a complete list of the group's peers has been seen, in this epoch or earlier.
    pub(crate) had_list: bool,
    /// The leader changes within the configured time window.
    pub(crate) leader_changes: Vec<LeaderChange>,
    /// The peers that were removed while a watcher was watching and have not rejoined, oldest first. Only the
    /// latest ones are kept.
    pub(crate) removed: Vec<RemovedPeer>,
    /// The peers that joined while we watched, and when. Only the latest ones are kept.
    pub(crate) joined: Vec<(Stamp, PeerId)>,
    /// How many API requests wait at the leader.
    pub(crate) pending: Option<u64>,
    /// How long the leader's pending API requests have been above the threshold.
    pub(crate) pending_over: Option<Streak>,
    /// The peers, ordered by ID.
    pub(crate) peers: Vec<PeerView>,
}

impl GroupView {
    /// Returns an empty view, for a group that is no longer in the replies or the history.
    pub(crate) fn unshown(key: Name, domain: Name) -> Self {
        Self { key, domain, ..Self::default() }
    }

    /// Returns the peer with this ID.
    pub(crate) fn peer(&self, id: PeerId) -> Option<&PeerView> {
        self.peers.binary_search_by_key(&id, |peer| peer.id).ok().map(|index| &self.peers[index])
    }

    /// Returns the peer with this ID, or all peers for `None`. These are the peers that a finding is about.
    pub(crate) fn peers_among(&self, id: Option<PeerId>) -> &[PeerView] {
        id.map_or(&self.peers, |id| self.peer(id).map_or(&[], std::slice::from_ref))
    }

    /// Returns the removal of this peer, unless it has rejoined.
    pub(crate) fn removal_of(&self, id: PeerId) -> Option<&RemovedPeer> {
        self.removed.iter().find(|peer| peer.id == id)
    }

    /// Returns the name of a peer to show to people, even if the group no longer has it.
    pub(crate) fn label_of(&self, id: PeerId) -> String {
        self.peer(id).map_or_else(|| label(None, id), PeerView::label)
    }

    /// Returns how many peers the authoritative leader has heard from recently, including itself; 0 without a
    /// leader.
    pub(super) fn count_heard_by_leader(&self) -> u64 {
        let Some(_) = self.authority else { return 0 };
        let lately = |ago: Duration| ago <= HEARD_LATELY;
        1 + self.peers.iter().filter(|peer| peer.leader_heard.is_some_and(lately)).count() as u64
    }

    /// Whether the leader's contact times can be trusted. The leader must have heard from a quorum recently,
    /// and a quorum must either respond to us or be unreachable only for us. Otherwise both the leader and
    /// the watcher may be on the minority side of a partition.
    pub(crate) fn has_majority(&self) -> bool {
        let hidden = self.peers.iter().filter(|peer| peer.symptoms.leader_still_hears).count() as u64;
        self.quorum.is_some_and(|quorum| self.answering + hidden >= quorum && self.heard_by_leader >= quorum)
    }

    /// Whether fewer peers than the quorum respond with JetStream enabled. If no peer responded at all, the
    /// result of the last epoch with a response applies.
    pub(crate) fn quorum_gone(&self) -> bool {
        let is_gone = |quorum: u64| if self.heard { self.answering < quorum } else { self.enough.is_none() };
        self.quorum.is_some_and(is_gone)
    }

    /// Returns the peers that most recently stopped responding at the same time, without an announcement.
    /// Empty unless there are at least two.
    pub(crate) fn silenced_together(&self) -> Vec<&PeerView> {
        let is_silent = |peer: &&PeerView| {
            let stopped = peer.symptoms.announced.is_some() || peer.symptoms.flag_announced;
            peer.member && peer.answer == Answer::None && peer.watched_since_heard && !stopped
        };
        let silent = || self.peers.iter().filter(is_silent).filter_map(|peer| Some((peer.last_heard?, peer)));
        let Some(last) = silent().map(|(heard, _)| heard).max() else { return Vec::new() };
        let together = silent().filter(|(heard, _)| last.since(*heard) <= TOGETHER_MAX);
        let together: Vec<&PeerView> = together.map(|(_, peer)| peer).collect();
        if together.len() > 1 { together } else { Vec::new() }
    }
}

/// A peer removal that shows in the leader's list, but that no quorum could have committed. The old peers and
/// the old quorum remain valid.
///
/// A leader shrinks its list even without a majority. We measured that 2.10.25 does so at once and down to an
/// empty list, while 2.12.8 and 2.15.1 drop one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnagreedRemoval {
    /// Since when the leader's peer list has omitted the peers.
    pub(crate) streak: Streak,
    /// The group size that the leader reports.
    pub(crate) reported: u64,
    /// The peers that are missing from the leader's list.
    pub(crate) lacks: BTreeSet<PeerId>,
}

/// A change of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderChange {
    /// When we saw the change.
    pub(crate) at: Stamp,
    /// The previous leader.
    pub(crate) from: (PeerId, Name),
    /// The new leader.
    pub(crate) to: Name,
    /// Whether the previous leader had announced its stop, so that another one had to take over.
    pub(crate) announced: bool,
    /// Whether the new leader is known only from an advisory, because it was replaced before the next epoch.
    pub(crate) reported: bool,
}

/// A peer whose removal a quorum has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemovedPeer {
    /// The peer's ID.
    pub(crate) id: PeerId,
    /// The peer's name, if any server ever reported it.
    pub(crate) name: Option<Name>,
    /// The server ID with which the peer last ran JetStream; empty if we never saw that.
    pub(crate) run: Name,
    /// When we saw the removal.
    pub(crate) at: Stamp,
    /// The size of the group before the removal.
    pub(crate) size_before: u64,
    /// The peer's state at the time.
    pub(crate) state: Removed,
}

impl RemovedPeer {
    /// Returns the name to show to people: the server's name, or `peer <id>` if that is unknown.
    pub(crate) fn label(&self) -> String {
        label(self.name.as_ref(), self.id)
    }
}

/// The state of a peer when it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Removed {
    /// The peer was responding normally until its removal.
    Running,
    /// The peer reported its own removal.
    Reported,
    /// The peer did not respond.
    #[serde(other)]
    Down,
}

/// The server that names itself as leader and whose peer list is authoritative.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authority {
    /// The leader's peer ID.
    pub(crate) peer: PeerId,
    /// The leader's name.
    pub(crate) name: Name,
    /// Whether the leader's list names every peer of the group (rows + 1 = `cluster_size`).
    pub(crate) complete: bool,
    /// Whether the leader's peer list has a row for every peer, including unreadable rows.
    pub(crate) accounts_for_all: bool,
    /// The number of peers whose state is unknown, because their row or its `offline` flag is unreadable.
    pub(crate) uncertain: u64,
}

/// One peer of a meta group, with all the evidence about it.
#[derive(Clone, Debug)]
pub(crate) struct PeerView {
    /// The peer's ID, which identifies it within the group.
    pub(crate) id: PeerId,
    /// The peer's name, if any server ever reported it.
    pub(crate) name: Option<Name>,
    /// The cluster from which the peer last responded; empty if unknown.
    pub(crate) cluster: Name,
    /// The peer's last known server ID (`N…`); empty if unknown.
    pub(crate) server_id: Name,
    /// Whether the peer is the authoritative leader itself.
    pub(crate) leader: bool,
    /// Whether the server counts as a peer of the group: it is in the leader's last complete list or, before
    /// the first such list, it has responded.
    pub(crate) member: bool,
    /// Whether the server responds although it is in no peer list, and so doesn't belong to the group.
    pub(crate) outsider: bool,
    /// Whether the peer is counted as online.
    pub(crate) online: bool,
    /// The peer's entry in the leader's peer list.
    pub(crate) row: Option<Row>,
    /// How the peer responded in this epoch.
    pub(crate) answer: Answer,
    /// The peer's load, if it responded as part of the meta group in this epoch.
    pub(crate) load: Option<Load>,
    /// The leader's contact with the peer.
    pub(crate) contact: Contact,
    /// How long ago the leader last heard from the peer in the current term. `None` if it has not, or if
    /// unknown.
    pub(crate) leader_heard: Option<Duration>,
    /// When the peer returned after being silent or having JetStream disabled.
    pub(crate) back_since: Option<Stamp>,
    /// Whether we have watched without a gap since the peer's last response, and so would have received a
    /// stop announcement.
    pub(crate) watched_since_heard: bool,
    /// How many other servers flag the peer as offline, and how many other servers sent a peer list. The
    /// first number is 0 if there is an authoritative list from the leader.
    pub(crate) hearsay: (u64, u64),
    /// The peer's state in each server's peer list, ordered by that server's name. Only the first few are
    /// listed.
    pub(crate) opinions: Vec<(Name, Opinion)>,
    /// How many entries were left out of `opinions`. They still count as evidence.
    pub(crate) more_opinions: usize,
    /// When the peer last responded.
    pub(crate) last_heard: Option<Stamp>,
    /// Whether we have seen any leader report the peer's name, lag or last contact.
    pub(crate) known_to_leader: bool,
    /// The evidence that the peer is unhealthy.
    pub(crate) symptoms: Rare<Symptoms>,
}

/// The evidence that a peer is, or recently was, unhealthy. For a healthy peer, every field has its default.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Symptoms {
    /// Since when the peer has responded without being current, with its lag in the first and the last such
    /// epoch.
    pub(crate) behind: Option<(Streak, u64, u64)>,
    /// Whether the leader's list flags the peer as offline. Stays true if the flagged peer then disappears
    /// from the list through an uncommitted removal.
    pub(crate) flagged: bool,
    /// For how many consecutive epochs the leader's peer list has flagged the peer offline.
    pub(crate) flag_epochs: u32,
    /// Whether the `offline` flag appeared so soon after the peer's last activity that the peer must have
    /// announced its stop. Keeps its last value while there is no authoritative list.
    pub(crate) flag_announced: bool,
    /// Whether the leader has heard from the peer since it stopped responding to us.
    pub(crate) leader_still_hears: bool,
    /// Whether the peer responded to the request for its routes (`STATSZ`) in this epoch.
    pub(crate) answers_statsz: bool,
    /// The end of the last epoch in which the silent peer still responded to `STATSZ`.
    pub(crate) statsz_until: Option<Stamp>,
    /// Whether the last leader to list the peer had lost contact with it, and the peer has shown no activity
    /// since.
    pub(crate) contact_lost_earlier: bool,
    /// The consecutive epochs that the peer has missed while others of its group responded.
    pub(crate) silence: Option<Streak>,
    /// The start of the first epoch in which no server responded while we were connected to this peer.
    /// Cleared when the peer responds.
    pub(crate) stalled_since: Option<Stamp>,
    /// For how many consecutive epochs no server of the peer's cluster had a route to it.
    pub(crate) disconnected_epochs: u32,
    /// For each server in the peer's cluster, whether it has a route to the peer. Empty unless this epoch
    /// requested the routes. If there are too many servers, those with a route are kept first.
    pub(crate) routes: BTreeMap<Name, Route>,
    /// Whether servers list routes to the peer, but none of them has delivered a message, as with a wrong password.
    pub(crate) routes_only_attempted: bool,
    /// How many entries were left out of `routes`. They still count as evidence.
    pub(crate) more_routes: usize,
    /// For each server in another cluster, whether it has a gateway connection to the peer's cluster. Filled
    /// in only if no server in the peer's cluster responds, and truncated if there are too many.
    pub(crate) gateways: BTreeMap<Name, Route>,
    /// Whether any route to the peer stayed open after it stopped responding, which shows that its process
    /// did not exit at once.
    pub(crate) routes_held: bool,
    /// Whether all routes to the peer were closed for a while during its current silence, even if one has
    /// reopened.
    pub(crate) routes_closed: bool,
    /// The servers whose route from the silent peer has delivered nothing for more than 2 s, each with a
    /// lower bound on that idle time.
    pub(crate) receive_nothing: BTreeMap<Name, Duration>,
    /// The servers whose route from the peer delivered a message within the last 2 s, although the peer does
    /// not respond to us.
    pub(crate) still_receive: BTreeSet<Name>,
    /// The stream that filled the peer's storage, by its own report. The name is empty if it named no stream.
    pub(crate) out_of_storage: Option<Name>,
    /// Whether the peer reported its own removal from the group and has not been listed since.
    pub(crate) said_removed: bool,
    /// Whether the peer responds with JetStream disabled, and has done so since its server last started.
    pub(crate) off_since_start: bool,
    /// When and how the peer announced its stop, if it has not come back since. In lame duck mode it may
    /// still respond.
    pub(crate) announced: Option<(Stamp, AnnouncementKind)>,
    /// Since when the peer has responded and followed the leader, although the leader's complete list omits
    /// it.
    pub(crate) unlisted: Option<Streak>,
    /// For how many consecutive epochs the peer has been absent from the leader's complete list, and has not
    /// responded as part of the group.
    pub(crate) absent_epochs: u32,
    /// Since when the peer has been down. Cleared when it is not flagged offline and sends a normal or an
    /// unreadable response.
    pub(crate) down_since: Option<Stamp>,
}

impl Symptoms {
    /// Whether a silent peer responds to `STATSZ`, is in contact with the leader, or is sending on its routes.
    pub(crate) fn is_running(&self) -> bool {
        self.answers_statsz || self.leader_still_hears || !self.still_receive.is_empty()
    }
}

impl StaticDefault for Symptoms {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<Symptoms> = LazyLock::new(Symptoms::default);
        &NONE
    }
}

impl PeerView {
    /// Returns the name to show to people: the server's name, or `peer <id>` if that is unknown.
    pub(crate) fn label(&self) -> String {
        label(self.name.as_ref(), self.id)
    }

    /// Whether the peer is known to be alive although it doesn't respond to `JSZ`, because the leader still
    /// hears from it or it responds to `STATSZ`.
    pub(crate) fn has_other_sign_of_life(&self) -> bool {
        self.symptoms.leader_still_hears || self.symptoms.answers_statsz
    }

    /// Whether the peer announced its stop or lost all its routes. Lost routes don't count if we may have
    /// been on the minority side of a partition, because the peer may then be running on the other side.
    pub(crate) fn is_known_to_be_down(&self) -> bool {
        self.symptoms.announced.is_some() || self.symptoms.flag_announced || self.symptoms.routes_closed
    }

    /// Whether the peer's offline flag contradicts the other evidence: it responds and is in contact with the
    /// leader.
    pub(crate) fn contradicts_its_flag(&self) -> bool {
        let lives =
            self.answer == Answer::Member || (self.answer == Answer::None && self.symptoms.answers_statsz);
        self.symptoms.flagged && lives && self.contact == Contact::Fresh
    }

    /// Whether the peer responds to us again, but the leader has not heard from it yet. The missing contact
    /// is then left over from the outage, and doesn't indicate a new fault.
    pub(crate) fn is_coming_back(&self, now: Stamp) -> bool {
        let Contact::Away(away) = self.contact else { return false };
        self.answer == Answer::Member && self.back_since.is_some_and(|back| now.since(back) < away)
    }
}

/// Returns the name to show to people: the server's name, or `peer <id>` if that is unknown.
pub(crate) fn label(name: Option<&Name>, id: PeerId) -> String {
    name.map_or_else(|| format!("peer {id}"), |name| printable(name.as_str()).into_owned())
}

/// How a peer responded in an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The peer did not respond.
    None,
    /// The response was unreadable, so it shows only that the peer is alive.
    Unreadable,
    /// The peer responded with JetStream disabled.
    Disabled,
    /// The peer responded with JetStream enabled, but without a meta group.
    Standalone,
    /// The peer responded normally, as part of a meta group.
    Member,
}

/// The authoritative leader's contact with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// There is no trusted leader, or its peer list shows nothing about contact with this peer.
    Unknown,
    /// The peer is current, or the leader's last contact is within the `lost_contact` threshold.
    Fresh,
    /// The peer is not current. Holds the time since the leader's last contact or, if there was none in this
    /// term, how long we have observed the lack of contact.
    Away(Duration),
}

/// Whether a server holds a route (or a gateway connection) to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The connection is open.
    Held,
    /// There is no connection.
    Lost,
}

/// A peer's state according to one server's peer list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opinion {
    /// Flagged as offline.
    Offline,
    /// Not flagged as offline in a follower's peer list. Nothing more is known, because `current` is
    /// meaningful only in the leader's list.
    Online,
    /// In the leader's list: current.
    Current,
    /// In the leader's list: neither offline nor current.
    NotCurrent,
}
