//! Takes the place of `driver.rs` in a checkout of release 0.3.0, to show what the judge catches. It asks in the
//! order of that release's `shell/nats/stop_gate.rs`. It is not compiled here; `docs/internals/figures.md` has the
//! commands.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::system::{System, Watcher};
use crate::base::rules::Rules;
use crate::decide::stop_gate::{GateEvidence, GateDecision, StopRequest, may_miss_a_distant_member};
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::epoch::Plan;
use crate::observe::view::{self, ClusterView, History};
use crate::tools::asset_reports::StopReport;

pub(super) fn ask(system: &mut System, stop: &StopRequest) -> Value {
    let alerts = if system.watcher == Watcher::Answers { system.alerts() } else { json!([]) };
    let alerts: Vec<_> = serde_json::from_value(alerts).unwrap();
    let decision = evidence(system, stop).map(|evidence| evidence.judge(stop, &alerts));
    json!(StopReport::new(stop, &decision.unwrap_or_else(|| GateDecision::cannot_tell("no reply".to_owned()))))
}

fn evidence(system: &mut System, stop: &StopRequest) -> Option<GateEvidence> {
    let (mut history, mut groups) = (History::default(), BTreeMap::new());
    let first = view(system, &mut history)?;
    for group in stop.groups(&first).unwrap_or_default() {
        let targets = TargetServer::all_of(group);
        let earlier = snapshot(system, &targets);
        let gap = system.stamp().plus(Duration::from_millis(300));
        system.wait_until(earlier.began.plus(Duration::from_millis(1_100)).max(gap));
        let later = snapshot(system, if earlier.failures.is_empty() { &targets } else { &[] });
        groups.insert(group.key.clone(), ([earlier, later], view(system, &mut history)?));
    }
    Some(GateEvidence { view: first, groups })
}

fn snapshot(system: &mut System, targets: &[TargetServer]) -> AssetSnapshot {
    let mut snapshot = AssetSnapshot::new(system.stamp());
    for target in targets {
        snapshot.add(target, system.list(target));
        system.now += system.list_time;
    }
    snapshot
}

fn view(system: &mut System, history: &mut History) -> Option<ClusterView> {
    let mut poll = |least: Duration| {
        let epoch = system.epoch(|number, now, timeout| {
            let plan = history.plan(number, now, timeout);
            Plan { settle: plan.settle.max(least), patience: plan.patience.max(least), ..plan }
        })?;
        Some(view::merge(&epoch, history, &Rules::default()))
    };
    let view = poll(Duration::ZERO)?;
    if may_miss_a_distant_member(&view) { poll(Duration::from_millis(1_500)) } else { Some(view) }
}
