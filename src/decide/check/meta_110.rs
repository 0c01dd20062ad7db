//! META_110: `ok-to-stop --any` has been refusing for 10 minutes, which blocks node drains and rollouts. This
//! check is specific to metawatch.

use std::time::Duration;

use super::level::fault;
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::decide::asset_text::{counted, some_names};
use crate::message::Severity;
use crate::observe::gate_reports::{GateReport, LastGateReport};
use crate::observe::view::GroupView;

const BLOCKED_MAX: Duration = Duration::from_mins(10);

pub(super) const CHECK: Check = Check {
    code: "META_110",
    title: "NATS Stops Blocked",
    category: "Health",
    severity: Severity::Warning,
    event: "stops_blocked",
    usual: true,
    about: Subject::Condition,
    well: "any one server in {} can be stopped",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    // If `ok-to-stop --any` is no longer being run, there is no finding, so an open alert expires.
    let gate = context.gate_reports.and_then(|gate_reports| gate_reports.of(&group.key, context.now));
    let Some(LastGateReport { report, since, reported }) = gate else { return };
    let result = Finding::new(check, group, None, Verdict::Clear);
    let is_open = context.is_open(&result);
    if report.open {
        results.extend(is_open.then_some(result));
    } else if is_open || reported.since(*since) >= BLOCKED_MAX {
        results.push(describe(result, report, context.names_assets).since(Some(*since)));
    }
}

fn describe(result: Finding, report: &GateReport, names: bool) -> Finding {
    let named = if names { &report.assets[..] } else { &[] };
    let assets = match named.first() {
        Some((first, _)) => some_names(first, report.asset_count),
        None => counted(report.asset_count, "asset"),
    };
    let words = match report.reasons.first() {
        Some(reason) => format!("restarts are blocked: {reason}"),
        None => format!("restarts are blocked by {assets}"),
    };
    let lasts = "`metawatch ok-to-stop --any` has been refusing for at least 10 minutes".to_owned();
    let of_assets = named.iter().map(|(name, why)| format!("{name}: {why}"));
    let because = [lasts].into_iter().chain(report.reasons.iter().cloned()).chain(of_assets);
    fault(result, ProbableCause::StopsBlocked, words, because.collect())
}
