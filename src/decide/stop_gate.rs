//! Whether servers may stop: the meta group and each asset of three or more replicas must keep a quorum in
//! sync without them, and a stream in memory with two replicas a whole copy.

mod any;
mod assets;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use assets::{AssetQuorum, unexplained};

use super::open_alert::{OpenAlert, forbidding};
use crate::name::{Name, PeerId, join_some, printable};
use crate::observe::census::{Census, Target};
use crate::observe::replication::{keeps_up, quorum};
use crate::stamp::Stamp;
use crate::view::{Answer, ClusterView, GroupView, Part, PeerView};

/// With fewer replicas, an asset loses its quorum with any of them.
const REPLICATED: usize = 3;

/// What is asked. As JSON, it is a request on `<prefix>.ok-to-stop`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Stop {
    /// The names of the servers that would stop together.
    pub(crate) servers: Vec<String>,
    /// Instead of `servers`: one server would stop, and it may be any member.
    pub(crate) any: bool,
    /// The key of their meta group. Without one, a name means every server that has it.
    pub(crate) group: Option<String>,
    /// Whether assets of one or two replicas block, too.
    pub(crate) strict: bool,
    /// Whether a stream in memory blocks if all its replicas would stop.
    pub(crate) keep_messages: bool,
    /// The accounts, and the streams as `ACCOUNT/STREAM`, that do not count.
    pub(crate) ignore: Vec<String>,
}

/// The answer in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Safety {
    Safe,
    Unsafe,
    Unknown,
}

/// The grounds of the answer.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Ruling {
    /// The meta groups that were judged.
    pub(crate) meta: Vec<Quorum>,
    /// A running watcher's critical alerts that forbid the stop.
    pub(crate) alerts: Vec<OpenAlert>,
    /// The assets that forbid the stop.
    pub(crate) blocking: Vec<AssetQuorum>,
    /// The assets of one or two replicas that are unavailable during the stop, unless they block.
    pub(crate) interrupted: Vec<AssetQuorum>,
    /// The assets on these servers whose members are changing, so that they cannot be judged.
    pub(crate) changing: Vec<AssetQuorum>,
    /// What could not be seen.
    pub(crate) unknown: Vec<String>,
    /// The assets that would block or could not be judged, but were to be ignored.
    pub(crate) ignored: Vec<AssetQuorum>,
    /// Whether servers are too old to show voters that hold no replica.
    pub(crate) voters_unchecked: bool,
    /// If any one server would stop: those that must not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) may_not_stop: Vec<String>,
}

/// What would be left of a Raft group.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Quorum {
    /// The key of the meta group.
    pub(crate) group: Name,
    pub(crate) in_sync: usize,
    pub(crate) needed: usize,
    /// Why the other members that stay do not count.
    pub(crate) because: Vec<String>,
}

impl Quorum {
    pub(crate) fn holds(&self) -> bool {
        self.in_sync >= self.needed
    }
}

impl Ruling {
    pub(crate) fn cannot_tell(why: String) -> Self {
        Self { unknown: vec![why], ..Self::default() }
    }

    pub(crate) fn safety(&self) -> Safety {
        if !self.unknown.is_empty() || self.meta.is_empty() {
            Safety::Unknown
        } else if !self.blocking.is_empty() || !self.alerts.is_empty() || !self.meta.iter().all(Quorum::holds)
        {
            Safety::Unsafe
        } else if self.changing.is_empty() {
            Safety::Safe
        } else {
            Safety::Unknown
        }
    }
}

/// Whether a member that has not answered may only be far away: no leader shows that it is gone.
pub(crate) fn may_miss_a_distant_member(view: &ClusterView) -> bool {
    let may_run = |peer: &PeerView| {
        peer.member
            && peer.answer == Answer::None
            && peer.row.as_ref().is_none_or(|row| !row.offline && keeps_up(row.active_ns, 0))
    };
    view.groups.iter().any(|group| group.silent_leader.is_some() || group.peers.iter().any(may_run))
}

