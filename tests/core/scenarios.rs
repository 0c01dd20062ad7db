//! Runs the scenario scripts, which list what the servers report in each epoch and which events must follow.
//!
//! `tests/data/scenarios/README.md` explains the language.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::pipeline::{Pipeline, Step};
use crate::simulation::model::ReplyMode;
pub(crate) use crate::simulation::player::{BEGIN_NS, Played, Script, describe_event, played};
use crate::simulation::player::{play, settings};
use crate::support::{files, golden, pipeline_with};

/// Returns all scenarios, each played once for all tests.
pub(crate) fn all() -> &'static [(PathBuf, Played)] {
    static ALL: LazyLock<Vec<(PathBuf, Played)>> = LazyLock::new(|| {
        let play = |file: PathBuf| {
            let played = played(&file, &std::fs::read_to_string(&file).expect("a script"));
            (file, played)
        };
        files("scenarios", ".scenario").into_iter().map(play).collect()
    });
    &ALL
}

#[test]
fn scenarios_produce_expected_events() {
    let mut diagnoses = 0;
    for (file, Played { written, events, diagnosis_events, .. }) in all() {
        golden(file, written);
        crate::core::contract::check_events(events);
        diagnosis_events.iter().for_each(crate::core::contract::check_event);
        diagnoses += diagnosis_events.len();
        crate::core::contract::check_stored_samples(events.iter().chain(diagnosis_events));
    }
    assert!(diagnoses > 0, "nobody was ever asked");
}

#[test]
fn server_advisories_are_noted_without_alerting() {
    let mut script = Script::default();
    assert!(script.header("group s1 s2 s3 leader s1 version 2.15"));
    for clause in
        ["s2 tells OUT_OF_STORAGE FILL", "s3 tells REMOVED", "s1 tells META_RESCUE", "rescue quorum 1"]
    {
        script.apply(clause).expect("a clause");
    }
    let stranger = crate::simulation::model::server("s9", "c1", "", 15);
    script.announced.push((stranger, "REMOVED".to_owned(), false));
    let (rules, life) = settings(&script);
    let (step, _) = play(&script, &mut pipeline_with(rules, life), 1, Stamp::new(0, BEGIN_NS));
    assert_eq!(
        step.view.notes().collect::<Vec<_>>(),
        [
            "s1 reports that an operator lowered the quorum of its meta group (rescue)",
            "s2 reports that its storage is full, so it could not store stream FILL",
            "s3 reports that it was removed from the meta group",
            "an operator lowered the quorum of meta group default to 1 of 3 (rescue)",
        ]
    );
    assert!(step.events.is_empty(), "none of it is a verdict");
}

#[test]
fn simulated_silent_server_sends_no_reply() {
    let mut script = Script::default();
    assert!(script.header("group s1 s2 s3 leader s1 version 2.14"));
    script.apply("s3 silent").expect("a clause");
    assert_eq!(script.world.groups[0].servers[2].reply_mode, ReplyMode::Silent);
    assert_eq!(script.world.jsz().len(), 2);
}

/// Plays one second of an idle system, in which s2 and s3 send each other a message every 10 s, 5 s apart.
/// Returns the poll's result, and whether the poll requested STATSZ.
fn play_idle(script: &mut Script, pipeline: &mut Pipeline, second: u64) -> (Step, bool) {
    script.apply(&format!("s2 received {} from s3", second / 10)).expect("a clause");
    script.apply(&format!("s3 received {} from s2", (second + 5) / 10)).expect("a clause");
    let now = Stamp::new(0, BEGIN_NS).plus(Duration::from_secs(second));
    let asks = pipeline.plan(second, now, Duration::from_secs(5)).ask_statsz;
    (play(script, pipeline, second, now).0, asks)
}

/// After a rolling restart that adds a JetStream domain, the meta group is shown with that domain, and the
/// watcher stops requesting the routes (STATSZ) in most polls.
#[test]
fn new_jetstream_domain_is_detected_on_idle_cluster() {
    let mut script = Script::default();
    assert!(script.header("group s1 s2 s3 leader s1 version 2.15"));
    let (rules, life) = settings(&script);
    let mut pipeline = pipeline_with(rules, life);
    let mut asked = 0;
    for second in 1..=120 {
        let clauses: &[&str] = match second {
            10 => &["s1 domain hub", "s1 restarted"],
            12 => &["s2 domain hub", "s2 restarted"],
            14 => &["s3 silent"],
            19 => &["s3 well", "s3 domain hub"],
            _ => &[],
        };
        clauses.iter().for_each(|clause| script.apply(clause).expect("a clause"));
        let (step, asks) = play_idle(&mut script, &mut pipeline, second);
        asked += u32::from(asks && second > 60);
        if second >= 35 {
            let domains: Vec<&str> = step.view.groups.iter().map(|group| group.domain.as_str()).collect();
            assert_eq!(domains, ["hub"], "after {second} s");
        }
    }
    assert!(asked <= 12, "{asked} of 60 epochs asked for the routes");
}
