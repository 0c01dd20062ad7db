//! Measures the figures of docs/internals/figures.md.
//!
//! `cargo bench --bench bench -- --help` lists the benchmarks.
//!
//! Between edits, `--profile quick` or `--profile dev` builds much sooner.

#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod alertmanagers;
mod assets;
mod authentications;
mod churn;
#[expect(unreachable_pub, dead_code, unused_imports, reason = "the tests use the rest of the harness")]
#[path = "../support/cluster/mod.rs"]
mod cluster;
mod commands;
mod faults;
mod figures;
mod fuzz;
mod inventory;
mod memory;
mod network;
mod observer;
mod pager;
mod pages;
mod prometheus;
mod stops;
mod stress;
#[expect(dead_code, reason = "the benchmarks use only a few of its helpers")]
#[path = "../support/mod.rs"]
mod support;
mod table;
mod tools;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

const HELP: &str = "\
Measures metawatch on real nats-servers, which it starts on loopback and ends again. Figures go to stdout, progress to
stderr. Times depend on the machine.

usage: bench COMMAND [OPTIONS]

commands:
  memory   the memory of `metawatch run`, and the size of the program
  faults   from a fault to `suspected` and `critical`, and until the nats CLI says critical, as a table
  pages    from kill -9 to the receiver behind a real Alertmanager, in nine situations; about 3 minutes a round
  alertmanagers second crashes, silences and restarts behind one Alertmanager and three, beside Prometheus; takes --seed,
           --fault, and another release's examples/deploy in --against; about 20 minutes
  authentications  counts the authentications at the busiest server in the first minute of an outage, while each is slow;
           needs Alertmanager; takes --fault and --version; about 2 minutes a round
  table    takes a busy system through every operation and fault, and judges each page, cause, resolution and answer
           of `ok-to-stop` by what an application experienced; needs root, ip, nft, loop devices and Alertmanager; takes
           --version, --jobs, --pairs, --seed, --replay, a directory in --record, and rows in --fault, as in
           one-cluster/crash,purge; about 5 minutes a row
  network [N …] cuts hosts, pairs and single directions by dropping packets, among so many hosts [default: 3 5], and
           counts the pages; needs root, ip, nft and Alertmanager; takes --seed, --fault, and a directory for the logs in
           --record; about 40 minutes a round for each size
  network LAYOUT …  fails clusters, gateway links and hosts of a supercluster such as 3+3+3 or 3+2, and checks that the
           first notification names the fault; alternates between nats-server 2.12 and 2.15; needs root, ip and nft;
           takes --seed, --fault, --jobs, --against, and a directory in --record; about 2 minutes a trial
  topologies  fails peers, sites and links of seven topologies on nats-server 2.12 and 2.15, and checks that a page
           names each outage and resolves; needs root, ip and nft; takes --version, --jobs, a directory in --record, and
           rows in --fault, as in leaf-domain/crash-edge,freeze; about 2 minutes a row
  stops    three servers with 43 busy streams and changing limits on each of 2.10, 2.12 and 2.15: how often it says OK in
           15 minutes, false alerts, and what --rounds rolls by lame duck mode and SIGKILL lose; about 25 minutes
  commands the wall time of `check`, `impact`, `ok-to-stop` and `doctor` with and without a watcher, beside the nats CLI;
           takes --rounds, --version and --against; about 6 minutes
  inventory what it costs with 10,000 streams and consumers, and with 100,000 simulated ones; about 4 minutes
  churn    rolling restarts, crashes, elections and new streams for a while, or one hardship under which nobody is
           offline: counts false criticals
  fuzz TARGET mutates real samples for one parser, or for `all`, --for so long each and with --seed; needs no server

