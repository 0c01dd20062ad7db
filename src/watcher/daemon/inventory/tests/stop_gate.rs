//! Tests for META_110, which warns when `ok-to-stop` keeps blocking restarts.

use super::*;
use crate::decide::stop_gate::{StopRequest, fixture};
use crate::observe::gate_reports::GateReport;

fn orders() -> FakeCluster {
    FakeCluster::new(3, &[("ORDERS", &[1, 2, 3])])
}

/// Returns the report of `ok-to-stop --any` when s3's replica has reached `sequence` in a stream of 1,000
/// messages.
fn report(sequence: u64) -> GateReport {
    report_on(&StopRequest { any: true, ..StopRequest::default() }, sequence)
}

fn report_on(stop: &StopRequest, sequence: u64) -> GateReport {
    let mut cluster = orders();
    cluster.store(3, "ORDERS", [1, sequence, sequence]);
    fixture::gather(&mut cluster, stop, fixture::answer).reports(stop).remove(0)
}

/// Sends the watcher an `ok-to-stop` report every 30 s for `minutes`, and returns the events.
pub(super) fn probe(watcher: &mut Watcher, sequence: u64, minutes: usize) -> Vec<Value> {
    let report = report(sequence);
    let mut once = |_| {
        watcher.gate_reports.record(report.clone(), watcher.cluster.now);
        watcher.run(30)
    };
    (0..minutes * 2).flat_map(&mut once).collect()
}

#[test]
fn warns_after_ten_minutes_of_blocked_stops() {
    let mut watcher = Watcher::new(orders());
    assert!(probe(&mut watcher, 240, 10).is_empty());
    let events = probe(&mut watcher, 240, 1);
    let [event] = &events[..] else { panic!("{events:#?}") };
    assert_eq!((&event["check"], &event["severity"]), (&json!("META_110"), &json!("warning")));
    assert_eq!(event["summary"], "c: restarts are blocked by APP/ORDERS.");
    assert_eq!(event["cause"]["because"][1], "APP/ORDERS: s3 is at sequence 240 of 1000");
    assert!(event["advice"].to_string().contains("explain write-error"), "{event}");
    assert_eq!(probe(&mut watcher, 1_000, 1)[0]["reason"], "recovered");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn no_warning_unless_stops_are_blocked_continuously() {
    let mut watcher = Watcher::new(orders());
    let mut events = probe(&mut watcher, 240, 6);
    watcher.gate_reports.record(report(1_000), watcher.cluster.now);
    events.extend(probe(&mut watcher, 240, 6));
    events.extend(watcher.run(120));
    events.extend(probe(&mut watcher, 240, 5));
    assert_eq!(events, [] as [Value; 0]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn blocked_stops_warn_even_if_ignore_flag_allows_one() {
    let mut watcher = Watcher::new(orders());
    let lenient =
        report_on(&StopRequest { any: true, ignore: vec!["APP".to_owned()], ..StopRequest::default() }, 240);
    assert!(lenient.open);
    let mut events = Vec::new();
    for _ in 0..13 {
        events.extend(probe(&mut watcher, 240, 1));
        watcher.gate_reports.record(lenient.clone(), watcher.cluster.now);
        events.extend(watcher.run(5));
    }
    assert!(events.len() == 1 && events[0]["state"] == "firing", "{events:#?}");
}

/// If `ok-to-stop` is no longer run, the warning resolves without claiming a recovery. It also respects
/// `--no-asset-names`.
#[test]
#[ignore = "slow: tests/run runs it"]
fn warning_expires_when_ok_to_stop_is_no_longer_run() {
    let mut watcher = Watcher::new(orders());
    watcher.pipeline.keeper().options.names = false;
    let firing = probe(&mut watcher, 240, 11);
    assert!(firing.len() == 1 && !firing[0].to_string().contains("ORDERS"), "{firing:#?}");
    let ended = watcher.run(730);
    assert!(ended.len() == 1 && ended[0]["state"] == "resolved", "{ended:#?}");
    assert_ne!(ended[0]["reason"], "recovered");
}
