use proptest::prelude::*;

use super::*;
use crate::base::name::{Name, PeerId};
use crate::message::State::{self, Firing, Resolved, Suspected};
use crate::message::{CauseKind, Event};
use crate::observe::view::{Removed, RemovedPeer};

const FIRING: &str = include_str!("../../../tests/data/events/v1/meta_001-firing-observed.json");

fn at(seconds: u64) -> Stamp {
    Stamp::new(0, 1_795_380_222_000_000_000).plus(Duration::from_secs(seconds))
}

/// Returns an event sent at second `seq`, for an incident that began at second 0.
fn event(incident: &str, seq: u64, state: State) -> Outgoing {
    let mut event: Event = serde_json::from_str(FIRING).unwrap();
    (event.incident, event.seq, event.state) = (incident.to_owned(), seq, state);
    (event.since, event.timestamp) = (at(0).to_string(), at(seq).to_string());
    event.severity = if state == Suspected { Severity::Warning } else { Severity::Critical };
    event.cause = event.cause.filter(|_| state == Firing);
    Outgoing { subject: String::new(), headers: Vec::new(), event }
}

fn log_of(events: impl IntoIterator<Item = Outgoing>) -> IncidentLog {
    let mut log = IncidentLog::default();
    for event in events {
        assert!(log.record(&event) && !log.record(&event));
    }
    log.prune(at(10));
    serde_json::from_str(&serde_json::to_string(&log).unwrap()).unwrap()
}

proptest! {
    #[test]
    fn history_merge_is_order_independent(order in Just(vec![1_u8, 2, 2, 3, 4, 5, 5]).prop_shuffle()) {
        let mut log = IncidentLog::default();
        for seq in order {
            let state = [Suspected, Firing, Resolved, Suspected, Resolved][usize::from(seq) - 1];
            let mut one = event("a", seq.into(), state);
            if seq > 3 {
                (one.event.flaps, one.event.since) = (1, at(4).to_string());
            }
            log.merge(log_of([one]));
        }
        let record = &log.incidents["a"];
        prop_assert_eq!((record.worst.cause.as_deref(), record.duration_ms), (Some("crashed"), Some(5_000)));
        prop_assert!(record.events.keys().eq(&[2, 5]));
        let ends = record.periods.iter().map(|period| period.ended.clone());
        prop_assert!(ends.eq([3, 5].map(|second| Some(at(second).to_string()))));
        let own = record.described_periods().map(|(_, worst)| (worst.severity, worst.cause.as_deref()));
        prop_assert!(own.take(1).eq([(Severity::Critical, Some("crashed"))]));
    }
}

#[test]
fn clean_shutdowns_do_not_hide_crash() {
    let causes = [CauseKind::Stopping, CauseKind::Crashed, CauseKind::Stopping];
    let periods = (0..).zip(causes).flat_map(|(flap, cause)| {
        let seq = 2 * u64::from(flap) + 1;
        [event("a", seq, Firing), event("a", seq + 1, Resolved)].map(|mut one| {
            (one.event.flaps, one.event.since) = (flap, at(seq).to_string());
            one.event.cause.iter_mut().for_each(|reported| reported.kind = cause);
            one.event.severity = if flap == 0 { Severity::Warning } else { Severity::Critical };
            one
        })
    });
    let record = &log_of(periods).incidents["a"];
    assert_eq!(record.worst.cause.as_deref(), Some("crashed"));
    let reported = record
        .described_periods()
        .map(|(period, worst)| (period.duration_ms(), worst.severity, worst.cause.as_deref()));
    let wanted =
        [(Severity::Warning, "stopping"), (Severity::Critical, "crashed"), (Severity::Critical, "stopping")];
    assert!(reported.eq(wanted.map(|(severity, cause)| (Some(1_000), severity, Some(cause)))), "{record:#?}");
}

#[test]
fn merged_incidents_listed_once() {
    let naming = |own: &str, other: &str| {
        let mut one = event(own, 1, Firing);
        one.event.merged = vec![other.to_owned()];
        one
    };
    assert!(log_of([event("a", 1, Firing), naming("b", "a")]).incidents.keys().eq(["b"]));
    assert_eq!(log_of([naming("a", "b"), naming("b", "a")]).incidents.len(), 1);
}

#[test]
fn incident_whose_alert_was_lost_has_no_end_time() {
    let mut log = log_of([event("a", 1, Firing), event("b", 1, Firing)]);
    assert!(log.mark_untracked(&["b"].into()) && !log.mark_untracked(&["b"].into()));
    let lost = &log.incidents["a"];
    assert!(!lost.is_open() && lost.ended.is_none() && log.incidents["b"].is_open());
}

