//! What offline peers mean for streams and consumers, and how far returned ones have caught up.
//!
//! Who is offline comes from META_001. The assets' own leaders call a dead replica current for 9 to 12 s.

mod keeper;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use super::catch_up::CatchUp;
use super::catch_up::{between, counted};
pub(crate) use keeper::{InventoryKeeper, InventoryOptions};
pub(crate) use updates::{Updates, carries_impact};

use crate::alert::{Alert, AlertTable, Identity};
use crate::check::{self, Finding, Verdict};
use crate::name::{Name, PeerId, printable, shortened};
use crate::observe::census::{AccountNames, AssetKey, quorum};
use crate::observe::inventory::{Inventories, Inventory, Placement};
use crate::stamp::{Stamp, millis};
use crate::view::{Answer, ClusterView, GroupView, PeerView};

/// How many assets an event names.
const WORST_MAX: usize = 5;
/// How many streams an advice names, and with how many bytes each.
const LOSSES_NAMED: (usize, usize) = (3, 80);

/// What the offline peers of a meta group mean for its streams and consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AssetImpact {
    /// How many streams are hurt.
    pub(crate) streams: Counts,
    /// How many consumers are hurt.
    pub(crate) consumers: Counts,
    /// Whether the assets of every peer are known. If not, more may be hurt.
    pub(crate) complete: bool,
    /// The age of the oldest part of the inventory, in milliseconds.
    pub(crate) age_ms: u64,
    /// The first of the hurt assets: unavailable ones, streams, and those with more replicas come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) worst: Vec<HurtAsset>,
}

/// Numbers of hurt streams or consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AssetCounts")]
pub(crate) struct Counts {
    /// Fewer replicas are online than a quorum.
    pub(crate) unavailable: u64,
    /// A replica is offline, and the next one would cost the quorum.
    pub(crate) no_margin: u64,
}

/// A stream or a consumer that lacks replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HurtAsset {
    /// The id of its account: the name, or the public key under an operator.
    pub(crate) account: String,
    /// The name of the account, if that is not its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) account_name: Option<String>,
    /// The stream.
    pub(crate) stream: String,
    /// The consumer; absent for the stream itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consumer: Option<String>,
    /// How many replicas it has.
    pub(crate) replicas: u64,
    /// How many of them are online.
    pub(crate) online: u64,
}

/// The reports of the groups about which something is known, by group key.
pub(crate) type AssetReports = BTreeMap<Name, AssetReport>;

/// The state of the assets of one meta group in one epoch.
#[derive(Clone, Debug)]
pub(crate) struct AssetReport {
    pub(crate) impact: AssetImpact,
    /// The answering peers that are not known to have caught up.
    pub(crate) catch_up: BTreeMap<PeerId, CatchUp>,
    pub(crate) online: BTreeSet<PeerId>,
    inventory: Inventory,
    /// Whether assets may be named.
    names: bool,
}

/// How an asset is hurt; the worse comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Harm {
    Unavailable,
    NoMargin,
}

/// Returns a report for each group that has an inventory and is heard.
pub(crate) fn reports(
    inventories: &Inventories,
    view: &ClusterView,
    findings: &[Finding],
    alerts: &AlertTable,
    names: bool,
) -> AssetReports {
    let reports = inventories.iter().filter_map(|(key, inventory)| {
        let group = view.group(key).filter(|group| group.heard && !inventory.holders.is_empty())?;
        let online = online(group, check::of_group(findings, key), alerts);
        Some((key.clone(), AssetReport::new(inventory, group, online, names, view.epoch.closed)))
    });
    reports.collect()
}

/// Returns the peers that can serve their replicas: those that show life, or against which nothing speaks.
fn online(group: &GroupView, findings: &[Finding], alerts: &AlertTable) -> BTreeSet<PeerId> {
    let is_accused = |finding: &&Finding| {
        finding.verdict.is_bad()
            || finding.verdict == Verdict::Gone
            || (finding.verdict == Verdict::Unknown && group.quorum_gone())
            || alerts.get(&Identity::of(finding)).is_some_and(Alert::is_open)
    };
    let accused: BTreeSet<PeerId> =
        check::peers_of(findings).filter(is_accused).filter_map(|finding| finding.peer).collect();
    let serves = |peer: &&PeerView| match peer.answer {
        Answer::Member | Answer::Unreadable => true,
        Answer::Disabled | Answer::Standalone => false,
        Answer::None => peer.has_other_sign_of_life() || !accused.contains(&peer.id),
    };
    group.peers.iter().filter(serves).map(|peer| peer.id).collect()
}