options:
  --rounds N     how often each fault is made [default: 5]
  --fault TEXT   `faults`, `network`, `topologies`, `pages` and `table` make only those whose name holds this
  --for TIME     how long `churn` lasts [default: 1h]
  --stress NAME  what `churn` does instead: pauses, flaps, load, wan, or disk (as root); NATS_SERVER chooses the server
  --streams N    how many streams exist throughout `churn` [default: 0]
  --sidecars N   how many watchers `churn` runs [default: 1]
  --record FILE  where `churn` lets every epoch be recorded
  --percent N    the size of `stops` and `inventory` [default: 100]
  --version V    their nats-server [default: 2.10.25 and 2.15.4]
  --against PATH another build of metawatch, with which `commands`, `inventory` and `network LAYOUT` compare this one
  --jobs N       how many trials `network LAYOUT`, `topologies` and `table` run at once [default: 4; 12 for `table`]
  --pairs N      `table` runs N pairs of steps instead, with the seeds from --seed on
  --replay       `table` judges the records of an earlier run again, without starting anything
  --seed N       other random choices for `churn`, `network` and `table` [default: 1]
  --nats PATH    the nats CLI to compare with [default: the one on PATH; without one the comparison is left out]
  -h, --help     this text

The commands measure the metawatch that cargo builds with this benchmark, in the same profile. BENCH_METAWATCH names
another one, except for `fuzz`, which calls the library.
";

/// The command line arguments.
struct Arguments {
    command: String,
    rounds: usize,
    percent: usize,
    version: Option<String>,
    fault: String,
    churn: churn::Churn,
    nats: Option<PathBuf>,
    against: Option<PathBuf>,
    /// The cluster sizes that the `network` benchmark tests, with one server per host.
    hosts: Vec<usize>,
    layouts: Vec<network::supercluster::Layout>,
    jobs: Option<usize>,
    pairs: Option<usize>,
    replay: bool,
}

fn main() -> io::Result<()> {
    let words = tools::arguments();
    if words.iter().any(|word| word == "--help" || word == "-h") {
        return write!(io::stdout(), "{HELP}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if words.first().is_some_and(|command| command == "fuzz") {
        let Arguments { command, churn, .. } = parse(words[1..].to_vec()).map_err(io::Error::other)?;
        return fuzz::run(&command, churn.length, churn.seed);
    }
    let arguments = parse(words).map_err(|what| io::Error::other(format!("{what}\n\n{HELP}")))?;
    runtime.block_on(async {
        tokio::select! {
            done = measure(&arguments) => done,
            done = network::hosts::abandoned() => done,
            done = tools::stop_signal() => done.and(Err(io::Error::other("stopped; every server is ended"))),
        }
    })
}

fn parse(words: Vec<String>) -> Result<Arguments, String> {
    let mut arguments = Arguments {
        command: String::new(),
        rounds: 5,
        percent: 100,
        version: None,
        fault: String::new(),
        churn: churn::Churn {
            length: Duration::from_secs(3_600),
            stress: stress::Stress::None,
            seed: 1,
            streams: 0,
            sidecars: 1,
            record: None,
        },
        nats: tools::on_path("nats"),
        against: None,
        hosts: Vec::new(),
        layouts: Vec::new(),
        jobs: None,
        pairs: None,
        replay: false,
    };
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        match word.as_str() {
            "--rounds" => arguments.rounds = count(&word, &value()?)?,
            "--percent" => arguments.percent = count(&word, &value()?)?,
            "--jobs" => arguments.jobs = Some(count(&word, &value()?)?),
            "--pairs" => arguments.pairs = Some(count(&word, &value()?)?),
            "--replay" => arguments.replay = true,
            "--version" => arguments.version = Some(value()?),
            "--streams" => arguments.churn.streams = count(&word, &value()?)?,
            "--sidecars" => arguments.churn.sidecars = count(&word, &value()?)?,
            "--for" => arguments.churn.length = duration(&word, &value()?)?,
            "--stress" => {
                let name = value()?;
                arguments.churn.stress =
                    stress::Stress::named(&name).ok_or_else(|| format!("--stress {name} is unknown"))?;
            }
            "--record" => arguments.churn.record = Some(PathBuf::from(value()?)),
            "--seed" => {
                let seed = value()?;
                arguments.churn.seed = seed.parse().map_err(|_| format!("--seed {seed} is no number"))?;
            }
            "--fault" => arguments.fault = value()?,
            "--against" => arguments.against = Some(PathBuf::from(value()?)),
            "--nats" => arguments.nats = Some(PathBuf::from(value()?)),
            layout if arguments.command == "network" && layout.contains('+') => {
                arguments.layouts.push(layout.parse()?)
            }
            number if arguments.command == "network" && number.parse::<usize>().is_ok() => {
                arguments.hosts.extend(number.parse::<usize>());
            }
            _ if arguments.command.is_empty() && !word.starts_with('-') => arguments.command = word,
            _ => return Err(format!("what is {word:?}?")),
        }
    }
    if arguments.command.is_empty() { Err("which figures?".to_owned()) } else { Ok(arguments) }
}

