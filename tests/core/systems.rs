//! The system ID must be the same for all watchers of a system, across restarts and takeovers. It must differ
//! between systems, even if their servers have the same names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::message::Heartbeat;
use crate::observe::epoch::{Epoch, EpochInput};
use crate::pipeline::{Pipeline, Step};
use crate::publish::replicated_state::ReplicatedState;
use crate::publish::system::SystemId;
use crate::simulation::model::{Group, ReplyMode, World, server};
use crate::support::pipeline;

fn at(seconds: u64) -> Stamp {
    Stamp::new(0, 1_795_380_222_000_000_000).plus(Duration::from_secs(seconds))
}

/// Returns the servers s1 to s3, whose server IDs depend on `run`.
fn world(run: u32) -> World {
    let servers: Vec<_> = ["s1", "s2", "s3"].map(|name| server(name, "c1", "", 14)).into();
    let peers = servers.iter().map(|server| server.name.clone()).collect();
    let mut group = Group {
        servers,
        peers,
        leader: Some("s1".to_owned()),
        listing: BTreeMap::new(),
        rescue: false,
        quorum: None,
    };
    for server in &mut group.servers {
        server.run = run;
    }
    World { groups: vec![group], ..World::default() }
}

/// Plays one epoch of a watcher.
fn step(pipeline: &mut Pipeline, world: &World, second: u64) -> Step {
    let plan = pipeline.plan(second, at(second), Duration::from_secs(5));
    let mut epoch = Epoch::open(plan, at(second));
    for reply in world.jsz() {
        epoch.receive(at(second), EpochInput::Jsz { epoch: second, payload: reply.as_bytes() });
    }
    let ended = epoch.ended(at(second + 60)).expect("an end");
    pipeline.step(&epoch.close(at(second), ended))
}

fn published_system_id(pipeline: &mut Pipeline, world: &World, second: u64) -> Option<String> {
    let Step { heartbeat, events, .. } = step(pipeline, world, second);
    for outgoing in events {
        assert_eq!(outgoing.event.system, heartbeat.system);
    }
    heartbeat.system
}

fn state(pipeline: &Pipeline) -> ReplicatedState {
    let state = pipeline.replicated_state([].iter());
    serde_json::from_str(&serde_json::to_string(&state).expect("JSON")).expect("a state")
}

fn named_pipeline(name: SystemId) -> Pipeline {
    let settings = pipeline(Duration::from_secs(1)).settings().clone();
    Pipeline::with_options(settings, crate::pipeline::Options { system: Some(name), ..Default::default() })
}

#[test]
fn system_id_survives_takeover_and_restarts() {
    let mut first = pipeline(Duration::from_secs(1));
    let id = published_system_id(&mut first, &world(1), 0).expect("an id");
    let mut stopped = world(1);
    stopped.groups[0].edit_row("s1", "s3", |listing| listing.offline = true);
    stopped.groups[0].server("s3").expect("a server").reply_mode = ReplyMode::Silent;
    let reported = step(&mut first, &stopped, 1);
    assert_eq!(reported.events[0].event.system.as_deref(), Some(id.as_str()));
    assert_eq!(reported.heartbeat.system.as_deref(), Some(id.as_str()));
    // Another watcher takes over after every server has been restarted.
    let mut next = pipeline(Duration::from_secs(1));
    next.set_active(false);
    assert_eq!(
        published_system_id(&mut next, &world(2), 2),
        None,
        "it has not heard it yet, and nobody hears this"
    );
    assert_eq!(next.adopt(state(&first), at(3)).1, 0);
    next.set_active(true);
    assert_eq!(published_system_id(&mut next, &world(2), 4), Some(id.clone()));
    // A watcher without saved state, started while one of the servers still runs, generates the same system
    // ID.
    let mut anew = pipeline(Duration::from_secs(1));
    assert_eq!(published_system_id(&mut anew, &world(1), 5), Some(id));
}

#[test]
fn systems_with_same_server_names_get_distinct_ids() {
    let ids = [1, 2].map(|run| published_system_id(&mut pipeline(Duration::from_secs(1)), &world(run), 0));
    assert!(ids[0].is_some() && ids[0] != ids[1], "{ids:?}");
}