impl AssetReport {
    fn new(
        inventory: &Inventory,
        group: &GroupView,
        online: BTreeSet<PeerId>,
        names: bool,
        now: Stamp,
    ) -> Self {
        let holders = &inventory.holders;
        let members = || group.peers.iter().filter(|peer| peer.member);
        let complete = members().all(|peer| holders.contains_key(&peer.id))
            && group.size.is_some_and(|size| holders.len() as u64 >= size)
            && holders.iter().all(|(peer, holder)| online.contains(peer) || !holder.outdated);
        let oldest = holders.values().map(|holder| holder.listed_ns).min().unwrap_or(inventory.taken_ns);
        let mut impact = AssetImpact {
            complete,
            age_ms: millis(between(oldest, now.wall_ns())),
            ..AssetImpact::default()
        };
        let mut worst = Vec::new();
        for (placement, harm, left) in hurt(inventory, &online) {
            let (streams, consumers) = placement.totals();
            impact.streams.add(harm, streams);
            impact.consumers.add(harm, consumers);
            let size = std::cmp::Reverse(placement.members.len());
            let first = placement.keys().take(if names { WORST_MAX } else { 0 });
            worst.extend(first.map(|key| (harm, key.consumer.is_some(), size, key, left)));
        }
        worst.sort_unstable();
        let worst = worst.iter().take(WORST_MAX);
        impact.worst = worst
            .map(|(.., size, key, left)| HurtAsset::new(key, &inventory.accounts, size.0, *left))
            .collect();
        let answering = members().filter(|peer| peer.answer == Answer::Member);
        let catch_up =
            answering.filter_map(|peer| Some((peer.id, CatchUp::pending(peer, inventory)?))).collect();
        Self { impact, catch_up, online, inventory: inventory.clone(), names }
    }

    /// Returns all assets that are hurt in this way, ordered by name.
    pub(crate) fn list(&self, wanted: Harm) -> Vec<HurtAsset> {
        let mut assets = Vec::new();
        for (placement, _, left) in hurt(&self.inventory, &self.online).filter(|(_, harm, _)| *harm == wanted)
        {
            let size = placement.members.len();
            assets.extend(
                placement.keys().map(|key| HurtAsset::new(&key, &self.inventory.accounts, size, left)),
            );
        }
        assets.sort_unstable();
        assets
    }

    /// Returns what a removal of this peer would cost.
    pub(crate) fn losses(&self, peer: PeerId) -> String {
        let known = self.inventory.holders.get(&peer).is_some_and(|holder| !holder.outdated);
        let stranded = |placement: &&Placement| {
            placement.members.contains(&peer)
                && placement.members.iter().all(|member| *member == peer || !self.online.contains(member))
        };
        let lost = || self.inventory.placements.iter().filter(stranded);
        let (streams, consumers) = lost().map(Placement::totals).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
        let Some(assets) = assets_in_words(streams, consumers) else {
            let words =
                if known { "all that it holds has a replica online" } else { "what it holds is not known" };
            return words.to_owned();
        };
        let (count, bytes) = LOSSES_NAMED;
        let name = |key| shortened(&HurtAsset::new(&key, &self.inventory.accounts, 1, 0).to_string(), bytes);
        let names: Vec<String> = lost().flat_map(Placement::keys).take(count).map(name).collect();
        let more = if streams + consumers > count as u64 { ", …" } else { "" };
        let names = if self.names { format!(" ({}{more})", names.join(", ")) } else { String::new() };
        let at_least = if known { "" } else { "at least " };
        format!(
            "{at_least}{assets} with no other replica online would be lost{names}: see `metawatch impact`"
        )
    }
}

/// Returns the placements that are hurt, each with the number of its members that are online.
fn hurt<'a>(
    inventory: &'a Inventory,
    online: &'a BTreeSet<PeerId>,
) -> impl Iterator<Item = (&'a Placement, Harm, usize)> {
    inventory.placements.iter().filter_map(|placement| {
        let (size, left) = (placement.members.len(), placement.members.intersection(online).count());
        let harm = if left < quorum(size) { Harm::Unavailable } else { Harm::NoMargin };
        (left < size && left <= quorum(size)).then_some((placement, harm, left))
    })
}

/// Returns `2 streams and 1 consumer`; `None` if there are none.
pub(crate) fn assets_in_words(streams: u64, consumers: u64) -> Option<String> {
    let kinds = [(streams, "stream"), (consumers, "consumer")].into_iter().filter(|(count, _)| *count > 0);
    kinds.map(|(count, noun)| counted(count, noun)).reduce(|one, other| format!("{one} and {other}"))
}

impl Counts {
    fn add(&mut self, harm: Harm, count: u64) {
        match harm {
            Harm::Unavailable => self.unavailable += count,
            Harm::NoMargin => self.no_margin += count,
        }
    }
}

impl AssetImpact {
    /// Returns the numbers as a part of a sentence; `None` if nothing is known to be hurt.
    pub(crate) fn words(&self) -> Option<String> {
        let Self { streams, consumers, .. } = self;
        let parts = [
            assets_in_words(streams.unavailable, consumers.unavailable).map(|assets| assets + " unavailable"),
            assets_in_words(streams.no_margin, consumers.no_margin).map(|assets| assets + " without margin"),
        ];
        let words = parts.into_iter().flatten().reduce(|one, other| format!("{one}, {other}"))?;
        Some(if self.complete { words } else { format!("at least {words}") })
    }
}

impl HurtAsset {
    pub(crate) fn new(key: &AssetKey, accounts: &AccountNames, replicas: usize, online: usize) -> Self {
        Self {
            account: key.account.to_string(),
            account_name: accounts.get(&key.account).cloned(),
            stream: key.stream.to_string(),
            consumer: key.consumer.as_deref().map(str::to_owned),
            replicas: replicas as u64,
            online: online as u64,
        }
    }
}

/// `APP/ORDERS/worker`, printed safely. Servers allow no slash in the name of a stream or a consumer.
impl fmt::Display for HurtAsset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let account = self.account_name.as_ref().unwrap_or(&self.account);
        write!(f, "{}/{}", printable(account), printable(&self.stream))?;
        self.consumer.iter().try_for_each(|consumer| write!(f, "/{}", printable(consumer)))
    }
}
