//! The types of a view: what this epoch and earlier ones show, before any check judges it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use super::{Load, Streak, TermLength};
use crate::base::name::{Name, PeerId, ShortNames, printable};
use crate::base::rare::{Rare, StaticDefault};
use crate::base::rules::{HEARD_LATELY, TOGETHER_MAX};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Counts, Ended};
use crate::observe::wire::{AnnouncementKind, JetStream, RejectReason, Row};

/// What one epoch and earlier ones show of a whole NATS system.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The epoch that the view was made from.
    pub epoch: EpochFacts,
    /// The meta groups, ordered by key.
    pub groups: Vec<GroupView>,
    /// How many of the groups have a member that answers.
    pub answering_groups: usize,
    /// The keys of groups that continue under another key. Everything known under the old keys is obsolete.
    pub superseded: BTreeSet<Name>,
    /// Every server that answered, ordered by domain and name.
    pub servers: Vec<ServerView>,
    /// The smallest id among the runs of these servers. A system without a name is named after it.
    pub smallest_run: Option<Name>,
    /// The contradictions between the replies, in words. Nothing is concluded from the contradictory parts.
    pub inconsistent: Vec<String>,
    /// The contradictions that a person should look at, although there is no evidence against any peer.
    pub warnings: Vec<String>,
    /// What is worth knowing but is not a fault yet, such as a member that stays behind.
    pub notes: Vec<String>,
}

impl ClusterView {
    /// Returns the group with this key.
    pub fn group(&self, key: &Name) -> Option<&GroupView> {
        self.groups.binary_search_by(|group| group.key.cmp(key)).ok().map(|index| &self.groups[index])
    }

    /// Returns the short forms of the peers' printable names.
    pub(crate) fn short_names(&self) -> ShortNames {
        let names = |group: &GroupView| -> Vec<String> {
            group.peers.iter().filter(|peer| peer.name.is_some()).map(PeerView::label).collect()
        };
        ShortNames::of_groups(self.groups.iter().map(names))
    }

    /// Returns what people should read beside the verdicts: first the contradictions, then the notes.
    pub fn remarks(&self) -> impl Iterator<Item = &String> {
        self.inconsistent.iter().chain(&self.notes)
    }
}

/// The facts and numbers of an epoch.
#[derive(Clone, Debug)]
pub struct EpochFacts {
    /// The number of the epoch.
    pub number: u64,
    /// When its requests were sent.
    pub opened: Stamp,
    /// When it ended. All conclusions from the epoch use this as the current time.
    pub closed: Stamp,
    /// Why it ended.
    pub ended: Ended,
    /// How many servers should have answered.
    pub expected: usize,
    /// How many servers answered.
    pub heard: usize,
    /// The servers that did not answer; at most 32.
    pub missing: Vec<Name>,
    /// How many messages could not be used.
    pub counts: Counts,
    /// The first rejected messages: the reason, and a description.
    pub rejects: Vec<(RejectReason, String)>,
    /// The delay of the slowest answer.
    pub slowest: Duration,
    /// Whether the epoch showed anything at all of the system.
    pub informative: bool,
}

impl EpochFacts {
    /// Whether nothing cut the epoch short, so that every server had the time to answer.
    pub fn ended_normally(&self) -> bool {
        let in_time = matches!(self.ended, Ended::AllHeard | Ended::Quiet | Ended::Deadline);
        in_time && self.counts.dropped == 0
    }

    /// Whether it ran its course and showed something of the system. Servers may still be missing.
    pub fn is_complete(&self) -> bool {
        self.informative && self.ended_normally()
    }
}

/// A server that answered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerView {
    /// Its name.
    pub name: Name,
    /// The id of its current run.
    pub id: Name,
    /// Its cluster.
    pub cluster: Name,
    /// Its domain.
    pub domain: Name,
    /// Its version.
    pub version: Name,
    /// How it takes part in JetStream.
    pub part: Part,
}

