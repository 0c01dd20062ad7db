//! The inventory: which streams and consumers live on which peers.
//!
//! It is remembered from census to census, because an asset whose members are all dead is in no reply. It is
//! also what watchers save and share, so its times are nanoseconds since 1970.

mod backlog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use backlog::Backlog;

use super::census::{AccountNames, AssetKey, Census, Reporter, Target};
use crate::name::{Name, PeerId};
use crate::stamp::Stamp;
use crate::view::{ClusterView, GroupView, PeerView};

/// Larger systems get no inventory: the request to each server passes all of them.
pub(crate) const PEERS_MAX: usize = 256;

/// Whether the system has more than [`PEERS_MAX`] peers.
pub(crate) fn is_too_large(view: &ClusterView) -> bool {
    view.groups.iter().flat_map(|group| &group.peers).nth(PEERS_MAX).is_some()
}

/// The inventories of all meta groups, by group key.
pub(crate) type Inventories = BTreeMap<Name, Inventory>;

/// The inventory of one meta group. It is cheap to clone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) taken_ns: i64,
    /// The peers whose assets are known.
    pub(crate) holders: BTreeMap<PeerId, Holder>,
    pub(crate) placements: Arc<[Placement]>,
    pub(crate) accounts: Arc<AccountNames>,
}

impl Inventory {
    /// Returns what a peer has listed, unless it has been offline or restarted since.
    pub(crate) fn measured(&self, peer: &PeerView) -> Option<&Holder> {
        self.holders.get(&peer.id).filter(|holder| holder.run.as_ref() == Some(&peer.server_id))
    }
}

/// A peer that has listed its assets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) listed_ns: i64,
    /// The run that listed them; `None` once the peer has been offline since.
    pub(crate) run: Option<Name>,
    /// Its numbers of streams and consumers at that time.
    pub(crate) totals: (u64, u64),
    /// Whether it may have held other assets since.
    pub(crate) outdated: bool,
    pub(crate) backlog: Option<Arc<Backlog>>,
}

/// The names of assets, by what they belong to.
type Names = BTreeMap<Arc<str>, Vec<Arc<str>>>;

/// All assets that have the same members. They fail together, so an epoch need not look at each one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) members: BTreeSet<PeerId>,
    /// By account.
    streams: Names,
    /// By account and stream.
    consumers: BTreeMap<Arc<str>, Names>,
}

impl Placement {
    fn add(&mut self, AssetKey { account, stream, consumer }: AssetKey) {
        let (names, owner, name) = match consumer {
            None => (&mut self.streams, account, stream),
            Some(consumer) => (self.consumers.entry(account).or_default(), stream, consumer),
        };
        names.entry(owner).or_insert_with(|| Vec::with_capacity(1)).push(name);
    }

    /// Returns the numbers of streams and consumers.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let count = |names: &Names| names.values().map(|names| names.len() as u64).sum::<u64>();
        (count(&self.streams), self.consumers.values().map(count).sum())
    }

    /// Returns the streams, and then the consumers.
    pub(crate) fn keys(&self) -> impl Iterator<Item = AssetKey> + '_ {
        let streams =
            pairs(&self.streams).map(|(account, stream)| AssetKey { account, stream, consumer: None });
        streams.chain(self.consumers.iter().flat_map(|(account, names)| {
            pairs(names).map(|(stream, name)| AssetKey {
                account: account.clone(),
                stream,
                consumer: Some(name),
            })
        }))
    }
}

fn pairs(names: &Names) -> impl Iterator<Item = (Arc<str>, Arc<str>)> + '_ {
    names.iter().flat_map(|(owner, names)| names.iter().map(|name| (owner.clone(), name.clone())))
}

/// Returns the numbers of streams and consumers that a peer reports in this epoch.
pub(crate) fn totals_of(peer: &PeerView) -> Option<(u64, u64)> {
    let usage = peer.load.as_ref()?.usage;
    usage.streams.get().zip(usage.consumers.get())
}

/// An order to refresh the inventory of one group. It owns its input, so that another thread can do the work.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    group: Name,
    pub(crate) targets: Vec<Target>,
    /// The members that have no streams, and need not be asked.
    empty: BTreeMap<PeerId, Reporter>,
    /// All members, if a leader's list shows them.
    members: Option<BTreeSet<PeerId>>,
    before: Inventory,
}

/// The result of a survey.
#[derive(Debug)]
pub(crate) struct Surveyed {
    pub(crate) group: Name,
    pub(crate) inventory: Inventory,
    /// A sentence about each server that was asked in vain.
    pub(crate) failures: BTreeSet<String>,
}

