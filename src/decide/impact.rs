//! Which streams and consumers are unavailable or degraded, and how far returned peers have caught up.
//!
//! The condition of each *asset* (a stream or durable consumer) comes from the *inventory*, the latest
//! listing of the replicas on each server. Which peers are offline comes from META_001, because an asset's
//! own leader lists a dead replica as current for 9 to 12 s.

mod health_checks;
mod keeper;
mod published;
mod unresponsive;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::asset_text::{describe_asset_counts, describe_condition};
use super::lost_data::{self, LostData};
use crate::message::{AffectedAsset, AssetImpact, CatchUp, ImpactCounts};
pub(crate) use health_checks::{HealthResponse, HealthResponses, HealthRound};
pub(crate) use keeper::{InventoryKeeper, InventoryOptions};
pub(crate) use published::{PublishedImpacts, carries_impact};

use crate::base::code;
use crate::base::name::{Name, PeerId};
use crate::base::rules::SILENT_EPOCHS_MIN;
use crate::base::stamp::{Stamp, between, millis};
use crate::base::text::shortened;
use crate::decide::alert::{Alert, AlertTable, Identity, ReplicaProgress};
use crate::decide::check::{self, Finding, ProbableCause, Site, Verdict};
pub(crate) use crate::message::Availability;
use crate::message::{CauseKind, State};
use crate::observe::asset_snapshot::{AccountNames, AssetKey};
use crate::observe::inventory::{Inventories, Inventory, Placement};
use crate::observe::view::{Answer, ClusterView, GroupView, PeerView};

/// The maximum number of affected streams and consumers that an event names.
const WORST_MAX: usize = 5;
/// The advice to remove a peer lists the streams and consumers that would be lost. These are the maximum
/// number of names, and the maximum length of each name in bytes.
const LOSSES_NAMED: (usize, usize) = (3, 80);

/// Selects streams and their consumers by account, stream or both. An empty request selects all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AssetFilter {
    /// The account's ID or name.
    account: Option<String>,
    /// The name of the stream.
    stream: Option<String>,
}

impl AssetFilter {
    pub(crate) fn has(&self, account: &str, account_name: Option<&str>, stream: &str) -> bool {
        self.account.as_deref().is_none_or(|wanted| wanted == account || Some(wanted) == account_name)
            && self.stream.as_deref().is_none_or(|wanted| wanted == stream)
    }
}

/// A stream or consumer with the name of its meta group.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}InGroup")]
pub(crate) struct InGroup<T = AffectedAsset> {
    #[serde(flatten)]
    pub(crate) asset: T,
    /// The name of the meta group, such as `default`.
    pub(crate) group: Name,
}

/// The state of the streams and consumers of each meta group that has an inventory, by group key.
pub(crate) type AssetReports = BTreeMap<Name, AssetReport>;

/// The state of one meta group's streams and consumers as of one poll.
#[derive(Clone, Debug)]
pub(crate) struct AssetReport {
    pub(crate) impact: AssetImpact,
    /// The responding peers that are not known to have caught up.
    pub(crate) catch_up: BTreeMap<PeerId, CatchUp>,
    pub(crate) online: BTreeSet<PeerId>,
    /// The peers that aren't online but may be running, so that some of their replicas may work.
    running: BTreeSet<PeerId>,
    /// The peers that did not list their streams but are not known to be offline, with their names.
    pub(crate) unresponsive: BTreeMap<PeerId, String>,
    pub(crate) inventory: Inventory,
    labels: BTreeMap<PeerId, String>,
    /// Whether the output may include the names of streams and consumers.
    pub(crate) names: bool,
    /// Whether the streams and consumers that only may be down count as unavailable.
    assumes_worst: bool,
}

/// Returns the state of the streams and consumers of each group that has an inventory, and either responds or
/// is reported as unreachable.
pub(crate) fn reports(
    inventories: &Inventories,
    view: &ClusterView,
    findings: &[Finding],
    alerts: &AlertTable,
    names: bool,
) -> AssetReports {
    let reports = inventories.iter().filter_map(|(key, inventory)| {
        let group = view.group(key).filter(|_| !inventory.hosts.is_empty())?;
        let findings = check::of_group(findings, key);
        let is_unreachable = || findings.iter().any(|it| it.check == code::META_101 && it.verdict.is_bad());
        let online = if group.heard {
            online(group, findings, alerts)
        } else {
            is_unreachable().then(BTreeSet::new)?
        };
        let is_running = |finding: &&Finding| {
            finding.peer.and_then(|id| group.peer(id)).is_some_and(|peer| peer.answer == Answer::Member)
                || finding.cause() == Some(CauseKind::PartlyCutOff)
        };
        // A server without routes serves no other server's clients, and a local impact already claims no more.
        let certain = check::peers_of(findings).filter(|Finding { problem, .. }| {
            !problem.is_impact_local && problem.probable_cause != Some(ProbableCause::WithoutRoutes)
        });
        let running = certain.filter(is_running).filter_map(|finding| finding.peer);
        let running = running.filter(|peer| !online.contains(peer)).collect();
        Some((key.clone(), AssetReport::new(inventory, group, [online, running], names, view.epoch.closed)))
    });
    reports.collect()
}