#[test]
fn pruning_drops_warnings_and_old_incidents() {
    let warnings = (0..RECORDS_MAX).map(|number| event(&format!("w{number}"), 3, Suspected));
    let mut log = log_of([event("a", 1, Firing), event("a", 2, Resolved)].into_iter().chain(warnings));
    let request = |since: &str, events, limit| {
        log.reply_to(
            &HistoryQuery { since: Some(since.to_owned()), events, situations: false },
            limit,
            None,
            at(10),
        )
        .unwrap()
    };
    assert_eq!(request("9s", false, 1 << 20).incidents.len(), RECORDS_MAX);
    assert_eq!(request("7s", false, 1 << 20).incidents.len(), RECORDS_MAX - 1);
    assert_eq!(request("9s", true, 1 << 20).incidents.len(), WITH_EVENTS_MAX + 1);
    let small = request("1h", false, 1_024);
    assert_eq!((small.incidents[0].incident.as_str(), small.left_out), ("a", RECORDS_MAX - 1));
    assert!(serde_json::to_vec(&small).unwrap().len() <= 1_024);
    log.prune(at(10).plus(KEPT_FOR));
    assert!(!log.incidents.contains_key("a") && log.incidents.len() == RECORDS_MAX - 1);
}

#[test]
fn incident_records_peak_of_unavailable_streams() {
    let log = log_of([(1, Firing, 3), (2, Firing, 58), (3, Firing, 7), (4, Resolved, 99)].map(
        |(seq, state, count)| {
            let counts = serde_json::json!({"unavailable": count, "no_margin": 0});
            let impact =
                serde_json::json!({"streams": counts, "consumers": counts, "complete": true, "age_ms": 0});
            let mut one = event("a", seq, state);
            one.event.impact = serde_json::from_value(impact).unwrap();
            one
        },
    ));
    assert_eq!(log.incidents["a"].impact.as_ref().unwrap().streams.unavailable, 58);
}

/// Returns an event from a crash loop with three outages in one alert. The cause is `restarted` whenever the
/// server is back, and the server last responded one second before each event.
fn crash_loop(seq: u64) -> Outgoing {
    let mut one = event("a", seq, if seq == 90 { Resolved } else { Firing });
    one.event.peer.as_mut().unwrap().last_heard = Some(at(seq - 1).to_string());
    if [9, 25, 26, 47].contains(&seq) {
        one.event.cause.as_mut().unwrap().kind = CauseKind::Restarted;
    }
    one
}

proptest! {
    #[test]
    fn merge_keeps_each_outage_of_crash_loop(cut in 0_usize..10, is_swapped: bool) {
        let seqs = [1, 2, 9, 21, 22, 25, 26, 41, 47, 90];
        let mut copies = [&seqs[..cut], &seqs[..]].map(|seqs| log_of(seqs.iter().copied().map(crash_loop)));
        if is_swapped {
            copies.reverse();
        }
        let [mut log, other] = copies;
        log.merge(other);
        let record = &log.incidents["a"];
        let reported: Vec<_> = record
            .described_periods()
            .map(|(period, worst)| (period.since.clone(), period.duration_ms(), worst.cause.as_deref()))
            .collect();
        let outages = [(0, 9_000), (20, 5_000), (40, 7_000)];
        prop_assert_eq!(reported, outages.map(|(since, lasted)| (at(since).to_string(), Some(lasted), Some("crashed"))));
        prop_assert_eq!((record.outages(), record.worst.cause.as_deref()), (3, Some("crashed")));
    }
}

#[test]
fn quorum_loss_keeps_summary_with_fewest_peers() {
    use CauseKind::{ElectionUnderWay, NoLeaderElected, TooFewMembers};
    let moments = [
        (TooFewMembers, 2),
        (TooFewMembers, 1),
        (TooFewMembers, 2),
        (ElectionUnderWay, 5),
        (NoLeaderElected, 5),
    ];
    let log = log_of((1..).zip(moments).map(|(seq, (cause, answering))| {
        let mut one = event("a", seq, Firing);
        (one.event.check, one.event.peer) = ("META_006".to_owned(), None);
        (one.event.group.answering, one.event.summary) =
            (Some(answering), format!("{answering} of 5 answer"));
        one.event.cause.as_mut().unwrap().kind = cause;
        one
    }));
    let worst = &log.incidents["a"].worst;
    assert_eq!((worst.cause.as_deref(), worst.summary.as_str()), (Some("too_few_members"), "1 of 5 answer"));
}

/// Returns the events of an outage: one for each `(second, cause)`, and a resolution at second `end`.
fn outage(causes: &[(u64, CauseKind)], end: u64) -> Vec<Outgoing> {
    let firing = causes.iter().map(|(second, cause)| {
        let mut one = event("a", *second, Firing);
        (one.event.cause.as_mut().unwrap().kind, one.event.summary) = (*cause, cause.to_string());
        one
    });
    firing.chain([event("a", end, Resolved)]).collect()
}

