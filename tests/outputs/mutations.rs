//! Randomly corrupts inputs that show an outage. Whatever is lost, duplicated, reordered or of the wrong
//! type, nothing may panic and the status must not become OK.
//!
//! `MUTATION=seed cargo test --test metawatch -- --ignored mutations` repeats a run with that seed.

mod damage;
mod health;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::Value;

use crate::core::check_report;
use crate::core::recordings::{Line, lines};
use crate::outputs::cases;
use crate::present::assessment::Status;
use crate::present::report::CheckReport;
use crate::support::{Random, files, pipeline};
use damage::{Damage, every_field};

/// How many randomly corrupted recordings `tests/run` plays.
const HISTORIES: u64 = 800;
/// Recordings with more epochs than this are not mutated, to save time.
const EPOCHS_MAX: usize = 40;
/// The maximum number of single-field mutations to try on each capture of server replies in
/// `tests/data/wire`.
const DAMAGES_MAX: usize = 150;
/// To save time, only one in this many captures from `tests/data/wire` is mutated.
const CAPTURES_STEP: usize = 9;

/// A recording or capture of an outage, which `check` reports as CRITICAL before it is corrupted.
struct Input {
    name: String,
    lines: Vec<Line>,
    interval: Duration,
    /// The IDs of all peers that appear anywhere in the input.
    all_peers: BTreeSet<String>,
}

impl Input {
    fn new(name: String, lines: Vec<Line>, interval: Duration) -> Self {
        let all_peers = health::all_peers(&lines);
        Self { name, lines, interval, all_peers }
    }

    fn critical(&self) -> bool {
        !self.lines.is_empty() && final_report(&self.lines, self.interval).status == Status::Critical
    }
}

/// Plays the epochs, and returns the `check` report for the last one.
fn final_report(lines: &[Line], interval: Duration) -> CheckReport {
    let mut pipeline = pipeline(interval);
    let steps = lines.iter().zip(1..).map(|(line, number)| line.play(&mut pipeline, number));
    let step = steps.last().expect("an epoch");
    check_report(&step, lines.len() as u64, pipeline.alert_table())
}

/// Wraps raw replies in a single epoch.
fn one_epoch(replies: Vec<Vec<u8>>) -> Vec<Line> {
    let opened_ns = crate::core::scenarios::BEGIN_NS;
    let elapsed = Duration::from_millis(5);
    vec![Line { replies, statsz: None, events: Vec::new(), late: Vec::new(), opened_ns, elapsed }]
}

fn of_cases() -> &'static [Input] {
    static INPUTS: OnceLock<Vec<Input>> = OnceLock::new();
    let input = |case: &cases::Case| {
        let first: Value = serde_json::from_str(case.input.lines().next()?).ok()?;
        let lines = if first["replies"].is_array() {
            lines(case.input.as_bytes())
        } else {
            one_epoch(case.input.lines().map(|line| line.as_bytes().to_vec()).collect())
        };
        let spacing = lines.windows(2).map(|pair| pair[1].opened_ns - pair[0].opened_ns).min().unwrap_or(0);
        let interval = Duration::from_nanos(u64::try_from(spacing).unwrap_or(0)).max(Duration::from_secs(1));
        (lines.len() <= EPOCHS_MAX).then(|| Input::new(case.name.clone(), lines, interval))
    };
    let all = cases::all();
    INPUTS.get_or_init(|| all.iter().filter_map(input).filter(Input::critical).collect())
}

fn of_captures() -> Vec<Input> {
    let input = |file: &std::path::PathBuf| {
        let capture: Value = serde_json::from_slice(&std::fs::read(file).expect("a capture")).expect("JSON");
        let replies = capture["replies"].as_array().expect("replies").iter();
        let lines = one_epoch(replies.map(|reply| reply.to_string().into_bytes()).collect());
        Input::new(file.display().to_string(), lines, Duration::from_secs(1))
    };
    let critical: Vec<Input> = files("wire", ".json").iter().map(input).filter(Input::critical).collect();
    critical.into_iter().step_by(CAPTURES_STEP).collect()
}

