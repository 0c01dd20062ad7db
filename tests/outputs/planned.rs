//! Tests of `--planned-grace`, on scenario scripts and on recordings of real servers.

use std::path::Path;

use serde_json::Value;

use super::program::run;
use crate::core::scenarios::played;
use crate::support::{files, path};

const STOP: &str = "+1s s3 announces LAMEDUCK; s3 crashed; s1 says s3 offline; s1 says s3 lost 11s\n+1s×4\n";

/// Returns the firing events of META_001 with this severity.
fn firing(recording: &Path, grace: &str, severity: &str) -> Vec<Value> {
    let output = run(&["replay", "--format=json", "--planned-grace", grace, recording.to_str().unwrap()], "");
    assert_eq!(output.code, Some(0), "{output:?}");
    let events = serde_json::Deserializer::from_str(&output.out)
        .into_iter::<Value>()
        .map(|line| line.unwrap()["event"].take());
    let fits = |event: &Value| event["check"] == "META_001" && event["state"] == "firing";
    events.filter(fits).filter(|event| event["severity"] == severity).collect()
}

/// Plays a scenario with `--planned-grace 30s`, and returns the description of the first critical event about
/// s3.
fn page(servers: &str, script: &str) -> Option<String> {
    let script = format!("group {servers} leader s1 version 2.14\n+1s×3\n{script}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, played(file.path(), &script).recording).unwrap();
    let event =
        firing(file.path(), "30s", "critical").into_iter().find(|event| event["peer"]["name"] == "s3");
    event.map(|event| event["description"].as_str().unwrap().to_owned())
}

#[test]
fn planned_stop_pages_only_on_further_fault() {
    let next = "s2 announces SHUTDOWN; s2 crashed; s1 says s2 offline";
    let (late, failed) = (Some("not back within 30 s"), Some("it failed after its restart"));
    let mut wrong = Vec::new();
    for (then, words) in [
        ("+1s×25", None),
        ("+1s×26", late),
        ("+1s×26 connection lost", Some("s3 is offline")),
        (
            "+1s×26 s3 restarted; s3 disabled; s1 says s3 online",
            Some("s3 is offline (JetStream disabled), and its grace period of 30 s"),
        ),
        ("+1s×40 s3 restarted; s3 well", None),
        ("+1s×5 nobody leads\n+1s s1 leads; s1 says s3 offline", None),
        ("+1s×15 nobody leads", Some("and the quorum is lost")),
        ("+1s×5 s2 crashed", Some("and s2 is offline too")),
        (&format!("+1s {next}"), Some("and s2 is offline too")),
        (&format!("+1s s3 restarted\n+1s {next}\n+1s×5 s3 well"), None),
        ("+1s s3 restarted\n+1s×5 s3 crashed", failed),
        ("+1s s3 restarted\n+1s×5 s3 silent", failed),
        ("+1s s3 restarted\n+1s×26 s3 loses its JSZ", Some("30 s")),
        ("+1s s3 restarted\n+1s×26 connection lost", Some("s3 is offline")),
        (&format!("+1s s3 restarted\n+1s s3 silent; {next}\n+1s×5 s3 well"), None),
        ("+1s s3 restarted\n+1s s3 silent\n+1s×5 s3 well", None),
        ("+1s s3 restarted\n+1s×5 s3 loses its JSZ\n+1s×5 s3 well", None),
        ("+1s s3 restarted; s3 well\n+1s×5 s3 crashed", failed),
        ("+1s×3 s1 says s3 online", failed),
        ("+1s s1 says s3 online\n+1s×5 s3 restarted; s3 well", None),
        ("+1s×5 s3 restarted; s3 well\n+1s×5 s3 crashed", Some("s3 is offline (crashed). ")),
        (&format!("+1s×20 s3 restarted; s3 well\n{STOP}+1s×20"), None),
    ] {
        let page = page("s1 s2 s3 s4 s5", &format!("{STOP}{then}"));
        if page.as_ref().map(|page| words.is_some_and(|words| page.contains(words))) != words.map(|_| true) {
            wrong.push((then.to_owned(), page));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(page("s1 s3", STOP).unwrap().contains("and the quorum is lost"));
    assert!(
        page("s1 s2 s3 s4 s5", &format!("+1s×5 s2 crashed\n{STOP}"))
            .unwrap()
            .contains("and s2 is offline too")
    );
}

#[test]
fn removing_stopped_server_does_not_page() {
    assert_eq!(page("s1 s2 s3", &format!("{STOP}+1s×40 s3 is removed")), None);
    // Without s2, the removal cannot commit.
    assert!(
        page("s1 s2 s3", &format!("{STOP}+1s×10 s2 crashed; s1 stops hearing s2; s3 is removed")).is_some()
    );
}

#[test]
fn lame_duck_server_keeps_grace_period() {
    let enters = "+1s s3 version 2.14.10; s3 announces LAMEDUCK; s1 says s3 offline\n+1s×5\n";
    for (then, words) in [
        ("+1s×5 s3 crashed", None),
        ("+1s×5 s3 announces SHUTDOWN; s3 crashed\n+1s×30 s3 restarted; s3 well", None),
        ("+1s×25", Some("s3 is stopping (lame duck mode), not back within 30 s")),
        ("+1s×5 s2 crashed", Some("and s2 is offline too")),
        ("+1s s3 restarted\n+1s×5 s3 crashed", Some("it failed after its restart")),
    ] {
        let page = page("s1 s2 s3 s4 s5", &format!("{enters}{then}"));
        assert_eq!(
            page.as_ref().map(|page| words.is_some_and(|words| page.contains(words))),
            words.map(|_| true),
            "{then}: {page:?}"
        );
    }
    let killed = path("cases/lame-duck-killed.2.15.3.ndjson.gz");
    assert_eq!(firing(&killed, "5m", "critical"), [] as [Value; 0]);
    // Drop the recording up to the LAMEDUCK event, as if the watcher had started after it. The stop must
    // still count as planned.
    let recording = String::from_utf8(crate::core::recordings::read(&killed)).unwrap();
    let later: Vec<&str> = recording.lines().skip_while(|line| !line.contains("LAMEDUCK")).skip(1).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, later.join("\n") + "\n").unwrap();
    assert_eq!(firing(file.path(), "5m", "warning").len(), 2);
    assert_eq!(firing(file.path(), "5m", "critical"), [] as [Value; 0]);
}

/// A server's third stop in a row pages, unless it is part of an upgrade or a rolling restart.
#[test]
#[ignore = "slow: tests/run runs it"]
fn repeated_stops_page_except_in_rolling_restart() {
    let restart = |name: &str, then: &str| {
        let stop = STOP.replace("s3", name);
        format!("{stop}+1s×3 {name} restarted; {name} well; {then}\n")
    };
    let (plain, upgrade) = (restart("s3", ""), restart("s3", "s3 version 2.15"));
    let rollback = restart("s3", "s3 version 2.14");
    let leader = "+1s s1 announces LAMEDUCK; s1 restarted\n+1s\n";
    let other = format!("{plain}{}", restart("s2", ""));
    for (script, pages) in [
        (plain.repeat(2), false),
        (plain.repeat(3), true),
        (format!("{plain}+5s×100\n").repeat(3), true),
        (format!("{plain}+5s×125\n").repeat(3), false),
        (format!("{upgrade}{rollback}{upgrade}{rollback}"), false),
        (format!("{upgrade}{}", upgrade.repeat(3)), true),
        (format!("{other}{leader}").repeat(4), false),
        (other.repeat(3), true),
    ] {
        let page = page("s1 s2 s3", &script);
        assert_eq!(
            page.as_ref().map(|page| page.contains("has been stopped repeatedly")),
            pages.then_some(true),
            "{script}{page:?}"
        );
    }
    let probed = path("cases/probe-loop.2.12.ndjson.gz");
    assert_eq!([firing(&probed, "15s", "warning").len(), firing(&probed, "15s", "critical").len()], [2, 4]);
}

#[test]
fn responding_server_not_reported_stopped() {
    let script = "+1s×10 s3 restarted; s3 disabled; s1 says s3 online";
    let script = format!("group s1 s2 s3 leader s1 version 2.14\n+1s×3\n{STOP}{script}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, played(file.path(), &script).recording).unwrap();
    let last = firing(file.path(), "30s", "warning").pop().unwrap();
    let summary = last["description"].as_str().unwrap();
    assert!(
        summary.starts_with("s3 is offline (JetStream disabled). You will be paged after 30 s offline"),
        "{summary}"
    );
}

#[test]
fn recorded_rolling_restart_only_warns() {
    let roll = path("recordings/E22_rolling_restart-2.15.1.ndjson.gz");
    assert_eq!(firing(&roll, "0s", "critical").len(), 2);
    assert_eq!(firing(&roll, "5m", "warning").len(), 2);
    assert_eq!(firing(&roll, "5m", "critical"), [] as [Value; 0]);
}

#[test]
fn grace_does_not_affect_crashes_or_freezes() {
    let is_fault = |name: &str| ["R_crash", "R_freeze", "S_full"].iter().any(|kind| name.contains(kind));
    let recordings = files("recordings", ".ndjson.gz");
    let faults = recordings.iter().filter(|file| is_fault(&file.to_string_lossy()));
    for file in crate::support::one_in(6, faults) {
        let ids = |grace| {
            let events = firing(file, grace, "critical");
            events.iter().map(|event| format!("{} {}", event["seq"], event["summary"])).collect::<Vec<_>>()
        };
        let usual = ids("0s");
        assert!(!usual.is_empty(), "{}", file.display());
        assert_eq!(ids("5m"), usual, "{}", file.display());
    }
}
