//! Tests faults that leave a server running, while an application writes and reads and the meta log is idle.
//!
//! After 90 seconds of an outage, the expected pages must be open, and no healthy server may ever be paged for.
//! After the runbook's repair, every page must resolve and the application must work again.

mod expected;
mod late_replies;
mod system;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::{sleep, sleep_until, timeout};

use crate::figures::{print_line, progress};
use crate::network::topologies::Plan;
use expected::ExpectedPages;
use system::System;

/// How long an outage may last without an open page.
const UNPAGED_MAX: Duration = Duration::from_secs(90);
/// The time for the recovery. Alertmanager can hold a resolution for 35 seconds of it.
const RECOVERY_MAX: Duration = Duration::from_secs(150);
/// The delay between starting two rows, because startup uses the most CPU.
const START_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Fault {
    /// This many file systems are frozen.
    Frozen(usize),
    ReadOnly,
    /// The server cannot open a file for 25 seconds.
    NoDescriptors,
    /// A server crashes while the meta leader's `JSZ` replies are 5 seconds late.
    CrashWithLateLeader,
    /// A file system is frozen for 20 seconds, which must page nobody.
    Snapshot,
    /// Every `JSZ` reply is 20 seconds late, which must page nobody.
    LateReplies,
}

const FAULTS: [(Fault, &str); 8] = [
    (Fault::Frozen(1), "one-frozen"),
    (Fault::Frozen(2), "two-frozen"),
    (Fault::Frozen(3), "three-frozen"),
    (Fault::ReadOnly, "read-only"),
    (Fault::NoDescriptors, "no-descriptors"),
    (Fault::CrashWithLateLeader, "late-leader-crash"),
    (Fault::Snapshot, "snapshot"),
    (Fault::LateReplies, "late-replies"),
];

struct Row<'a> {
    /// The fault, the server and the streams, as in `read-only/follower/r3`.
    name: String,
    fault: Fault,
    hits_leader: bool,
    has_r1: bool,
    version: &'a str,
}

fn rows<'a>(plan: &Plan<'a>) -> Vec<Row<'a>> {
    let mut rows = Vec::new();
    for (fault, name) in FAULTS {
        for (hits_leader, has_r1) in [(false, true), (false, false), (true, true), (true, false)] {
            let is_distinct = match fault {
                Fault::Frozen(3) => hits_leader,
                Fault::Snapshot | Fault::LateReplies => has_r1,
                Fault::Frozen(_) | Fault::ReadOnly | Fault::NoDescriptors | Fault::CrashWithLateLeader => {
                    true
                }
            };
            let role = if hits_leader { "leader" } else { "follower" };
            let name = format!("{name}/{role}/{}", if has_r1 { "r1+r3" } else { "r3" });
            if is_distinct && plan.filter.split(',').any(|text| name.contains(text)) {
                let row = |version: &&'a str| Row { name: name.clone(), fault, hits_leader, has_r1, version };
                rows.extend(plan.versions.iter().map(row));
            }
        }
    }
    rows
}

/// Runs the rows, prints a table of their results, and fails if any row fails.
pub(crate) async fn run(plan: &Plan<'_>) -> io::Result<()> {
    let (rows, starting) = (rows(plan), Mutex::new(()));
    if rows.is_empty() {
        return Err(io::Error::other(format!("no row matches {}", plan.filter)));
    }
    let trials = rows.iter().enumerate().map(async |(index, row)| {
        let turn = starting.lock().await;
        sleep(START_INTERVAL).await;
        drop(turn);
        let result = run_row(row, plan).await;
        let cells =
            result.as_ref().map_or_else(|why| format!("FAILED: {why}"), |cells| format!("ok | {cells}"));
        let line = format!("| {} | {} | {cells} |", row.name, row.version);
        progress(&line);
        (index, (line, result.is_ok()))
    });
    let results: BTreeMap<_, _> = stream::iter(trials).buffer_unordered(plan.jobs).collect().await;
    print_line("| row | nats-server | result | faulty | down after 90 s | first page | summaries |")?;
    print_line("|---|---|---|---|---|---|---|")?;
    results.values().try_for_each(|(line, _)| print_line(line))?;
    match results.values().filter(|(_, has_passed)| !has_passed).count() {
        0 => print_line(&format!("All {} rows passed.", rows.len())),
        failed => Err(io::Error::other(format!("{failed} of {} rows failed", rows.len()))),
    }
}

