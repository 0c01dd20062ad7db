//! Fuzz targets for the servers' replies about streams, and for the auxiliary state files.

use serde_json::Value;

use super::samples::{self, SECOND};
use super::targets::check_message;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::impact;
use crate::decide::requests::Request;
use crate::decide::stop_gate::{Safety, StopRequest, fixture};
use crate::forward::{Forward, ForwardRules, Receiver, ReceiverKind};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::asset_snapshot::{ApiReply, AssetListReply, AssetSnapshot, Gateways, TargetServer};
use crate::observe::gate_reports::{GateReport, LastGateReports};
use crate::observe::inventory::{Inventories, InventoryRefresh};
use crate::observe::view::{self, History};
use crate::pipeline::Input;
use crate::present::asset_reports::ImpactList;
use crate::present::stop_report::StopReport;
use crate::publish::history::{HistoryQuery, IncidentLog};
use crate::support::pipeline;

fn world() -> FakeCluster {
    FakeCluster::new(3, &[("R1", &[3]), ("R2", &[2, 3]), ("R3", &[1, 2, 3]), ("R3/c", &[1, 2, 3])])
}

/// Returns sample replies: stream lists of s3 that match [`world`], a real server's stream list, and Raft,
/// health and gateway replies.
pub(super) fn replies() -> Vec<Vec<u8>> {
    let mut behind = world();
    behind.store(3, "R3", [1, 240, 200]);
    let lists = [world(), behind].map(|world| world.reply(3).to_string().into_bytes());
    let wrapped = |data: &str| format!(r#"{{"server":{{"id":"N3"}},"data":{data}}}"#).into_bytes();
    let others = [
        r#"{"AKEY":{"R3":{"size":4}}}"#,
        r#"{"status_code":503,"error":"stream not found"}"#,
        r#"{"gateways":[{"name":"c2"}]}"#,
    ];
    lists.into_iter().chain([samples::read("files/streams.json")]).chain(others.map(wrapped)).collect()
}

/// Runs one server's reply through `ok-to-stop` and the impact report. An unreadable stream list must never
/// allow a stop.
pub(super) fn reply(sample: &[u8], input: &[u8]) -> bool {
    let (mut world, mut history) = (world(), History::default());
    let gathered = world.epoch(|number, now, timeout| history.plan(number, now, timeout));
    let view = view::merge(&gathered, &mut history, &Rules::default());
    let group = &view.groups[0];
    let (own, others): (Vec<_>, Vec<_>) =
        TargetServer::all_of(group).into_iter().partition(|target| target.name.as_str() == "s3");
    let healthy = world.snapshot(AssetSnapshot::new(world.now), &others);
    let mut snapshots = [input, if input.len().is_multiple_of(2) { input } else { sample }].map(|list| {
        let mut snapshot = healthy.clone();
        snapshot.add(&own[0], AssetListReply::read(list));
        snapshot
    });
    let is_listed = snapshots[0].failures.is_empty();
    snapshots[0].add_voters(&own[0], ["AKEY".into()], ApiReply::read(input).map(|reply| vec![reply]));
    ApiReply::<Gateways>::read(input).map(|reply| reply.has_gateway_to(&own[0].cluster)).ok();

    let (stop, mut lists) = (StopRequest { any: true, ..StopRequest::default() }, snapshots.iter().cycle());
    #[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
    let evidence = fixture::gather(&mut world, &stop, |world, request| match request {
        Request::Lists(snapshot, ..) => *snapshot = lists.next().expect("a snapshot").clone(),
        Request::Explain(snapshot, streams) => {
            for (target, key, _) in streams {
                ApiReply::read(input).map(|reply| snapshot.add_health(target.peer, key, reply)).ok();
            }
        }
        other => fixture::answer(world, other),
    });
    let decision = evidence.decision(&stop);
    assert!(is_listed || decision.safety() == Safety::Unknown);
    let refreshed = InventoryRefresh::new(group, None).finish(&snapshots[0], &snapshots[1]);
    let inventories = Inventories::from([(refreshed.group, refreshed.inventory)]);
    let reports = impact::reports(&inventories, &view, &[], &Default::default(), true);
    let text = StopReport::new(&stop, &decision).text() + &ImpactList::new(&view, &reports).text();
    text.lines().for_each(check_message);
    serde_json::from_slice::<Inventories>(&samples::json(&inventories)).expect("its own inventory");
    is_listed
}

/// Returns the contents of the state files of 0.2.0, a current inventory, and an `ok-to-stop` report.
pub(super) fn documents() -> Vec<Vec<u8>> {
    let content = |name| {
        let file = samples::read(&format!("releases/7cbc2ad/{name}"));
        file.split(|byte| *byte == b'\n').nth(1).expect("a line after the header").to_vec()
    };
    let (mut world, mut pipeline) = (world(), pipeline(SECOND));
    world.store(3, "R3", [1, 1_000, 700]);
    let step = pipeline.step(&world.epoch(|number, now, timeout| pipeline.plan(number, now, timeout)));
    let refresh = InventoryRefresh::new(&step.view.groups[0], None);
    let snapshot = world.snapshot(refresh.begin(world.now), &refresh.targets);
    let refreshed = refresh.finish(&snapshot, &snapshot.clone());
    let report = r#"{"groups":["default"],"flags_hash":"q","open":false,"reasons":["r"],"asset_count":1,"assets":[["A/B","why"]]}"#;
    let own = [samples::json(&Inventories::from([(refreshed.group, refreshed.inventory)])), report.into()];
    let released = ["run.state.inventory", "run.state.incidents", "run.state.runs", "forward.state"];
    released.map(content).into_iter().chain(own).collect()
}

/// Checks that a watcher or a forwarder keeps working after loading any state file or `ok-to-stop` report
/// that it can parse.
pub(super) fn document(_: &[u8], input: &[u8]) -> bool {
    if serde_json::from_slice::<Value>(input).is_err() {
        return false;
    }
    let (mut world, mut pipeline) = (world(), pipeline(SECOND));
    let (now, mut gate_reports) = (world.now, LastGateReports::default());
    let accepted = [
        serde_json::from_slice(input).map(|inventories| pipeline.keeper().adopt(inventories, now)),
        serde_json::from_slice(input).map(|runs| pipeline.restore_runs(runs, now)),
        serde_json::from_slice::<GateReport>(input).map(|report| gate_reports.record(report, now)),
        serde_json::from_slice(input).map(|log| incidents(log, now)),
        serde_json::from_slice(input).map(|saved| {
            let receivers = vec![Receiver::new(ReceiverKind::Webhook, "hook".to_owned())];
            let mut forward =
                Forward::new(receivers, ForwardRules { only_firing: false, keep: SECOND * 60 }, now);
            forward.restore(saved, now);
            samples::json(&forward.save());
        }),
    ];
    if accepted.iter().all(Result::is_err) {
        return false;
    }
    for dead in [vec![], vec![3], vec![3]] {
        world.dead = dead.into_iter().collect();
        let poll = world.epoch(|number, now, timeout| pipeline.plan(number, now, timeout));
        let step = pipeline.step(Input { gate_reports: Some(&gate_reports), ..Input::from(&poll) });
        ImpactList::new(&step.view, pipeline.assets()).text();
        if let Some(refresh) = pipeline.keeper().due(&step.view, world.now) {
            let snapshot = world.snapshot(refresh.begin(world.now), &refresh.targets);
            pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), world.now);
        }
    }
    true
}

fn incidents(log: IncidentLog, now: Stamp) {
    let mut own = IncidentLog::default();
    own.merge(log);
    own.reply_to(&HistoryQuery::default(), 4_096, None, now).expect("an excerpt");
    own.prune(now);
}
