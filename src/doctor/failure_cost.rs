//! What the failure or restart of one server can cost, taken from the decisions of `ok-to-stop`.
//!
//! Nothing here changes the exit code. R1 streams are a choice, a server that is offline is reported by the other
//! checks, and so is a missing permission.

pub(crate) mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::base::failure::Why;
use crate::base::name::{Name, ShortNames};
use crate::base::text::{join_some, printable};
use crate::decide::asset_text::{counted, describe_asset_counts};
use crate::decide::impact::InventoryOptions;
use crate::decide::stop_gate::{
    AssetQuorum, DeletionCause, EvidenceKind, GateDecision, GateEvidence, Listing, RestartLoss, Safety,
    ServerStop, StopRequest,
};
use crate::message::AffectedAsset;
use crate::observe::inventory::{PEERS_MAX, is_too_large};
use crate::observe::view::{ClusterView, Part};
use crate::present::stop_report::{refusal_reasons, topic};

/// The field `failure_cost` of `doctor --format json`.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct FailureCost {
    /// Whether every server has listed its streams and consumers, and `ok-to-stop` lacks no evidence that it needs.
    pub(crate) complete: bool,
    /// The servers that have listed their streams and consumers, the most costly first.
    pub(crate) servers: Vec<ServerCost>,
    /// A sentence for each thing that could not be checked.
    pub(crate) not_checked: Vec<Why>,
    #[serde(skip)]
    short_names: ShortNames,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ServerCost {
    pub(crate) server: String,
    /// The name of the server's meta group.
    pub(crate) group: Name,
    /// The verdict that `ok-to-stop` would give for this server.
    pub(crate) ok_to_stop: Safety,
    pub(crate) costs: Vec<Cost>,
}

/// One consequence of a server's failure or restart.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Cost {
    pub(crate) kind: CostKind,
    /// A human-readable description that is safe to print.
    pub(crate) text: String,
    /// The topic of `metawatch explain` that has the cure.
    pub(crate) explain: String,
    pub(crate) streams: u64,
    pub(crate) consumers: u64,
    /// The streams, and then the consumers. It is empty with `--no-asset-names`.
    pub(crate) assets: Vec<AffectedAsset>,
}

/// The kinds of cost, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CostKind {
    Refused,
    Emptied,
    EmptiedByVersion,
    Interest,
    CannotTell,
    LostWithDisk,
    Stopped,
    InterestIfConsumerAdded,
}

/// Returns the request for which [`FailureCost::of`] needs the evidence.
pub(crate) fn request() -> StopRequest {
    StopRequest { any: true, ..StopRequest::default() }
}

/// Returns why the streams must not or cannot be listed, if so. `view` is `None` if no server responded.
pub(crate) fn reason_to_skip(view: Option<&ClusterView>, inventory: InventoryOptions) -> Option<String> {
    match view {
        None => Some("no server responded to this user".to_owned()),
        Some(view) if view.groups.is_empty() => Some("no meta group responded".to_owned()),
        Some(view) if is_too_large(view) => {
            Some(format!("streams are not listed in a system with more than {PEERS_MAX} peers"))
        }
        Some(_) => {
            inventory.every.is_none().then(|| "streams are not listed with --inventory off".to_owned())
        }
    }
}

impl FailureCost {
    pub(crate) fn not_checked(why: String) -> Self {
        Self { not_checked: vec![why.into()], ..Self::default() }
    }

    /// `names` is whether streams and consumers may be named.
    pub(crate) fn of(evidence: &GateEvidence, names: bool) -> Self {
        let (all, stops) = (evidence.decision(&request()), evidence.by_server(&request()));
        let absent = stops.iter().filter_map(|stop| match &stop.listing {
            Listing::Absent(why) => Some(format!("{why}, so its streams and consumers are unknown")),
            Listing::Listed | Listing::Failed => None,
        });
        let unchecked_groups = all.unchecked_groups.iter().filter(|why| !all.unknown.contains(why));
        let failures: BTreeMap<String, &Why> =
            evidence.list_failures().map(|why| (why.to_string(), why)).collect();
        let mut not_checked: Vec<Why> = absent
            .chain(all.unknown.iter().chain(unchecked_groups).cloned())
            .chain(describe_standalone(evidence.view()))
            .map(|text| failures.get(&text).map_or_else(|| Why::from(&text), |why| (*why).clone()))
            .collect();
        let complete = not_checked.is_empty();
        // Without a watcher, there are no alerts that could block a stop.
        let minor = all.not_checked.iter().filter(|it| {
            !all.unknown.contains(&it.why)
                && (it.what != EvidenceKind::Watcher || evidence.may_have_watcher())
        });
        not_checked.extend(minor.map(|it| Why::about(topic(it.what), &it.why)));
        let listed = stops.iter().filter(|stop| stop.listing == Listing::Listed);
        let mut servers: Vec<ServerCost> = listed.map(|stop| ServerCost::of(stop, names)).collect();
        servers.sort_by_cached_key(|it| (Reverse(it.severity()), it.server.clone()));
        Self { complete, servers, not_checked, short_names: all.short_names }
    }
}

/// A standalone server is in no meta group, so `ok-to-stop --any` leaves it out.
fn describe_standalone(view: &ClusterView) -> Option<String> {
    let standalone = view.servers.iter().filter(|server| server.part == Part::Standalone);
    let names = join_some(standalone.map(|server| server.name.to_string()));
    (!names.is_empty()).then(|| {
        format!("JetStream is not clustered on {names}, so every stream there stops with its server")
    })
}

