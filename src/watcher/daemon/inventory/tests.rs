mod broken;
mod caught_up;
mod listing;
mod losses;
mod meta_log;
mod orphans;
mod outputs;
mod proven_loss;
mod records;
mod status_page;
mod stop_gate;
mod stuck;
mod total_loss;
mod unlisted;
mod writes;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::failure::Why;
use crate::base::name::PeerId;
use crate::base::rules::Rules;
use crate::decide::alert::AlertRules;
use crate::decide::impact::{AssetReport, Availability, HealthResponse, HealthResponses};
use crate::decide::requests::Request;
use crate::decide::stop_gate::{self as gate, Safety, StopRequest};
use crate::decide::watcher_report::WatcherResponse;
use crate::message::Monitor;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::asset_snapshot::{AssetSnapshot, HealthCheck, TargetServer};
use crate::observe::gate_reports::LastGateReports;
use crate::observe::inventory::StreamRecords;
use crate::observe::view::ClusterView;
use crate::pipeline::{Input, Pipeline, Settings, Step};
use crate::present::assessment::Assessment;
use crate::present::asset_reports::ImpactList;
use crate::present::report::open_alerts;
use crate::present::stop_report::StopReport;

/// A pipeline on a fake cluster, whose inventory refreshes complete immediately.
struct Watcher {
    cluster: FakeCluster,
    pipeline: Pipeline,
    refreshes: usize,
    /// The servers that respond to polls, but not to inventory requests.
    ignores_refresh: BTreeSet<u8>,
    /// The errors that health checks report, as `(server, "STREAM" or "STREAM/consumer", reason)`.
    errors: Vec<(u8, &'static str, &'static str)>,
    /// An error about the meta layer, after which a health check looks at no replica.
    meta_error: Option<&'static str>,
    /// How many health checks have been requested.
    health_checks: usize,
    /// If set, connecting for health checks fails with this error.
    connect_error: Option<&'static str>,
    gate_reports: LastGateReports,
}

fn world() -> FakeCluster {
    let all = &[1, 2, 3, 4, 5];
    FakeCluster::new(
        5,
        &[
            ("R1", &[3]),
            ("R1/c", &[3]),
            ("R2", &[2, 3]),
            ("R3", &[1, 3, 4]),
            ("R3/one", &[3]),
            ("R5", all),
            ("FAR", &[1]),
        ],
    )
}

impl Watcher {
    fn new(cluster: FakeCluster) -> Self {
        let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
        let settings =
            Settings { rules: Rules::default(), life: AlertRules::default(), monitor, prefix: "m".into() };
        let (refreshes, ignores_refresh, errors, health_checks, connect_error) = Default::default();
        Self {
            cluster,
            pipeline: Pipeline::new(settings),
            refreshes,
            ignores_refresh,
            errors,
            meta_error: None,
            health_checks,
            connect_error,
            gate_reports: LastGateReports::default(),
        }
    }

    /// Returns a watcher that saw s3 healthy and then offline, with the resulting events.
    fn after_a_crash() -> (Self, Vec<Value>) {
        let mut watcher = Self::new(world());
        watcher.run(3);
        watcher.cluster.dead.insert(3);
        let events = watcher.run(5);
        (watcher, events)
    }

    /// Runs the watcher for `seconds`, and returns its events.
    fn run(&mut self, seconds: usize) -> Vec<Value> {
        let mut events = Vec::new();
        for _ in 0..seconds {
            let gathered =
                self.cluster.epoch(|number, now, timeout| self.pipeline.plan(number, now, timeout));
            let input = Input { gate_reports: Some(&self.gate_reports), ..Input::from(&gathered) };
            let (step, now) = (self.pipeline.step(input), self.cluster.now);
            events.extend(step.events.iter().map(|event| json!(event.event)));
            if let Some(round) = self.pipeline.keeper().due_health_round(&step.view, now) {
                let answer = |it: &TargetServer| {
                    (it.run.clone(), HealthResponse { check: self.health(it), took: Duration::ZERO })
                };
                let by_server = round.targets.iter().map(answer).collect();
                let listed = self.cluster.snapshot(AssetSnapshot::new(now), &round.targets);
                let streams = [(step.view.groups[0].key.clone(), StreamRecords::of_listing(&listed))].into();
                let connect_failure = self.connect_error.map(|reason| Why::about("tls://s1:4222", reason));
                self.pipeline
                    .keeper()
                    .health_checked(HealthResponses { by_server, streams, connect_failure }, now);
                self.health_checks += round.targets.len();
            }
            self.refresh_if_due(&step.view);
        }
        events
    }

