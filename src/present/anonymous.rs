//! The responses of the NATS service with `--no-asset-names`. Each field is copied by name, so a new one stays out until
//! somebody adds it here. Reasons in free text are left out for streams and consumers, because they can contain names.

use serde::Serialize;

use super::asset_reports::ImpactList;
use crate::base::name::Name;
use crate::decide::impact::InGroup;
use crate::decide::open_alert::OpenAlert;
use crate::decide::stop_gate::{
    AssetQuorum, BrokenRoute, Checked, DoomedServer, GateDecision, NotChecked, RemainingQuorum, RestartLoss,
};
use crate::message::{AffectedAsset, AssetImpact, Availability, CatchUp};

/// An [`ImpactList`] without names.
#[derive(Serialize)]
pub(crate) struct AnonymousImpact<'a> {
    v: u32,
    #[serde(flatten)]
    sums: AssetImpact,
    offline: &'a [String],
    unresponsive: &'a [String],
    unavailable: Vec<InGroup<Asset>>,
    possibly_unavailable: Vec<InGroup<Asset>>,
    no_margin: Vec<InGroup<Asset>>,
    lost: Vec<InGroup<()>>,
    catch_up: Vec<CatchUp>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unchecked: &'a [String],
}

/// A [`GateDecision`] without names.
#[derive(Serialize)]
pub(crate) struct AnonymousDecision<'a> {
    meta: &'a [RemainingQuorum],
    cut: &'a [BrokenRoute],
    alerts: &'a [OpenAlert],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    would_delete_streams: &'a [DoomedServer],
    blocking: Vec<Quorum<'a>>,
    interrupted: Vec<Quorum<'a>>,
    changing: Vec<Quorum<'a>>,
    unknown: &'a [String],
    ignored: Vec<Quorum<'a>>,
    voters_unchecked: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    may_not_stop: &'a [String],
    checked: &'a [Checked],
    not_checked: &'a [NotChecked],
    differing: Vec<InGroup<Asset>>,
    notes: &'a [String],
}

#[derive(Serialize)]
struct Asset {
    replicas: u64,
    online: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Availability>,
}

#[derive(Serialize)]
struct Quorum<'a> {
    #[serde(flatten)]
    asset: Asset,
    group: &'a Name,
    in_sync: usize,
    needed: usize,
    loses_messages: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    losses: &'a [RestartLoss],
    broken: bool,
}

impl<'a> AnonymousImpact<'a> {
    pub(crate) fn of(list: &'a ImpactList) -> Self {
        Self {
            v: list.v,
            sums: AssetImpact { worst: Vec::new(), ..list.sums },
            offline: &list.offline,
            unresponsive: &list.unresponsive,
            unavailable: assets(&list.unavailable),
            possibly_unavailable: assets(&list.possibly_unavailable),
            no_margin: assets(&list.no_margin),
            lost: list.lost.iter().map(|it| InGroup { asset: (), group: it.group.clone() }).collect(),
            catch_up: list.catch_up.iter().map(|it| CatchUp { lost_streams: None, ..it.clone() }).collect(),
            unchecked: &list.unchecked,
        }
    }
}

impl<'a> AnonymousDecision<'a> {
    pub(super) fn of(decision: &'a GateDecision) -> Self {
        Self {
            meta: &decision.meta,
            cut: &decision.broken_routes,
            alerts: &decision.alerts,
            would_delete_streams: &decision.doomed,
            blocking: quorums(&decision.blocking),
            interrupted: quorums(&decision.interrupted),
            changing: quorums(&decision.changing),
            unknown: &decision.unknown,
            ignored: quorums(&decision.ignored),
            voters_unchecked: decision.voters_unchecked,
            may_not_stop: &decision.may_not_stop,
            checked: &decision.checked,
            not_checked: &decision.not_checked,
            differing: assets(&decision.diverged),
            notes: &decision.notes,
        }
    }
}

fn asset(&AffectedAsset { replicas, online, state, .. }: &AffectedAsset) -> Asset {
    Asset { replicas, online, state }
}

fn assets(list: &[InGroup]) -> Vec<InGroup<Asset>> {
    list.iter().map(|it| InGroup { asset: asset(&it.asset), group: it.group.clone() }).collect()
}

fn quorums(list: &[AssetQuorum]) -> Vec<Quorum<'_>> {
    let quorums = list.iter().map(|it| Quorum {
        asset: asset(&it.asset),
        group: &it.quorum.group,
        in_sync: it.quorum.in_sync,
        needed: it.quorum.needed,
        loses_messages: it.loses_messages,
        losses: &it.losses,
        broken: it.broken,
    });
    quorums.collect()
}
