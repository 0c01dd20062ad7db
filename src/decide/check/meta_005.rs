//! META_005: a meta group holds more streams and consumers than it can easily handle. Each election and each
//! restart goes through all of them.
//!
//! Source: `streams` and `consumers` of each peer's own reply, which count that peer's replicas. While a peer
//! does not respond, the sum is incomplete. If it exceeds the limit, that is a fault all the same; if not,
//! the result is unknown.

use super::level::{compare, without_data};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::number::thousands;
use crate::message::{CauseKind, Measure, Severity, Unit};
use crate::observe::asset_snapshot::TargetServer;
use crate::observe::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: "META_005",
    title: "NATS Meta State Growth",
    category: "Saturation",
    severity: Severity::Warning,
    event: "state_growth",
    usual: false,
    about: Subject::Condition,
    well: "{} is within its limit of streams and consumers",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let reported: Vec<(u64, u64)> = group.peers.iter().filter_map(TargetServer::totals_of).collect();
    let is_complete = group.members().all(|peer| TargetServer::totals_of(peer).is_some());
    // The sums saturate, because a forged reply could make them overflow.
    let streams = reported.iter().map(|(streams, _)| *streams).fold(0, u64::saturating_add);
    let consumers = reported.iter().map(|(_, consumers)| *consumers).fold(0, u64::saturating_add);
    let (value, limit) = (streams.saturating_add(consumers), context.rules.limits.assets.saturating_add(1));
    if reported.is_empty() || (!is_complete && value < limit) {
        results.extend(without_data(check, group, None, context));
        return;
    }
    let result = Finding::new(check, group, None, Verdict::Unknown);
    let measure = Measure { value, limit, critical: None, unit: Unit::Assets };
    results.push(compare(result, measure, context, CauseKind::StateGrowth, || {
        let words = format!(
            "meta group {} holds {} stream and consumer replicas (limit {})",
            group.key,
            thousands(value),
            thousands(context.rules.limits.assets)
        );
        let sums =
            format!("{} stream replicas and {} consumer replicas", thousands(streams), thousands(consumers));
        (words, vec![sums])
    }));
}