/// Returns how far the replicas on an alert's peer have caught up.
pub(crate) fn replicas_of(reports: &AssetReports, identity: &Identity) -> ReplicaProgress {
    let Some((report, peer)) = reports.get(&identity.group).zip(identity.peer) else {
        return ReplicaProgress::Unknown;
    };
    match report.catch_up.get(&peer) {
        Some(catch_up) if catch_up.is_only_a_loss() => ReplicaProgress::Done,
        Some(_) => ReplicaProgress::Pending,
        None if report.online.contains(&peer) => ReplicaProgress::Done,
        None => ReplicaProgress::Unknown,
    }
}

/// Returns the peers that can serve their replicas: those with a sign of life, or with no evidence against
/// them.
fn online(group: &GroupView, findings: &[Finding], alerts: &AlertTable) -> BTreeSet<PeerId> {
    // One late reply is no evidence, and neither is a poll that was cut short.
    let has_just_replied = |peer: &PeerView| {
        peer.last_heard.is_some() && peer.symptoms.silence.is_none_or(|it| it.epochs < SILENT_EPOCHS_MIN)
    };
    let is_suspect = |finding: &&Finding| {
        finding.verdict.is_bad()
            || finding.verdict == Verdict::Gone
            || (finding.verdict == Verdict::Unknown
                && group.quorum_gone()
                && !finding.peer.and_then(|id| group.peer(id)).is_some_and(has_just_replied))
            || alerts.get(&Identity::of(finding)).is_some_and(Alert::is_open)
    };
    let suspects: BTreeSet<PeerId> =
        check::peers_of(findings).filter(is_suspect).filter_map(|finding| finding.peer).collect();
    // A peer that the meta leader no longer hears from is offline, even if it responds to us.
    let is_confirmed = |finding: &&Finding| {
        let fires = || alerts.get(&Identity::of(finding)).is_some_and(|alert| alert.state == State::Firing);
        (finding.verdict == Verdict::Fault && !finding.is_stuck())
            || (finding.verdict == Verdict::Unknown && group.led && fires())
    };
    let confirmed: BTreeSet<PeerId> =
        check::peers_of(findings).filter(is_confirmed).filter_map(|finding| finding.peer).collect();
    let serves = |peer: &&PeerView| match peer.answer {
        Answer::Member | Answer::Unreadable => !confirmed.contains(&peer.id) || peer.contradicts_its_flag(),
        Answer::Disabled | Answer::Standalone => false,
        // If we cannot reach the leader, only the routes show that a silent peer is still running.
        Answer::None if group.followed && !peer.symptoms.still_receive.is_empty() => {
            peer.has_other_sign_of_life() || !confirmed.contains(&peer.id)
        }
        Answer::None => peer.has_other_sign_of_life() || !suspects.contains(&peer.id),
    };
    // A silent leader that a quorum follows is running, although a command may find it in no peer list.
    let unlisted_leader = group.silent_leader.filter(|id| group.peer(*id).is_none());
    let unlisted_leader = unlisted_leader.filter(|_| group.followed && !group.quorum_gone());
    group.peers.iter().filter(serves).map(|peer| peer.id).chain(unlisted_leader).collect()
}

impl AssetReport {
    fn new(
        inventory: &Inventory,
        group: &GroupView,
        [online, mut running]: [BTreeSet<PeerId>; 2],
        names: bool,
        now: Stamp,
    ) -> Self {
        let hosts = &inventory.hosts;
        let complete = group.members().all(|peer| hosts.contains_key(&peer.id))
            && group.size.is_some_and(|size| hosts.len() as u64 >= size)
            && hosts.iter().all(|(peer, host)| online.contains(peer) || !host.outdated);
        let oldest = hosts.values().map(|host| host.listed_ns).min().unwrap_or(inventory.taken_ns);
        let impact = AssetImpact {
            complete,
            voters_unchecked: inventory.voters_unchecked,
            age_ms: millis(between(oldest, now.wall_ns())),
            ..AssetImpact::default()
        };
        let answering = group.members().filter(|it| it.answer == Answer::Member && online.contains(&it.id));
        let catch_up = answering
            .filter_map(|peer| Some((peer.id, CatchUp::pending(peer, inventory, i64::MIN, names)?)))
            .collect();
        let flawed = inventory.placements.iter().flat_map(|placement| placement.condition.flaws.keys());
        let labels = flawed.map(|peer| (*peer, group.label_of(*peer))).collect();
        let unresponsive = unresponsive::peers(inventory, group, &online);
        // A peer that is in no list is only silent. Nothing shows that it has failed while the others follow a leader.
        if group.followed {
            running.extend(unresponsive.keys().filter(|peer| !online.contains(peer)));
        }
        let mut report = Self {
            impact,
            catch_up,
            online,
            running,
            unresponsive,
            inventory: inventory.clone(),
            labels,
            names,
            assumes_worst: false,
        };
        report.impact = report.counted();
        report
    }

