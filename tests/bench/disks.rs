//! Measures the time to a notification for faults in which the server keeps responding, such as a broken
//! disk. It uses default flags and a real Alertmanager.

use std::io::{self, Write};
use std::time::{Duration, Instant};
use std::{fs, os};

use futures_util::future::try_join_all;
use metawatch::subscriber::Status;
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::application::Application;
use crate::cluster::disk::Disk;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout};
use crate::figures::print_line;
use crate::pager::Pager;
use crate::tools::{self, Tool};

const VERSIONS: [&str; 4] = ["2.10.25", "2.12.8", "2.14.6", "2.15.4"];
/// How long the benchmark collects pages after it injects a fault.
const WATCHED_FOR: Duration = Duration::from_secs(45);

#[derive(Clone, Copy)]
enum Fault {
    ReadOnly,
    WriteError,
    Full,
    /// A one-way partition drops the server's messages to the leader. If the server is the leader, its
    /// messages to one follower are dropped instead.
    OneWay,
}

const FAULTS: [(Fault, &str); 4] = [
    (Fault::ReadOnly, "read-only disk"),
    (Fault::WriteError, "write error"),
    (Fault::Full, "full disk"),
    (Fault::OneWay, "one-way cut"),
];

/// Measures the faults whose name contains `only`.
pub(crate) async fn run(version: Option<&str>, only: &str) -> io::Result<()> {
    print_line("| fault | nats-server | server | seconds | critical pages |\n|---|---|---|---|---|")?;
    for (fault, name) in FAULTS.into_iter().filter(|(_, name)| name.contains(only)) {
        let versions = version.map_or(VERSIONS.to_vec(), |version| vec![version]);
        let cases = versions.into_iter().flat_map(|version| [(version, "follower"), (version, "leader")]);
        let rows = cases.map(async |(version, role)| {
            let pages = measure(fault, version, role == "leader").await?;
            io::Result::Ok(format!("| {name} | {version} | {role} | {pages} |"))
        });
        try_join_all(rows).await?.iter().try_for_each(|row| print_line(row))?;
    }
    Ok(())
}

/// Returns the seconds to the first page and the text of all pages, as two cells of a table. The text calls
/// the faulty server X, and the other end of a one-way partition Y.
async fn measure(fault: Fault, version: &str, leads: bool) -> io::Result<String> {
    // The disk must outlive the server that uses it.
    let dir = tempfile::tempdir()?;
    let disk =
        Disk::new(dir.path()).ok_or_else(|| io::Error::other("cannot mount a disk: this needs root"))?;
    let victim = "s1".to_owned();
    let mut cluster = start(version, &victim, &disk).await?;
    let leader = loop {
        match cluster.leader().await? {
            leader if (leader == victim) == leads => break leader,
            _ => cluster.step_down().await?,
        }
        cluster.wait_until_healthy().await?;
    };
    let other = if leads { cluster.follower("").await? } else { leader };
    let third =
        cluster.names().into_iter().find(|name| *name != victim && *name != other).unwrap_or_default();

    let (pager, program, url) =
        (Pager::start(&cluster.dir()).await?, tools::metawatch()?, cluster.url(&third));
    let flags = ["forward", "--user=admin", "--password=admin", "--server", &url, "--alertmanager"];
    let mut forward = Tool::new("forward", &program, &flags).command(&cluster.dir());
    let _forward = forward.arg(format!("http://{}", pager.addresses[0])).spawn()?;
    let _run = Sidecar::start(&cluster, &program, "run", &url, &["--interval", "2s", "--system", "prod"])?;
    let mut watch = cluster.observe(Watching::default()).await?;
    for _ in 0..4 {
        watch.expect_status(Status::Ok).await;
    }

    match fault {
        Fault::ReadOnly => disk.abort()?,
        Fault::WriteError => cluster.fail_writes(&victim).await?,
        Fault::Full => {
            let mut file = fs::File::create(disk.dir().join("ballast"))?;
            while file.write_all(&[1; 1_024]).is_ok() {}
        }
        Fault::OneWay => cluster.hold_messages(&victim, &other),
    }
    let began = Instant::now();
    cluster.change_meta_log().await?;
    sleep(WATCHED_FOR).await;
    let mut pages = pager.pages();
    pages.retain(|page| page.labels["severity"] == "critical");
    let seconds =
        pages.first().map_or("–".to_owned(), |page| format!("{:.1}", (page.at - began).as_secs_f64()));
    let mut texts: Vec<String> =
        pages.iter().map(|page| page.summary.replace(&victim, "X").replace(&other, "Y")).collect();
    texts.dedup();
    Ok(format!("{seconds} | {}", texts.join(" / ")))
}

/// Starts a cluster in which `victim` has its store on this disk, and holds an R1 stream.
async fn start(version: &str, victim: &str, disk: &Disk) -> io::Result<Cluster> {
    let extra = "server_tags: [$server_name]\n".to_owned();
    let layout = Layout { extra, ..Layout::cluster(3).version(Some(version)).proxied() };
    // Moving the store later would need a restart, after which 2.10.25 can stay out of contact with the leader.
    let cluster = Cluster::start_with(layout, |dir| {
        let store = tempfile::tempdir_in(disk.dir())?.keep();
        fs::create_dir(dir.join(victim))?;
        os::unix::fs::symlink(store, dir.join(victim).join("js"))
    })
    .await?;
    let stream = json!({"name": "LOGS", "placement": {"tags": [victim]}});
    Application(cluster.client("app").await?)
        .request_with_retry("$JS.API.STREAM.CREATE.LOGS", &stream)
        .await?;
    Ok(cluster)
}