/// How a server takes part in JetStream, by its own report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A member of a meta group.
    Member,
    /// It runs JetStream without a meta group.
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
pub struct GroupView {
    /// The key of the group, as used in subjects: the domain, or `default` without one. If another group has
    /// that key, the cluster is appended.
    pub key: Name,
    /// The JetStream domain; empty if there is none.
    pub domain: Name,
    /// The clusters from which its members answered.
    pub clusters: BTreeSet<Name>,
    /// The server whose list is authoritative, if any.
    pub authority: Option<Authority>,
    /// The members that name themselves as leader.
    pub claimants: Vec<Name>,
    /// The leader that each answering member names.
    pub named_leaders: BTreeMap<Name, Option<Name>>,
    /// How many peers the group has, including dead ones. `None` if unknown.
    pub size: Option<u64>,
    /// How many peers must agree.
    pub quorum: Option<u64>,
    /// Whether an operator lowered the quorum.
    pub rescue: bool,
    /// How many enabled members answered.
    pub answering: u64,
    /// The servers that answer in this group but are in no list. They are not members, whatever they report.
    pub outsiders: BTreeSet<Name>,
    /// How many peers are online: the leader, and the peers in its list that are neither offline nor out of
    /// contact. `None` if the list does not account for every peer. Rows that cannot be read count as not
    /// online. A peer that is flagged offline still counts if it answers as a member and the leader is in
    /// contact with it.
    pub online: Option<u64>,
    /// The peers that were online in the last epoch that showed it, if that is recent enough.
    pub last_online: Option<BTreeSet<PeerId>>,
    /// Since when members have answered without a leader among them. A claim to lead does not end this if it
    /// is shorter than an election, or if it never comes with a list.
    pub leaderless: Option<Streak>,
    /// Since when a member has claimed to lead with too few followers, or without a list.
    pub claimed: Option<Streak>,
    /// Whether a quorum of known members follows that claimant, and no other member has claimed to lead since
    /// the group lost its leader.
    pub claim_followed: bool,
    /// Since when enough members for a quorum have answered.
    pub enough: Option<Streak>,
    /// The members that have claimed to lead without a list of peers since the group lost its leader.
    pub without_list: BTreeSet<Name>,
    /// Whether there is positive evidence for a leader: enough peers online in its list, or enough followers.
    /// After a time without a leader, only recent contact to enough peers counts.
    pub led: bool,
    /// How long the authoritative leader has led. `None` without one, or if it led when we began to watch.
    pub led_for: Option<TermLength>,
    /// How many peers the authoritative leader has heard within the last 2 s, including itself.
    pub heard_by_leader: u64,
    /// The leader that the answering members name, if they all name the same one and it does not answer
    /// itself. Members that name no leader do not count.
    pub silent_leader: Option<PeerId>,
    /// Whether a quorum of members, or all that answer, follow one leader that does not answer us or whose
    /// answer cannot be read.
    pub followed: bool,
    /// A list that is smaller than the last agreed one, although too few members could have agreed on that.
    pub unagreed_removal: Option<UnagreedRemoval>,
    /// Whether any member of the group gave a sign of life in this epoch.
    pub heard: bool,
    /// When a member first gave a sign of life to this watcher.
    pub first_heard: Option<Stamp>,
    /// Since when no member of the group has given a sign of life, while other servers answered.
    pub unheard: Option<Streak>,
    /// Whether other servers of its own cluster answer although no member does.
    pub neighbours_answer: bool,
    /// Since when members have reported different sizes, and the size that each member reports.
    pub sizes: Option<(Streak, BTreeMap<Name, i64>)>,
    /// The leader that members name, if its answer cannot be read.
    pub unreadable_leader: Option<Name>,
    /// Since when a complete list has shown fewer peers online than the quorum.
    pub short: Option<Streak>,
    /// Since when members have named different leaders.
    pub disagreement: Option<Streak>,
    /// Whether a complete list of its peers has been seen, in this epoch or earlier.
    pub had_list: bool,
    /// The recent leader changes, within the time in which they count.
    pub leader_changes: Vec<LeaderChange>,
    /// Set if the group has fewer peers than some time ago.
    pub shrunk: Option<Shrunk>,
    /// The peers that joined while we watched, and when. Only the latest ones are kept.
    pub joined: Vec<(Stamp, PeerId)>,
    /// How many API requests wait at the leader.
    pub pending: Option<u64>,
    /// Since when more requests than allowed have waited at the leader.
    pub pending_over: Option<Streak>,
    /// The peers, ordered by id.
    pub peers: Vec<PeerView>,
}