/// Plays a damaged input. If it panics, the message says what was damaged.
#[track_caller]
fn play_damaged(input: &Input, damaged: &[Line], done: &str) -> CheckReport {
    let played = catch_unwind(AssertUnwindSafe(|| final_report(damaged, input.interval)));
    played.unwrap_or_else(|_| panic!("{}: a panic after {done}", input.name))
}

/// Formats the first 20 failures.
fn first(wrong: &[String]) -> String {
    wrong.iter().take(20).map(String::as_str).collect::<Vec<_>>().join("\n")
}

/// One corrupt field in one reply can make a fault uncertain, but must never make the status OK.
#[test]
#[ignore = "slow: tests/run runs it"]
fn corrupt_field_never_turns_outage_ok() {
    let mut random = Random::new(17);
    let (cases, captures) = (of_cases(), of_captures());
    let single = cases.iter().filter(|input| input.lines.len() == 1);
    let (mut tried, mut wrong) = (0, Vec::new());
    for input in single.chain(&captures) {
        let mut damages = every_field(&input.lines[0]);
        if input.name.contains("/wire/") {
            random.shuffle(&mut damages);
            damages.truncate(DAMAGES_MAX);
        }
        for damage in damages {
            let mut damaged = input.lines.clone();
            damage.apply(&mut damaged);
            let report = play_damaged(input, &damaged, &damage.to_string());
            if report.status == Status::Ok {
                wrong.push(format!("{}: OK after {damage}: {}", input.name, report.summary));
            }
            tried += 1;
        }
    }
    assert!(tried > 2_000, "only {tried} damages were tried");
    assert!(wrong.is_empty(), "{} of {tried} damages:\n{}", wrong.len(), first(&wrong));
}

/// Applies several mutations anywhere in a recording. The status may only be OK if the last epoch proves it:
/// a leader's complete list contains every peer that was ever listed, and each of them responds.
#[test]
#[ignore = "slow: tests/run runs it"]
fn corrupt_recording_never_turns_outage_ok() {
    let inputs = of_cases();
    let seeds = match std::env::var("MUTATION").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..crate::support::tries(HISTORIES / 40, HISTORIES),
    };
    let mut wrong = Vec::new();
    for seed in seeds {
        let mut random = Random::new(seed);
        let input = &inputs[random.below(inputs.len())];
        let mut damaged = input.lines.clone();
        let mut done = Vec::new();
        for _ in 0..=random.below(6) {
            let damage = Damage::at_random(&damaged, &mut random);
            damage.apply(&mut damaged);
            done.push(damage.to_string());
        }
        let done = format!("seed {seed}: {}", done.join("; "));
        let report = play_damaged(input, &damaged, &done);
        let last = damaged.last().expect("an epoch");
        if report.status == Status::Ok && !health::proves_health(last, &input.all_peers) {
            wrong.push(format!("{}: OK after {done}: {}", input.name, report.summary));
        }
    }
    assert!(wrong.is_empty(), "{} histories:\n{}", wrong.len(), first(&wrong));
}

/// Returns the check, group, peer and verdict of each finding, sorted.
fn verdicts(report: &CheckReport) -> Vec<String> {
    let finding = |finding: &crate::present::report::FindingReport| {
        let peer = finding.peer.as_ref().map_or("_", |peer| &peer.id);
        format!("{} {} {peer} {:?}", finding.check, finding.group, finding.verdict)
    };
    let mut verdicts: Vec<String> = report.findings.iter().map(finding).collect();
    verdicts.sort();
    verdicts
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn reordered_or_duplicate_replies_keep_verdicts() {
    let mut random = Random::new(23);
    for input in crate::support::one_in(4, of_cases()) {
        let before = final_report(&input.lines, input.interval);
        for _ in 0..crate::support::tries(1, 4) {
            let mut damaged = input.lines.clone();
            for at in 0..damaged.len() {
                Damage::without_loss(at, &damaged, &mut random).apply(&mut damaged);
            }
            let after = play_damaged(input, &damaged, "rows and replies were swapped, and replies doubled");
            assert_eq!(
                (before.status, verdicts(&before)),
                (after.status, verdicts(&after)),
                "{}",
                input.name
            );
        }
    }
}
