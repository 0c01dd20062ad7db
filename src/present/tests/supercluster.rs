//! Tests when a stream is reported as "down from here", because it may still work in another cluster.

use serde_json::{Value, json};

use super::*;

/// Returns the text of `check`, the status and the first notification after a fault. `s4` and `s5` are
/// outside the leader's cluster, and `s4` has the only replica of a stream.
fn outputs(in_west: &[u8], fault: impl Fn(&mut FakeCluster)) -> (String, SystemStatus, Value) {
    let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
    let settings =
        Settings { rules: Default::default(), life: Default::default(), monitor, prefix: "m".into() };
    let (mut cluster, mut pipeline) = (FakeCluster::new(5, &[("CLICKS", &[4])]), Pipeline::new(settings));
    cluster.in_west.extend(in_west);
    for _ in 0..60 {
        let gathered = cluster.epoch(|number, now, timeout| pipeline.plan(number, now, timeout));
        let (result, now) = (pipeline.step(&gathered), cluster.now);
        let mut events = result.events.iter().map(|event| json!(event.event));
        if let Some(event) = events.find(|it| it["state"] == "firing" && it["peer"]["name"] == "s4") {
            let assets = &AssetOverview::of(&result);
            let assessment = Assessment::new(&result, pipeline.alert_table()).with_assets(assets);
            let check = nagios::render(Report { check: &CheckReport::full(&assessment, 1), assets });
            return (check, status(&pipeline, &assessment, &ChosenGroups::default()), event);
        }
        if let Some(refresh) = pipeline.keeper().due(&result.view, now) {
            let snapshot = cluster.snapshot(refresh.begin(now), &refresh.targets);
            pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), now);
        }
        fault(&mut cluster);
    }
    panic!("no alert about s4");
}

#[track_caller]
fn assert_local((check, status, event): &(String, SystemStatus, Value)) {
    assert!(
        check.contains("\n  impact  from here, 1 stream unavailable\n  down    from here: APP/CLICKS"),
        "{check}"
    );
    for summary in [&status.summary, event["summary"].as_str().unwrap()] {
        assert!(summary.contains(" Down from here: CLICKS."), "{summary}");
    }
    assert!(event["impact"].is_object() && event["local_impact"] == event["impact"], "{event}");
}

#[test]
fn stream_in_unreachable_cluster_is_reported_down_only_locally() {
    let outputs = outputs(&[4, 5], |cluster| (cluster.mute, cluster.unheard) = ([4, 5].into(), Some(4)));
    assert_local(&outputs);
}

#[test]
fn stream_on_running_remote_peer_is_reported_down_only_locally() {
    assert_local(&outputs(&[4, 5], |cluster| cluster.unheard = Some(4)));
}

#[test]
fn stream_is_down_everywhere_if_its_peer_is_dead() {
    for (check, status, event) in [
        outputs(&[4, 5], |cluster| cluster.dead = [4, 5].into()),
        outputs(&[3, 4, 5], |cluster| cluster.dead = [4, 5].into()),
    ] {
        assert!(check.contains("\n  down    APP/CLICKS"), "{check}");
        assert!(status.summary.contains(" Down: CLICKS."), "{}", status.summary);
        assert!(event["local_impact"].is_null(), "{event}");
    }
}

#[test]
fn stream_on_running_peer_in_leaders_cluster_may_be_down_everywhere() {
    for in_west in [&[3, 5][..], &[]] {
        let (check, status, event) = outputs(in_west, |cluster| cluster.unheard = Some(4));
        let lines = "\n  impact  possibly 1 stream unavailable\n  down    possibly APP/CLICKS";
        assert!(check.contains(lines), "{check}");
        assert!(status.summary.contains(" May be down: CLICKS."), "{}", status.summary);
        assert!(event["local_impact"].is_null(), "{event}");
    }
}