impl GroupView {
    /// Returns the view of a group that nothing shows any more.
    pub fn unshown(key: Name, domain: Name) -> Self {
        Self { key, domain, ..Self::default() }
    }

    /// Returns the peer with this id.
    pub fn peer(&self, id: PeerId) -> Option<&PeerView> {
        self.peers.binary_search_by_key(&id, |peer| peer.id).ok().map(|index| &self.peers[index])
    }

    /// Returns the name of a peer to show to people, even if the group no longer has it.
    pub fn label_of(&self, id: PeerId) -> String {
        self.peer(id).map_or_else(|| label(None, id), PeerView::label)
    }

    /// Returns how many peers the authoritative leader has heard recently, including itself; 0 without one.
    pub(super) fn count_heard_by_leader(&self) -> u64 {
        let Some(_) = self.authority else { return 0 };
        let lately = |ago: Duration| ago <= HEARD_LATELY;
        1 + self.peers.iter().filter(|peer| peer.leader_heard.is_some_and(lately)).count() as u64
    }

    /// Whether a majority backs what the leader reports about contact: enough members for a quorum answer or
    /// are only hidden from us, and the leader itself has recently heard that many. A leader that is cut off
    /// hears nobody, and a monitor that sees the system through that leader hears nobody either.
    pub fn has_majority(&self) -> bool {
        let hidden = self.peers.iter().filter(|peer| peer.symptoms.leader_still_hears).count() as u64;
        self.quorum.is_some_and(|quorum| self.answering + hidden >= quorum && self.heard_by_leader >= quorum)
    }

    /// Whether fewer enabled members answer than the quorum. An epoch that shows nothing of the group changes
    /// nothing: then the last one counts that did.
    pub fn quorum_gone(&self) -> bool {
        let is_gone = |quorum: u64| if self.heard { self.answering < quorum } else { self.enough.is_none() };
        self.quorum.is_some_and(is_gone)
    }

    /// Returns the members that fell silent last and together, without an announcement; none if it was only
    /// one.
    pub fn silenced_together(&self) -> Vec<&PeerView> {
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

/// A leader's list that lacks peers of the last agreed list, although too few members could have agreed on
/// the removal. A leader without a majority shrinks its own list (measured: 2.10.25 at once and to nothing,
/// 2.12.8 and 2.15.1 by one). The old members and the old quorum remain valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnagreedRemoval {
    /// Since when the list has been smaller.
    pub streak: Streak,
    /// The size that the leader reports.
    pub reported: u64,
    /// The peers that its list lacks.
    pub lacks: BTreeSet<PeerId>,
}

/// A change of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    /// When we saw the change.
    pub at: Stamp,
    /// The previous leader.
    pub from: (PeerId, Name),
    /// The new leader.
    pub to: Name,
    /// Whether the previous leader had announced its stop, so that another one had to take over.
    pub announced: bool,
    /// Whether no list showed the new leader: it reported its election and was replaced before the next
    /// epoch.
    pub reported: bool,
}

/// A decrease in the number of peers that the members agreed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// When the last peer was removed, as we saw it.
    pub at: Stamp,
    /// How many peers it had before.
    pub from: u64,
    /// The removed peers by name, and their state. Only the first ones are listed.
    pub removed: BTreeMap<String, Removed>,
}

/// The state of a peer when it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removed {
    /// It answered as a member until then.
    Running,
    /// It reported its own removal.
    Reported,
    /// It did not answer.
    Down,
}

/// The server that names itself as leader and whose list counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// Its peer id.
    pub peer: PeerId,
    /// Its name.
    pub name: Name,
    /// Whether its list names every peer of the group (rows + 1 = `cluster_size`).
    pub complete: bool,
    /// Whether it names every peer if the rows that cannot be read are counted too.
    pub accounts_for_all: bool,
    /// For how many peers the list does not show whether they are online: their rows or flags are unreadable.
    pub uncertain: u64,
}

