//! The report that `ok-to-stop --any` sends to the watchers, so that META_110 can alert when stops have been
//! blocked for a long time.

use sha2::{Digest, Sha256};

use super::decision::{AssetQuorum, BrokenRoute, GateDecision, Safety};
use super::{DoomedServer, StopRequest};
use crate::base::name::{Name, base62};
use crate::observe::gate_reports::GateReport;

/// Summarizes the `ok-to-stop --any` decision about one meta group for the watchers.
pub(super) fn report(stop: &StopRequest, group: &Name, decision: &GateDecision) -> GateReport {
    let asked = Sha256::digest(serde_json::to_vec(stop).unwrap_or_default());
    let short = decision.meta.iter().filter(|left| !left.holds());
    let meta = short.map(|left| match &left.because[..] {
        [] => "the meta group is too small to lose a peer".to_owned(),
        because => because.join(", "),
    });
    let broken_routes = decision.broken_routes.iter().map(BrokenRoute::description);
    let alerts = decision.alerts.iter().map(|alert| {
        let why = if alert.is_critical() { "is critical" } else { "warns against restarts" };
        format!("{} {why}", alert.check)
    });
    let why = |AssetQuorum { asset, quorum, loses_messages, .. }: &AssetQuorum| match &quorum.because[..] {
        [] if *loses_messages && asset.consumer.is_some() => "it would lose its position".to_owned(),
        [] if *loses_messages => "it would lose its messages".to_owned(),
        [] => "it has too few replicas".to_owned(),
        because => because.join(", "),
    };
    let blocking = decision.blocking.iter().map(|it| (it.asset.to_string(), why(it)));
    let changing =
        decision.changing.iter().map(|it| (it.asset.to_string(), "it cannot be evaluated yet".to_owned()));
    let doomed = decision.doomed.iter().filter(|it| !it.accepted).map(DoomedServer::description);
    let reasons =
        decision.unknown.iter().cloned().chain(doomed).chain(meta).chain(broken_routes).chain(alerts);
    GateReport {
        groups: vec![group.clone()],
        flags_hash: Name::new(&base62(&asked).take(16).map(char::from).collect::<String>()),
        open: decision.safety() == Safety::Safe,
        reasons: reasons.collect(),
        asset_count: (decision.blocking.len() + decision.changing.len()) as u64,
        assets: blocking.chain(changing).collect(),
    }
    .bounded()
}
