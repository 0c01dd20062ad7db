//! META_107: streams or consumers stay without a leader or a complete replica, and no offline peer explains
//! that. This check is specific to metawatch.

use std::collections::BTreeSet;
use std::time::Duration;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict, peers_of};
use crate::base::code::{META_001, META_107};
use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::base::text::{join_some, shortened};
use crate::decide::asset_text::{describe_asset_counts, describe_condition, some_names};
use crate::message::{Availability, Severity};
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::inventory::{BROKEN_AFTER, Inventory, Placement, ReplicaHost};
use crate::observe::replication::{AssetCondition, ReplicaState};
use crate::observe::view::{Answer, GroupView};

/// The maximum number of streams and consumers that an alert lists in its reasons.
const NAMED_MAX: usize = 5;
/// How long a write error must last before it is reported. Such an error never clears by itself, but if the
/// whole disk has failed, the delay lets META_001 report it first, so that there is only one alert.
const WRITE_ERROR_AFTER: Duration = Duration::from_secs(5);

pub(super) const CHECK: Check = Check {
    code: META_107,
    title: "NATS Streams Without Leader or Replica",
    category: "Health",
    severity: Severity::Warning,
    event: "streams_degraded",
    usual: true,
    about: Subject::Condition,
    well: "all streams in {} have their leaders and replicas",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let Some(inventory) = context.confirmed_inventories.unwrap_or(context.inventories).get(&group.key) else {
        return results.extend(without_data(check, group, None, context));
    };
    let is_offline = |peer| {
        let is_suspect = |it: &Finding| it.verdict.is_bad() || context.is_open(it);
        results.iter().any(|it| it.peer == Some(peer) && it.check == META_001 && is_suspect(it))
    };
    let group_inventory = GroupInventory {
        waits: context.confirmed_inventories.is_none(),
        ..GroupInventory::new(group, inventory, is_offline, context.names_assets)
    };
    let lasts = |it: &&Placement| {
        let has_write_error = it.condition.flaws.values().any(|state| *state == ReplicaState::WriteFailed);
        !group_inventory.waits
            || inventory.unhealthy_for(it)
                >= Some(if has_write_error { WRITE_ERROR_AFTER } else { BROKEN_AFTER })
    };
    let lasting: Vec<&Placement> = group_inventory.broken().filter(lasts).collect();
    let found = if lasting.is_empty() {
        let verdict = if group_inventory.is_repaired() { Verdict::Clear } else { Verdict::Unknown };
        without_data(check, group, None, context).map(|open| open.with(verdict))
    } else {
        let since = lasting.iter().filter_map(|it| it.since_ns).min();
        Some(group_inventory.describe(&lasting).since(since.map(|ns| Stamp::at_wall(ns, context.now))))
    };
    if let Some(mut found) = found {
        found.problem.rules_out_critical = group_inventory.rules_out_critical();
        results.push(found);
    }
}

/// Evaluates META_107 for a one-shot command, which cannot wait for a fault to persist. `findings` are the
/// group's findings.
pub(crate) fn broken_assets(
    group: &GroupView,
    findings: &[Finding],
    inventory: &Inventory,
) -> Option<Finding> {
    let is_offline = |peer| peers_of(findings).any(|it| it.peer == Some(peer) && it.verdict.is_bad());
    let group_inventory = GroupInventory::new(group, inventory, is_offline, true);
    let broken: Vec<&Placement> = group_inventory.broken().collect();
    (!broken.is_empty()).then(|| group_inventory.describe(&broken))
}

struct GroupInventory<'a> {
    group: &'a GroupView,
    inventory: &'a Inventory,
    /// The peers that are active in the meta group and whose replicas are up to date in the inventory of
    /// streams.
    online: BTreeSet<PeerId>,
    /// Whether every peer is in `online` and the group has a leader.
    all_online: bool,
    /// The peers that META_001 doesn't consider offline, which are assumed to serve their replicas.
    serving: BTreeSet<PeerId>,
    names: bool,
    /// Whether faults count only once they have lasted, so that a stream without a leader is not just electing one.
    waits: bool,
}

impl<'a> GroupInventory<'a> {
    fn new(
        group: &'a GroupView,
        inventory: &'a Inventory,
        is_offline: impl Fn(PeerId) -> bool,
        names: bool,
    ) -> Self {
        let serving: BTreeSet<_> =
            group.members().map(|peer| peer.id).filter(|id| !is_offline(*id)).collect();
        let listed =
            group.members().filter(|it| it.answer == Answer::Member && inventory.measured(it).is_some());
        let online: BTreeSet<PeerId> = listed.map(|peer| peer.id).filter(|id| serving.contains(id)).collect();
        let all_online = group.led && online.len() == group.members().count();
        Self { group, inventory, all_online, online, serving, names, waits: false }
    }