#[test]
fn outage_keeps_longest_lasting_cause() {
    use CauseKind::*;
    for (causes, end, kept) in [
        (&[(4, FrozenOrPartitioned), (299, PartlyCutOff)][..], 300, FrozenOrPartitioned),
        (
            &[(4, FrozenOrPartitioned), (290, FrozenOrPartitioned), (298, PartlyCutOff)],
            300,
            FrozenOrPartitioned,
        ),
        // An operator kills the frozen server and restarts it.
        (&[(4, FrozenOrPartitioned), (280, Crashed), (298, MonitoringStuck)], 300, FrozenOrPartitioned),
        (
            &[(4, Crashed), (290, JetstreamDisabled), (293, Unlisted), (295, HiddenFromUs), (298, Unlisted)],
            300,
            Crashed,
        ),
        (&[(4, CrashedOrUnreachable), (6, FrozenOrPartitioned)], 300, FrozenOrPartitioned),
        (&[(4, Stopping), (295, Crashed)], 300, Crashed),
        // A cause that disproves the earlier one replaces it, however late in the outage it is reported.
        (&[(4, Crashed), (299, PartlyCutOff)], 300, PartlyCutOff),
        (&[(4, Crashed), (200, PartlyCutOff), (295, Crashed)], 300, PartlyCutOff),
        (&[(4, Crashed), (290, Replaced)], 300, Replaced),
    ] {
        let events = outage(causes, end);
        let (last, open) = events.split_last().unwrap();
        let stale = log_of(open.iter().cloned());
        let reported = |log: &IncidentLog| log.incidents["a"].worst.summary.clone();
        assert_eq!(
            reported(&stale),
            open.last().unwrap().event.summary,
            "while it is open, the last cause holds"
        );
        let query = HistoryQuery { events: true, ..HistoryQuery::default() };
        let shown = serde_json::json!(stale.reply_to(&query, 1 << 20, None, at(end)).unwrap());
        assert!(shown["incidents"][0]["causes"].is_null());
        assert_eq!(shown["incidents"][0]["events"].as_object().unwrap().len(), 1);

        let (mut whole, mut late) = (log_of(events.iter().cloned()), log_of([last.clone()]));
        whole.merge(stale.clone());
        late.merge(stale);
        for log in [whole, late] {
            let record = &log.incidents["a"];
            assert_eq!(
                (reported(&log), &record.worst.cause),
                (kept.to_string(), &Some(kept.to_string())),
                "{causes:?}"
            );
            assert!(record.events.keys().eq(&[record.worst.described_by, end]), "{record:#?}");
        }
    }
}

#[test]
fn each_outage_keeps_own_cause() {
    use CauseKind::{Crashed, FrozenOrPartitioned, PartlyCutOff};
    let mut again = outage(&[(310, Crashed), (399, FrozenOrPartitioned)], 400);
    again.iter_mut().for_each(|one| (one.event.flaps, one.event.since) = (1, at(309).to_string()));
    let first = outage(&[(4, FrozenOrPartitioned), (299, PartlyCutOff)], 300);
    let mut log = log_of(first.iter().cloned().chain(again));
    log.merge(log_of(first[..2].iter().cloned()));
    let causes = log.incidents["a"].described_periods().map(|(_, worst)| worst.cause.as_deref().unwrap());
    assert_eq!(causes.collect::<Vec<_>>(), ["frozen_or_partitioned", "crashed"]);
}

#[test]
fn plan_names_only_the_removals_of_its_incident() {
    let removed =
        [("retired", -3_600_i64), ("before", -40), ("during", 1), ("after", 60)].map(|(name, second)| {
            let at = Stamp::new(0, at(0).wall_ns() + second * 1_000_000_000);
            let (id, name) = (PeerId::of_server(name), Some(Name::new(name)));
            RemovedPeer { id, name, run: Name::default(), at, size_before: 3, state: Removed::Down }
        });
    let own = |log: IncidentLog| situation::own_removals(&log.incidents["a"], &removed);
    assert_eq!(own(log_of([event("a", 1, Firing)])), ["before", "during", "after"]);
    assert_eq!(own(log_of([event("a", 1, Firing), event("a", 2, Resolved)])), ["before", "during"]);
}

#[test]
fn plan_for_a_lost_quorum_comes_before_those_of_its_peers() {
    let mut quorum = event("b", 2, Firing);
    (quorum.event.check, quorum.event.peer, quorum.event.since) =
        ("META_006".into(), None, at(2).to_string());
    let mut later = event("c", 3, Firing);
    later.event.since = at(3).to_string();
    let log = log_of([event("a", 1, Firing), quorum, later]);
    assert_eq!(log.situations(None, at(10))[0].check, "META_006");
}