    /// Returns the state of an unreachable group's streams and consumers, from a watcher's inventory. All its
    /// peers count as offline.
    pub(crate) fn of_unreachable(inventory: &Inventory, site: &Site, now: Stamp) -> Self {
        let group = GroupView { size: site.size, ..GroupView::default() };
        Self::new(inventory, &group, Default::default(), true, now)
    }

    /// Returns the online servers that cannot write one of their stream replicas.
    pub(crate) fn unable_to_write(&self) -> BTreeSet<PeerId> {
        let streams = self.inventory.placements.iter().filter(|placement| placement.totals().0 > 0);
        let flaws = streams.flat_map(|placement| &placement.condition.flaws);
        flaws
            .filter(|(peer, state)| state.cannot_write() && self.online.contains(peer))
            .map(|(peer, _)| *peer)
            .collect()
    }

    /// Returns a peer's catch-up state after an outage, without the message losses that predate the outage.
    pub(crate) fn catch_up_after(&self, peer: &PeerView, outage_began: Stamp) -> Option<CatchUp> {
        self.catch_up.get(&peer.id)?;
        CatchUp::pending(peer, &self.inventory, outage_began.wall_ns(), self.names)
    }

    /// Computes the impact: the numbers of affected streams and consumers, and a list of the worst affected.
    fn counted(&self) -> AssetImpact {
        let mut impact = AssetImpact { worst: self.worst(WORST_MAX), ..self.impact };
        (impact.streams, impact.consumers) = Default::default();
        for (placement, availability) in self.affected() {
            let (streams, consumers) = placement.totals();
            impact.streams.add(availability, streams);
            impact.consumers.add(availability, consumers);
        }
        impact
    }

    /// Returns up to `limit` affected streams and consumers, the worst first, or none if their names are hidden.
    pub(crate) fn worst(&self, limit: usize) -> Vec<AffectedAsset> {
        let mut worst = Vec::new();
        for (placement, availability) in self.affected() {
            let size = std::cmp::Reverse(placement.members.len());
            let first = placement.keys().take(if self.names { limit } else { 0 });
            worst.extend(first.map(|key| ((availability, key.consumer.is_some(), size, key), placement)));
        }
        worst.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let worst = worst.iter().take(limit);
        worst
            .map(|((availability, .., key), placement)| self.describe(key, placement, *availability))
            .collect()
    }

    fn affected(&self) -> impl Iterator<Item = (&Placement, Availability)> {
        let placements = self.inventory.placements.iter();
        let affected =
            placements.filter_map(|it| Some((it, it.condition.availability(&it.members, &self.online)?)));
        affected.filter(|(it, state)| {
            *state == Availability::Degraded || self.assumes_worst || self.is_surely_down(it)
        })
    }

    fn describe(&self, key: &AssetKey, placement: &Placement, availability: Availability) -> AffectedAsset {
        let Placement { members, condition, .. } = placement;
        let replicas = members.len().saturating_add(condition.unassigned);
        let label = |peer| self.labels.get(&peer).cloned().unwrap_or_default();
        let online = members.intersection(&self.online).count();
        AffectedAsset {
            state: Some(availability),
            reason: describe_condition(condition, members.len(), label),
            ..AffectedAsset::new(key, &self.inventory.accounts, replicas, online)
        }
    }

    /// Returns all streams and consumers that have the `wanted` availability, ordered by name.
    pub(crate) fn list(&self, wanted: Availability) -> Vec<AffectedAsset> {
        let mut assets = Vec::new();
        for (placement, availability) in self.affected().filter(|(_, availability)| *availability == wanted) {
            assets.extend(placement.keys().map(|key| self.describe(&key, placement, availability)));
        }
        assets.sort_unstable();
        assets
    }

    /// Returns the online servers whose health check could not be obtained, each with the reason.
    pub(crate) fn health_unchecked(&self) -> impl Iterator<Item = (PeerId, &str)> {
        let unchecked = self.inventory.health_unchecked.iter();
        unchecked.filter(|(peer, _)| self.online.contains(peer)).map(|(peer, why)| (*peer, why.as_str()))
    }

