use std::time::Duration;

use State::{Firing, Resolved, Suspected};

use super::*;

const FIRING: &str = include_str!("../../../tests/data/events/v1/meta_001-firing-reported.json");

fn outgoing(incident: &str, seq: u64, state: State) -> Outgoing {
    let mut event: crate::message::Event = serde_json::from_str(FIRING).unwrap();
    event.incident = incident.to_owned();
    event.seq = seq;
    event.id = format!("{incident}.{seq}");
    event.state = state;
    Outgoing { subject: String::new(), headers: Vec::new(), event }
}

fn at(millis: u64) -> Stamp {
    Stamp::new(0, 0).plus(Duration::from_millis(millis))
}

/// Returns an outbox in which these events are ready to be published.
fn filled(limit: usize, events: &[(&str, u64, State)]) -> Outbox {
    let mut outbox = Outbox::new(limit);
    for (incident, seq, state) in events {
        outbox.enqueue(outgoing(incident, *seq, *state), None);
    }
    outbox.release(u64::MAX);
    outbox
}

fn enqueue(outbox: &mut Outbox, incident: &str, seq: u64, state: State) {
    outbox.enqueue(outgoing(incident, seq, state), None);
    outbox.release(u64::MAX);
}

fn left(outbox: &Outbox) -> Vec<&str> {
    outbox.iter().map(|event| event.event.id.as_str()).collect()
}

fn ids(batch: &[Dispatched]) -> Vec<&str> {
    batch.iter().map(|event| event.outgoing.event.id.as_str()).collect()
}

fn accept_all(outbox: &mut Outbox, batch: &[Dispatched], generation: u64, millis: u64) {
    for event in batch {
        outbox.accepted(event.place, generation, at(millis));
    }
}

/// Checks that all indices agree with the stages of the events.
fn check(outbox: &Outbox) {
    let places = |wanted: &dyn Fn(&Entry) -> bool| -> BTreeSet<u64> {
        outbox.entries.iter().filter(|(_, entry)| wanted(entry)).map(|(place, _)| *place).collect()
    };
    assert_eq!(outbox.stages.held, places(&|entry| entry.stage == Stage::Held));
    assert_eq!(outbox.stages.queued, places(&|entry| entry.stage == Stage::Queued));
    assert_eq!(outbox.stages.in_flight, places(&|entry| matches!(entry.stage, Stage::InFlight { .. })));
    assert_eq!(outbox.stages.repeats, places(&|entry| matches!(entry.stage, Stage::Repeat { .. })));
    let firsts: BTreeSet<u64> =
        outbox.incidents.values().filter_map(|places| places.first().copied()).collect();
    assert_eq!(outbox.ready, &outbox.stages.queued & &firsts);
    let of_incidents: usize = outbox.incidents.values().map(BTreeSet::len).sum();
    assert_eq!((of_incidents, outbox.by_id.len()), (outbox.entries.len(), outbox.entries.len()));
    let timed = places(&|entry| matches!(entry.stage, Stage::Parked { .. } | Stage::Repeat { .. }));
    assert_eq!(outbox.stages.timers.iter().map(|(_, place)| *place).collect::<BTreeSet<_>>(), timed);
}

#[test]
fn events_are_not_published_until_released() {
    let mut outbox = Outbox::new(9);
    for (incident, seq) in [("a", 1), ("b", 1), ("a", 2)] {
        outbox.enqueue(outgoing(incident, seq, Firing), None);
    }
    assert!(outbox.has_held() && outbox.dispatch(9, 1, false).is_empty());
    outbox.release(u64::MAX);
    assert_eq!(ids(&outbox.dispatch(2, 1, false)), ["a.1", "b.1"]);
    assert_eq!(ids(&outbox.dispatch(9, 1, false)), ["a.2"]);
    assert_eq!((outbox.waiting(), outbox.in_flight()), (3, 3), "it has not arrived");
    check(&outbox);
}

#[test]
fn events_are_not_published_until_saved() {
    let mut outbox = Outbox::new(9);
    for (incident, seq) in [("a", 1), ("b", 2)] {
        outbox.enqueue(outgoing(incident, seq, Firing), None);
    }
    let saved = outbox.next_place();
    outbox.enqueue(outgoing("a", 2, Resolved), None);
    // Event b.1 comes from another watcher and isn't saved yet. It must be published before b.2, so b.2 has
    // to wait too.
    outbox.merge(vec![outgoing("b", 1, Suspected)]);
    outbox.release(saved);
    assert_eq!(ids(&outbox.dispatch(9, 1, false)), ["a.1"]);
    assert!(outbox.has_held());
    outbox.release(outbox.next_place());
    assert_eq!(ids(&outbox.dispatch(9, 1, false)), ["a.2", "b.1", "b.2"]);
    check(&outbox);
}

