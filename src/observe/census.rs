//! A census: every replica of a stream or consumer that the answering members of one meta group report.
//!
//! The servers are asked one after the other, so a census shows no single moment. A replica is therefore
//! compared with what the others held in an *earlier* census ([`Asset::target`]).

#[cfg(test)]
pub(crate) mod fixture;
mod reply;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use reply::Reply;

use crate::name::{Name, PeerId};
use crate::stamp::Stamp;
use crate::view::{Answer, GroupView};

/// A leader hears each follower once a second.
const CONTACT_MAX: Duration = Duration::from_secs(3);
/// A follower of a busy group is always some Raft entries behind.
const LAG_MAX: u64 = 100;

/// Whether a leader's row shows a follower that keeps up with the Raft log. The row's `current` does not: it
/// stays true for 9 to 12 s after a crash.
pub(crate) fn keeps_up(active_ns: i64, lag: u64) -> bool {
    active_ns > 0 && Duration::from_nanos(active_ns.unsigned_abs()) < CONTACT_MAX && lag < LAG_MAX
}

/// Returns how many of so many members form a quorum.
pub(crate) fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// Identifies a stream or a consumer within a meta group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AssetKey {
    /// The id of the account: its name, or its public key under an operator.
    pub(crate) account: Arc<str>,
    pub(crate) stream: Arc<str>,
    pub(crate) consumer: Option<Arc<str>>,
}

/// The names of the accounts that have one beside their id.
pub(crate) type AccountNames = BTreeMap<Arc<str>, String>;

/// How much the servers are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Streams only, which costs a server a third or less.
    Streams,
    Consumers,
    /// Also the configurations, which doubles the reply.
    Configurations,
}

/// A server to ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) peer: PeerId,
    pub(crate) name: Name,
    /// The id of the run that must answer. Other servers may match the name, too.
    pub(crate) run: Name,
    domain: Name,
}

impl Target {
    /// Returns the members of a group that answer.
    pub(crate) fn all_of(group: &GroupView) -> Vec<Self> {
        let answering = group.peers.iter().filter(|peer| peer.answer == Answer::Member && !peer.outsider);
        let targets = answering.filter_map(|peer| {
            let (name, run) = (peer.name.clone()?, peer.server_id.clone());
            Some(Self { peer: peer.id, name, run, domain: group.domain.clone() })
        });
        targets.collect()
    }

    /// Returns the payload for `PING.JSZ`. The server's own subject would need another permission.
    pub(crate) fn request(&self, detail: Detail) -> String {
        let request = serde_json::json!({
            // Without `exact_match`, and on servers that do not know it, any part of a name matches.
            "server_name": self.name.as_str().split('…').next(),
            "exact_match": !self.name.may_be_cut(),
            "domain": if self.domain.may_be_cut() { "" } else { self.domain.as_str() },
            "streams": true,
            "consumer": detail != Detail::Streams,
            "config": detail == Detail::Configurations,
            // It counts accounts, 1,024 by default. Paging loses some on 2.10.25.
            "limit": 1_000_000,
        });
        request.to_string()
    }
}

/// The replies of one round.
#[derive(Clone, Debug)]
pub(crate) struct Census {
    pub(crate) began: Stamp,
    pub(crate) servers: BTreeMap<PeerId, Reporter>,
    /// A sentence about each server that was asked in vain.
    pub(crate) failures: Vec<String>,
    pub(crate) assets: BTreeMap<AssetKey, Asset>,
    pub(crate) accounts: AccountNames,
}

/// A server that has listed its assets.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    pub(crate) run: Name,
    /// Its numbers of streams and consumers, which every epoch shows too.
    pub(crate) totals: (u64, u64),
    /// Whether it knows a meta leader. If not, it may not have created all that is assigned to it yet.
    pub(crate) led: bool,
}

/// What the servers report about one stream or consumer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asset {
    pub(crate) replicas: Vec<Replica>,
    /// The configured number of replicas of a stream; 0 if it was not asked for.
    pub(crate) configured: usize,
    /// Whether the configuration of a stream says memory storage.
    pub(crate) in_memory: bool,
    /// Whether a server reports a scale or move under way (2.15).
    migrating: bool,
}

/// What one server reports about its own replica.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) server: PeerId,
    leader: Option<PeerId>,
    /// The other members, and whether each keeps up. Only a leader knows the latter.
    others: Box<[(PeerId, bool)]>,
    /// The last sequence that it has stored; 0 for a consumer, whose state is all in the Raft log.
    pub(crate) sequence: u64,
    pub(crate) messages: u64,
}

impl Census {
    pub(crate) fn new(began: Stamp) -> Self {
        let (servers, assets, accounts) = Default::default();
        Self { began, servers, failures: Vec::new(), assets, accounts }
    }

    /// Whether an answering server may be behind with a stream. Only a second census can tell.
    pub(crate) fn is_uneven(&self) -> bool {
        self.streams().any(|(_, asset)| {
            let lags = |member| asset.replica(member).is_none_or(|own| own.sequence < asset.highest());
            asset.members().into_iter().any(|member| self.servers.contains_key(&member) && lags(member))
        })
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = (&AssetKey, &Asset)> {
        self.assets.iter().filter(|(key, _)| key.consumer.is_none())
    }
}

impl Replica {
    fn members(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.others.iter().map(|(peer, _)| *peer).chain([self.server])
    }
}

impl Asset {
    pub(crate) fn replica(&self, server: PeerId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.server == server)
    }

    /// Returns the replica that leads, if exactly one does. A replica without a Raft node names itself and
    /// lists nobody, so that counts only if it is alone.
    pub(crate) fn leader(&self) -> Option<&Replica> {
        let mut claimants = self.replicas.iter().filter(|replica| {
            replica.leader == Some(replica.server) && (!replica.others.is_empty() || self.replicas.len() == 1)
        });
        claimants.next().filter(|_| claimants.next().is_none())
    }

    /// Returns the servers that report the asset, and all that they list.
    pub(crate) fn members(&self) -> BTreeSet<PeerId> {
        self.replicas.iter().flat_map(Replica::members).collect()
    }

    /// Whether its members are not final: it is being scaled or moved.
    pub(crate) fn is_changing(&self) -> bool {
        let members = self.members().len();
        let disputed = self.leader().is_some_and(|leader| leader.members().count() != members);
        self.migrating || disputed || (1..members).contains(&self.configured)
    }

    fn highest(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.sequence).max().unwrap_or(0)
    }

    /// Returns the sequence that a replica must have reached: the highest of the earlier census, unless the
    /// stream has been created anew since.
    pub(crate) fn target(&self, earlier: &Self) -> u64 {
        earlier.highest().min(self.highest())
    }

    /// Returns the servers whose replica follows the one leader, keeps up, and has reached the target. A
    /// leader's row describes the Raft log only, and shows no lag for a replica that lacks most messages.
    pub(crate) fn in_sync(&self, earlier: &Self) -> BTreeSet<PeerId> {
        let target = self.target(earlier);
        let Some(leader) = self.leader().filter(|leader| leader.sequence >= target) else {
            return BTreeSet::new();
        };
        let followers = self.replicas.iter().filter(|replica| {
            replica.leader == Some(leader.server)
                && leader.others.contains(&(replica.server, true))
                && replica.sequence >= target
        });
        followers.chain([leader]).map(|replica| replica.server).collect()
    }
}
