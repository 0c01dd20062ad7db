mod broken;
mod caught_up;
mod gate;
mod listing;
mod losses;
mod outputs;
mod writes;

use std::time::Duration;

use serde_json::{Value, json};

use crate::base::name::PeerId;
use crate::base::rules::Rules;
use crate::decide::alert::AlertRules;
use crate::decide::impact::{AssetReport, Availability, HealthAnswer};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::asset_snapshot::{HealthCheck, TargetServer};
use crate::pipeline::{Pipeline, Settings};
use crate::publish::event::Monitor;

/// A pipeline whose refreshes are answered at once.
struct Watcher {
    cluster: FakeCluster,
    pipeline: Pipeline,
    refreshes: usize,
    /// A server that answers epochs, but no refresh.
    refusing: Option<u8>,
    /// What the health check of a server says about a `STREAM` or a `STREAM/consumer`.
    errors: Vec<(u8, &'static str, &'static str)>,
    /// How many health checks the rounds have asked for.
    health_checks: usize,
    /// Why the rounds get no connection.
    connect_error: Option<&'static str>,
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
        let (refreshes, refusing, errors, health_checks, connect_error) = Default::default();
        Self {
            cluster,
            pipeline: Pipeline::new(settings),
            refreshes,
            refusing,
            errors,
            health_checks,
            connect_error,
        }
    }

    /// Returns a watcher that saw s3 well, and its events since s3 died.
    fn after_a_crash() -> (Self, Vec<Value>) {
        let mut watcher = Self::new(world());
        watcher.run(3);
        watcher.cluster.dead.insert(3);
        let events = watcher.run(5);
        (watcher, events)
    }

    /// Watches for so many seconds, and returns the events.
    fn run(&mut self, seconds: usize) -> Vec<Value> {
        let mut events = Vec::new();
        for _ in 0..seconds {
            let gathered =
                self.cluster.epoch(|number, now, timeout| self.pipeline.plan(number, now, timeout));
            let (step, now) = (self.pipeline.step(&gathered), self.cluster.now);
            events.extend(step.events.iter().map(|event| json!(event.document())));
            if let Some(round) = self.pipeline.keeper().due_health_round(&step.view, now) {
                let answer = |it: &TargetServer| {
                    (it.run.clone(), HealthAnswer { check: self.health(it), took: Duration::ZERO })
                };
                let answers = round.targets.iter().map(answer).collect();
                self.pipeline
                    .keeper()
                    .health_checked(self.connect_error.map_or(Ok(answers), |why| Err(why.into())), now);
                self.health_checks += round.targets.len();
            }
            if let Some(refresh) = self.pipeline.keeper().due(&step.view, now) {
                let cluster =
                    FakeCluster { mute: self.refusing.into_iter().collect(), ..self.cluster.clone() };
                let mut snapshot = cluster.snapshot(refresh.begin(now), &refresh.targets);
                refresh.targets.iter().for_each(|it| snapshot.faults.add_check(it.peer, self.health(it)));
                let vanished = refresh.vanished(&snapshot);
                cluster.explain(&mut snapshot, vanished);
                self.pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot.clone()), now);
                self.refreshes += 1;
            }
        }
        events
    }

    fn health(&self, target: &TargetServer) -> Result<HealthCheck, String> {
        if self.cluster.refuses_healthz {
            return Err("no permission".to_owned());
        }
        let own = self.errors.iter().filter(|(server, ..)| format!("s{server}") == target.name.as_str());
        let errors = own.map(|(_, asset, reason)| {
            let (stream, consumer) = asset.split_once('/').map_or((*asset, None), |(a, b)| (a, Some(b)));
            let error = format!("JetStream stream 'AKEY > {stream}' is not current: {reason}");
            json!({"account": "AKEY", "stream": stream, "consumer": consumer, "error": error})
        });
        let errors: Vec<Value> = errors.collect();
        let data = json!({"status": if errors.is_empty() { "ok" } else { "error" }, "errors": errors});
        HealthCheck::read(
            json!({"server": {"id": target.run}, "data": data}).to_string().as_bytes(),
            &target.run,
        )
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

#[track_caller]
fn assert_says(event: &Value, words: &str) {
    assert!(event["description"].as_str().unwrap().contains(words), "{event:#}");
}

#[test]
fn the_first_event_tells_what_is_hurt_and_a_second_failure_updates_it() {
    let (mut watcher, events) = Watcher::after_a_crash();
    assert_says(&events[0], ". Impact: 2 streams and 2 consumers unavailable, 1 stream degraded");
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
fn a_lost_quorum_names_what_is_down_from_here() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("R3", &[1, 2, 3])]));
    watcher.run(3);
    (watcher.cluster.mute, watcher.cluster.leaderless) = ([2, 3].into(), true);
    let events = watcher.run(15);
    let page = events.iter().find(|it| it["check"] == "META_006" && it["state"] == "firing").unwrap();
    let summary = "c: quorum lost, JetStream API down. s2, s3 unreachable from s1. Down from here: R3.";
    assert_eq!(page["summary"], summary);
    assert_eq!(page["impact"]["worst"][0]["stream"], "R3");
    assert_eq!(page["local_impact"], page["impact"]);
    assert_says(page, ". Impact from here: 1 stream unavailable");
    assert!(Watcher::after_a_crash().1.iter().all(|event| event["local_impact"].is_null()));
}