    fn refresh_if_due(&mut self, view: &ClusterView) {
        let now = self.cluster.now;
        if let Some(refresh) = self.pipeline.keeper().due(view, now) {
            let cluster = FakeCluster { mute: self.ignores_refresh.clone(), ..self.cluster.clone() };
            let mut snapshot = cluster.snapshot(refresh.begin(now), &refresh.targets);
            refresh.targets.iter().for_each(|it| snapshot.faults.add_check(it.peer, self.health(it)));
            let vanished = refresh.vanished(&snapshot);
            let peers = refresh.responding(&snapshot);
            cluster.find_meta_log(&mut snapshot, &peers);
            let suspected = refresh.suspected_orphans(&snapshot);
            cluster.explain(&mut snapshot, [vanished, suspected].concat());
            self.pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot.clone()), now);
            self.refreshes += 1;
        }
    }

    /// Returns a new watcher that has only what this one has saved or sent.
    fn successor(&mut self) -> Self {
        let (mut next, now) = (Self::new(self.cluster.clone()), self.cluster.now);
        let saved = json!(self.pipeline.keeper().inventories());
        next.pipeline.keeper().adopt(serde_json::from_value(saved).unwrap(), now);
        next.pipeline.adopt(self.pipeline.replicated_state([].iter()), now);
        next
    }

    fn health(&self, target: &TargetServer) -> Result<HealthCheck, String> {
        if self.cluster.rejects_healthz {
            return Err("no permission".to_owned());
        }
        let own = self.errors.iter().filter(|(server, ..)| format!("s{server}") == target.name.as_str());
        let errors = own.map(|(_, asset, reason)| {
            let (stream, consumer) = asset.split_once('/').map_or((*asset, None), |(a, b)| (a, Some(b)));
            let error = format!("JetStream stream 'AKEY > {stream}' is not current: {reason}");
            json!({"account": "AKEY", "stream": stream, "consumer": consumer, "error": error})
        });
        let errors: Vec<Value> = errors.chain(self.meta_error.map(|it| json!({"error": it}))).collect();
        let data = json!({"status": if errors.is_empty() { "ok" } else { "error" }, "errors": errors});
        HealthCheck::read(
            json!({"server": {"id": target.run}, "data": data}).to_string().as_bytes(),
            &target.run,
        )
    }

    /// Runs one epoch, but no refresh.
    fn poll(&mut self) -> Step {
        let gathered = self.cluster.epoch(|number, now, timeout| self.pipeline.plan(number, now, timeout));
        self.pipeline.step(&gathered)
    }

    /// Polls once more, and returns the verdict and the text of an `ok-to-stop` that asks this watcher.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the servers answer all other requests")]
    fn ok_to_stop(&mut self, stop: &StopRequest) -> (Safety, String) {
        let result = self.poll();
        let assessment = Assessment::new(&result, self.pipeline.alert_table());
        let alerts: Vec<_> = open_alerts::all(&assessment).collect();
        let report = json!({"alerts": alerts, "groups": result.known_groups()});
        let saved = json!(self.pipeline.keeper().inventories());
        let evidence =
            gate::fixture::gather(&mut self.cluster.clone(), stop, |cluster, request| match request {
                Request::Watcher(response) => {
                    let report = serde_json::from_value(report.clone()).unwrap();
                    *response = WatcherResponse::Received { report, asked: cluster.now };
                }
                Request::Inventories(inventories, _) => {
                    *inventories = serde_json::from_value(saved.clone()).unwrap()
                }
                request => gate::fixture::answer(cluster, request),
            });
        let decision = evidence.decision(stop);
        (decision.safety(), StopReport::new(stop, &decision).text())
    }

    /// Polls once more, and returns the output of `metawatch impact`.
    fn impact(&mut self) -> ImpactList {
        let gathered = self.cluster.epoch(|number, now, timeout| self.pipeline.plan(number, now, timeout));
        let step = self.pipeline.step(&gathered);
        ImpactList::new(&step.view, self.pipeline.assets())
    }

    fn report(&self) -> &AssetReport {
        self.pipeline.assets().values().next().unwrap()
    }

    fn names(&self, availability: Availability) -> Vec<String> {
        self.report().list(availability).iter().map(ToString::to_string).collect()
    }

    fn removal(&self) -> String {
        self.report().losses(PeerId::of_server("s3"))
    }
}

