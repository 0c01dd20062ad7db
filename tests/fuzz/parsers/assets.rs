//! The targets for what servers say about streams, and for what a watcher keeps beside its state.

use serde_json::Value;

use super::samples::{self, SECOND};
use super::targets::check_message;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::impact;
use crate::decide::stop_gate::{Request, Safety, Stop, fixture};
use crate::observe::census::fixture::World;
use crate::observe::census::{Census, Envelope, Gateways, Reply, Target};
use crate::observe::gate_reports::GateReport;
use crate::observe::inventory::{Inventories, Survey};
use crate::observe::view::{self, History};
use crate::publish::history::{IncidentLog, Query};
use crate::support::pipeline;
use crate::tools::asset_reports::ImpactList;
use crate::tools::forward::{Forward, ForwardRules, ReceiverKind};
use crate::tools::stop_report::StopReport;

fn world() -> World {
    World::new(3, &[("R1", &[3]), ("R2", &[2, 3]), ("R3", &[1, 2, 3]), ("R3/c", &[1, 2, 3])])
}

/// Returns lists of s3 that fit the others of [`world`], one of a real server, and its other replies.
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

/// One server's reply goes all the way to the gate and to the impact. An unreadable list allows no stop.
pub(super) fn reply(sample: &[u8], input: &[u8]) -> bool {
    let (mut world, mut history) = (world(), History::default());
    let gathered = world.epoch(|number, now, timeout| history.plan(number, now, timeout));
    let view = view::merge(&gathered, &mut history, &Rules::default());
    let group = &view.groups[0];
    let (own, others): (Vec<_>, Vec<_>) =
        Target::all_of(group).into_iter().partition(|target| target.name.as_str() == "s3");
    let sound = world.census(Census::new(world.now), &others);
    let mut censuses = [input, if input.len().is_multiple_of(2) { input } else { sample }].map(|list| {
        let mut census = sound.clone();
        census.add(&own[0], Reply::read(list));
        census
    });
    let is_listed = censuses[0].failures.is_empty();
    censuses[0].add_voters(&own[0], ["AKEY".into()], Envelope::read(input).map(|reply| vec![reply]));
    Envelope::<Gateways>::read(input).map(|reply| reply.has_gateway_to(&own[0].cluster)).ok();

    let (stop, mut lists) = (Stop { any: true, ..Stop::default() }, censuses.iter().cycle());
    #[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
    let evidence = fixture::gather(&mut world, &stop, |world, request| match request {
        Request::Lists(census, ..) => *census = lists.next().expect("a census").clone(),
        Request::Explain(census, streams) => {
            for (target, key, _) in streams {
                Envelope::read(input).map(|reply| census.add_health(target.peer, key, reply)).ok();
            }
        }
        other => fixture::answer(world, other),
    });
    let ruling = evidence.ruling(&stop);
    assert!(is_listed || ruling.safety() == Safety::Unknown);
    let surveyed = Survey::new(group, None).finish(&censuses[0], &censuses[1]);
    let inventories = Inventories::from([(surveyed.group, surveyed.inventory)]);
    let reports = impact::reports(&inventories, &view, &[], &Default::default(), true);
    let text = StopReport::new(&stop, &ruling).text() + &ImpactList::new(&view, &reports).text();
    text.lines().for_each(check_message);
    serde_json::from_slice::<Inventories>(&samples::json(&inventories)).expect("its own inventory");
    is_listed
}

/// Returns the content of the files that 0.2.0 stored, and what today's watcher and gate would send.
pub(super) fn documents() -> Vec<Vec<u8>> {
    let content = |name| {
        let file = samples::read(&format!("releases/7cbc2ad/{name}"));
        file.split(|byte| *byte == b'\n').nth(1).expect("a line after the header").to_vec()
    };
    let (mut world, mut pipeline) = (world(), pipeline(SECOND));
    world.store(3, "R3", [1, 1_000, 700]);
    let step = pipeline.step(&world.epoch(|number, now, timeout| pipeline.plan(number, now, timeout)));
    let survey = Survey::new(&step.view.groups[0], None);
    let census = world.census(survey.begin(world.now), &survey.targets);
    let surveyed = survey.finish(&census, &census);
    let report = r#"{"groups":["default"],"flags_hash":"q","open":false,"reasons":["r"],"asset_count":1,"assets":[["A/B","why"]]}"#;
    let own = [samples::json(&Inventories::from([(surveyed.group, surveyed.inventory)])), report.into()];
    let released = ["run.state.inventory", "run.state.incidents", "run.state.runs", "forward.state"];
    released.map(content).into_iter().chain(own).collect()
}

/// A watcher or a forwarder works on from any document that it accepts.
pub(super) fn document(_: &[u8], input: &[u8]) -> bool {
    if serde_json::from_slice::<Value>(input).is_err() {
        return false;
    }
    let (mut world, mut pipeline) = (world(), pipeline(SECOND));
    let now = world.now;
    let accepted = [
        serde_json::from_slice(input).map(|inventories| pipeline.keeper().adopt(inventories, now)),
        serde_json::from_slice(input).map(|runs| pipeline.history().recall_runs(runs, now)),
        serde_json::from_slice::<GateReport>(input).map(|report| pipeline.gates.take(report, now)),
        serde_json::from_slice(input).map(|log| incidents(log, now)),
        serde_json::from_slice(input).map(|saved| {
            let receivers = vec![(ReceiverKind::Webhook, "hook".to_owned())];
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
        let step = pipeline.step(&world.epoch(|number, now, timeout| pipeline.plan(number, now, timeout)));
        ImpactList::new(&step.view, pipeline.assets()).text();
        if let Some(survey) = pipeline.keeper().due(&step.view, world.now) {
            let census = world.census(survey.begin(world.now), &survey.targets);
            pipeline.keeper().surveyed(survey.finish(&census, &census), world.now);
        }
    }
    true
}

fn incidents(log: IncidentLog, now: Stamp) {
    let mut own = IncidentLog::default();
    own.merge(log);
    own.excerpt(&Query::default(), 4_096, None, now).expect("an excerpt");
    own.prune(now);
}