impl Survey {
    pub(crate) fn new(group: &GroupView, before: Option<&Inventory>) -> Self {
        let is_empty = |target: &Target| group.peer(target.peer).and_then(totals_of) == Some((0, 0));
        let (empty, targets): (Vec<_>, Vec<_>) = Target::all_of(group).into_iter().partition(is_empty);
        let reporter = |target: Target| {
            let led = group.named_leaders.get(&target.name).is_some_and(Option::is_some);
            (target.peer, Reporter { run: target.run, totals: (0, 0), led })
        };
        let listed = group.led && group.authority.as_ref().is_some_and(|leader| leader.complete);
        let members = group.peers.iter().filter(|peer| peer.member).map(|peer| peer.id);
        Self {
            group: group.key.clone(),
            targets,
            empty: empty.into_iter().map(reporter).collect(),
            members: listed.then(|| members.collect()),
            before: before.cloned().unwrap_or_default(),
        }
    }

    /// Begins a census, to which the replies of the targets are to be added.
    pub(crate) fn begin(&self, now: Stamp) -> Census {
        Census { servers: self.empty.clone(), ..Census::new(now) }
    }

    /// Returns how long a replica gets to reach what another one holds; one that needs longer is catching up.
    /// After a return that is brief, because the `resolved` event does not wait.
    pub(crate) fn allowance(&self) -> Duration {
        let has_returned = |target: &Target| {
            self.before
                .holders
                .get(&target.peer)
                .is_some_and(|holder| holder.run.as_ref() != Some(&target.run))
        };
        Duration::from_millis(if self.targets.iter().any(has_returned) { 20 } else { 500 })
    }

    /// Returns the new inventory. `later` is a second census of the streams if the first was uneven, and else
    /// the first one again.
    pub(crate) fn finish(self, census: &Census, later: &Census) -> Surveyed {
        let taken_ns = census.began.wall_ns();
        let mut holders = self.before.holders.clone();
        holders.retain(|peer, _| self.is_member(peer));
        let mut backlogs = Backlog::measure(census, later);
        for (peer, reporter) in &census.servers {
            let run = later.servers.get(peer).map(|reporter| reporter.run.clone());
            let before = holders.remove(peer).filter(|holder| holder.run == run).and_then(|old| old.backlog);
            let backlog = backlogs.remove(peer).map(|backlog| Arc::new(backlog.after(before.as_deref())));
            let totals = reporter.totals;
            holders.insert(*peer, Holder { listed_ns: taken_ns, run, totals, outdated: false, backlog });
        }
        let mut accounts = census.accounts.clone();
        let mut placements = BTreeMap::<BTreeSet<PeerId>, Placement>::new();
        for (key, asset) in &census.assets {
            placements.entry(asset.members()).or_default().add(key.clone());
        }
        for (key, members) in self.unseen(census) {
            if let Some(name) = self.before.accounts.get(&key.account) {
                accounts.entry(key.account.clone()).or_insert_with(|| name.clone());
            }
            placements.entry(members.clone()).or_default().add(key);
        }
        let placements = placements.into_iter().map(|(members, assets)| Placement { members, ..assets });
        let inventory =
            Inventory { taken_ns, holders, placements: placements.collect(), accounts: Arc::new(accounts) };
        let failures = census.failures.iter().chain(&later.failures).cloned().collect();
        Surveyed { group: self.group, inventory, failures }
    }

    fn is_member(&self, peer: &PeerId) -> bool {
        self.members.as_ref().is_none_or(|members| members.contains(peer))
    }

    /// Returns the remembered assets that the census lacks without showing that they were deleted.
    fn unseen(&self, census: &Census) -> BTreeMap<AssetKey, &BTreeSet<PeerId>> {
        let would_report = |peer: &PeerId| census.servers.get(peer).is_some_and(|server| server.led);
        let hidden = self.before.placements.iter().filter(|Placement { members, .. }| {
            members.iter().any(|peer| self.is_member(peer)) && !members.iter().any(would_report)
        });
        let keys = hidden.flat_map(|placement| placement.keys().map(|key| (key, &placement.members)));
        let (mut unseen, mut consumers): (BTreeMap<_, _>, BTreeMap<_, _>) = keys
            .filter(|(key, _)| !census.assets.contains_key(key))
            .partition(|(key, _)| key.consumer.is_none());
        // A consumer goes with its stream, whose other members may show that.
        consumers.retain(|key, _| {
            let stream = AssetKey { consumer: None, ..key.clone() };
            census.assets.contains_key(&stream) || unseen.contains_key(&stream)
        });
        unseen.append(&mut consumers);
        unseen
    }
}
