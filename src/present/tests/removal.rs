//! A removed server deletes its R1 streams if it reaches the others with its old store, so a removal must never
//! look like a recovery.

use super::watcher_explanations::System;
use crate::message::{Advice, Event, Reason, State};
use crate::present::assessment::Status;
use crate::present::report::open_alerts;

const WARNING: &str = "s3 was removed from the meta group. Don't start or reconnect it with its old store";
const CRASHED: (u32, &str) = (15, "s3 crashed; s1 says s3 lost 20s");
const REMOVED: (u32, &str) = (5, "s3 is removed");

fn system(lines: &[(u32, &str)]) -> System {
    System::with_header("group s1 s2 s3 s4 leader s1 version 2.15", lines)
}

fn last<'a>(system: &'a System, check: &str) -> &'a Event {
    let events = &system.watcher.events;
    events.iter().rfind(|event| event.check == check).unwrap_or_else(|| panic!("{events:#?}"))
}

fn leads_to_rejoin(step: &Advice) -> bool {
    step.command.as_deref() == Some("metawatch explain rejoin")
}

#[test]
fn resolution_by_removal_warns_against_starting_the_server() {
    let removed = system(&[CRASHED, REMOVED]);
    let event = last(&removed, "META_001");
    assert_eq!(event.reason, Reason::Removed);
    assert!(event.summary.contains(WARNING), "{}", event.summary);
    std::assert_matches!(&event.advice[..], [step] if leads_to_rejoin(step), "{:#?}", event.advice);

    let recovered = system(&[CRASHED, (5, "s3 well")]);
    let event = last(&recovered, "META_001");
    assert!(event.reason == Reason::Recovered && event.advice.is_empty() && !event.summary.contains("Don't"));
}

#[test]
fn removal_without_another_alert_is_reported_for_ten_minutes() {
    let mut system = system(&[(5, "s3 is removed; s3 disabled")]);
    assert!(last(&system, "META_007").summary.contains(WARNING));
    assert!(system.watcher.title().contains(WARNING), "{}", system.watcher.title());
    let mut command = system.command(false);
    command.hear(open_alerts::all(&system.watcher.assessment()).collect());
    let report = command.check();
    assert!(
        report.summary.starts_with(WARNING) && leads_to_rejoin(&report.findings[0].advice[0]),
        "{report:#?}"
    );

    system.play(&[(600, "s3 crashed")]);
    let expired = last(&system, "META_007");
    assert_eq!(expired.state, State::Resolved);
    assert!(expired.summary.contains("s3 is still removed. Don't start"), "{}", expired.summary);
    assert_eq!(system.watcher.check().status, Status::Ok);
}

#[test]
fn only_the_removed_server_rejoining_clears_the_warning() {
    let mut system = system(&[CRASHED, REMOVED]);
    system.play(&[(5, "s3 renamed t3; t3 well; t3 joins")]);
    assert!(system.watcher.title().contains(WARNING), "{}", system.watcher.title());

    let rejoined = self::system(&[CRASHED, REMOVED, (5, "all well")]);
    let event = last(&rejoined, "META_007");
    assert!(event.state == State::Resolved && !event.summary.contains("Don't"), "{}", event.summary);
}

#[test]
fn removal_survives_takeover_and_restart() {
    for is_takeover in [true, false] {
        let mut system = system(&[CRASHED, REMOVED]);
        system.replace_watcher(is_takeover);
        system.play(&[(10, "s3 crashed")]);
        assert!(system.watcher.events.is_empty(), "{:#?}", system.watcher.events);
        assert!(system.watcher.title().contains(WARNING), "{}", system.watcher.title());
    }
}

#[test]
fn unlisted_server_gets_only_the_steps_for_its_removal() {
    let system = system(&[(30, "s3 is removed")]);
    let advice = &last(&system, "META_001").advice;
    std::assert_matches!(&advice[..], [first, wait] if leads_to_rejoin(first) && wait.action.contains("rejoins 5 minutes")
    );
}

