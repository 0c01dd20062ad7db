//! Causes outages in a supercluster, and checks that the first notification names what failed.
//!
//! A trial tests one fault. It runs in a child process with its own namespaces and new servers, so trials can
//! run in parallel and need no pause between them.

mod faults;
mod judge;
mod layout;
mod system;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::hosts;
use crate::cluster::binary::nats_server;
use crate::figures::{Samples, print_line, progress};
use crate::support::Random;
use faults::{FAULTS, Fault};
use judge::Outcome;
pub(crate) use layout::Layout;
use system::System;

pub(crate) const VERSIONS: [&str; 2] = ["2.12.8", "2.15.4"];

/// What to measure.
pub(crate) struct Plan<'a> {
    pub(crate) layouts: &'a [Layout],
    /// The versions of nats-server, between which the trials alternate.
    pub(crate) versions: &'a [&'a str],
    pub(crate) rounds: usize,
    /// How many trials run at once.
    pub(crate) jobs: usize,
    pub(crate) seed: u64,
    /// Comma-separated filters. A fault runs only if its name contains one of them.
    pub(crate) fault: &'a str,
    /// A second metawatch binary for comparison. Both binaries replay the polls recorded in each trial, and
    /// the binary under test must not page later than this one.
    pub(crate) against: Option<&'a Path>,
    /// A directory for each trial's logs, events and recording.
    pub(crate) record: Option<&'a Path>,
}

struct Trial<'a> {
    layout: &'a Layout,
    fault: Fault,
    name: &'static str,
    round: usize,
    version: &'a str,
}

impl Trial<'_> {
    /// Returns a name that also serves as the trial's directory.
    fn id(&self) -> String {
        format!("{}-{:?}-{}-{}", self.layout, self.fault, self.round + 1, self.version)
    }
}

fn trials<'a>(plan: &Plan<'a>) -> Vec<Trial<'a>> {
    let mut trials = Vec::new();
    for round in 0..plan.rounds {
        for layout in plan.layouts {
            for (kind, (fault, name)) in FAULTS.into_iter().enumerate() {
                if fault.applies_to(layout) && plan.fault.split(',').any(|text| name.contains(text)) {
                    let version = plan.versions[(round + kind) % plan.versions.len()];
                    trials.push(Trial { layout, fault, name, round, version });
                }
            }
        }
    }
    trials
}

/// Runs the trials, prints a table, and fails if any fault was reported wrongly.
pub(crate) async fn run(plan: &Plan<'_>) -> io::Result<()> {
    let trials = trials(plan);
    if hosts::is_isolated()? {
        let trial = hosts::own_trial(&trials)?;
        return print_line(&serde_json::to_string(&run_trial(plan, trial).await?)?);
    }
    if trials.is_empty() {
        return Err(io::Error::other(format!("no fault of these layouts matches {:?}", plan.fault)));
    }
    // Download the servers now, because a trial's namespace has no internet access.
    plan.versions.iter().try_for_each(|version| nats_server(Some(version)).map(drop))?;
    let children = trials.iter().enumerate().map(|(index, trial)| run_child(index, trial));
    let outcomes: BTreeMap<_, _> = stream::iter(children).buffer_unordered(plan.jobs).collect().await;
    print_line(
        "| layout | fault | trials | median | longest | first names it | pages | other pages | later | failed |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|---|---|")?;
    for layout in plan.layouts {
        for (fault, name) in FAULTS {
            let in_row = |index: usize| trials[index].layout == layout && trials[index].fault == fault;
            let row: Vec<_> =
                outcomes.iter().filter(|(index, _)| in_row(**index)).map(|(_, it)| it).collect();
            if !row.is_empty() {
                print_line(&format!("| {layout} | {name} | {} |", columns(&row)))?;
            }
        }
    }
    match outcomes.values().filter(|outcome| !outcome.failures.is_empty()).count() {
        0 => Ok(()),
        failed => Err(io::Error::other(format!("{failed} of {} trials failed", trials.len()))),
    }
}

fn columns(outcomes: &[&Outcome]) -> String {
    let mut seconds = Samples::default();
    outcomes.iter().filter_map(|outcome| outcome.first_after).for_each(|after| seconds.push(after));
    let sum = |count: fn(&Outcome) -> usize| outcomes.iter().map(|outcome| count(outcome)).sum::<usize>();
    let times = match seconds.count() {
        0 => "– | –".to_owned(),
        _ => format!("{:.1} s | {:.1} s", seconds.median(), seconds.max()),
    };
    format!(
        "{} | {times} | {} | {} | {} | {} | {}",
        outcomes.len(),
        sum(|it| usize::from(it.first_names_fault)),
        sum(|it| it.pages),
        sum(|it| it.other_pages),
        sum(|it| it.later_pages),
        sum(|it| usize::from(!it.failures.is_empty())),
    )
}

/// Runs a trial in a child process. A trial that aborts counts as failed, and the others go on.
async fn run_child(index: usize, trial: &Trial<'_>) -> (usize, Outcome) {
    // Stagger the trials, because starting one uses the most CPU.
    tokio::time::sleep(Duration::from_secs(index as u64 % 10)).await;
    let outcome: Outcome = hosts::run_trial(index)
        .await
        .unwrap_or_else(|error| Outcome { failures: vec![error.to_string()], ..Outcome::default() });
    let failures = outcome.failures.iter().map(|failure| format!("WRONG: {failure}"));
    let lines: Vec<String> = outcome.timeline.iter().cloned().chain(failures).collect();
    progress(&format!("{} ({})\n  {}", trial.name, trial.id(), lines.join("\n  ")));
    (index, outcome)
}

async fn run_trial(plan: &Plan<'_>, trial: &Trial<'_>) -> io::Result<Outcome> {
    let temporary = tempfile::Builder::new().prefix("metawatch-").tempdir()?;
    let logs = std::path::absolute(plan.record.unwrap_or(temporary.path()).join(trial.id()))?;
    let mut random = Random::new(plan.seed ^ ((trial.fault as u64) << 16) ^ ((trial.round as u64) << 8));
    let server = nats_server(Some(trial.version))?;
    let mut system =
        System::start(trial.layout, trial.fault.settings(), &server, temporary.path(), &logs).await?;
    let expected = trial.fault.inject(&mut system, trial.round, &mut random).await?;
    let history = system.recover().await?;
    let mut outcome = judge::judge(&history, &expected);
    if let Some(other) = plan.against {
        judge::compare(&history.recording, other, &expected, &mut outcome).await?;
    }
    Ok(outcome)
}