impl Stop {
    fn peers(&self) -> BTreeSet<PeerId> {
        self.servers.iter().map(|name| PeerId::of_server(name)).collect()
    }

    /// Returns the meta groups to judge, or why a name cannot be placed.
    pub(crate) fn groups<'a>(&self, view: &'a ClusterView) -> Result<Vec<&'a GroupView>, String> {
        let is_meant = |group: &&GroupView| self.group.as_ref().is_none_or(|key| key == group.key.as_str());
        let meant = || view.groups.iter().filter(is_meant);
        let nobody = || match &self.group {
            Some(key) => format!("no meta group {} answers", printable(key)),
            None => "no meta group answers".to_owned(),
        };
        if self.any {
            return Some(meant().collect::<Vec<_>>()).filter(|all| !all.is_empty()).ok_or_else(nobody);
        }
        let mut keys = BTreeSet::new();
        for text in &self.servers {
            let (name, id) = (Name::new(text), PeerId::of_server(text));
            let answers_as =
                |part| view.servers.iter().any(|server| server.name == name && server.part == part);
            if answers_as(Part::Standalone) && self.group.is_none() {
                return Err(format!("{name} runs JetStream without a meta group: its streams stop with it"));
            }
            let mut own: Vec<_> = meant().filter(|group| group.peer(id).is_some()).collect();
            if own.is_empty() && answers_as(Part::Disabled) {
                // Only complete lists show that it is nobody's peer.
                own.extend(meant());
            }
            if own.is_empty() {
                let peers: BTreeSet<_> =
                    meant().flat_map(|group| &group.peers).map(PeerView::label).collect();
                return Err(if peers.is_empty() {
                    nobody()
                } else {
                    format!("no server named {name} is known; the peers are {}", join_some(peers))
                });
            }
            keys.extend(own.into_iter().map(|group| &group.key));
        }
        Ok(meant().filter(|group| keys.contains(&group.key)).collect())
    }

    /// Adds one meta group to a ruling, from two censuses a second or more apart and a view that followed them.
    pub(crate) fn judge(
        &self,
        group: &GroupView,
        [earlier, later]: &[Census; 2],
        alerts: &[OpenAlert],
        now: Stamp,
        ruling: &mut Ruling,
    ) {
        let judge = |stopping, ruling: &mut Ruling| {
            let case = Case { group, earlier, later, stopping };
            ruling.alerts.extend(forbidding(alerts, group, &case.stopping).into_iter().cloned());
            ruling.unknown.extend(case.blind_spots(self.strict, now));
            ruling.meta.push(case.meta());
            assets::judge(self, &case, ruling);
        };
        let mut members = group.peers.iter().filter(|peer| peer.member).peekable();
        if !self.any || members.peek().is_none() {
            return judge(self.peers(), ruling);
        }
        for peer in members {
            let mut own = Ruling::default();
            judge([peer.id].into(), &mut own);
            ruling.add_alternative(peer.label(), own);
        }
    }
}

/// All that was gathered for one or more stops.
pub(crate) struct Evidence {
    /// The view in which the names are looked up.
    pub(crate) view: ClusterView,
    /// By meta group: two censuses, and the view that followed them.
    pub(crate) groups: BTreeMap<Name, ([Census; 2], ClusterView)>,
}

impl Evidence {
    /// Judges one of the stops that it was gathered for. `alerts` are those of a running watcher.
    pub(crate) fn judge(&self, stop: &Stop, alerts: &[OpenAlert]) -> Ruling {
        let groups = match stop.groups(&self.view) {
            Ok(groups) => groups,
            Err(why) => return Ruling::cannot_tell(why),
        };
        let mut ruling = Ruling::default();
        for key in groups.iter().map(|group| &group.key) {
            let gathered = self.groups.get(key);
            match gathered.and_then(|(censuses, after)| Some((censuses, after, after.group(key)?))) {
                Some((censuses, after, group)) => {
                    stop.judge(group, censuses, alerts, after.epoch.opened, &mut ruling);
                }
                None => ruling.unknown.push(format!("the meta group {key} no longer answers")),
            }
            if gathered.is_some_and(|(_, after)| after.epoch.counts.conflicting > 0) {
                ruling.unknown.push("servers give contradicting answers under one name".to_owned());
            }
        }
        ruling
    }
}

