//! The server history (which servers exist, and when each last responded) that a watcher inherits when it
//! takes over from another. The serialized history contains ages instead of timestamps, so the two hosts'
//! clocks need not agree.

use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::message::{Event, State};
use crate::observe::epoch::{Ended, Epoch, EpochInput, Plan};
use crate::observe::view::{HistoryTimes, SavedHistory};
use crate::pipeline::Pipeline;
use crate::publish::replicated_state::ReplicatedState;
use crate::simulation::model::{Group, ReplyMode, World, server};
use crate::support::pipeline;

const INTERVAL: Duration = Duration::from_secs(1);

fn at(millis: i64) -> Stamp {
    Stamp::new(millis * 1_000_000, 1_795_380_222_000_000_000 + millis * 1_000_000)
}

/// Returns the same moment as `at(millis)`, but on a host whose wall clock is an hour ahead and whose
/// monotonic clock has a different zero.
fn on_other_host(millis: i64) -> Stamp {
    Stamp::new((millis + 77_000) * 1_000_000, 1_795_383_822_000_000_000 + millis * 1_000_000)
}

fn fleet(groups: usize) -> World {
    let group = |number: usize| {
        let domain = format!("d{number}");
        let names: Vec<String> = (1..=9).map(|peer| format!("{domain}s{peer}")).collect();
        let servers = names.iter().map(|name| server(name, &format!("c{number}"), &domain, 14)).collect();
        let (peers, leader) = (names.iter().cloned().collect(), Some(names[0].clone()));
        Group { servers, peers, leader, ..Group::default() }
    };
    World { groups: (0..groups).map(group).collect(), ..World::default() }
}