#[test]
fn a_refresh_keeps_what_only_the_dead_hold_and_drops_what_was_deleted() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.run(40);
    watcher.cluster.assets.retain(|name, _| !name.starts_with("R3"));
    assert_eq!(watcher.run(5), [] as [Value; 0]);
    assert_eq!(watcher.names(Availability::Unavailable), ["APP/R1", "APP/R1/c", "APP/R2"]);
    assert!(watcher.names(Availability::Degraded).is_empty() && watcher.report().impact.complete);
}

#[test]
fn without_an_earlier_inventory_an_update_says_at_least() {
    let mut watcher = Watcher::new(FakeCluster { dead: [3].into(), ..world() });
    let events = watcher.run(2);
    assert_says(events.last().unwrap(), ". Impact: at least 1 stream unavailable");
    assert_eq!(watcher.removal(), "It is unknown which streams it holds");
}

#[test]
fn a_peer_that_got_a_stream_after_it_was_listed_makes_the_impact_incomplete() {
    let mut watcher = Watcher::new(world());
    watcher.run(1);
    watcher.cluster.assets.insert("NEW".into(), vec![3]);
    watcher.run(1);
    watcher.cluster.dead.insert(3);
    assert_says(&watcher.run(1)[0], ". Impact: at least 2 streams");
}

#[test]
fn a_saved_inventory_is_complete_unless_nobody_watched_for_long() {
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
fn names_can_be_left_out_and_the_inventory_switched_off() {
    let (mut nameless, mut off) = (Watcher::new(world()), Watcher::new(world()));
    nameless.pipeline.keeper().options.names = false;
    off.pipeline.keeper().options.every = None;
    let [counted, plain] = [&mut nameless, &mut off].map(|watcher| {
        watcher.run(2);
        watcher.cluster.dead.insert(3);
        watcher.run(1).remove(0)
    });
    assert_eq!(counted["impact"]["streams"]["unavailable"], 2);
    let told = format!("{counted} {}", nameless.removal());
    assert!(!told.contains("APP") && !told.contains("AKEY"), "{told}");
    assert_eq!((plain.get("impact"), off.refreshes), (None, 0));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn a_returned_peer_resolves_with_its_backlog_and_a_stall_is_a_warning() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.cluster.dead.clear();
    watcher.cluster.change(3, "R3", "/state/last_seq", 200);
    let resolved = watcher.run(5).pop().unwrap();
    assert_says(&resolved, ". s3 is catching up: 1 stream, 800 messages behind");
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
    watcher.cluster.changes.clear();
    assert_eq!(watcher.run(40)[0]["state"], "resolved");
    assert!(watcher.report().catch_up.is_empty());
}

#[test]
fn a_peer_that_cannot_be_asked_is_not_called_caught_up_and_is_asked_ever_less() {
    let (mut watcher, _) = Watcher::after_a_crash();
    (watcher.cluster.dead, watcher.refusing, watcher.refreshes) = ([].into(), Some(3), 0);
    let events = watcher.run(100);
    assert_says(
        events.iter().rfind(|it| it["check"] == "META_001").unwrap(),
        ". s3 may still be catching up",
    );
    assert_eq!(watcher.refreshes, 6);
}

#[test]
fn a_calm_system_is_refreshed_at_the_start_and_every_five_minutes() {
    let mut watcher = Watcher::new(world());
    watcher.run(300);
    assert_eq!(watcher.refreshes, 1);
    watcher.run(1);
    assert_eq!(watcher.refreshes, 2);
}