/// One peer of a meta group, and what every reporter says of it.
#[derive(Clone, Debug)]
pub struct PeerView {
    /// Its id, which identifies it within the group.
    pub id: PeerId,
    /// Its name, if any server ever reported it.
    pub name: Option<Name>,
    /// The cluster from which it last answered; empty if unknown.
    pub cluster: Name,
    /// The id of its last known run (`N…`); empty if unknown.
    pub server_id: Name,
    /// Whether it is the authoritative leader itself.
    pub leader: bool,
    /// Whether it counts as a member: it is in the last complete list or, before the first one, it answered.
    pub member: bool,
    /// Whether its server answers although no list has it. It is then not a member.
    pub outsider: bool,
    /// Whether it is counted as online.
    pub online: bool,
    /// Its row in the authoritative list.
    pub row: Option<Row>,
    /// How it answered in this epoch.
    pub answer: Answer,
    /// Its load, if it answered as a member in this epoch.
    pub load: Option<Load>,
    /// The leader's contact to it.
    pub contact: Contact,
    /// How long ago the leader last heard it in the present term. `None` if it has not, or if unknown.
    pub leader_heard: Option<Duration>,
    /// When it took part again after a silence or with JetStream off.
    pub back_since: Option<Stamp>,
    /// Whether we have watched without a gap since its last answer, and so would have heard an announcement.
    pub watched_since_heard: bool,
    /// How many lists of other reporters flag it offline, and how many such lists there are. The first number
    /// is 0 if there is an authoritative list.
    pub hearsay: (u64, u64),
    /// What each reporter says of it, ordered by reporter. Only the first ones are listed.
    pub opinions: Vec<(Name, Opinion)>,
    /// How many more reporters there are. They count as evidence too.
    pub more_opinions: usize,
    /// When it last answered.
    pub last_heard: Option<Stamp>,
    /// Whether any leader ever met it, as far as we know: it knew the peer's name, lag or last contact.
    pub known_to_leader: bool,
    /// What shows that it is not well.
    pub symptoms: Rare<Symptoms>,
}

/// What shows that a peer is not well, or was not lately. For a healthy peer, all of this is the default.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Symptoms {
    /// Since when it has answered without being current, with its lag in the first and the last such epoch.
    pub behind: Option<(Streak, u64, u64)>,
    /// Whether the authoritative list flags it offline. This also holds if the list did so last, and now
    /// lacks the peer without an agreed removal.
    pub flagged: bool,
    /// For how many consecutive epochs the authoritative list has flagged it offline.
    pub flag_epochs: u32,
    /// Whether the flag came so soon after its last sign of life that its stop must have been announced. This
    /// also holds while no list is authoritative, if the last one showed it.
    pub flag_announced: bool,
    /// Whether the leader has heard it since it stopped answering us.
    pub leader_still_hears: bool,
    /// Whether it answered the request for its routes (`STATSZ`) in this epoch.
    pub answers_statsz: bool,
    /// The end of the last epoch of this silence in which it did so.
    pub statsz_until: Option<Stamp>,
    /// Whether the last leader that reported on it had lost contact, and it has shown no life since.
    pub contact_lost_earlier: bool,
    /// The consecutive epochs that it has missed while others of its group answered.
    pub silence: Option<Streak>,
    /// The first epoch since its last answer in which we were connected to it and no server answered.
    pub stalled_since: Option<Stamp>,
    /// For how many consecutive epochs no server of its cluster had a route to it.
    pub disconnected_epochs: u32,
    /// Whether each server of its cluster holds a route to it, if this epoch asked. Only the first ones are
    /// listed, those that hold a route before those that do not.
    pub routes: BTreeMap<Name, Route>,
    /// How many more servers reported their routes. They count as evidence too.
    pub more_routes: usize,
    /// Whether each server of other clusters holds a gateway connection to its cluster, if no server of its
    /// own cluster answers. Only the first ones are listed.
    pub gateways: BTreeMap<Name, Route>,
    /// Whether a server held a route to it during this silence, so that its process did not end at once.
    pub routes_held: bool,
    /// Whether no server held a route to it for some time during this silence, even if one does again.
    pub routes_closed: bool,
    /// The servers of its cluster that have received nothing from it over their route for more than 2 s of
    /// its silence, each with the minimum time that this has lasted.
    pub receive_nothing: BTreeMap<Name, Duration>,
    /// The servers of its cluster that received something from it over their route within the last 2 s, while
    /// it does not answer us.
    pub still_receive: BTreeSet<Name>,
    /// The stream that filled its storage, by its own report. The name is empty if it named no stream.
    pub out_of_storage: Option<Name>,
    /// Whether it reported its own removal from the group and has not been listed since.
    pub said_removed: bool,
    /// Whether it answers with JetStream off, and has done so since its current run started.
    pub off_since_start: bool,
    /// When and how it announced its stop, if it has not come back since. In lame duck mode it may still answer.
    pub announced: Option<(Stamp, AnnouncementKind)>,
    /// Since when it has answered and followed the leader, although the leader's complete list lacks it.
    pub unlisted: Option<Streak>,
    /// For how many consecutive epochs a complete list has lacked it while it did not answer as a member.
    pub absent_epochs: u32,
    /// Since when it has been down. This ends when it answers as a member, or with something unreadable, and
    /// is not flagged offline.
    pub down_since: Option<Stamp>,
}