fn duration(option: &str, value: &str) -> Result<Duration, String> {
    support::parse_duration(value).map_err(|error| format!("{option} {value}: {error}"))
}

fn count(option: &str, value: &str) -> Result<usize, String> {
    value.parse().ok().filter(|number| *number > 0).ok_or_else(|| format!("{option} {value} is no count"))
}

async fn measure(arguments: &Arguments) -> io::Result<()> {
    let usual: &[&str] = match arguments.command.as_str() {
        "stops" => &stops::VERSIONS,
        "network" | "topologies" => &network::supercluster::VERSIONS,
        "table" => &table::VERSIONS,
        _ => &assets::VERSIONS,
    };
    let versions = arguments.version.as_deref().map_or(usual.to_vec(), |version| vec![version]);
    let (percent, record) = (arguments.percent, arguments.churn.record.as_deref());
    let jobs = arguments.jobs.unwrap_or(if arguments.command == "table" { table::JOBS } else { 4 });
    let plan = network::topologies::Plan { versions: &versions, filter: &arguments.fault, jobs, record };
    match arguments.command.as_str() {
        "stops" => stops::run(&versions, &stops::Plan { percent, rolls: arguments.rounds, record }).await,
        "network" if !arguments.layouts.is_empty() => {
            if !arguments.hosts.is_empty() {
                return Err(io::Error::other("give `network` either numbers of hosts or layouts, not both"));
            }
            let Arguments { layouts, rounds, fault, against, churn, .. } = arguments;
            let (rounds, seed, against) = (*rounds, churn.seed, against.as_deref());
            let plan = network::supercluster::Plan {
                layouts,
                versions: &versions,
                rounds,
                jobs,
                seed,
                fault,
                against,
                record,
            };
            network::supercluster::run(&plan).await
        }
        "network" => {
            let Arguments { rounds, fault, hosts, churn, version, .. } = arguments;
            let sizes = if hosts.is_empty() { &[3, 5] } else { &hosts[..] };
            let (rounds, seed, version) = (*rounds, churn.seed, version.as_deref());
            network::run(&network::Plan { sizes, rounds, seed, fault, version, record }).await
        }
        "table" => table::run(&plan, arguments.pairs, arguments.churn.seed, arguments.replay).await,
        "topologies" => network::topologies::run(&plan).await,
        "inventory" => match &arguments.against {
            Some(other) => inventory::compare(&versions, percent, other).await,
            None => inventory::run(&versions, percent).await,
        },
        _ => measure_meta_group(arguments).await,
    }
}

async fn measure_meta_group(arguments: &Arguments) -> io::Result<()> {
    match arguments.command.as_str() {
        "commands" => {
            let Arguments { version, rounds, nats, against, .. } = arguments;
            let version = version.as_deref().unwrap_or(assets::VERSIONS[1]);
            commands::run(version, *rounds, nats.as_deref(), against.as_deref()).await
        }
        "memory" => memory::run().await,
        "faults" => faults::run(arguments.rounds, &arguments.fault, arguments.nats.as_deref()).await,
        "pages" => pages::run(arguments.rounds, &arguments.fault).await,
        "alertmanagers" => {
            let deploy = arguments.against.as_deref().unwrap_or(tools::deploy());
            alertmanagers::run(deploy, &arguments.fault, arguments.churn.seed).await
        }
        "authentications" => {
            authentications::run(arguments.rounds, &arguments.fault, arguments.version.as_deref()).await
        }
        "churn" => churn::run(&arguments.churn).await,
        other => Err(io::Error::other(format!("unknown benchmark {other:?}\n\n{HELP}"))),
    }
}
