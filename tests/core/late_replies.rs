//! Tests servers whose `JSZ` replies arrive after their epoch has closed, which a scenario cannot express.

use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::message::State;
use crate::observe::epoch::Late;
use crate::observe::wire::decode_jsz;
use crate::simulation::player::{BEGIN_NS, Script, describe_event, gather};
use crate::support::pipeline;

/// The fastest polling, at which a late reply is the most epochs behind.
const EPOCHS_PER_SECOND: u64 = 4;

/// Returns the firing events of 80 seconds in which the replies of the server at `index` are always `delay`
/// seconds late. `fault` is applied after 20 seconds.
fn pages(index: usize, delay: u64, fault: &str) -> Vec<String> {
    pages_if_late_from(2, index, delay, fault)
}

fn pages_if_late_from(first_epoch: u64, index: usize, delay: u64, fault: &str) -> Vec<String> {
    let (mut script, mut watcher) = (Script::default(), pipeline(Duration::from_secs(1)));
    assert!(script.header("group s1 s2 s3 leader s1 version 2.14"));
    script.apply("connected to s2").and(script.apply("s1 heard by s2 s3")).unwrap();
    let server = decode_jsz(script.world.jsz()[index].as_bytes()).unwrap().server;
    let mut events = Vec::new();
    for number in 1..80 * EPOCHS_PER_SECOND {
        if number == first_epoch {
            script.apply(&format!("{} loses its JSZ", server.name)).unwrap();
        } else if number == 20 * EPOCHS_PER_SECOND {
            script.apply(fault).unwrap();
        }
        script.world.epoch = number;
        let now = Stamp::new(0, BEGIN_NS).plus(Duration::from_millis(number * 1_000 / EPOCHS_PER_SECOND));
        let (mut gathered, _) = gather(&script, &watcher, number, now);
        let requested = number.checked_sub(delay * EPOCHS_PER_SECOND);
        gathered.late.extend(requested.map(|epoch| Late { server: server.clone(), epoch, heard: now }));
        events.extend(watcher.step(&gathered).events.into_iter().map(|outgoing| outgoing.event));
    }
    events.iter().filter(|event| event.state == State::Firing).map(describe_event).collect()
}

#[test]
fn server_that_always_replies_late_is_not_stuck() {
    for (index, delay) in [(0, 3), (0, 20), (2, 3), (2, 20)] {
        assert_eq!(pages(index, delay, ""), [""; 0], "server {index}, {delay} s late");
    }
}

#[test]
fn server_that_is_over_a_minute_late_is_stuck() {
    assert_eq!(pages(2, 70, ""), ["META_001 s3 firing observed (monitoring_stuck)"]);
}

/// Each late reply shortens the leader's silence, so that never reaches 10 seconds.
#[test]
fn late_leader_does_not_hide_crash() {
    assert_eq!(pages(0, 5, "s3 crashed"), ["META_001 s3 firing observed (crashed)"]);
}

#[test]
fn start_beside_late_leader_pages_only_for_crash() {
    for delay in [3, 20] {
        assert_eq!(pages_if_late_from(1, 0, delay, ""), [""; 0], "{delay} s late");
        assert_eq!(pages_if_late_from(1, 0, delay, "s3 crashed"), ["META_001 s3 firing observed (crashed)"]);
    }
}