impl ServerCost {
    fn of(stop: &ServerStop, names: bool) -> Self {
        let decision = &stop.decision;
        let verdict = match decision.safety() {
            Safety::Safe => None,
            Safety::Unsafe => Some(Cost::new(CostKind::Refused, decision, assets(&decision.blocking))),
            Safety::Unknown if decision.unknown.is_empty() => {
                Some(Cost::new(CostKind::CannotTell, decision, assets(&decision.changing)))
            }
            Safety::Unknown => Some(Cost::new(CostKind::CannotTell, decision, Vec::new())),
        };
        let lists = [
            (CostKind::Stopped, assets(stop.stopped())),
            (CostKind::LostWithDisk, stop.only_on_disk.clone()),
            (CostKind::Emptied, assets(stop.emptied())),
            (CostKind::EmptiedByVersion, assets(stop.emptied_by_version())),
            (CostKind::Interest, stop.interest_at_risk.clone()),
            (CostKind::InterestIfConsumerAdded, stop.interest_if_consumer_added.clone()),
        ];
        let lists = lists.into_iter().filter(|(_, assets)| !assets.is_empty());
        let mut costs: Vec<Cost> =
            lists.map(|(kind, assets)| Cost::new(kind, decision, assets)).chain(verdict).collect();
        if !names {
            costs.iter_mut().for_each(|cost| cost.assets.clear());
        }
        Self { server: stop.server.clone(), group: stop.group.clone(), ok_to_stop: decision.safety(), costs }
    }

    /// Returns a key that is higher for more serious kinds of cost, and then for more streams and consumers.
    fn severity(&self) -> (Vec<Reverse<CostKind>>, u64) {
        let kinds: BTreeSet<CostKind> = self.costs.iter().map(|cost| cost.kind).collect();
        (
            kinds.into_iter().map(Reverse).collect(),
            self.costs.iter().map(|it| it.streams + it.consumers).sum(),
        )
    }
}

fn assets<'a>(list: impl IntoIterator<Item = &'a AssetQuorum>) -> Vec<AffectedAsset> {
    let with_reason = |AssetQuorum { asset, quorum, .. }: &AssetQuorum| AffectedAsset {
        reason: (!quorum.because.is_empty()).then(|| quorum.because.join("; ")),
        ..asset.clone()
    };
    list.into_iter().map(with_reason).collect()
}

impl Cost {
    fn new(kind: CostKind, decision: &GateDecision, mut assets: Vec<AffectedAsset>) -> Self {
        assets.sort_by(|one, other| (one.consumer.is_some(), one).cmp(&(other.consumer.is_some(), other)));
        let consumers = assets.iter().filter(|it| it.consumer.is_some()).count() as u64;
        let streams = assets.len() as u64 - consumers;
        let (all, interest) = (
            describe_asset_counts(streams, consumers).unwrap_or_default(),
            counted(streams, "interest stream"),
        );
        let (text, explain) = match kind {
            CostKind::Stopped => (format!("a failure stops {all}"), "scale"),
            CostKind::LostWithDisk => (format!("a lost disk destroys {all}"), "scale"),
            CostKind::Emptied => (format!("a failure {}", describe_emptied(streams, consumers)), "scale"),
            CostKind::EmptiedByVersion => (format!("upgrade it, or a restart can empty {all}"), "restart"),
            CostKind::Interest => (format!("protect {interest} before a restart"), "interest"),
            CostKind::InterestIfConsumerAdded => {
                (format!("protect {interest} if consumers may be added during a restart"), "interest")
            }
            CostKind::Refused => {
                (format!("ok-to-stop refuses: {}", refusal_reasons(decision).join("; ")), cure(decision))
            }
            CostKind::CannotTell if assets.is_empty() => {
                ("ok-to-stop cannot tell, because not everything was checked".to_owned(), "restart")
            }
            CostKind::CannotTell if decision.changing.iter().any(|it| it.may_have_holes) => {
                (format!("ok-to-stop cannot tell, and finds differing replicas among {all}"), "differing")
            }
            CostKind::CannotTell => (format!("ok-to-stop cannot evaluate {all} yet"), "restart"),
        };
        Self { kind, text, explain: printable(explain).into_owned(), streams, consumers, assets }
    }
}

fn describe_emptied(streams: u64, consumers: u64) -> String {
    let parts = [("empties", streams, "stream"), ("resets", consumers, "consumer")].into_iter();
    let parts = parts.filter(|(_, count, _)| *count > 0);
    parts
        .map(|(verb, count, noun)| format!("{verb} {}", counted(count, noun)))
        .collect::<Vec<_>>()
        .join(" and ")
}

/// Returns the topic for the obstacle to remove first. The procedure `restart` covers offline servers, and all the
/// losses that have a line of their own.
fn cure(decision: &GateDecision) -> &str {
    let blocks = |is: fn(&AssetQuorum) -> bool| decision.blocking.iter().any(is);
    match (decision.doomed.first(), decision.alerts.first()) {
        (Some(server), _) => match server.cause {
            DeletionCause::Removed => "rejoin",
            DeletionCause::Standalone => "standalone",
            DeletionCause::NoMetaSnapshot => "open-files",
        },
        _ if blocks(|it| it.losses.contains(&RestartLoss::FailingDisk)) => "write-error",
        _ if blocks(|it| it.lacks_account) => "account",
        _ if blocks(|it| it.has_gap) => "rebuild",
        (None, Some(alert)) => &alert.check,
        _ if blocks(|it| it.broken) => "META_107",
        _ if blocks(|it| it.losses.contains(&RestartLoss::EmptyStore)) => "META_109",
        (None, None) => "restart",
    }
}

#[cfg(test)]
mod tests;