    pub(crate) fn lost_data(&self) -> Vec<LostData> {
        lost_data::list(&self.inventory, self.inventory.taken_ns)
    }

    /// Whether the filter matches any known stream or consumer, healthy or not.
    pub(crate) fn holds(&self, filter: &AssetFilter) -> bool {
        let Inventory { placements, accounts, .. } = &self.inventory;
        let mut keys = placements.iter().flat_map(Placement::keys);
        let is_selected = |it: &LostData| filter.has(&it.account, it.account_name.as_deref(), &it.stream);
        keys.any(|key| filter.has(&key.account, accounts.get(&key.account).map(String::as_str), &key.stream))
            || self.lost_data().iter().any(is_selected)
    }

    /// Describes the streams and consumers that removing this peer would lose.
    pub(crate) fn losses(&self, peer: PeerId) -> String {
        let known = self.inventory.hosts.get(&peer).is_some_and(|host| !host.outdated);
        let stranded = |placement: &&Placement| {
            let Placement { members, condition, .. } = placement;
            let is_complete = |member| self.online.contains(member) && !condition.flaws.contains_key(member);
            members.contains(&peer) && members.iter().all(|member| *member == peer || !is_complete(member))
        };
        let lost = || self.inventory.placements.iter().filter(stranded);
        let (streams, consumers) = lost().map(Placement::totals).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
        let Some(assets) = describe_asset_counts(streams, consumers) else {
            let description = if known {
                "All its streams and consumers have another replica online"
            } else {
                "It is unknown which streams it holds"
            };
            return description.to_owned();
        };
        let (count, bytes) = LOSSES_NAMED;
        let name = |key: AssetKey| shortened(&key.label(&self.inventory.accounts), bytes);
        let names: Vec<String> = lost().flat_map(Placement::keys).take(count).map(name).collect();
        let more = if streams + consumers > count as u64 { ", …" } else { "" };
        let names = if self.names { format!(" ({}{more})", names.join(", ")) } else { String::new() };
        let at_least = if known { "" } else { "at least " };
        format!(
            "You would lose {at_least}{assets}{names} with no other complete replica online. See `metawatch \
             impact`"
        )
    }
}

impl ImpactCounts {
    fn add(&mut self, availability: Availability, count: u64) {
        match availability {
            Availability::Unavailable => self.unavailable += count,
            Availability::Degraded => self.no_margin += count,
        }
    }
}

impl AssetImpact {
    /// Returns the numbers of unavailable and degraded streams and consumers as a part of a sentence; `None`
    /// if nothing is known to be affected.
    pub(crate) fn description(&self) -> Option<String> {
        let Self { streams, consumers, .. } = self;
        let parts = [
            describe_asset_counts(streams.unavailable, consumers.unavailable)
                .map(|assets| assets + " unavailable"),
            describe_asset_counts(streams.no_margin, consumers.no_margin).map(|assets| assets + " degraded"),
        ];
        let description = parts.into_iter().flatten().reduce(|one, other| format!("{one}, {other}"))?;
        Some(if self.complete { description } else { format!("at least {description}") })
    }
}

impl AffectedAsset {
    pub(crate) fn new(key: &AssetKey, accounts: &AccountNames, replicas: usize, online: usize) -> Self {
        Self {
            account: key.account.to_string(),
            account_name: accounts.get(&key.account).cloned(),
            stream: key.stream.to_string(),
            consumer: key.consumer.as_deref().map(str::to_owned),
            replicas: replicas as u64,
            online: online as u64,
            state: None,
            reason: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::simulation::player::{BEGIN_NS, Script, play};

    /// Two servers of a leaf site, including its leader, are connected to the hub through a frozen server.
    #[test]
    fn silent_peer_behind_unreachable_leader_is_online_while_its_routes_carry_traffic() {
        for (s2_is_heard_by, expected) in [("s3", 3), ("nobody", 2)] {
            let (mut script, mut watcher) =
                (Script::default(), crate::support::pipeline(Duration::from_secs(1)));
            assert!(script.header("group s1 s2 s3 leader s1 version 2.15"));
            for second in 1..20 {
                if second == 5 {
                    let s2 = format!("s2 heard by {s2_is_heard_by}");
                    for clause in ["s1 silent", "s2 silent", "s1 heard by s3", &s2] {
                        script.apply(clause).unwrap();
                    }
                }
                script.world.epoch = second;
                let now = Stamp::new(0, BEGIN_NS).plus(Duration::from_secs(second));
                let step = play(&script, &mut watcher, second, now).0;
                let online = online(&step.view.groups[0], &step.findings, watcher.alert_table());
                assert!(second < 12 || online.len() == expected, "{online:?} after {second} s");
            }
        }
    }
}