#[test]
fn removal_warning_fits_beside_long_names() {
    let name = "production-europe-west-jetstream-nats-03";
    let header = format!("group s1 s2 {name} leader s1 version 2.15 cluster production");
    let lines = [format!("{name} crashed; s1 says {name} lost 20s"), format!("{name} is removed")];
    let system = System::with_header(&header, &[(15, &lines[0]), (5, &lines[1])]);
    for check in ["META_001", "META_007"] {
        let summary = &last(&system, check).summary;
        assert!(summary.contains(&format!("{name} was removed. Don't start or reconnect it")), "{summary}");
    }
}

/// Starting the removed server looks like the quickest way back to a quorum.
#[test]
fn lost_quorum_names_an_earlier_removal() {
    let outage = (20, "s2 crashed; s4 crashed; nobody leads");
    let warns = |system: System| {
        let advice = &last(&system, "META_006").advice;
        advice.iter().any(|step| leads_to_rejoin(step) && step.action.starts_with("s3 was removed"))
    };
    assert!(warns(system(&[CRASHED, REMOVED, (700, "s3 crashed"), outage])));
    assert!(!warns(system(&[outage])));
}

#[test]
fn minority_side_checks_for_a_removal_before_repairing_the_network() {
    let repairs = |lines: &[(u32, &str)]| {
        let report = System::on("2.15", lines).watcher.check();
        let steps = report.findings[0].advice.iter().map(|step| step.action.clone());
        steps.filter(|step| step.to_lowercase().contains("repair")).collect::<Vec<_>>()
    };
    let steps = repairs(&[(30, "s1 silent; s2 silent; nobody leads")]);
    let condition = "only if `metawatch view` there still lists s3";
    std::assert_matches!(&steps[..], [step] if step.contains(condition), "{steps:#?}");
    // Servers that have crashed one by one cannot have removed anybody.
    let steps = repairs(&[(15, "s2 crashed; s1 says s2 lost 20s"), (30, "s1 crashed; nobody leads")]);
    assert!(steps.iter().all(|step| !step.contains(condition)), "{steps:#?}");
}

#[test]
fn heartbeat_lists_removed_server_until_it_rejoins() {
    let mut system = system(&[CRASHED, REMOVED, (700, "s3 crashed")]);
    let listed =
        |system: &System| serde_json::json!(system.watcher.assessment().step.heartbeat)["removed"].take();
    assert_eq!(listed(&system), serde_json::json!(["s3"]));
    system.replace_watcher(false);
    system.play(&[(5, "s3 crashed")]);
    assert_eq!(listed(&system), serde_json::json!(["s3"]));
    system.play(&[(5, "all well")]);
    assert!(listed(&system).is_null());
}

#[test]
fn outage_of_all_servers_is_the_headline() {
    let mut system = system(&[CRASHED, REMOVED]);
    assert!(system.watcher.title().contains(WARNING) && !system.watcher.title().contains("no server"));
    system.play(&[(5, "s1 crashed; s2 crashed; s4 crashed")]);
    let title = system.watcher.title();
    assert!(title.starts_with("no server is responding; still open: s3 was removed"), "{title}");
}

#[test]
fn unreachable_site_names_an_earlier_removal() {
    let warns = |lines: &[(u32, &str)]| {
        let mut system = System::with_headers(
            &["group s1 s2 s3 s4 leader s1 version 2.15 domain edge", "group h1 h2 h3 leader h1 domain hub"],
            lines,
        );
        system.play(&[(60, "s1 silent; s2 silent; s4 silent; s3 silent")]);
        let advice = &last(&system, "META_101").advice;
        advice.iter().any(|step| leads_to_rejoin(step) && step.action.starts_with("s3 was removed"))
    };
    assert!(warns(&[CRASHED, REMOVED]));
    assert!(!warns(&[]));
}

/// The new name stays in the group as an offline peer, and its store is in use under the old name.
#[test]
fn advice_after_undone_rename_leaves_the_server_running() {
    let mut system = system(&[CRASHED]);
    let start = &last(&system, "META_001").advice[0].action;
    assert!(start.starts_with("start s3 again, unless it now runs under another name"), "{start}");
    system.play(&[REMOVED]);
    let warning = &last(&system, "META_007").advice[0].action;
    assert!(
        warning.contains("does not apply to a server that is now a peer under another name"),
        "{warning}"
    );
}
