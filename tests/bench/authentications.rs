//! Counts the authentications that metawatch costs the remaining servers in the first minute of an outage.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::pods::Pods;
use crate::cluster::{Cluster, Layout, Mode};
use crate::figures::{print_line, progress};
use crate::pager::{Page, Pager};
use crate::tools;

const AUTHENTICATIONS_MAX: usize = 30;
/// After the minute, the servers must be idle at some point within this time. A single look could catch a
/// routine connection, such as that of a health check.
const DRAIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    TwoCrashes,
    DeadHost,
    Partition,
}

/// Each fault with its name, and the milliseconds that one authentication takes.
const ROWS: [(Fault, &str, u64); 5] = [
    (Fault::Crash, "One server crashes", 0),
    (Fault::Crash, "One server crashes", 1_000),
    (Fault::TwoCrashes, "Two servers crash", 500),
    (Fault::DeadHost, "A host dies", 1_000),
    (Fault::Partition, "A server is partitioned", 1_000),
];

/// Runs the rows whose name contains `only`, all at once. Each round fails a different server.
pub(crate) async fn run(rounds: usize, only: &str, version: Option<&str>) -> io::Result<()> {
    print_line(
        "| fault | server | time for one | authentications | left waiting | page | other pages | result |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|")?;
    let mut has_passed = true;
    for round in 0..rounds {
        let rows = ROWS.into_iter().filter(|(_, name, _)| name.contains(only));
        let results = try_join_all(rows.map(|row| trial(row, round % 3, version))).await?;
        has_passed &= !results.contains(&false);
    }
    if has_passed { Ok(()) } else { Err(io::Error::other("some rows have failed")) }
}

/// Prints one row, and returns whether it has passed.
async fn trial(
    (fault, name, millis): (Fault, &str, u64),
    victim: usize,
    version: Option<&str>,
) -> io::Result<bool> {
    let mut cluster = Cluster::start(Layout::cluster(3).version(version).proxied()).await?;
    let pager = Pager::start(&cluster.dir()).await?;
    let receiver = ["--alertmanager", &format!("http://{}", pager.addresses[0])];
    let mut pods = Pods::start(&cluster, &tools::metawatch()?, &receiver).await?;
    let (names, cost) = (cluster.names(), Duration::from_millis(millis));
    let (server, since) = (&names[victim], Instant::now());
    pods.set_cost(cost);
    match fault {
        Fault::Crash => cluster.kill(server)?,
        Fault::TwoCrashes => [server, &names[(victim + 1) % 3]].iter().try_for_each(|it| cluster.kill(it))?,
        Fault::DeadHost => cluster.freeze(server).and_then(|()| pods.sidecars[victim].kill())?,
        Fault::Partition => cluster.routes(server, Mode::Hold),
    }
    sleep(Duration::from_secs(60)).await;
    let (count, mut pages) = (pods.most_authentications(), pager.pages());
    pages.retain(|page| page.labels["severity"] == "critical");
    let waiting = left_waiting(&pods).await;

    let (true_pages, others): (Vec<&Page>, Vec<&Page>) = pages.iter().partition(|page| match fault {
        Fault::TwoCrashes => page.labels["alertname"] == "META_006",
        Fault::Crash | Fault::DeadHost | Fault::Partition => page.labels["peer"] == *server,
    });
    others.iter().for_each(|page| progress(&format!("  {name}, {:.1?}: {}", page.at - since, page.summary)));
    // Forwarders on the partitioned server can miss the heartbeats while they fail over.
    let is_known = |page: &&Page| fault == Fault::Partition && page.labels["alertname"] == "MetawatchQuiet";
    let has_false_page = !others.iter().all(is_known);
    let others = others.iter().map(|page| &page.group).collect::<BTreeSet<_>>().len();
    let page = true_pages.first().map_or("none".to_owned(), |page| format!("{:.1?}", page.at - since));
    let has_passed =
        count <= AUTHENTICATIONS_MAX && waiting == 0 && !true_pages.is_empty() && !has_false_page;
    let result = if has_passed { "ok" } else { "FAILED" };
    print_line(&format!(
        "| {name} | {server} | {cost:?} | {count} | {waiting} | {page} | {others} | {result} |"
    ))?;
    Ok(has_passed)
}

async fn left_waiting(pods: &Pods) -> usize {
    let waiting = || pods.backends.iter().map(|backend| backend.waiting()).sum();
    let drained = async {
        while waiting() > 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DRAIN, drained).await.map_or_else(|_| waiting(), |()| 0)
}