/// The evidence about one meta group.
struct Case<'a> {
    group: &'a GroupView,
    earlier: &'a Census,
    later: &'a Census,
    stopping: BTreeSet<PeerId>,
}

impl Case<'_> {
    /// Returns what keeps us from seeing the group as it is. A server that nobody hears is not that: it is down.
    fn blind_spots(&self, strict: bool, now: Stamp) -> BTreeSet<String> {
        let Self { group, earlier, later, .. } = self;
        let mut spots: BTreeSet<String> = earlier.failures.iter().chain(&later.failures).cloned().collect();
        let answering = Target::all_of(group);
        let has_listed = |census: &Census| {
            let listed = census.servers.iter().map(|(peer, server)| (peer, &server.run));
            listed.eq(answering.iter().map(|target| (&target.peer, &target.run)))
        };
        if spots.is_empty() && !(has_listed(earlier) && has_listed(later)) {
            spots.insert("a server stopped or began to answer meanwhile".to_owned());
        }
        let is_silent = |peer: &&PeerView| matches!(peer.answer, Answer::None | Answer::Unreadable);
        let silent: Vec<&PeerView> =
            group.peers.iter().filter(|peer| peer.member).filter(is_silent).collect();
        for peer in &silent {
            let contact = peer.row.as_ref().filter(|row| !row.offline).and_then(|row| row.last_contact());
            if contact.is_some_and(|ago| ago < now.since(earlier.began)) || peer.answer == Answer::Unreadable
            {
                spots.insert(format!("{} is running, but gives no usable answer", peer.label()));
            } else if strict && self.stopping.contains(&peer.id) {
                spots
                    .insert(format!("{} does not answer, so what it alone holds is not known", peer.label()));
            }
        }
        if silent.len() >= REPLICATED && self.meta().holds() {
            spots.insert(format!(
                "{} servers do not answer, and may hold all replicas of a stream",
                silent.len()
            ));
        }
        let staying = answering.iter().filter(|target| !self.stopping.contains(&target.peer)).count();
        if let Some(leader) = group.silent_leader.filter(|_| staying >= self.meta().needed) {
            spots.insert(format!("the meta leader {} does not answer", group.label_of(leader)));
        }
        spots
    }

    fn meta(&self) -> Quorum {
        let group = self.group;
        let members = || group.peers.iter().filter(|peer| peer.member);
        let size = members().count().max(usize::try_from(group.size.unwrap_or(0)).unwrap_or(usize::MAX));
        let mut left =
            Quorum { group: group.key.clone(), in_sync: 0, needed: quorum(size), because: Vec::new() };
        let Some(leader) =
            group.authority.as_ref().filter(|leader| leader.complete && group.claimants.len() == 1)
        else {
            left.because.push("it has no undisputed leader that answers".to_owned());
            return left;
        };
        for peer in members().filter(|peer| !self.stopping.contains(&peer.id)) {
            let named = peer.name.as_ref().and_then(|name| group.named_leaders.get(name)?.as_ref());
            let row = peer.row.as_ref().filter(|row| !row.offline && !row.offline_unreadable);
            let follows =
                named == Some(&leader.name) && row.is_some_and(|row| keeps_up(row.active_ns, row.lag));
            if peer.answer != Answer::Member {
                left.because.push(format!("{} is offline", peer.label()));
            } else if follows || peer.id == leader.peer {
                left.in_sync += 1;
            } else {
                left.because.push(format!("{} does not keep up with the leader", peer.label()));
            }
        }
        left
    }
}

#[cfg(test)]
mod tests;
