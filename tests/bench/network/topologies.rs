//! Tests every common topology with every common fault, and checks the pages that PagerDuty would show.
//!
//! After 60 seconds of an outage, an open page must name the peer or the site (a cluster or standalone
//! server) that is down, or say that no server is reachable. Every page must resolve after the fault is
//! repaired, and planned restarts must page nobody.
//!
//! A row is one test case: a topology, a fault and a server version. Each runs in a child process with its
//! own namespaces, so rows can run in parallel.

mod faults;
mod judge;
mod system;
mod topology;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::hosts;
use crate::cluster::binary::nats_server;
use crate::figures::{print_line, progress};
use faults::Fault;
use judge::Outcome;
use system::System;
use topology::{TOPOLOGIES, Topology};

/// The minimum delay between starting two test cases (rows), because startup uses the most CPU.
const START_INTERVAL: Duration = Duration::from_secs(3);

/// Which test cases to run, and how.
pub(crate) struct Plan<'a> {
    /// The versions of nats-server. Every test case runs on each of them.
    pub(crate) versions: &'a [&'a str],
    /// Comma-separated filters. A row of the results table runs only if its name contains one of them.
    pub(crate) filter: &'a str,
    /// How many test cases run at once.
    pub(crate) jobs: usize,
    /// A directory for the logs of each test case.
    pub(crate) record: Option<&'a Path>,
}

struct Row<'a> {
    /// The topology and the fault, as in `leaf-domain/crash-edge`.
    name: String,
    topology: &'static Topology,
    fault: Fault,
    version: &'a str,
}

fn rows<'a>(plan: &Plan<'a>) -> io::Result<Vec<Row<'a>>> {
    let mut rows = Vec::new();
    for version in plan.versions {
        for topology in &TOPOLOGIES {
            for fault in Fault::all_for(topology) {
                rows.push(Row { name: format!("{}/{fault}", topology.name), topology, fault, version });
            }
        }
    }
    // Reject a filter that matches no test case. CI selects cases by name, so it would otherwise silently
    // skip a renamed one.
    if let Some(text) = plan.filter.split(',').find(|text| !rows.iter().any(|row| row.name.contains(text))) {
        let names: Vec<&str> =
            rows.iter().take(rows.len() / plan.versions.len()).map(|row| &*row.name).collect();
        return Err(io::Error::other(format!("no row matches {text}; the rows are {}", names.join(", "))));
    }
    rows.retain(|row| plan.filter.split(',').any(|text| row.name.contains(text)));
    Ok(rows)
}

/// Runs the test cases, prints a table of their results, and fails if any case fails.
pub(crate) async fn run(plan: &Plan<'_>) -> io::Result<()> {
    let rows = rows(plan)?;
    if hosts::is_isolated()? {
        let outcome = run_row(hosts::own_trial(&rows)?, plan.record).await;
        return print_line(&serde_json::to_string(&outcome.unwrap_or_else(Outcome::from))?);
    }
    // Download nats-server now, because the test cases run in network namespaces without internet access.
    plan.versions.iter().try_for_each(|version| nats_server(Some(version)).map(drop))?;
    let starting = Mutex::new(());
    let children = rows.iter().enumerate().map(async |(index, row)| {
        let turn = starting.lock().await;
        sleep(START_INTERVAL).await;
        drop(turn);
        let outcome: Outcome = hosts::run_trial(index).await.unwrap_or_else(Outcome::from);
        let line = format!("| {} | {} | {outcome} |", row.name, row.version);
        progress(&line);
        (index, (line, outcome.has_passed()))
    });
    let results: BTreeMap<_, _> = stream::iter(children).buffer_unordered(plan.jobs).collect().await;
    print_line("| row | nats-server | result | pages | first page | summaries |\n|---|---|---|---|---|---|")?;
    results.values().try_for_each(|(line, _)| print_line(line))?;
    match results.values().filter(|(_, has_passed)| !has_passed).count() {
        0 => print_line(&format!("All {} rows passed.", rows.len())),
        failed => Err(io::Error::other(format!("{failed} of {} rows failed", rows.len()))),
    }
}

async fn run_row(row: &Row<'_>, record: Option<&Path>) -> io::Result<Outcome> {
    let directory = tempfile::Builder::new().prefix("metawatch-").tempdir()?;
    let logs = record.unwrap_or(directory.path()).join(row.version).join(&row.name);
    let mut system = System::start(row.topology, row.version, directory.path(), &logs).await?;
    let outage = row.fault.inject(&mut system).await?;
    judge::judge(&mut system, &outage).await
}
