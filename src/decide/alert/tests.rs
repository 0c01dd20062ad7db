use super::limits::TRANSITIONS_MAX;
use super::*;
use crate::decide::check::Problem;

/// Returns a restored META_001 alert about the peer `s3`.
fn alert(incident: &str, sequence: u64, state: &str) -> Alert {
    let saved: SavedAlert = serde_json::from_value(serde_json::json!({
        "check": "META_001", "group": "default", "peer": "3ahZoO2Q", "name": "s3", "incident": incident,
        "seq": sequence, "state": state, "since_ns": 1, "told_ns": 2, "fired": true,
    }))
    .expect("an alert");
    saved.restore(Stamp::new(10, 20)).expect("a sound alert")
}

#[track_caller]
fn check_merge(own: Option<Alert>, other: Alert, expected: (&str, u64, State, &[&str])) {
    let mut table = AlertTable::default();
    table.replace(own.into_iter().collect());
    table.merge(vec![other]);
    let merged: Vec<&Alert> = table.alerts.values().collect();
    let [alert] = merged[..] else { panic!("{merged:?}") };
    let ids: Vec<&str> = alert.merged.iter().map(String::as_str).collect();
    assert_eq!((alert.incident.as_str(), alert.sequence, alert.state, ids.as_slice()), expected);
}

#[test]
fn merge_adopts_other_watchers_incident() {
    let other = alert("B", 2, "firing");
    check_merge(None, other.clone(), ("B", 2, State::Firing, &[]));
    check_merge(Some(alert("A", 4, "resolved")), other, ("B", 2, State::Firing, &[]));
}

#[test]
fn merging_incidents_of_two_watchers_keeps_both_ids() {
    let (own, other) = (alert("A", 1, "firing"), alert("B", 2, "firing"));
    check_merge(Some(own.clone()), other.clone(), ("A", 1, State::Firing, &["B"]));
    let named_already = Alert { merged: vec!["B".into(), "C".into()], ..own };
    check_merge(Some(named_already), other, ("A", 1, State::Firing, &["B", "C"]));
}

#[test]
fn merged_alert_keeps_highest_severity() {
    for other in ["A", "B"] {
        let suspected = Alert { fired: false, worst: Severity::Warning, ..alert("A", 2, "suspected") };
        assert_eq!(suspected.severity(), Severity::Warning);
        let mut table = AlertTable::default();
        table.replace(vec![suspected]);
        table.merge(vec![alert(other, 2, "firing")]);
        let merged: Vec<_> = table.active().map(|alert| (alert.state, alert.severity())).collect();
        assert_eq!(merged, [(State::Suspected, Severity::Critical)], "{other}");
    }
}

#[test]
fn merged_alert_never_reuses_event_sequence() {
    let (own, ahead) = (alert("A", 1, "firing"), alert("A", 3, "resolved"));
    // The other watcher has resolved the alert, but it stays open here until a poll shows that the fault is
    // over.
    check_merge(Some(own), ahead, ("A", 3, State::Firing, &[]));
    // This watcher has resolved the alert, but it is firing on the other watcher, so the merged alert is
    // open.
    check_merge(Some(alert("A", 2, "resolved")), alert("A", 4, "firing"), ("A", 4, State::Firing, &[]));
    check_merge(Some(alert("A", 3, "resolved")), alert("A", 3, "firing"), ("A", 3, State::Firing, &[]));
    // The other watcher's subscribers missed events 5 and 6 (the resolution), so the alert stays open.
    check_merge(Some(alert("A", 6, "resolved")), alert("A", 4, "firing"), ("A", 6, State::Firing, &[]));
}

#[test]
fn resolution_by_other_watcher_keeps_own_incident_open() {
    check_merge(Some(alert("A", 1, "firing")), alert("B", 2, "resolved"), ("A", 1, State::Firing, &[]));
}

/// A resolution that another watcher published is repeated with the same sequence number, unless the fault
/// was seen again since.
#[test]
fn resolution_repeated_by_second_watcher_keeps_seq() {
    use Verdict::{Clear, Fault, Unknown};
    for (open, first, listed, end) in [(2, Unknown, 3, 4), (2, Fault, 3, 6), (4, Unknown, 4, 5)] {
        let sides = [alert("A", open, "firing"), alert("A", 4, "resolved")];
        for own in 0..2 {
            let mut table = AlertTable::default();
            table.replace(vec![sides[own].clone()]);
            table.merge(vec![sides[1 - own].clone()]);
            assert_eq!(table.active().map(Alert::open_sequence).collect::<Vec<_>>(), [listed]);
            let epoch = |verdict| {
                step(&mut table, &[finding("default", "s3", verdict)], Stamp::new(10, 20), &BTreeSet::new())
            };
            let last = [first, Clear, Clear].map(epoch).concat().pop().expect("an end").alert;
            assert_eq!((last.state, last.sequence), (State::Resolved, end), "{open} {first:?}");
        }
    }
}

