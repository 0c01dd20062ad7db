//! Tests the messages and suggested commands that an operator sees during setup and during an outage.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::readme::shell;
use crate::cluster::process::free_port;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout};

async fn status(port: u16) -> Option<Value> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port)).await.ok()?, String::new());
    stream.write_all(b"GET /status.json HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

#[tokio::test]
async fn commands_report_same_outage_cause_with_working_advice() {
    let mut cluster = crate::fixtures::three().await;
    let mut observer = cluster.observe(Watching::default()).await.unwrap();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port().unwrap());
    let contexts = [("system", json!({"url": cluster.url("s1"), "user": "admin", "password": "admin"}))];
    let command = |line: &str| Command::from(shell(dir.path(), &contexts, line));
    let run = format!("metawatch run --context system --system prod --interval 500ms --listen {port}");
    let _watcher = command(&run).stderr(Stdio::inherit()).kill_on_drop(true).spawn().unwrap();
    observer.expect_status(Status::Ok).await;
    let victim = cluster.follower("s1").await.unwrap();
    cluster.stop(&victim).await.unwrap();
    let paged = async {
        loop {
            match status(port).await {
                Some(status) if status["status"] == "CRITICAL" => return status,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let page = tokio::time::timeout(LONG, paged).await.unwrap();
    let title = format!("prod: {victim} is offline (stopped). ");
    assert!(page["summary"].as_str().unwrap().starts_with(&title), "{page:#}");

    let incident = &page["incidents"][0];
    let mut advice = vec![incident["advice"].clone()];
    let by_variable =
        format!("env METAWATCH_PASSWORD=admin metawatch view --user admin -s {}", cluster.url("s1"));
    for line in ["metawatch check --context system", &by_variable] {
        let output = command(&format!("{line} --no-impact --format json")).output().await.unwrap();
        let finding = serde_json::from_slice::<Value>(&output.stdout).unwrap()["findings"][0].take();
        // Only the watcher received the shutdown announcement, so the command must get the cause from it.
        assert_eq!(finding["cause"], incident["cause"], "{line}");
        advice.push(finding["advice"].clone());
    }
    if Command::new("nats").arg("--version").output().await.is_err() {
        return crate::support::skipped("the suggested commands, because the nats CLI is not installed");
    }
    for steps in advice {
        let line = steps.as_array().unwrap().iter().find_map(|step| step["command"].as_str()).unwrap();
        let output = command(line).env("METAWATCH_PASSWORD", "admin").output().await.unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains("s1"),
            "{line}: {output:?}"
        );
    }
}

#[tokio::test]
async fn explains_setup_mistakes_on_single_server() {
    let mut layout = Layout::cluster(1);
    layout.nodes[0].jetstream = false;
    let mut cluster = Cluster::prepare(layout).await.unwrap();
    cluster.boot("s1").unwrap();
    let (binary, url) = (Path::new(env!("CARGO_BIN_EXE_metawatch")), cluster.url("s1"));
    let watcher = Sidecar::start(&cluster, binary, "w", &url, &[]).unwrap();
    let warned = async {
        while !watcher
            .log()
            .contains("WARN nothing to watch: no meta group found: JetStream is disabled on s1")
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, warned).await.is_ok(), "{}", watcher.log());

    let check = format!("metawatch check --server {url} --user app --password app");
    let output = Command::from(shell(&cluster.dir(), &[], &check)).output().await.unwrap();
    let hint = String::from_utf8_lossy(&output.stderr);
    assert!(hint.contains("\"Permissions\"") && !hint.contains("accounts {"), "{hint}");
}