impl StaticDefault for Symptoms {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<Symptoms> = LazyLock::new(Symptoms::default);
        &NONE
    }
}

impl PeerView {
    /// Returns the name to show to people: the server's name, or `peer <id>` if that is unknown.
    pub fn label(&self) -> String {
        label(self.name.as_ref(), self.id)
    }

    /// Whether there is evidence that it lives although it does not answer: the leader has heard it since, or
    /// it answers the other request (`STATSZ`).
    pub fn has_other_sign_of_life(&self) -> bool {
        self.symptoms.leader_still_hears || self.symptoms.answers_statsz
    }

    /// Whether it announced its stop, or lost its routes while our side could not be the one that is cut off.
    pub(crate) fn is_known_to_be_down(&self) -> bool {
        self.symptoms.announced.is_some() || self.symptoms.flag_announced || self.symptoms.routes_closed
    }

    /// Whether its offline flag contradicts the other evidence: it answers and is in contact with the leader.
    pub fn contradicts_its_flag(&self) -> bool {
        let lives =
            self.answer == Answer::Member || (self.answer == Answer::None && self.symptoms.answers_statsz);
        self.symptoms.flagged && lives && self.contact == Contact::Fresh
    }

    /// Whether the peer answers again, but the leader has had no contact to it since. That contact was lost
    /// during the silence and is no new evidence.
    pub fn is_coming_back(&self, now: Stamp) -> bool {
        let Contact::Away(away) = self.contact else { return false };
        self.answer == Answer::Member && self.back_since.is_some_and(|back| now.since(back) < away)
    }
}

/// Returns the name to show to people: the server's name, or `peer <id>` if that is unknown.
pub(crate) fn label(name: Option<&Name>, id: PeerId) -> String {
    name.map_or_else(|| format!("peer {id}"), |name| printable(name.as_str()).into_owned())
}

/// How a peer answered in an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Not at all.
    None,
    /// With something that could not be read. It lives; nothing else is known.
    Unreadable,
    /// As a server with JetStream off.
    Disabled,
    /// As a server that runs JetStream without a meta group.
    Standalone,
    /// As an enabled member.
    Member,
}

/// The authoritative leader's contact to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// No authoritative list reports on it.
    Unknown,
    /// The peer is current, or the last contact is within the limit.
    Fresh,
    /// The peer is not current. Holds the time since the last contact. If the leader has had no contact in
    /// its term, it holds the time since we first saw that.
    Away(Duration),
}

/// Whether a server holds a route (or a gateway connection) to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// It holds one.
    Held,
    /// It holds none.
    Lost,
}

/// What one reporter's list says of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opinion {
    /// Flagged as offline.
    Offline,
    /// Not flagged. `current` means nothing in a follower's list, so nothing more can be read from it.
    Online,
    /// In the leader's list: current.
    Current,
    /// In the leader's list: neither offline nor current.
    NotCurrent,
}
