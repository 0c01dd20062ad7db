//! A restart can delete every stream once most servers have disabled JetStream, so the advice must say so first.

use super::watcher_explanations::{Observer, System};
use crate::message::{Advice, AdviceKind};
use crate::present::report::CheckReport;

const TOPIC: &str = "metawatch explain meta-log";

fn advice(observer: &Observer) -> Vec<Vec<Advice>> {
    let report = CheckReport::brief(&observer.assessment(), 2);
    let advice: Vec<_> = report.bad().map(|finding| finding.advice.clone()).collect();
    assert!(!advice.is_empty(), "{}", report.summary);
    advice
}

#[track_caller]
fn assert_warns_first(observer: &Observer) {
    for steps in advice(observer) {
        let warnings = steps.iter().enumerate().filter(|(_, step)| step.command.as_deref() == Some(TOPIC));
        assert!(warnings.map(|(place, _)| place).eq([0]), "{steps:#?}");
        assert!(!steps.iter().any(|step| step.is(AdviceKind::Rescue)), "{steps:#?}");
    }
}

#[test]
fn advice_for_disabled_jetstream_begins_with_the_warning() {
    for version in ["2.10", "2.12", "2.15"] {
        for fault in ["s3 disabled; s1 says s3 lost 20s", "s2 disabled; s3 disabled; nobody leads"] {
            let mut system = System::on(version, &[(20, fault)]);
            assert_warns_first(&system.watcher);
            assert_warns_first(&system.command(false));
        }
    }
}

#[test]
fn warns_when_all_servers_have_disabled_jetstream() {
    let mut system = System::on("2.12", &[(40, "s1 disabled; s2 disabled; s3 disabled")]);
    assert_warns_first(&system.watcher);
    let notes = CheckReport::brief(&system.command(false).assessment(), 2).notes;
    assert!(notes[0].starts_with("if these servers had streams") && notes[0].contains(TOPIC), "{notes:?}");
}

#[test]
fn crashes_beside_a_server_without_jetstream_get_no_warning() {
    let lines = [(20, "x is removed; x disabled"), (20, "s2 crashed; s3 crashed; nobody leads")];
    let system = System::with_header("group s1 s2 s3 x leader s1 version 2.12", &lines);
    let steps = advice(&system.watcher).concat();
    assert!(steps.iter().all(|step| step.command.as_deref() != Some(TOPIC)), "{steps:#?}");
}

#[test]
fn doctor_names_servers_that_delete_their_meta_log() {
    let system = System::on("2.15", &[]);
    let mut servers = system.watcher.assessment().step.view.servers.clone();
    let affected = ["2.10.25", "2.11.17", "2.12.8", "2.14.0"];
    for version in affected.into_iter().chain(["2.12.9", "2.14.1", "2.15.4"]) {
        servers[1].version = version.into();
        let note = crate::doctor::judge::meta_log_loss(&servers);
        // Earlier versions with the fix have the health check that hangs, or delete streams that are declared again.
        let target = "upgrade to nats-server 2.14.5 or later (on 2.12, to 2.12.15 or later)";
        let names_s2 = note.map(|it| it.text.contains(" on s2. ") && format!("{it:?}").contains(target));
        assert_eq!(names_s2, affected.contains(&version).then_some(true), "{version}");
    }
}

#[test]
fn doctor_names_servers_that_delete_redeclared_streams() {
    let system = System::on("2.15", &[]);
    let mut servers = system.watcher.assessment().step.view.servers.clone();
    let affected = ["2.12.14", "2.14.4"];
    for version in affected.into_iter().chain(["2.12.12", "2.12.15", "2.14.3", "2.14.5", "2.15.4"]) {
        servers[1].version = version.into();
        let note = crate::doctor::judge::redeclared_stream_loss(&servers);
        let names_s2 =
            note.map(|it| it.text.contains(" on s2. ") && format!("{it:?}").contains("2.14.5 or later"));
        assert_eq!(names_s2, affected.contains(&version).then_some(true), "{version}");
    }
}
