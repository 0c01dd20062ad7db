//! Whether servers may stop: the meta group and each asset of three or more replicas must keep a quorum in
//! sync without them.
//!
//! **Invariant:** a replica counts only on its own word and its leader's, so nothing that is missing from a
//! census can make a stop look safe.

use std::collections::BTreeSet;

use serde::Serialize;

use super::impact::HurtAsset;
use crate::name::{Name, PeerId, join_some, printable};
use crate::observe::census::{Asset, AssetKey, Census, Target, keeps_up, quorum};
use crate::stamp::Stamp;
use crate::view::{Answer, ClusterView, GroupView, Part, PeerView};

/// With fewer replicas, an asset loses its quorum with any of them.
const REPLICATED: usize = 3;

/// What is asked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop {
    /// The names of the servers that would stop together.
    pub(crate) servers: Vec<String>,
    /// The key of their meta group. Without one, a name means every server that has it.
    pub(crate) group: Option<String>,
    /// Whether assets of one or two replicas block, too.
    pub(crate) strict: bool,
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
    /// The assets that forbid the stop.
    pub(crate) blocking: Vec<AssetQuorum>,
    /// The assets of one or two replicas that are unavailable during the stop, unless they block.
    pub(crate) interrupted: Vec<AssetQuorum>,
    /// The assets on these servers whose members are changing, so that they cannot be judged.
    pub(crate) changing: Vec<AssetQuorum>,
    /// What could not be seen.
    pub(crate) unknown: Vec<String>,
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

/// What would be left of a stream or a consumer.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AssetQuorum {
    #[serde(flatten)]
    pub(crate) asset: HurtAsset,
    #[serde(flatten)]
    pub(crate) quorum: Quorum,
    /// Whether it is a stream in memory of which no whole copy would be left.
    pub(crate) loses_messages: bool,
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
        } else if !self.blocking.is_empty() || !self.meta.iter().all(Quorum::holds) {
            Safety::Unsafe
        } else if self.changing.is_empty() {
            Safety::Safe
        } else {
            Safety::Unknown
        }
    }
}

impl Stop {
    /// Returns the meta groups to judge, or why a name cannot be placed.
    pub(crate) fn groups<'a>(&self, view: &'a ClusterView) -> Result<Vec<&'a GroupView>, String> {
        let is_meant = |group: &&GroupView| self.group.as_ref().is_none_or(|key| key == group.key.as_str());
        let meant = || view.groups.iter().filter(is_meant);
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
                return Err(match &self.group {
                    Some(key) if peers.is_empty() => format!("no meta group {} answers", printable(key)),
                    _ if peers.is_empty() => "no meta group answers".to_owned(),
                    _ => format!("no server named {name} is known; the peers are {}", join_some(peers)),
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
        now: Stamp,
        ruling: &mut Ruling,
    ) {
        let stopping = self.servers.iter().map(|name| PeerId::of_server(name)).collect();
        let case = Case { group, earlier, later, stopping };
        ruling.unknown.extend(case.blind_spots(self.strict, now));
        ruling.meta.push(case.meta());
        for (key, asset) in &later.assets {
            let members = asset.members();
            let size = members.len().max(asset.configured);
            let in_sync = &case.in_sync(key, asset) - &case.stopping;
            let is_touched = !members.is_disjoint(&case.stopping);
            let list = if size < REPLICATED {
                is_touched.then_some(if self.strict { &mut ruling.blocking } else { &mut ruling.interrupted })
            } else if case.is_changing(key, asset) {
                is_touched.then_some(&mut ruling.changing)
            } else {
                (in_sync.len() < quorum(size)).then_some(&mut ruling.blocking)
            };
            if let Some(list) = list {
                list.push(case.describe(key, asset, size, &in_sync));
            }
        }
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

    fn in_sync(&self, key: &AssetKey, asset: &Asset) -> BTreeSet<PeerId> {
        match self.earlier.assets.get(key) {
            Some(earlier) => asset.in_sync(earlier),
            // It is being created. The members that were asked first could not report it.
            None => {
                asset.members().into_iter().filter(|peer| self.later.servers.contains_key(peer)).collect()
            }
        }
    }

    /// Whether it is being scaled, moved or deleted, or is so new that its sequences cannot be compared.
    fn is_changing(&self, key: &AssetKey, asset: &Asset) -> bool {
        let has_dropped = |peer| self.later.servers.contains_key(&peer) && asset.replica(peer).is_none();
        asset.is_changing()
            || match self.earlier.assets.get(key) {
                Some(earlier) => earlier.replicas.iter().any(|replica| has_dropped(replica.server)),
                None => asset.replicas.iter().any(|replica| replica.sequence > 0),
            }
    }

    fn describe(
        &self,
        key: &AssetKey,
        asset: &Asset,
        size: usize,
        in_sync: &BTreeSet<PeerId>,
    ) -> AssetQuorum {
        let members = asset.members();
        let staying = &members - &self.stopping;
        let answers = |peer: &&PeerId| self.later.servers.contains_key(peer);
        let target = asset.target(self.earlier.assets.get(key).unwrap_or(asset));
        let why = |peer: &PeerId| {
            let name = self.group.label_of(*peer);
            match asset.replica(*peer) {
                None if answers(&peer) => format!("{name} has not created its replica"),
                None => format!("{name} is offline"),
                Some(own) if own.sequence < target => {
                    format!("{name} is at sequence {} of {target}", own.sequence)
                }
                Some(_) if asset.leader().is_none() => "it has no leader".to_owned(),
                Some(_) => format!("{name} does not keep up with the leader"),
            }
        };
        let mut because: BTreeSet<String> = staying.difference(in_sync).map(why).collect();
        because
            .extend((members.len() < size).then(|| format!("only {} of its replicas exist", members.len())));
        let (group, because) = (self.group.key.clone(), because.into_iter().collect());
        let has_copy =
            asset.replicas.iter().any(|own| staying.contains(&own.server) && own.sequence >= target);
        AssetQuorum {
            asset: HurtAsset::new(key, &self.later.accounts, size, members.iter().filter(answers).count()),
            quorum: Quorum { group, in_sync: in_sync.len(), needed: quorum(size), because },
            loses_messages: asset.in_memory && !has_copy,
        }
    }
}

#[cfg(test)]
mod tests;