fn finding(group: &str, peer: &str, verdict: Verdict) -> Finding {
    Finding {
        check: "META_001",
        group: Name::new(group),
        peer: Some(PeerId::of_server(peer)),
        verdict,
        severity: Severity::Critical,
        measure: None,
        problem: Problem { grounds: Some(Grounds::Reported), ..Problem::default() }.into(),
    }
}

/// Applies the findings as one complete epoch.
fn step(
    table: &mut AlertTable,
    findings: &[Finding],
    now: Stamp,
    superseded: &BTreeSet<Name>,
) -> Vec<Transition> {
    let shown = EpochCoverage { whole: true, superseded };
    let about = |_: &Identity| SubjectInfo { name: Name::new("s"), domain: Name::default(), size: None };
    table.apply(findings, now, &AlertRules::default(), shown, about)
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn flood_of_fake_groups_does_not_delay_real_alert() {
    let (mut table, mut now) = (AlertTable::default(), Stamp::new(0, 0));
    let mut open = BTreeSet::new();
    let mut step = |table: &mut AlertTable, findings: &[Finding]| {
        now = now.plus(Duration::from_secs(1));
        let reported = step(table, findings, now, &BTreeSet::new());
        assert!(reported.len() <= TRANSITIONS_MAX && table.alerts.len() <= ALERTS_MAX);
        // A subscriber that follows the events must end up with exactly the table's open incidents.
        for transition in &reported {
            let incident = transition.alert.incident.clone();
            let is_expected = if transition.alert.state == State::Resolved {
                open.remove(&incident)
            } else {
                open.insert(incident) || transition.alert.sequence > 1
            };
            assert!(is_expected, "{transition:?}");
        }
        let active: BTreeSet<_> = table.active().map(|alert| alert.incident.clone()).collect();
        assert_eq!(open, active);
        reported.into_iter().map(|transition| transition.alert.identity).collect::<Vec<_>>()
    };
    let real = [finding("default", "s1", Verdict::Clear), finding("default", "s2", Verdict::Clear)];
    step(&mut table, &real);
    // Invent a few groups with many peers and many groups with one peer. Their names sort both before and
    // after that of the real group.
    let mut invented: Vec<Finding> = (0..9_000)
        .map(|number| finding(&format!("a{}", number % 3), &format!("p{number}"), Verdict::Fault))
        .chain((0..3_000).map(|number| finding(&format!("z{number}"), "p", Verdict::Fault)))
        .collect();
    invented.sort_by(|one, other| one.group.cmp(&other.group));
    let calm: Vec<Finding> = invented.iter().cloned().chain(real.clone()).collect();
    for _ in 0..60 {
        step(&mut table, &calm);
    }
    assert_eq!((table.alerts.len(), table.overflow() > 0), (ALERTS_MAX, true));
    let mut broken = calm.clone();
    broken.last_mut().expect("the real one").verdict = Verdict::Fault;
    let reported = step(&mut table, &broken);
    let real =
        Identity { check: "META_001", group: Name::new("default"), peer: Some(PeerId::of_server("s2")) };
    assert!(reported.contains(&real), "the real alert fires in the same epoch");
    // The real alert also resolves on time while the invented alerts keep the table full.
    let ended = (0..3).any(|_| step(&mut table, &calm).contains(&real));
    assert!(ended && !table.active().any(|alert| alert.identity == real));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn critical_alert_evicts_warning_at_alert_limit() {
    let warning = |number: usize| Finding {
        severity: Severity::Warning,
        ..finding("default", &format!("p{number}"), Verdict::Fault)
    };
    let mut findings: Vec<Finding> = (0..ALERTS_MAX).map(warning).collect();
    let (mut table, now) = (AlertTable::default(), Stamp::new(0, 0));
    for some in findings.chunks(FINDING_TRANSITIONS_MAX) {
        step(&mut table, some, now, &BTreeSet::new());
    }
    findings.push(finding("default", "s1", Verdict::Fault));
    let transitions = step(&mut table, &findings, now, &BTreeSet::new());
    let transitions: Vec<_> =
        transitions.iter().map(|transitions| (transitions.reason, transitions.alert.severity())).collect();
    assert_eq!(transitions, [(Reason::Reported, Severity::Critical), (Reason::Displaced, Severity::Warning)]);
    assert_eq!(step(&mut table, &findings, now, &BTreeSet::new()), [], "the warning does not push back");
}