/// Plays one epoch in which all live servers respond immediately, and returns its events.
fn epoch(pipeline: &mut Pipeline, world: &World, number: u64, now: Stamp) -> Vec<Event> {
    let plan = pipeline.plan(number, now, Duration::from_secs(5));
    let ask_statsz = plan.ask_statsz;
    let mut epoch = Epoch::open(Plan { ..plan }, now);
    for reply in &world.jsz() {
        epoch.receive(now, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
    }
    for reply in world.statsz().iter().filter(|_| ask_statsz) {
        epoch.receive(now, EpochInput::Statsz { epoch: number, payload: reply.as_bytes() });
    }
    let step = pipeline.step(&epoch.close(now, Ended::AllHeard));
    step.events.into_iter().map(|outgoing| outgoing.event).collect()
}

fn sent(history: SavedHistory) -> String {
    let state = ReplicatedState { history: Some(history), ..ReplicatedState::default() };
    serde_json::to_string(&state).expect("JSON")
}

fn received(text: &str) -> Option<SavedHistory> {
    serde_json::from_str::<ReplicatedState>(text).expect("a state").history
}

/// Returns the pipeline and start time of a watcher that takes over `gap` milliseconds after its
/// predecessor's last message. The predecessor had polled for a minute.
fn successor(world: &World, gap: i64) -> (Pipeline, i64) {
    let mut first = pipeline(INTERVAL);
    for number in 0..60 {
        epoch(&mut first, world, number, at(number as i64 * 1_000));
    }
    let history = received(&sent(first.saved_history(at(59_000)))).expect("a history");
    let mut second = pipeline(INTERVAL);
    let moment = on_other_host(59_000);
    second.inherit(
        history,
        HistoryTimes { received: moment, confirmed: moment, now: on_other_host(59_000 + gap) },
    );
    (second, 59_000 + gap)
}

#[test]
fn new_active_watcher_expects_same_servers() {
    let world = fleet(3);
    let mut first = pipeline(INTERVAL);
    for number in 0..3 {
        epoch(&mut first, &world, number, at(number as i64 * 1_000));
    }
    let history = first.saved_history(at(2_000));
    let (second, _) = successor(&world, 1_000);
    assert!(second.saved_history(on_other_host(60_000)).tells_the_same(&history));
    let expected = |pipeline: &Pipeline, now| pipeline.plan(9, now, INTERVAL).expected;
    assert_eq!(expected(&second, on_other_host(60_000)), expected(&first, at(3_000)));
    assert_eq!(expected(&second, on_other_host(60_000)).len(), 27);
}

/// The new watcher must detect the crash as fast as one that was polling all along: in two epochs plus two
/// seconds.
#[test]
fn crash_during_takeover_fires_promptly() {
    for gap in [500, 5_000, 60_000] {
        let mut world = fleet(2);
        let (mut second, begins) = successor(&world, gap);
        let dead = world.groups[1].server("d1s4").expect("a server");
        (dead.reply_mode, dead.isolated) = (ReplyMode::Silent, true);
        let mut fired = None;
        for step in 0..10 {
            let now = on_other_host(begins + step * 1_000);
            world.groups[1].edit_row("d1s1", "d1s4", |listing| listing.active_ms = 400 + step * 1_000);
            let events = epoch(&mut second, &world, 100 + step as u64, now);
            if events.iter().any(|event| event.state == State::Firing) && fired.is_none() {
                fired = Some(step);
            }
        }
        assert!(fired.is_some_and(|step| (2..=3).contains(&step)), "{gap}: after {fired:?} s");
    }
}

/// The time in which no watcher polled must not count as silence of the servers.
#[test]
fn takeover_pause_raises_no_alert() {
    for gap in [500, 60_000, 86_400_000] {
        let world = fleet(2);
        let (mut second, begins) = successor(&world, gap);
        for step in 0..10 {
            let now = on_other_host(begins + step * 1_000);
            let events = epoch(&mut second, &world, 100 + step as u64, now);
            assert!(events.is_empty(), "{gap}: {events:?}");
        }
    }
}

/// The server history counts as changed, and so needs replicating, when a peer goes silent, but not when the
/// silence only grows longer.
#[test]
fn saved_history_records_silent_peer() {
    let mut world = fleet(1);
    let mut first = pipeline(INTERVAL);
    epoch(&mut first, &world, 1, at(0));
    epoch(&mut first, &world, 2, at(1_000));
    let healthy = first.saved_history(at(1_000));
    epoch(&mut first, &world, 3, at(2_000));
    assert!(first.saved_history(at(2_000)).tells_the_same(&healthy));
    world.groups[0].server("d0s4").expect("a server").reply_mode = ReplyMode::Silent;
    epoch(&mut first, &world, 4, at(3_000));
    let silent = first.saved_history(at(3_000));
    assert!(!silent.tells_the_same(&healthy));
    epoch(&mut first, &world, 5, at(4_000));
    assert!(first.saved_history(at(4_000)).tells_the_same(&silent), "it only grows older");
    let text = sent(first.saved_history(at(4_000)));
    assert!(text.contains(r#""silent_ms":[1000,2]"#), "{text}");
}

/// An invalid server history is dropped, but the replicated state that contains it is still accepted.
#[test]
fn invalid_server_history_is_ignored() {
    let mut first = pipeline(INTERVAL);
    epoch(&mut first, &fleet(1), 1, at(0));
    let good = sent(first.saved_history(at(0)));
    assert!(received(&good).is_some());
    for (from, to) in [
        (r#""v":1"#, r#""v":2"#),
        (r#""size":[9,5]"#, r#""size":[9,10]"#),
        (r#""size":[9,5]"#, r#""size":[18446744073709551615,1]"#),
        (r#""peers":["#, r#""peers":[{},"#),
        (r#""peers":["#, r#""peers":[{"id":"far too long for a peer id"},"#),
        (r#""groups":["#, r#""groups":[7,"#),
    ] {
        let bad = good.replacen(from, to, 1);
        assert_ne!(bad, good, "{from}");
        assert!(received(&bad).is_none(), "{to}");
    }
    // An absurdly long silence in the server history is treated as a time long ago, and must not overflow.
    let aged =
        good.replacen(r#""peers":[{"#, r#""peers":[{"silent_ms":[18446744073709551615,4294967295],"#, 1);
    let mut second = pipeline(INTERVAL);
    let history = received(&aged).expect("a history");
    second.inherit(history, HistoryTimes { received: at(0), confirmed: at(0), now: at(0) });
    epoch(&mut second, &fleet(1), 1, at(1_000));
}

/// On nats-server 2.10, a meta group with one peer has a quorum of two. A server history with those numbers
/// must still pass validation.
#[test]
fn server_history_with_single_peer_group_is_valid() {
    let mut world = fleet(2);
    let (servers, peers) = (vec![server("old", "c9", "old", 10)], ["old".to_owned()].into());
    world.groups.push(Group { servers, peers, leader: Some("old".to_owned()), ..Group::default() });
    let mut first = pipeline(INTERVAL);
    epoch(&mut first, &world, 1, at(0));
    let text = sent(first.saved_history(at(0)));
    assert!(text.contains(r#""size":[1,2]"#), "{text}");
    assert!(received(&text).is_some());
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn history_of_10000_servers_fits_size_limit() {
    let world = fleet(1_112);
    let mut first = pipeline(INTERVAL);
    epoch(&mut first, &world, 1, at(0));
    let bytes = sent(first.saved_history(at(0))).len();
    assert!(bytes <= 1_500_000, "{bytes} bytes");
}
