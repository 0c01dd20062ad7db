//! Logs that nobody reads, and disks that are read-only or hang.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use tokio::process::{Child, Command};

use super::*;
use crate::cluster::LONG;
use crate::cluster::disk::{Disk, succeeds};
use crate::support::skipped;

/// Starts a command whose stdout and stderr are a full socket, as under a hung journald. Returns its other end too.
fn with_blocked_log(cluster: &Cluster, line: &str) -> (Child, UnixStream) {
    let (mut log, collector) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(b"\n").is_ok() {}
    log.set_nonblocking(false).unwrap();
    let mut command = Command::new(BINARY);
    command.args(format!("{line} {ADMIN} --state none --server {}", cluster.url("s1")).split(' '));
    command.env_clear().env("METAWATCH_LOG", "trace").kill_on_drop(true);
    command.stdout(OwnedFd::from(log.try_clone().unwrap())).stderr(OwnedFd::from(log));
    (command.spawn().unwrap(), collector)
}

async fn expect_page(pager: &Mock, server: &str) {
    eventually(async || {
        let posts: Vec<Value> = pager.sent(0).await.into_iter().map(|(_, body)| body).collect();
        (posts.iter().any(|it| it["peer"]["name"] == server && it["state"] == "firing"), json!(posts))
    })
    .await;
}

#[tokio::test]
async fn blocked_logs_stop_neither_pages_nor_shutdown() {
    let mut cluster = Cluster::start(Layout::cluster(5).version(tested_version().as_deref())).await.unwrap();
    let (mut watch, pager) = (subscribe(&cluster, "s1").await, Mock::default());
    let forwarder = with_blocked_log(&cluster, &format!("forward --webhook http://{}", pager.listen().await));
    let (watcher, mut collector) = with_blocked_log(&cluster, "run --interval 250ms");
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    for server in ["s4", "s5"] {
        cluster.kill(server).unwrap();
        expect_page(&pager, server).await;
    }

    watch.expect_heartbeat("dropped lines", |beat| beat.lost.contains_key("log_lines")).await;
    let reading = tokio::task::spawn_blocking(move || {
        let (mut log, mut buffer) = (String::new(), vec![0; 64 << 10]);
        collector.set_read_timeout(Some(LONG)).unwrap();
        while !log.contains("log lines, because stderr was blocked") && log.len() < 16 << 20 {
            let length = collector.read(&mut buffer).unwrap();
            log += &String::from_utf8_lossy(&buffer[..length]);
        }
        assert!(log.len() < 16 << 20, "the log doesn't mention the dropped lines");
        collector
    });
    for (mut process, _collector) in [forwarder, (watcher, reading.await.unwrap())] {
        succeeds(std::process::Command::new("kill").arg(process.id().unwrap().to_string())).unwrap();
        assert_eq!(tokio::time::timeout(LONG, process.wait()).await.unwrap().unwrap().code(), Some(0));
    }
}

/// Thaws a disk when a test ends.
struct Thawed<'a>(&'a mut Disk);

impl Drop for Thawed<'_> {
    fn drop(&mut self) {
        self.0.thaw();
    }
}

/// Starts a watcher and a forwarder on a disk that fails in this way, and expects a page and their saved state.
async fn start_on_broken_disk(set_broken: fn(&mut Disk, bool)) {
    let mut cluster = Cluster::start(three_servers()).await.unwrap();
    let Some(mut disk) = Disk::new(&cluster.dir()) else {
        return skipped("a disk that hangs takes the rights to mount one");
    };
    let [state, recording, forwarded] =
        ["state", "recording", "forward"].map(|name| disk.dir().join(name).display().to_string());
    let (stays, lost) = (cluster.leader().await.unwrap(), cluster.follower("").await.unwrap());
    let mut watch = subscribe(&cluster, &stays).await;
    let mut watcher =
        watcher(&cluster, "watcher", &cluster.url(&stays), &["--state", &state, "--record", &recording]);
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    cluster.kill(&lost).unwrap();
    let incident = watch.expect_peer(&lost, State::Firing).await.event.incident;
    wait_for_text(|| fs::read_to_string(&state).unwrap_or_default(), &incident).await;
    watcher.kill().unwrap();

    // Declared after the watcher, which cannot exit while its disk hangs.
    let disk = Thawed(&mut disk);
    set_broken(disk.0, true);
    watcher.restart().unwrap();
    let pager = Mock::default();
    let hook = format!("http://{}", pager.listen().await);
    let forwarder = Forwarder::start(&cluster, &["--webhook", &hook, "--state", &forwarded]);
    let beat = watch.expect_heartbeat("an unsaved state", |beat| beat.unsaved).await;
    assert!(beat.active.iter().any(|it| it.incident == incident), "{beat:?}");
    expect_page(&pager, &lost).await;
    forwarder.wait_for_log("cannot write the state file").await;

    set_broken(disk.0, false);
    wait_for_text(|| watcher.log(), "the state file can be written again").await;
    wait_for_text(|| fs::read_to_string(&forwarded).unwrap_or_default(), &incident).await;
}

#[tokio::test]
async fn read_only_disk_does_not_stop_the_pages() {
    start_on_broken_disk(|disk, is_broken| {
        let options = if is_broken { "remount,ro" } else { "remount,rw" };
        // Another test's new process can hold a copy of a file descriptor for a moment.
        let remount = || succeeds(std::process::Command::new("mount").args(["-o", options]).arg(disk.dir()));
        assert!((0..50).any(|_| remount().is_ok()));
    })
    .await;
}

#[tokio::test]
async fn hung_disk_does_not_stop_the_pages() {
    start_on_broken_disk(|disk, is_broken| assert!(disk.set_frozen(is_broken))).await;
}
