//! Tests two active watchers that publish to one account, either for two clusters with identical names or for
//! the same cluster.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use metawatch::subscriber::{State, Status};
use tokio::process::Command;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout};
use crate::cluster::{LONG, User, tested_version};
use crate::fixtures::three;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

/// Starts `metawatch listen` in the system account. Returns the process, and a function that reads its stdout
/// (`"out"`) or stderr (`"err"`).
fn listen(cluster: &Cluster) -> (tokio::process::Child, impl Fn(&str) -> String + use<>) {
    let dir = cluster.dir();
    let file = move |name: &str| dir.join(format!("both.{name}"));
    let mut command = Command::new(BINARY);
    command.args(["listen", "--user", "admin", "--password", "admin", "--server", &cluster.urls()]);
    command.env_clear().env("XDG_CONFIG_HOME", "/nowhere").kill_on_drop(true).stdin(Stdio::null());
    command.stdout(File::create(file("out")).unwrap()).stderr(File::create(file("err")).unwrap());
    (command.spawn().unwrap(), move |name| fs::read_to_string(file(name)).unwrap())
}

async fn wait(what: &str, mut is_expected: impl FnMut() -> bool) {
    let waiting = async {
        while !is_expected() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, waiting).await.is_ok(), "{what} within {LONG:?}");
}

#[tokio::test]
async fn healthy_system_does_not_resolve_alerts_of_another() {
    let (mut here, there) = tokio::join!(three(), three());
    let mut watch = here.observe(Watching::default()).await.unwrap();
    let (_listening, printed) = listen(&here);
    let binary = Path::new(BINARY);
    let mut own = Sidecar::start(&here, binary, "here", &here.urls(), &[]).unwrap();
    let urls = here.urls();
    let publish = ["--alert-server", &urls, "--alert-user", "admin", "--alert-password", "admin"];
    let _other = Sidecar::start(&there, binary, "there", &there.urls(), &publish).unwrap();
    let by = |name: &'static str| {
        move |beat: &metawatch::subscriber::Heartbeat| beat.monitor.name == name && beat.status == Status::Ok
    };
    let ours = watch.expect_heartbeat("ours", by("here")).await.system.expect("a system");
    let theirs = watch.expect_heartbeat("theirs", by("there")).await.system.expect("a system");
    assert_ne!(ours, theirs);
    wait("both are told", || printed("err").contains("receiving heartbeats from both")).await;
    let follower = here.follower("").await.unwrap();
    here.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(firing.event.system.as_ref(), Some(&ours));
    wait("the alert is told", || printed("out").contains(&firing.summary)).await;
    // With this cluster's watcher dead, the other cluster's healthy heartbeats must not resolve the incident.
    own.kill().unwrap();
    let quiet =
        format!("no watcher is running, or its heartbeats are not reaching this subscriber (system {ours})");
    wait("the quiet is told", || printed("err").contains(&quiet)).await;
    for _ in 0..5 {
        watch.expect_heartbeat("theirs", by("there")).await;
    }
    assert!(!printed("out").contains("resolved"), "{}", printed("out"));
    // The system ID must survive a restart of the watcher and the stopped server.
    here.boot(&follower).unwrap();
    own.restart().unwrap();
    let again = watch.expect_heartbeat("ours again", by("here")).await;
    assert_eq!(again.system.as_ref(), Some(&ours));
    wait("it is heard again", || printed("err").contains(&format!("have resumed (system {ours})"))).await;
    wait("it is over", || printed("out").contains("resolved  META_001 default ")).await;
}

/// The two watchers have no permission to receive each other's messages, so both become active. They have the
/// same system ID, because they derive it from the same servers.
#[tokio::test]
async fn listen_warns_of_two_active_watchers() {
    let owned = |subjects: &[&str]| subjects.iter().map(|subject| (*subject).to_owned()).collect();
    let user = |name| User {
        account: "SYS",
        name,
        publish: owned(&["$SYS.REQ.SERVER.PING.JSZ", "metawatch.>"]),
        subscribe: owned(&["_MW.>"]),
    };
    let layout =
        Layout::cluster(3).version(tested_version().as_deref()).user(user("one")).user(user("other"));
    let mut cluster = Cluster::start(layout).await.unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let (_listening, printed) = listen(&cluster);
    let start = |name: &'static str| {
        let more = ["--user", name, "--password", name, "--inbox-prefix", "_MW"];
        Sidecar::start(&cluster, Path::new(BINARY), name, &cluster.urls(), &more).unwrap()
    };
    let (one, mut other) = (start("one"), start("other"));
    let by = |name: &'static str| {
        move |beat: &metawatch::subscriber::Heartbeat| beat.monitor.name == name && beat.status == Status::Ok
    };
    let first = watch.expect_heartbeat("the one", by("one")).await;
    let second = watch.expect_heartbeat("the other", by("other")).await;
    assert!(first.system.is_some() && first.system == second.system, "{first:?} {second:?}");
    wait("both are told", || {
        printed("err").contains("are both active for the same system and cannot reach each other")
    })
    .await;
    assert_eq!(printed("err").matches("cannot reach each other").count(), 1, "{}", printed("err"));
    // Each watcher publishes its own incident for the fault.
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    for _ in 0..2 {
        watch.expect_peer(&follower, State::Firing).await;
    }
    other.kill().unwrap();
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    drop(one);
}