fn stop(server: u8) -> StopRequest {
    StopRequest { servers: vec![format!("s{server}")], ..StopRequest::default() }
}

/// Returns a watcher that has seen these streams, in files, on three healthy servers.
fn watching_files(version: &'static str, assets: &[(&str, &[u8])]) -> Watcher {
    let mut cluster = FakeCluster { version, ..FakeCluster::new(3, assets) };
    assets.iter().for_each(|(name, _)| cluster.change_all(name, "/config/storage", "file"));
    let mut watcher = Watcher::new(cluster);
    watcher.run(10);
    watcher
}

/// Returns the state and the severity of each event of a check.
fn severities_of(check: &str, events: &[Value]) -> Vec<String> {
    let words = |event: &Value| ["state", "severity"].map(|it| event[it].as_str().unwrap()).join(" ");
    events.iter().filter(|event| event["check"] == check).map(words).collect()
}

#[track_caller]
fn assert_description_has(event: &Value, words: &str) {
    assert!(event["description"].as_str().unwrap().contains(words), "{event:#}");
}

#[test]
fn second_server_failure_updates_affected_streams() {
    let (mut watcher, events) = Watcher::after_a_crash();
    assert_description_has(&events[0], ". Impact: 2 streams and 2 consumers unavailable, 1 stream degraded");
    assert_eq!(events[0]["summary"], "c: s3 is offline (stopped). Down: R2, R1. 4 of 5 peers online.");
    let worst = json!({"account": "AKEY", "account_name": "APP", "stream": "R2", "replicas": 2, "online": 1,
        "state": "unavailable"});
    assert_eq!((&events[0]["impact"]["worst"][0], &events[0]["impact"]["complete"]), (&worst, &json!(true)));
    assert!(watcher.removal().starts_with("You would lose 1 stream and 2 consumers (APP/R1,"));
    watcher.run(40);
    watcher.cluster.dead.insert(4);
    let events = watcher.run(3);
    let update = events.iter().find(|event| event["peer"]["name"] == "s3").unwrap();
    assert_eq!(update["impact"]["streams"], json!({"unavailable": 3, "no_margin": 1}));
}

#[test]
fn partition_reports_streams_down_on_watchers_side() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("R3", &[1, 2, 3])]));
    watcher.run(3);
    (watcher.cluster.mute, watcher.cluster.leaderless) = ([2, 3].into(), true);
    let events = watcher.run(15);
    let page = events.iter().find(|it| it["check"] == "META_006" && it["state"] == "firing").unwrap();
    let summary = "c: quorum lost, JetStream API down. s2, s3 unreachable from s1. Down from here: R3.";
    assert_eq!(page["summary"], summary);
    assert_eq!(page["impact"]["worst"][0]["stream"], "R3");
    assert_eq!(page["local_impact"], page["impact"]);
    assert_description_has(page, ". Impact from here: 1 stream unavailable");
    assert!(Watcher::after_a_crash().1.iter().all(|event| event["local_impact"].is_null()));
}

/// A poll is cut short when the watcher's own server stops.
#[test]
fn one_missed_poll_reports_no_stream_as_down() {
    use crate::observe::epoch::Ended::{Deadline, Disconnected};
    for (ends, is_down) in
        [(&[Deadline][..], false), (&[Deadline, Disconnected], false), (&[Deadline; 2], true)]
    {
        let mut watcher = Watcher::new(world());
        watcher.run(3);
        watcher.cluster.mute.extend([3, 4, 5]);
        for ended in ends {
            let mut epoch =
                watcher.cluster.epoch(|number, now, timeout| watcher.pipeline.plan(number, now, timeout));
            epoch.ended = *ended;
            watcher.pipeline.step(&epoch);
        }
        assert_eq!(
            watcher.names(Availability::Unavailable).contains(&"APP/R3".to_owned()),
            is_down,
            "{ends:?}"
        );
    }
}

#[test]
fn refresh_distinguishes_offline_from_deleted_streams() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.run(40);
    watcher.cluster.assets.retain(|name, _| !name.starts_with("R3"));
    assert_eq!(watcher.run(5), [] as [Value; 0]);
    assert_eq!(watcher.names(Availability::Unavailable), ["APP/R1", "APP/R1/c", "APP/R2"]);
    assert!(watcher.names(Availability::Degraded).is_empty() && watcher.report().impact.complete);
}

