//! `metawatch listen`, as used by people and scripts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use metawatch::subscriber::{State, Status};
use tokio::process::{Child, Command};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG};
use crate::fixtures::{in_time, three};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

fn listen(url: &str, more: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(["listen", "--user", "admin", "--password", "admin", "--server", url]).args(more);
    command.env_clear().env("XDG_CONFIG_HOME", "/nowhere").kill_on_drop(true).stdin(Stdio::null());
    command
}

/// A running `listen`, and its output.
struct Listening {
    child: Child,
    out: PathBuf,
    err: PathBuf,
}

impl Listening {
    fn start(cluster: &Cluster, more: &[&str]) -> Self {
        Self::at(cluster, &cluster.urls(), more)
    }

    fn at(cluster: &Cluster, url: &str, more: &[&str]) -> Self {
        let (out, err) = (cluster.dir().join("listen.out"), cluster.dir().join("listen.err"));
        let mut command = listen(url, more);
        command.stdout(File::create(&out).unwrap()).stderr(File::create(&err).unwrap());
        Self { child: command.spawn().unwrap(), out, err }
    }

    /// Waits for the process to exit, and returns its exit code and stdout.
    async fn ended(&mut self) -> (Option<i32>, String) {
        let status = in_time("listen to exit", self.child.wait()).await.unwrap();
        (status.code(), fs::read_to_string(&self.out).unwrap())
    }

    /// Returns what the process has written to stderr.
    fn warnings(&self) -> String {
        fs::read_to_string(&self.err).unwrap()
    }

    /// Waits until `file` contains `words`.
    async fn expect(&self, file: &Path, words: &str) {
        let printed = async {
            while !fs::read_to_string(file).unwrap().contains(words) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(tokio::time::timeout(LONG, printed).await.is_ok(), "no {words:?}: {}", self.warnings());
    }
}

#[tokio::test]
async fn prints_alerts_and_missing_heartbeats() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let listening = Listening::start(&cluster, &["--heartbeats"]);
    let binary = Path::new(BINARY);
    let mut first = Sidecar::start(&cluster, binary, "first", &cluster.urls(), &[]).unwrap();
    watch.expect_heartbeat("the first", |beat| beat.monitor.name == "first").await;
    let mut second = Sidecar::start(&cluster, binary, "second", &cluster.urls(), &[]).unwrap();
    let both = watch.expect_heartbeat("both", |beat| beat.watchers == 2 && beat.status == Status::Ok).await;
    listening.expect(&listening.out, "heartbeat first: ok: 3 of 3 servers responded").await;
    first.kill().unwrap();
    listening.expect(&listening.out, "heartbeat second: ").await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    listening.expect(&listening.out, &firing.summary).await;
    assert!(both.system.is_some() && firing.event.system == both.system, "whoever speaks, it is one system");
    assert!(!listening.warnings().contains("no heartbeat"), "one of them spoke: {}", listening.warnings());
    second.kill().unwrap();
    listening.expect(&listening.err, "no heartbeat for 10 s (the last was at ").await;
    second.restart().unwrap();
    listening.expect(&listening.err, "heartbeats have resumed").await;
    assert_eq!(listening.warnings().matches("no heartbeat").count(), 1, "{}", listening.warnings());
}

#[tokio::test]
async fn once_flag_succeeds_only_after_printing_alert() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    let other = cluster.names().into_iter().find(|name| *name != follower).unwrap();
    let url = cluster.url(&other);
    let run = |more: &'static [&'static str]| listen(&url, more).output();
    let nothing = run(&["--state", "resolved", "--for", "500ms"]).await.unwrap();
    assert_eq!((nothing.status.code(), nothing.stdout.len()), (Some(1), 0), "{nothing:?}");
    let mut stopped = Listening::at(&cluster, &url, &["--once"]);
    stopped.expect(&stopped.err, "last heartbeat at ").await;
    let id = stopped.child.id().unwrap().to_string();
    assert!(Command::new("kill").args(["-TERM", &id]).status().await.unwrap().success());
    assert_eq!(stopped.ended().await, (Some(1), String::new()), "its end is no alert");
    let mut waiting = Listening::at(&cluster, &url, &["--once", "--state", "firing", "--for", "80s"]);
    waiting.expect(&waiting.err, "last heartbeat at ").await;
    cluster.stop(&follower).await.unwrap();
    let (code, alert) = waiting.ended().await;
    assert!(code == Some(0) && alert.contains("is offline"), "{code:?}: {alert}");
    let begins = waiting.warnings();
    let begins: Vec<&str> = begins.lines().collect();
    assert_eq!(begins[0], format!("listening on metawatch.alert.> at {other}"));
    assert!(
        begins[1].contains("last heartbeat at ") && begins[1].contains("3 of 3 servers responded"),
        "{begins:?}"
    );
    // Wait until the watcher has stopped repeating the event, so that a new `listen` has to request the open
    // alert.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let late = run(&["--once", "--state", "firing", "--for", "80s"]).await.unwrap();
    let reported = String::from_utf8_lossy(&late.stdout).into_owned();
    assert_eq!(late.status.code(), Some(0), "{late:?}");
    assert!(
        reported.contains(&format!("firing    META_001 default {follower}  c1: {follower} is offline")),
        "{reported}"
    );
    let late = run(&["--once", "--state", "firing", "--format", "json", "--for", "80s"]).await.unwrap();
    let reported: serde_json::Value = serde_json::from_slice(&late.stdout).unwrap();
    assert_eq!(reported["subject"], format!("metawatch.alert.META_001.default.{follower}.firing"));
    assert_eq!(reported["event"]["cause"]["kind"], "stopping", "{reported:#}");
}
