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

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use futures_util::StreamExt;

use super::hosts;
use crate::cluster::binary::nats_server;
use crate::figures::{print_line, progress};
use faults::Fault;
use judge::Outcome;
use system::System;
use topology::{TOPOLOGIES, Topology};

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

impl Plan<'_> {
    /// Keeps the rows that the filter selects. A filter that matches no row is an error, because CI selects rows
    /// by name, and would otherwise silently skip a renamed one.
    pub(crate) fn select<T>(&self, rows: &mut Vec<T>, name: impl Fn(&T) -> &String) -> io::Result<()> {
        let filters = || self.filter.split(',');
        if let Some(text) = filters().find(|text| !rows.iter().any(|row| name(row).contains(text))) {
            let names = Vec::from_iter(BTreeSet::from_iter(rows.iter().map(|row| name(row).as_str())));
            return Err(io::Error::other(format!(
                "no row matches {text}; the rows are {}",
                names.join(", ")
            )));
        }
        rows.retain(|row| filters().any(|text| name(row).contains(text)));
        Ok(())
    }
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
    plan.select(&mut rows, |row| &row.name)?;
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
    let children = hosts::run_trials(vec![1; rows.len()], plan.jobs).map(|(index, outcome)| {
        let (row, outcome): (_, Outcome) = (&rows[index], outcome.unwrap_or_else(Outcome::from));
        let line = format!("| {} | {} | {outcome} |", row.name, row.version);
        progress(&line);
        (index, (line, outcome.has_passed()))
    });
    let results: BTreeMap<_, _> = children.collect().await;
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
