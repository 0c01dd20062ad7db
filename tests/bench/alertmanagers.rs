//! Counts the pages of one crash, and of a second one soon after, behind one Alertmanager and a cluster of three.

use std::time::{Duration, Instant};
use std::{fs, io};

use futures_util::future::try_join_all;
use metawatch::event::heartbeat::Status;
use tokio::time::sleep;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout};
use crate::figures::say;
use crate::pager::{CONFIGURATION, Page, Pager, configuration_for_one};
use crate::tools::{self, Tool};

/// How many seconds the server stays down in each crash of a trial. A group of alerts notifies every 35 s. So the end
/// of an outage of 25 s is sent before the second crash, and that of an outage of 40 s still waits.
const TRIALS: [&[u64]; 3] = [&[40], &[25, 55], &[40, 55]];
/// How long all is well before each crash. The gossip of a new cluster settles in that time, too.
const WELL_FOR: Duration = Duration::from_secs(20);
/// Longer than a `group_interval` and the wait of the third member together.
const LAST_NEWS_WITHIN: Duration = Duration::from_secs(75);

/// Prints a table. Fails if a crash has no page or more than one, or if a page ends too early or never.
pub(crate) async fn run() -> io::Result<()> {
    say("| Alertmanagers | seconds down | crash | pages | page after the crash | end after the return |")?;
    say("|---|---|---|---|---|---|")?;
    match try_join_all(TRIALS.map(trial)).await?.into_iter().sum() {
        0_usize => Ok(()),
        failures => Err(io::Error::other(format!("{failures} wrong results"))),
    }
}

/// Returns the number of wrong results.
async fn trial(seconds_down: &[u64]) -> io::Result<usize> {
    let mut cluster = Cluster::prepare(Layout::cluster(3)).await?;
    cluster.names().iter().try_for_each(|name| cluster.boot(name))?;
    cluster.wait_until_well().await?;
    let (program, url, for_one) = (tools::metawatch()?, cluster.url("s1"), configuration_for_one());
    let arguments = ["forward", "--user=admin", "--password=admin", "--server", &url];
    let mut forward = Tool::new("forward", &program, &arguments).command(&cluster.folder());
    let mut pagers = Vec::new();
    for (name, members, configuration) in
        [("three", 3, CONFIGURATION), ("one", 1, CONFIGURATION), ("one, with 2s", 1, &for_one)]
    {
        let folder = cluster.folder().join(name);
        fs::create_dir(&folder)?;
        let pager = Pager::start_cluster(&folder, members, configuration).await?;
        forward.args(pager.addresses.iter().map(|address| format!("--alertmanager=http://{address}")));
        pagers.push((name, pager));
    }
    let _run = Sidecar::start(&cluster, &program, "run", &url, &["--interval", "2s", "--system", "prod"])?;
    let _forward = forward.spawn()?;
    let victim = if cluster.leader().await? == "s3" { "s2" } else { "s3" };
    let mut outages = Vec::new();
    for &seconds in seconds_down {
        cluster.observe(Watching::default()).await?.expect_status(Status::Ok).await;
        sleep(WELL_FOR).await;
        let crashed = Instant::now();
        cluster.kill(victim)?;
        sleep(Duration::from_secs(seconds)).await;
        outages.push([crashed, Instant::now()]);
        cluster.boot(victim)?;
        cluster.wait_until_well().await?;
    }
    sleep(LAST_NEWS_WITHIN).await;

    let mut failures = 0;
    for (name, pager) in pagers {
        let news = pager.pages_and_ends();
        for (index, &outage) in outages.iter().enumerate() {
            let next_crash = outages.get(index + 1).map_or_else(Instant::now, |[crashed, _]| *crashed);
            let (is_right, cells) = judge(&news, outage, next_crash);
            failures += usize::from(!is_right);
            say(&format!("| {name} | {seconds_down:?} | {} | {cells} |", index + 1))?;
        }
    }
    Ok(failures)
}

/// Returns whether an outage had one page that lasted until the server's return, and its cells of the table.
fn judge(news: &[Page], [crashed, returned]: [Instant; 2], next_crash: Instant) -> (bool, String) {
    let pages: Vec<&Page> =
        news.iter().filter(|page| page.is_firing && (crashed..next_crash).contains(&page.at)).collect();
    let Some(page) = pages.first() else { return (false, "0 | never | never".to_owned()) };
    let end = news.iter().find(|end| !end.is_firing && end.at > page.at && end.labels == page.labels);
    let (has_ended_rightly, ended) = match end {
        Some(end) if end.at < returned => (false, "too early".to_owned()),
        Some(end) => (true, format!("{:.1} s", (end.at - returned).as_secs_f64())),
        None => (false, "never".to_owned()),
    };
    let cells = format!("{} | {:.1} s | {ended}", pages.len(), (page.at - crashed).as_secs_f64());
    (pages.len() == 1 && has_ended_rightly, cells)
}
