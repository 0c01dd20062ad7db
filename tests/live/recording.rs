//! What `metawatch run --record` writes, and where.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{sleep, timeout};

use crate::cluster::LONG;
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::program::run;
use crate::fixtures::three;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

/// Waits until the file contains `words` and ends with a complete line, and returns its contents.
async fn written(file: &Path, words: &str) -> String {
    let wait = async {
        loop {
            match std::fs::read_to_string(file) {
                Ok(text) if text.contains(words) && text.ends_with('\n') => return text,
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(LONG, wait).await.unwrap_or_else(|_| panic!("no {words} in {}", file.display()))
}

#[tokio::test]
async fn records_to_stdout_and_rotates_by_size() {
    let cluster = three().await;
    let mut command = tokio::process::Command::new(BINARY);
    command
        .args("run --no-context --state none --user admin --password admin --record /dev/stdout".split(' '));
    command.args(["--server", &cluster.urls()]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert!(run(&["replay", "-"], &line).err.contains("1 poll, 0 unreadable lines"), "{line}");
    child.kill().await.unwrap();

    let (file, older) = (cluster.dir().join("epochs"), cluster.dir().join("epochs.1"));
    let flags = ["--record", file.to_str().unwrap(), "--record-max-size", "60kB", "--interval", "100ms"];
    let _watcher = Sidecar::start(&cluster, BINARY.as_ref(), "w", &cluster.urls(), &flags).unwrap();
    for _ in 0..2 {
        let text = written(&older, "replies").await;
        assert!(text.len() <= 30_000, "{}", text.len());
        assert!(run(&["replay", "-"], &text).err.contains(" 0 unreadable lines"));
        std::fs::remove_file(&older).unwrap();
    }
}

#[tokio::test]
async fn recording_rotated_by_sighup_replays_completely() {
    let mut cluster = three().await;
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower("").await.unwrap());
    let (file, moved) = (cluster.dir().join("epochs"), cluster.dir().join("moved"));
    let flags = ["--record", file.to_str().unwrap()];
    let watcher = Sidecar::start(&cluster, BINARY.as_ref(), "w", &cluster.url(&leader), &flags).unwrap();
    written(&file, "\"epoch\":3,").await;
    std::fs::rename(&file, &moved).unwrap();
    watcher.signal("HUP").unwrap();
    written(&file, "replies").await;
    cluster.set_jetstream(&follower, false);
    cluster.kill(&follower).unwrap();
    cluster.boot(&follower).unwrap();
    let text = written(&moved, "").await + &written(&file, "HEALTHZ").await;
    let number = |line| serde_json::from_str::<Value>(line).unwrap()["epoch"].as_u64().unwrap();
    let numbers: Vec<u64> = text.lines().map(number).collect();
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
    for arguments in [&["replay", "-"][..], &["check", "--format", "text", "--from", "-"]] {
        let printed = run(arguments, &text);
        assert!(printed.out.contains("JetStream is not enabled in its configuration"), "{printed:?}");
    }
}