    /// Returns the broken streams and consumers. An offline peer can explain most faults, so meanwhile only write
    /// errors, disabled accounts and outages on the other peers count.
    fn broken(&self) -> impl Iterator<Item = &'a Placement> {
        self.inventory.placements.iter().filter(|it| {
            let is_down = self.availability(it) == Availability::Unavailable;
            // A stale voter can be the offline peer.
            let is_unrelated =
                self.group.led && it.members.is_subset(&self.online) && it.condition.stale_voters == 0;
            (self.all_online && it.condition.is_broken())
                || (is_down && (self.all_online || is_unrelated))
                || self.cannot_write(it).next().is_some()
                || self.has_online_replica(it, ReplicaState::AccountDisabled)
        })
    }

    /// Whether no stream or consumer is broken, and no offline peer had a broken replica when it went down.
    fn is_repaired(&self) -> bool {
        let Inventory { hosts, placements, .. } = self.inventory;
        self.group.led
            && !self.online.is_empty()
            && placements.iter().all(|it| !it.condition.is_broken())
            && hosts.values().all(|host| !host.had_broken)
    }

    /// Whether these streams or consumers are unavailable, or a server reports a write error for a stream. That is
    /// critical even if the stream keeps its quorum, because the consumers that the server leads can stop delivering.
    fn is_critical(&self, placement: &Placement) -> bool {
        let has_error = self.has_online_replica(placement, ReplicaState::WriteFailed);
        let is_lasting = self.waits || self.cannot_write(placement).next().is_some();
        let is_down = is_lasting && self.availability(placement) == Availability::Unavailable;
        is_down || (has_error && placement.totals().0 > 0)
    }

    /// Returns these streams' share of [`Problem::outage`]. The servers count too, because the first write error
    /// can make a stream unavailable while it elects a leader, and the second for good. Streams on an offline peer
    /// are left to that peer's page.
    fn outage(&self, placement: &Placement) -> u64 {
        let is_down = self.availability(placement) == Availability::Unavailable
            && placement.members.is_subset(&self.serving);
        if is_down { placement.totals().0 * self.cannot_write(placement).count().max(1) as u64 } else { 0 }
    }

    /// Whether it is certain that no stream has a critical fault. A peer that could not write must be back online
    /// first. One that has returned with a broken replica must list it again, because a restart may repair nothing.
    fn rules_out_critical(&self) -> bool {
        let Inventory { hosts, placements, .. } = self.inventory;
        let is_accounted_for = |peer: PeerId| {
            let may_be_broken = |host: &ReplicaHost| {
                host.could_not_write || (host.had_broken && self.serving.contains(&peer))
            };
            self.online.contains(&peer) || hosts.get(&peer).is_some_and(|host| !may_be_broken(host))
        };
        self.group.led
            && self.group.members().all(|peer| is_accounted_for(peer.id))
            && !placements.iter().any(|it| self.is_critical(it))
    }

    /// Returns the online peers that cannot write their replicas of these streams or consumers.
    fn cannot_write(&self, placement: &Placement) -> impl Iterator<Item = PeerId> {
        let failed = placement.condition.flaws.iter().filter(|(_, state)| state.cannot_write());
        failed.map(|(peer, _)| *peer).filter(|peer| self.online.contains(peer))
    }

    fn has_online_replica(&self, placement: &Placement, wanted: ReplicaState) -> bool {
        placement.condition.flaws.iter().any(|(peer, state)| *state == wanted && self.online.contains(peer))
    }

    fn availability(&self, placement: &Placement) -> Availability {
        placement.condition.availability(&placement.members, &self.serving).unwrap_or(Availability::Degraded)
    }

    fn describe(&self, broken: &[&Placement]) -> Finding {
        let first = broken
            .iter()
            .flat_map(|it| it.keys().take(NAMED_MAX).map(|key| (self.availability(it), key, *it)));
        let mut first: Vec<_> = first.collect();
        first.sort_by_key(|(availability, key, it)| {
            (key.consumer.is_some(), *availability, self.cannot_write(it).next().is_none(), key.clone())
        });
        let totals = |wanted| {
            let totals = broken.iter().filter(|it| self.availability(it) == wanted).map(|it| it.totals());
            totals.fold((0, 0), |(a, b), (streams, consumers)| (a + streams, b + consumers))
        };
        let (unavailable, degraded) = (totals(Availability::Unavailable), totals(Availability::Degraded));
        let has_streams = unavailable.0 + degraded.0 > 0;
        let parts = [
            (Availability::Unavailable, unavailable, "unavailable"),
            (Availability::Degraded, degraded, "degraded"),
        ];
        let parts = parts.into_iter().filter_map(|(wanted, (streams, consumers), word)| {
            let (count, consumers) = if has_streams { (streams, 0) } else { (consumers, consumers) };
            let named = first
                .iter()
                .find(|(availability, ..)| *availability == wanted)
                .filter(|_| self.names && count > 0);
            let name = named.map(|(_, key, _)| some_names(&key.label(&self.inventory.accounts), count));
            Some(format!("{} {word}", name.or_else(|| describe_asset_counts(streams, consumers))?))
        });
        let assets = parts.collect::<Vec<_>>().join(", ");
        let due_to: BTreeSet<PeerId> = broken.iter().flat_map(|it| self.cannot_write(it)).collect();
        let lacks_only_servers = |it: &&Placement| {
            let otherwise = AssetCondition { unassigned: 0, ..it.condition.clone() };
            it.condition.unassigned > 0 && !otherwise.is_broken()
        };
        let all_online = format!("{assets} with all peers online");
        let (probable_cause, words) = if !due_to.is_empty() {
            let error = first.iter().find_map(|(.., it)| it.condition.errors.values().next());
            let cause = self.cause(&due_to, error.map(|it| &**it));
            (ProbableCause::ReplicasCannotWrite, format!("{assets}: {cause}"))
        } else if broken.iter().any(|it| self.has_online_replica(it, ReplicaState::AccountDisabled)) {
            (ProbableCause::AccountDisabled, format!("{assets}: the account lost JetStream"))
        } else if broken.iter().any(|it| self.has_online_replica(it, ReplicaState::Replaying)) {
            (ProbableCause::FollowersReplaying, format!("{assets}: the followers cannot catch up"))
        } else if broken.iter().all(lacks_only_servers) {
            (ProbableCause::ReplicasUnassigned, all_online)
        } else if broken.iter().all(|it| it.condition.has_gap()) {
            (ProbableCause::ReplicasIncomplete, all_online)
        } else {
            (ProbableCause::AssetsBroken, all_online)
        };
        let because = first.iter().take(NAMED_MAX).filter_map(|(_, key, it)| self.reason(key, it)).collect();
        let mut result =
            fault(Finding::new(&CHECK, self.group, None, Verdict::Fault), probable_cause, words, because);
        if broken.iter().any(|it| self.is_critical(it)) {
            result.severity = Severity::Critical;
        }
        // A change of this value publishes an `updated` event. It leaves out the consumer counts, so that
        // short-lived consumers don't trigger updates.
        result.problem.occurrence =
            Some(u64::from(due_to.is_empty()).rotate_left(63) ^ unavailable.0.rotate_left(28) ^ degraded.0);
        result.problem.outage = Some(broken.iter().map(|it| self.outage(it)).sum());
        if !due_to.is_empty() {
            let has_error = first.iter().any(|(.., it)| !it.condition.errors.is_empty());
            let cause = self.brief_cause(&due_to, has_error);
            result.problem.brief_words = vec![format!("{assets}: {cause}"), cause];
        }
        result.problem.due_to = due_to.into_iter().collect();
        result
    }

    /// Describes the write failure, as in `s1, s2 cannot write (no space left on device)`.
    fn cause(&self, servers: &BTreeSet<PeerId>, error: Option<&str>) -> String {
        let error = error.and_then(|error| error.rsplit(": ").next());
        self.brief_cause(servers, error.is_some()) + &error.map(|it| format!(" ({it})")).unwrap_or_default()
    }

    fn brief_cause(&self, servers: &BTreeSet<PeerId>, has_error: bool) -> String {
        let names = join_some(BTreeSet::from_iter(servers.iter().map(|peer| self.group.label_of(*peer))));
        if has_error { format!("{names} cannot write") } else { format!("Raft has stopped on {names}") }
    }

    fn reason(&self, key: &AssetKey, Placement { members, condition, .. }: &Placement) -> Option<String> {
        let why = describe_condition(condition, members.len(), |peer| self.group.label_of(peer))?;
        let unnamed = if key.consumer.is_some() { "a consumer" } else { "a stream" };
        let name = self.names.then(|| shortened(&key.label(&self.inventory.accounts), 120));
        Some(format!("{}: {why}", name.as_deref().unwrap_or(unnamed)))
    }
}
