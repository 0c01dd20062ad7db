//! Checks the pages for repeated crashes, silences and restarts, with real Alertmanagers and a real
//! Prometheus.
//!
//! A story is a schedule of crashes on one NATS system, and a setup is one way to deploy Alertmanager. All
//! timers have their shipped values. To save time, the stories run in parallel, and several servers crash
//! independently in each.

mod judge;
mod site;
mod stories;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use futures_util::future::join_all;

use crate::figures::print_line;
use crate::support::Random;
use judge::Tally;
use site::{SETUPS, Site};
use stories::STORIES;

/// Runs the scenarios whose name contains `only`, with the Alertmanager and Prometheus configurations in the
/// directory `deploy`. Prints a table, and fails if a page is wrong.
pub(crate) async fn run(deploy: &Path, only: &str, seed: u64) -> io::Result<()> {
    let mut random = Random::new(seed);
    let mut plays = Vec::new();
    for story in STORIES.iter().filter(|story| story.name.contains(only)) {
        let steps = story.steps(&mut random);
        let site = Site::start(deploy, story.victims.len()).await?;
        plays.push(site.play(steps));
    }
    let mut tallies = BTreeMap::<_, Tally>::new();
    for record in join_all(plays).await {
        let record = record?;
        for (setup, notified) in SETUPS.iter().zip(&record.notified) {
            for outage in &record.outages {
                tallies.entry((outage.crash, setup.name)).or_default().add(outage, setup, notified);
            }
        }
    }
    print_line(
        "| crash | Alertmanagers | crashes | latest page | latest end | paged again | paged by the rules | wrong |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|")?;
    for ((crash, setup), tally) in &tallies {
        print_line(&format!("| {crash} | {setup} | {tally} |"))?;
    }
    match tallies.values().map(|tally| tally.wrong).sum() {
        0_usize => Ok(()),
        failures => Err(io::Error::other(format!("{failures} wrong results"))),
    }
}