#[test]
fn duplicate_event_is_enqueued_once() {
    let mut outbox = filled(9, &[("a", 1, Firing)]);
    enqueue(&mut outbox, "a", 1, Firing);
    assert_eq!(left(&outbox), ["a.1"]);
}

/// The reply to a request confirms the delivery of only those events that were sent before that request, on
/// the same connection.
#[test]
fn server_reply_confirms_only_earlier_events() {
    let mut outbox = filled(9, &[("a", 1, Firing), ("b", 1, Firing), ("c", 1, Firing)]);
    let batch = outbox.dispatch(9, 1, false);
    accept_all(&mut outbox, &batch[..2], 1, 10);
    assert_eq!(outbox.confirm(1, at(9)), 0, "the request was sent before");
    assert_eq!(outbox.confirm(2, at(20)), 0, "on another connection");
    assert_eq!(outbox.confirm(1, at(10)), 2);
    assert_eq!(left(&outbox), ["c.1"], "the client has not taken it");
    check(&outbox);
}

#[test]
fn reconnect_resends_unconfirmed_events() {
    let mut outbox = filled(9, &[("a", 1, Suspected), ("a", 2, Firing)]);
    let batch = outbox.dispatch(9, 1, false);
    accept_all(&mut outbox, &batch, 1, 0);
    outbox.reconnected(2);
    enqueue(&mut outbox, "a", 3, Resolved);
    assert_eq!(ids(&outbox.dispatch(9, 2, false)), ["a.1", "a.2", "a.3"]);
    // A late confirmation from the first connection must not confirm the events that were resent on the
    // second.
    outbox.accepted(batch[0].place, 1, at(1));
    assert_eq!(outbox.confirm(1, at(2)), 0);
    outbox.requeue_in_flight();
    assert_eq!(ids(&outbox.dispatch(1, 2, false)), ["a.1"], "the server refused the subject");
    check(&outbox);
}

#[test]
fn one_event_in_flight_per_incident() {
    let mut outbox = filled(9, &[("a", 1, Suspected), ("a", 2, Firing), ("b", 1, Firing)]);
    let batch = outbox.dispatch(9, 1, true);
    assert_eq!(ids(&batch), ["a.1", "b.1"]);
    assert!(outbox.dispatch(9, 1, true).is_empty());
    outbox.arrived(batch[0].place, 1);
    assert_eq!(ids(&outbox.dispatch(9, 1, true)), ["a.2"]);
    check(&outbox);
}

#[test]
fn inactive_watcher_keeps_events_without_publishing() {
    let mut outbox = filled(9, &[("a", 1, Firing), ("b", 1, Firing)]);
    let batch = outbox.dispatch(1, 1, false);
    outbox.hold();
    outbox.accepted(batch[0].place, 1, at(1));
    assert!(outbox.dispatch(9, 1, false).is_empty());
    assert_eq!(left(&outbox), ["a.1", "b.1"]);
    assert_eq!(outbox.confirm(1, at(2)), 1, "what was sent before has arrived");
    assert!(outbox.dispatch(9, 1, false).is_empty());
    assert_eq!(left(&outbox), ["b.1"]);
    outbox.replace(vec![outgoing("c", 1, Firing)]);
    assert_eq!((left(&outbox), outbox.dropped()), (vec!["c.1"], 0), "the active one delivers them");
    check(&outbox);
}

#[test]
fn events_from_other_watcher_merge_in_seq_order() {
    let mut outbox = filled(9, &[("a", 2, Firing), ("b", 1, Firing)]);
    outbox.merge(vec![outgoing("a", 1, Suspected), outgoing("c", 1, Firing), outgoing("b", 1, Firing)]);
    outbox.release(u64::MAX);
    assert_eq!(left(&outbox), ["b.1", "a.1", "a.2", "c.1"]);
    check(&outbox);
}

