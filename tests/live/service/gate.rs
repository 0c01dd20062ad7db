//! Tests what `ok-to-stop` requires besides a quorum: working routes, a response from any running watcher,
//! and free storage.

use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::assets::command;
use crate::cluster::application::{Application, assets, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Mode, tested_version};
use crate::fixtures::three;
use crate::support::skipped;

async fn allowed(url: &str, words: &str) -> Value {
    let response = command(url, &format!("ok-to-stop {words} --wait 90s")).await;
    assert_eq!(response["code"], 0, "{response:#}");
    response
}

/// Repeats `ok-to-stop` until its result satisfies `is_expected`. Panics if it allows the stop in the
/// meantime.
async fn never_ok_until(url: &str, words: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let mut response = Value::Null;
    let polling = async {
        while !is_expected(&response) {
            response = command(url, &format!("ok-to-stop {words}")).await;
            assert_ne!(response["code"], 0, "{response:#}");
        }
    };
    assert!(timeout(LONG, polling).await.is_ok(), "{response:#}");
    response
}

#[tokio::test]
async fn partition_between_followers_blocks_leader_stop() {
    let cluster =
        Cluster::start(Layout::cluster(3).proxied().version(tested_version().as_deref())).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (url, ends) =
        (cluster.url(&leader), Vec::from_iter(cluster.names().into_iter().filter(|it| *it != leader)));
    let response = allowed(&url, &leader).await;
    assert!(response["checked"].to_string().contains("routes"), "{response:#}");
    cluster.routes(&ends[0], Mode::Hold);
    cluster.routes(&leader, Mode::Pass);
    never_ok_until(&url, &leader, |response| response["cut"][0]["between"] == json!(ends)).await;
    allowed(&url, &ends[0]).await;
}

/// A frozen watcher makes `ok-to-stop` report UNKNOWN. Also checks that the script in docs/consumers.md
/// succeeds only if a watcher explicitly allows the stop.
#[tokio::test]
async fn ok_to_stop_is_unknown_while_watcher_is_frozen() {
    let cluster = three().await;
    let url = cluster.url("s1");
    assert_eq!(allowed(&url, "s2").await["watcher_heard"], false);
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/consumers.md")).unwrap();
    let script = page.split("```").find(|block| block.contains("nats req metawatch.ok-to-stop")).unwrap();
    let passes = async |servers: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &script["sh".len()..].replace(r#""s2""#, servers)]).kill_on_drop(true);
        shell.envs([("NATS_URL", &*url), ("NATS_USER", "admin"), ("NATS_PASSWORD", "admin")]);
        shell.output().await.unwrap().status.success()
    };
    assert!(!passes(r#""s2""#).await, "nobody has answered");

    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let watcher =
        Sidecar::start(&cluster, Path::new(env!("CARGO_BIN_EXE_metawatch")), "one", &url, &[]).unwrap();
    watch.expect_status(Status::Ok).await;
    assert_eq!(allowed(&url, "s2").await["watcher_heard"], true);
    let has = async |program| Command::new(program).arg("--version").output().await.is_ok();
    if has("nats").await && has("jq").await {
        let until_it_passes = async {
            while !passes(r#""s2""#).await {
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(LONG, until_it_passes).await.unwrap();
        assert!(!passes(r#""s1","s2""#).await);
    } else {
        skipped("the nats CLI is not on the PATH, or jq");
    }
    watcher.signal("STOP").unwrap();
    let response =
        never_ok_until(&url, "s2", |response| response["summary"].to_string().contains("a watcher")).await;
    assert_eq!((&response["code"], &response["watcher_heard"]), (&json!(3), &json!(false)));
}

/// Three things block a stop: an empty memory stream that has a mirror (with `--keep-messages`), a long-lived
/// R1 consumer (with `--strict`), and another replica's server being at its storage limit.
#[tokio::test]
async fn risks_other_than_quorum_loss_block_stop() {
    let cluster = three().await;
    let (url, app) = (cluster.url("s1"), Application(cluster.client("app").await.unwrap()));
    // Leave out the R1 consumer. With memory storage it would block stopping its server, which might be the
    // server that the test expects to be stoppable below.
    let mut replicated = assets(&[(3, 1)]);
    replicated.retain(|(_, replicas)| *replicas == 3);
    app.create(&replicated, "memory").await.unwrap();
    let create = async |config: Value| {
        let subject = format!("$JS.API.STREAM.CREATE.{}", config["name"].as_str().unwrap());
        app.request_with_retry(&subject, &config).await.unwrap()["cluster"]["leader"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let blocks = async |words: String, name: &str| {
        never_ok_until(&url, &words, |response| {
            response["code"] == 2 && names(&response["blocking"]).contains(name)
        })
        .await
    };

    let host = create(json!({"name": "ORIGIN", "storage": "memory"})).await;
    app.request_with_retry("ORIGIN", &json!({})).await.unwrap();
    app.request_with_retry("$JS.API.STREAM.PURGE.ORIGIN", &json!({})).await.unwrap();
    allowed(&url, &format!("{host} --keep-messages")).await;
    create(json!({"name": "MIRROR", "num_replicas": 3, "mirror": {"name": "ORIGIN"}})).await;
    blocks(format!("{host} --keep-messages"), "ORIGIN").await;

    let week = 7 * 86_400 * 1_000_000_000_u64;
    let config =
        json!({"name": "named", "ack_policy": "explicit", "num_replicas": 1, "inactive_threshold": week});
    let request = json!({"stream_name": "R3_0", "config": config});
    let named = app.request_with_retry("$JS.API.CONSUMER.CREATE.R3_0.named", &request).await.unwrap();
    blocks(format!("{} --strict", named["cluster"]["leader"].as_str().unwrap()), "R3_0/named").await;

    let full = create(json!({"name": "BIG", "storage": "memory"})).await;
    let fill = async { while app.request("BIG", "x".repeat(1_000_000), LONG).await.is_ok() {} };
    timeout(LONG, fill).await.unwrap();
    let other = cluster.names().into_iter().find(|name| *name != full).unwrap();
    let response = blocks(other, "R3_0").await;
    assert!(
        response["blocking"].to_string().contains(&format!("{full} is at its storage limit")),
        "{response:#}"
    );
    blocks(full.clone(), "BIG").await;
    allowed(&url, &format!("{full} --keep-messages=false")).await;
}