#[test]
fn impact_without_inventory_is_lower_bound() {
    let mut watcher = Watcher::new(FakeCluster { dead: [3].into(), ..world() });
    let events = watcher.run(2);
    assert_description_has(events.last().unwrap(), ". Impact: at least 1 stream unavailable");
    assert_eq!(watcher.removal(), "It is unknown which streams it holds");
}

#[test]
fn stream_created_after_refresh_makes_impact_incomplete() {
    let mut watcher = Watcher::new(world());
    watcher.run(1);
    watcher.cluster.assets.insert("NEW".into(), vec![3]);
    watcher.run(1);
    watcher.cluster.dead.insert(3);
    assert_description_has(&watcher.run(1)[0], ". Impact: at least 2 streams");
}

#[test]
fn stale_inventory_makes_impact_incomplete() {
    for (pause, complete) in [(10, true), (3_600, false)] {
        let mut first = Watcher::new(world());
        first.run(2);
        let saved = serde_json::to_string(first.pipeline.keeper().inventories()).unwrap();
        let now = first.cluster.now.plus(Duration::from_secs(pause));
        let mut next = Watcher::new(FakeCluster { now, dead: [3].into(), ..world() });
        next.pipeline.keeper().adopt(serde_json::from_str(&saved).unwrap(), now);
        next.run(10);
        assert_eq!(
            (next.names(Availability::Unavailable).len(), next.report().impact.complete),
            (4, complete)
        );
    }
}

#[test]
fn events_omit_stream_names_or_impact_if_disabled() {
    let (mut nameless, mut off) = (Watcher::new(world()), Watcher::new(world()));
    nameless.pipeline.keeper().options.names = false;
    off.pipeline.keeper().options.every = None;
    let [counted, plain] = [&mut nameless, &mut off].map(|watcher| {
        watcher.run(2);
        watcher.cluster.dead.insert(3);
        watcher.run(1).remove(0)
    });
    assert_eq!(counted["impact"]["streams"]["unavailable"], 2);
    let reported = format!("{counted} {}", nameless.removal());
    assert!(!reported.contains("APP") && !reported.contains("AKEY"), "{reported}");
    assert_eq!((plain.get("impact"), off.refreshes), (None, 0));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn replica_that_stops_catching_up_raises_warning() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.cluster.dead.clear();
    watcher.cluster.change(3, "R3", "/state/last_seq", 200);
    let resolved = watcher.run(5).pop().unwrap();
    assert_description_has(&resolved, ". s3 is catching up: 1 stream, 800 messages behind");
    assert_eq!(
        (&resolved["state"], &resolved["catch_up"]["state"]),
        (&json!("resolved"), &json!("catching_up"))
    );
    let mut quiet = watcher.run(100);
    watcher.cluster.change(3, "R3", "/state/last_seq", 600);
    quiet.extend(watcher.run(170));
    assert_eq!((quiet, watcher.report().catch_up[&PeerId::of_server("s3")].percent), (vec![], 50));
    let [stalled] = &watcher.run(60)[..] else { panic!("one warning") };
    assert_eq!((&stalled["check"], &stalled["severity"]), (&json!("META_106"), &json!("warning")));
    assert!(stalled["advice"][0].to_string().contains("do not move the leader"), "{stalled}");
    watcher.cluster.changes.clear();
    assert_eq!(watcher.run(40)[0]["state"], "resolved");
    assert!(watcher.report().catch_up.is_empty());
}

/// A peer that doesn't list its streams is not reported as caught up, and the refreshes back off.
#[test]
fn peer_not_listing_streams_is_not_shown_caught_up() {
    let (mut watcher, _) = Watcher::after_a_crash();
    (watcher.cluster.dead, watcher.ignores_refresh, watcher.refreshes) = ([].into(), [3].into(), 0);
    let events = watcher.run(100);
    assert_description_has(
        events.iter().rfind(|it| it["check"] == "META_001").unwrap(),
        ". s3 may still be catching up",
    );
    assert_eq!(watcher.refreshes, 6);
}

#[test]
fn inventory_is_refreshed_every_five_minutes() {
    let mut watcher = Watcher::new(world());
    watcher.run(300);
    assert_eq!(watcher.refreshes, 1);
    watcher.run(1);
    assert_eq!(watcher.refreshes, 2);
}