#[test]
fn no_system_id_until_server_responds() {
    let mut pipeline = pipeline(Duration::from_secs(1));
    assert_eq!(published_system_id(&mut pipeline, &World::default(), 0), None);
    assert!(published_system_id(&mut pipeline, &world(1), 1).is_some());
}

#[test]
fn configured_name_overrides_generated_id() {
    let name = SystemId::parse("prod").expect("a name");
    let mut named = named_pipeline(name);
    let mut other = pipeline(Duration::from_secs(1));
    let made_up = published_system_id(&mut other, &world(1), 0);
    assert_eq!(named.adopt(state(&other), at(1)).1, 0);
    assert_eq!(published_system_id(&mut named, &world(1), 1).as_deref(), Some("prod"));
    // An active watcher keeps its own system ID when it merges another watcher's state. A standby adopts the
    // active watcher's ID.
    assert_eq!(other.merge(state(&named), at(2)), (Vec::new(), 0));
    assert_eq!(published_system_id(&mut other, &world(1), 2), made_up);
    other.adopt(state(&named), at(3));
    assert_eq!(published_system_id(&mut other, &world(1), 3).as_deref(), Some("prod"));
}

#[test]
fn heartbeat_lists_former_and_alternative_system_ids() {
    let aliases =
        |pipeline: &mut Pipeline, run, second| step(pipeline, &world(run), second).heartbeat.system_aliases;
    let new = || pipeline(Duration::from_secs(1));
    let mut first = new();
    let id = published_system_id(&mut first, &world(1), 0).expect("an id");
    // The system ID is generated from one server's ID. Its two aliases are the system IDs that the other two
    // servers would give.
    let before = aliases(&mut first, 1, 1);
    assert!(before.len() == 2 && !before.contains(&id), "{before:?}");
    // All servers have been restarted, so a watcher without saved state would generate another system ID.
    let next = published_system_id(&mut new(), &world(2), 2).expect("an id");
    let after = aliases(&mut first, 2, 2);
    assert!(after.len() == 3 && after.contains(&next), "{after:?}");
    assert!(!after.iter().any(|alias| before.contains(alias)));
    // The watcher is restarted with `--system`.
    let mut named = named_pipeline(SystemId::parse("prod").expect("a name"));
    named.adopt(state(&first), at(3));
    let both = BTreeSet::from([id.clone(), next.clone()]).into_iter().collect::<Vec<_>>();
    assert_eq!(aliases(&mut named, 2, 3), both);
    // A watcher that takes over inherits the system ID's aliases.
    let mut other = new();
    other.adopt(state(&named), at(4));
    assert_eq!(aliases(&mut other, 2, 4), both);
    assert_eq!(aliases(&mut other, 2, 4_000), [next], "after an hour, everybody knows");
    // A watcher that gets `--system` and has no saved state still lists the generated system ID as an alias,
    // because it can generate that ID again while the same servers run.
    let mut anew = named_pipeline(SystemId::parse("prod").expect("a name"));
    assert_eq!(aliases(&mut anew, 1, 5), [id]);
}

#[test]
fn invalid_saved_system_id_is_rejected() {
    let mut pipeline = pipeline(Duration::from_secs(1));
    let id = published_system_id(&mut pipeline, &world(1), 0);
    let bad = ReplicatedState { system: Some("\u{1b}[2J".to_owned()), ..ReplicatedState::default() };
    assert_eq!(pipeline.adopt(bad, at(1)).1, 1, "it is counted");
    let bad = ReplicatedState {
        former_systems: BTreeMap::from([("a b".to_owned(), 0)]),
        ..ReplicatedState::default()
    };
    assert_eq!(pipeline.adopt(bad, at(1)).1, 1, "it is counted");
    assert_eq!(published_system_id(&mut pipeline, &world(1), 2), id);
}

#[test]
fn heartbeat_without_system_parses() {
    let mut heartbeat =
        serde_json::to_value(step(&mut pipeline(Duration::from_secs(1)), &world(1), 0).heartbeat)
            .expect("a heartbeat");
    heartbeat.as_object_mut().expect("an object").remove("system").expect("a system");
    let read: Heartbeat = serde_json::from_value(heartbeat).expect("a heartbeat");
    assert_eq!(read.system, None);
}