async fn run_row(row: &Row<'_>, plan: &Plan<'_>) -> io::Result<String> {
    let mut system = System::start(row.version, row.has_r1).await?;
    let result = trial(row, &mut system).await;
    if let Some(directory) = plan.record {
        system.save_logs(&directory.join(row.version).join(&row.name))?;
    }
    result
}

/// Returns the row's cells. If a rule is broken, the error has the reason and then the cells.
async fn trial(row: &Row<'_>, system: &mut System) -> io::Result<String> {
    let leader = system.cluster.leader().await?;
    let mut servers = system.cluster.names();
    servers.sort_by_key(|name| (*name == leader) != row.hits_leader);
    let faulty = &servers[..if let Fault::Frozen(count) = row.fault { count } else { 1 }];
    let workload = workload::Workload::start(&system.cluster.url(&servers[2]), &system.assets).await?;

    let began = inject(row.fault, faulty, &leader, system).await?;
    sleep_until((began + UNPAGED_MAX).into()).await;
    let (down, open) = (workload.down(), system.open_pages());
    if system.proxies.is_ineffective() {
        return Err(io::Error::other("the proxies have delayed no reply"));
    }
    repair(row.fault, faulty, &leader, system).await?;
    let recovered = async {
        while !system.open_pages().is_empty() || !workload.down().is_empty() {
            sleep(Duration::from_millis(250)).await;
        }
    };
    let has_recovered = timeout(RECOVERY_MAX, recovered).await.is_ok();

    let mut pages = system.critical_notifications();
    let mut groups = BTreeSet::new();
    let expected = ExpectedPages::new(row.fault, faulty, !down.is_empty());
    pages.retain(|page| page.is_firing);
    let false_page = pages.iter().find(|page| page.at < began || !expected.allows(page)).cloned();
    pages.retain(|page| groups.insert(page.group.clone()));
    let first = pages.first().map_or("–".to_owned(), |page| format!("{:.0?}", page.at - began));
    let summaries: Vec<&str> = pages.iter().map(|page| page.summary.as_str()).collect();
    let cells = format!("{} | {} | {first} | {}", faulty.join(" "), down.join(" "), summaries.join(" / "));
    let broken_rule = if let Some(page) = false_page {
        format!("a false page ({})", page.summary)
    } else if let Some(missing) = expected.missing_from(&open) {
        format!("no open page for {missing}")
    } else if !down.is_empty() && open.is_empty() {
        "an outage without a page".to_owned()
    } else if !has_recovered {
        format!("no recovery (open pages: {}, down: {:?})", system.open_pages().len(), workload.down())
    } else {
        return Ok(cells);
    };
    Err(io::Error::other(format!("{broken_rule} | {cells}")))
}

/// Returns when the outage began.
async fn inject(fault: Fault, faulty: &[String], leader: &str, system: &mut System) -> io::Result<Instant> {
    let (server, mut began) = (&faulty[0], Instant::now());
    match fault {
        Fault::Frozen(_) => faulty.iter().try_for_each(|server| system.set_frozen(server, true))?,
        Fault::ReadOnly => system.disk(server).abort()?,
        Fault::NoDescriptors => {
            system.limit_descriptors(server, 3)?;
            sleep(Duration::from_secs(25)).await;
            system.limit_descriptors(server, 1_024)?;
        }
        Fault::CrashWithLateLeader => {
            system.proxies.delay(leader, Duration::from_secs(5));
            sleep(Duration::from_secs(5)).await;
            system.cluster.kill(server)?;
            began = Instant::now();
        }
        Fault::Snapshot => {
            system.set_frozen(server, true)?;
            sleep(Duration::from_secs(20)).await;
            system.set_frozen(server, false)?;
        }
        Fault::LateReplies => system.proxies.delay(server, Duration::from_secs(20)),
    }
    Ok(began)
}

/// Repairs the fault as the runbook says.
async fn repair(fault: Fault, faulty: &[String], leader: &str, system: &mut System) -> io::Result<()> {
    let server = &faulty[0];
    match fault {
        Fault::Frozen(_) => faulty.iter().try_for_each(|server| system.set_frozen(server, false)),
        Fault::NoDescriptors => {
            system.cluster.stop(server).await?;
            system.cluster.boot(server)
        }
        Fault::ReadOnly => {
            system.stop_and_repair_disk(server).await?;
            system.cluster.boot(server)
        }
        Fault::CrashWithLateLeader => {
            system.proxies.delay(leader, Duration::ZERO);
            system.cluster.boot(server)
        }
        Fault::Snapshot | Fault::LateReplies => Ok(()),
    }
}
