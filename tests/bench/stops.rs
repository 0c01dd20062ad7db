//! Injects random faults, stops servers whenever `ok-to-stop` allows it, and checks what an
//! application loses.
//!
//! A seed fixes the benchmark's choices but not the servers', such as where a replica is placed.
//!
//! An audit checks that a stream still has all its acknowledged messages. A finding is a problem that the
//! benchmark has detected, such as lost messages.

mod ack_log;
pub(crate) mod busy;
mod faults;
mod health;
mod pulls;
mod system;
mod trial;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use futures_util::future::join_all;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::figures::{Samples, print_line, progress};
use crate::support::Random;
use faults::Fault;
use system::System;
use workload::Kind;

pub(crate) const VERSIONS: [&str; 4] = ["2.10.25", "2.12.8", "2.14.6", "2.15.4"];
/// How many times the benchmark stops a server, for each nats-server version.
const STOPS: usize = 50;
/// How often a cluster that does not recover is replaced before the benchmark gives up.
const CLUSTERS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    /// Acknowledged messages were lost after a stop that `ok-to-stop` allowed.
    Lost,
    /// A stream of three or more replicas accepted no messages while the server was down.
    NoQuorum,
    /// A stream accepted messages again while the server was down, but only after more than `GAP_MAX`.
    Slow,
    /// `ok-to-stop` kept refusing the stop although the system was healthy.
    Closed,
    Impact,
    /// Messages were lost because of the injected fault, not because of a stop.
    LostByFault,
    /// Streams had to be replaced, because they did not recover although all servers were running.
    Replaced,
    /// The cluster did not recover from a fault, and was replaced.
    Abandoned,
}

pub(crate) struct Plan<'a> {
    pub(crate) seed: u64,
    pub(crate) percent: usize,
    /// How many rolling restarts `--busy` makes.
    pub(crate) rolls: usize,
    /// Only faults whose name contains this text are injected.
    pub(crate) fault: &'a str,
    /// The directory in which the logs and server replies are saved for each problem found.
    pub(crate) record: Option<&'a Path>,
}

/// The benchmark's results for one nats-server version.
struct Tally {
    version: String,
    record: Option<PathBuf>,
    begun: Instant,
    stops: usize,
    refusals: usize,
    impacts: usize,
    gaps: Samples,
    opened: Samples,
    /// The combinations of stream kind, storage and replica count that a stop has affected.
    covered: BTreeSet<(Kind, bool, usize)>,
    messages: BTreeMap<Finding, usize>,
    findings: Vec<(Finding, String)>,
}

impl Tally {
    fn new(version: &str, record: Option<&Path>) -> Self {
        Self {
            version: version.to_owned(),
            record: record.map(Path::to_owned),
            begun: Instant::now(),
            stops: 0,
            refusals: 0,
            impacts: 0,
            gaps: Samples::default(),
            opened: Samples::default(),
            covered: BTreeSet::new(),
            messages: BTreeMap::new(),
            findings: Vec::new(),
        }
    }

    fn log(&self, text: &str) {
        progress(&format!("{:4} s {} #{}: {text}", self.begun.elapsed().as_secs(), self.version, self.stops));
    }

    fn note(&mut self, finding: Finding, text: &str, evidence: &Value, cluster: &Cluster) {
        self.log(&format!("{finding:?}! {text}"));
        self.findings.push((finding, format!("{}, stop {}: {text}", self.version, self.stops)));
        let Some(record) = self.record.as_ref().filter(|_| finding != Finding::LostByFault) else { return };
        let dir = record.join(format!("{}-{}-{finding:?}", self.version, self.stops));
        if let Err(error) = save(&dir, evidence, cluster) {
            self.log(&format!("cannot write to {}: {error}", dir.display()));
        }
    }

    fn count(&self, finding: Finding) -> usize {
        self.findings.iter().filter(|(kind, _)| *kind == finding).count()
    }

    fn row(&self) -> String {
        let messages = |finding| self.messages.get(&finding).unwrap_or(&0);
        format!(
            "| {} | {} | {} | {} | {} | {} | {} | {:.1} s | {} of {}, {:.1} s | {} of {} |",
            self.version,
            self.stops,
            self.refusals,
            messages(Finding::Lost),
            messages(Finding::LostByFault),
            self.count(Finding::NoQuorum),
            self.count(Finding::Slow),
            self.gaps.max(),
            self.opened.count() - self.count(Finding::Closed),
            self.opened.count(),
            self.opened.max(),
            self.impacts - self.count(Finding::Impact),
            self.impacts
        )
    }
}

fn save(dir: &Path, evidence: &Value, cluster: &Cluster) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("evidence.json"), format!("{evidence:#}"))?;
    for name in cluster.names() {
        fs::copy(cluster.dir().join(&name).join("log"), dir.join(format!("{name}.log")))?;
    }
    fs::copy(cluster.dir().join("watcher.log"), dir.join("watcher.log")).map(drop)
}

/// Runs the benchmark on all these nats-server versions in parallel, and prints the results.
pub(crate) async fn run(versions: &[&str], plan: &Plan<'_>) -> io::Result<()> {
    let is_wanted = |fault: &Fault| format!("{fault:?}").to_lowercase().contains(&plan.fault.to_lowercase());
    let deck: Vec<Fault> = Fault::DECK.into_iter().filter(is_wanted).collect();
    if deck.is_empty() {
        return Err(io::Error::other(format!("--fault {} is none of {:?}", plan.fault, Fault::DECK)));
    }
    let mut tallies: Vec<Tally> = versions.iter().map(|it| Tally::new(it, plan.record)).collect();
    let ends = join_all(tallies.iter_mut().map(|tally| run_version(tally, &deck, plan))).await;
    print_line(
        "| server | allowed stops | refused for 12 s | messages lost after a stop | lost by a fault alone | streams that lost their quorum | other gaps above 3 s | longest without an ack | gate open once healthy, slowest | `impact` right |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|---|---|")?;
    tallies.iter().try_for_each(|tally| print_line(&tally.row()))?;
    let covered: BTreeSet<_> = tallies.iter().flat_map(|tally| &tally.covered).collect();
    print_line(&format!("\n{} combinations of kind, storage and replicas met a stop.\n", covered.len()))?;
    let mut findings: Vec<_> = tallies.iter().flat_map(|tally| &tally.findings).collect();
    findings.sort_by_key(|(finding, _)| *finding);
    findings.iter().try_for_each(|(finding, text)| print_line(&format!("- {finding:?}: {text}")))?;
    ends.into_iter().collect()
}

async fn run_version(tally: &mut Tally, deck: &[Fault], plan: &Plan<'_>) -> io::Result<()> {
    let seed = tally.version.bytes().fold(plan.seed, |seed, byte| seed.wrapping_mul(31) ^ u64::from(byte));
    let (mut random, mut faults) = (Random::new(seed), Vec::new());
    for _ in 0..CLUSTERS_MAX {
        let mut system = System::start(&mut random, tally).await?;
        let error = loop {
            if system.tally.stops * 100 >= STOPS * plan.percent {
                return Ok(());
            }
            if faults.is_empty() {
                faults = deck.to_vec();
                system.random.shuffle(&mut faults);
            }
            if let Err(error) = system.round(faults.remove(0)).await {
                break error;
            }
        };
        system.abandon(&error).await;
    }
    Err(io::Error::other(format!("{}: {CLUSTERS_MAX} clusters did not recover", tally.version)))
}