#[test]
fn newer_event_replaces_rejected_event() {
    let mut outbox = filled(9, &[("a", 1, Suspected), ("b", 1, Firing), ("b", 2, Resolved)]);
    let batch = outbox.dispatch_to_stream(9, 9, 1);
    assert_eq!(ids(&batch), ["a.1", "b.1"]);
    outbox.park(batch[0].place, at(500), true);
    outbox.arrived(batch[1].place, 1);
    assert_eq!(ids(&outbox.dispatch_to_stream(9, 9, 1)), ["b.2"], "others go on");
    assert_eq!(outbox.next_due(at(0)), Some(at(500)));
    enqueue(&mut outbox, "a", 2, Firing);
    let again = outbox.dispatch_to_stream(9, 9, 1);
    assert_eq!((ids(&again), outbox.dropped()), (vec!["a.2"], 1));
    assert_eq!(outbox.take_losses(), [("a.1".to_owned(), Loss::Superseded)]);
    // A rejected event is also dropped if the newer event was added before the rejection arrived.
    enqueue(&mut outbox, "a", 3, Resolved);
    outbox.park(again[0].place, at(900), true);
    assert_eq!(ids(&outbox.dispatch_to_stream(9, 9, 1)), ["a.3"]);
    check(&outbox);
}

#[test]
fn retry_blocks_only_events_of_same_incident() {
    let mut outbox = filled(9, &[("a", 1, Suspected), ("a", 2, Firing), ("b", 1, Firing), ("c", 1, Firing)]);
    for event in outbox.dispatch_to_stream(2, 9, 1) {
        outbox.park(event.place, at(500), false);
    }
    outbox.wake(at(499));
    assert_eq!(ids(&outbox.dispatch_to_stream(9, 9, 1)), ["c.1"], "a.2 waits for a.1");
    outbox.wake(at(500));
    enqueue(&mut outbox, "d", 1, Firing);
    assert_eq!(ids(&outbox.dispatch_to_stream(9, 1, 1)), ["d.1", "a.1"]);
    assert_eq!((outbox.in_flight(), outbox.in_flight_again()), (3, 1));
    outbox.reconnected(2);
    assert_eq!(outbox.in_flight(), 0);
    check(&outbox);
}

#[test]
fn event_is_republished_once_unless_superseded() {
    let mut outbox = Outbox::new(9);
    for incident in ["a", "b"] {
        outbox.enqueue(outgoing(incident, 1, Firing), Some(at(3_000)));
    }
    outbox.release(u64::MAX);
    let batch = outbox.dispatch(9, 1, false);
    accept_all(&mut outbox, &batch, 1, 5);
    assert_eq!((outbox.confirm(1, at(5)), outbox.waiting()), (2, 0), "both have arrived");
    assert_eq!(left(&outbox), ["a.1", "b.1"], "and would be repeated by a successor");
    enqueue(&mut outbox, "b", 2, Resolved);
    assert_eq!((left(&outbox), outbox.dropped()), (vec!["a.1", "b.2"], 0));
    outbox.wake(at(3_000));
    let batch = outbox.dispatch(9, 1, false);
    assert_eq!(ids(&batch), ["a.1", "b.2"]);
    accept_all(&mut outbox, &batch, 1, 3_001);
    outbox.confirm(1, at(3_001));
    assert!(outbox.entries.is_empty(), "once");
    check(&outbox);
}

#[test]
fn unpublishable_event_reported_as_dropped() {
    let mut outbox = filled(9, &[("a", 1, Firing), ("a", 2, Resolved)]);
    let batch = outbox.dispatch(9, 1, true);
    outbox.give_up(batch[0].place, "too large".to_owned());
    assert_eq!(ids(&outbox.dispatch(9, 1, true)), ["a.2"]);
    let loss = Loss::Impossible("too large".to_owned());
    assert_eq!((outbox.dropped(), outbox.take_losses()), (1, vec![("a.1".to_owned(), loss)]));
    check(&outbox);
}

#[test]
fn overflow_drops_firing_events_last() {
    let mut outbox = filled(3, &[("a", 3, Resolved), ("b", 1, Suspected), ("b", 2, Firing)]);
    enqueue(&mut outbox, "c", 1, Firing);
    assert_eq!((left(&outbox), outbox.dropped()), (vec!["a.3", "b.2", "c.1"], 1), "overtaken ones go first");
    enqueue(&mut outbox, "d", 1, Firing);
    assert_eq!((left(&outbox), outbox.dropped()), (vec!["b.2", "c.1", "d.1"], 2), "then ends");
    enqueue(&mut outbox, "e", 5, Resolved);
    assert_eq!(left(&outbox), ["b.2", "c.1", "d.1"], "even one that comes");
    enqueue(&mut outbox, "f", 1, Firing);
    assert_eq!(left(&outbox), ["c.1", "d.1", "f.1"], "then the oldest");
    assert_eq!(outbox.take_losses().len(), 4);
    let fires_again =
        filled(3, &[("a", 2, Resolved), ("a", 3, Firing), ("b", 9, Resolved), ("c", 1, Firing)]);
    assert_eq!(left(&fires_again), ["a.3", "b.9", "c.1"]);
    check(&outbox);
}

#[test]
fn overflow_keeps_newest_event_per_incident() {
    const LIMIT: usize = 10_000;
    let event = outgoing("", 1, Firing);
    let mut outbox = Outbox::new(LIMIT);
    // The first pass of the loop fills the outbox with open incidents, which is the hardest case for
    // eviction. Each incident then gets two more events.
    for round in 1..=3 {
        for number in 0..LIMIT {
            let mut event = event.clone();
            event.event.incident = format!("incident-{number}");
            event.event.seq = round;
            event.event.id = format!("incident-{number}.{round}");
            outbox.enqueue(event, None);
        }
        outbox.release(u64::MAX);
    }
    assert_eq!((outbox.waiting(), outbox.dropped()), (LIMIT, 2 * LIMIT as u64));
    assert!(outbox.iter().all(|event| event.event.seq == 3), "the newest state of each is there");
    assert!(outbox.take_losses().len() <= LOSSES_MAX);
    // Drain the outbox one event at a time.
    while let Some(event) = outbox.dispatch_to_stream(1, 1, 1).pop() {
        outbox.arrived(event.place, 1);
    }
    assert!(outbox.entries.is_empty());
}

/// Applies operations in random order, and checks that every event is delivered, waiting or counted as
/// dropped.
#[test]
#[ignore = "slow: tests/run runs it"]
fn random_operations_account_for_all_events() {
    let mut random = 1_u64;
    let mut below = move |limit: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % limit
    };
    for _ in 0..300 {
        let mut outbox = Outbox::new(12);
        let (mut decided, mut delivered, mut now, mut generation) = (0_u64, 0_u64, 0, 1);
        let mut seqs = BTreeMap::<u64, u64>::new();
        for _ in 0..150 {
            now += below(300);
            match below(9) {
                0..=2 => {
                    let incident = below(6);
                    let seq = seqs.entry(incident).or_default();
                    *seq += 1;
                    let state = if below(3) == 0 { Resolved } else { Firing };
                    enqueue(&mut outbox, &format!("i{incident}"), *seq, state);
                    decided += 1;
                }
                3 => {
                    let batch = outbox.dispatch(below(5) as usize, generation, below(2) == 0);
                    for event in &batch {
                        match below(4) {
                            0 => outbox.not_accepted(event.place, generation),
                            _ => outbox.accepted(event.place, generation, at(now)),
                        }
                    }
                }
                4 => delivered += outbox.confirm(generation, at(now)) as u64,
                5 => {
                    for event in outbox.dispatch_to_stream(3, 2, generation) {
                        match below(4) {
                            0 => outbox.park(event.place, at(now + 500), true),
                            1 => outbox.park(event.place, at(now + 500), false),
                            2 => outbox.give_up(event.place, String::new()),
                            _ => {
                                outbox.arrived(event.place, generation);
                                delivered += 1;
                            }
                        }
                    }
                }
                6 => {
                    generation += 1;
                    outbox.reconnected(generation);
                }
                7 => outbox.wake(at(now)),
                _ => {
                    outbox.hold();
                    outbox.release(u64::MAX);
                }
            }
            check(&outbox);
            assert_eq!(decided, delivered + outbox.dropped() + outbox.waiting() as u64);
        }
    }
}

#[test]
fn warnings_do_not_evict_critical_events() {
    let mut outbox = filled(3, &[("a", 1, Firing), ("a", 2, Resolved)]);
    for incident in ["b", "c", "d"] {
        let mut warning = outgoing(incident, 1, Firing);
        warning.event.severity = Severity::Warning;
        outbox.enqueue(warning, None);
    }
    assert_eq!(left(&outbox), ["a.1", "a.2", "d.1"]);
}
