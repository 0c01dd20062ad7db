//! Checks what a watcher and the commands really send and print against `metawatch schema`.

use std::path::Path;

use serde_json::{Value, json};

use crate::cli::schemas::assert_described;
use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::accounts::with_accounts;
use crate::fixtures::commands::{ADMIN, connect, eventually, next_event, run_json};
use crate::fixtures::http::free_address;
use crate::support::raw_http::send_raw;

/// Repeats a request until the reply satisfies `is_expected`, and checks both against their schemas.
async fn ask(client: &async_nats::Client, topic: &str, request: Value, is_expected: impl Fn(&Value) -> bool) {
    if request != json!({}) {
        assert_described(&format!("{topic}-request"), &request);
    }
    let reply = eventually(async || {
        let reply = client.request(format!("metawatch.{topic}"), request.to_string().into()).await;
        let reply = reply.map_or(Value::Null, |reply| serde_json::from_slice(&reply.payload).unwrap());
        (is_expected(&reply), reply)
    });
    assert_described(topic, &reply.await);
}

#[tokio::test]
async fn outputs_during_an_outage_match_schemas() {
    let mut cluster = with_accounts("user.conf").await;
    Application(cluster.client("app").await.unwrap()).create(&assets(&[(3, 1)]), "file").await.unwrap();
    let (url, page) = (cluster.url("s1"), free_address());
    let client = connect(&url, "admin").await;
    let start = |name, flags: &[&str]| {
        Sidecar::start(&cluster, Path::new(env!("CARGO_BIN_EXE_metawatch")), name, &url, flags).unwrap()
    };
    let _watcher = start("named", &["--listen", &page.to_string()]);
    let _anonymous = start("anonymous", &["--prefix", "anonymous", "--no-asset-names"]);
    ask(&client, "alerts", json!({}), |reply| reply["groups"][0]["inventory"] == "settled").await;

    cluster.stop("s3").await.unwrap();
    let has = |pointer: &'static str| move |reply: &Value| reply.pointer(pointer).is_some();
    let mut heartbeats = client.subscribe("metawatch.heartbeat").await.unwrap();
    assert_described("heartbeat", &next_event(&mut heartbeats, has("/active/0/summary")).await);
    ask(&client, "alerts", json!({}), has("/alerts/0/advice")).await;
    ask(&client, "view", json!({}), has("/assets/0/impact/worst/0")).await;
    ask(&client, "check", json!({}), has("/findings/0/cause/kind")).await;
    ask(&client, "history", json!({"since": "1h", "events": true}), has("/incidents/0/events")).await;
    ask(&client, "impact", json!({"account": "APP"}), has("/no_margin/0/stream")).await;
    ask(&client, "ok-to-stop", json!({"servers": ["s2"], "strict": true}), has("/blocking/0/stream")).await;

    for (topic, request, list) in
        [("impact", "", "no_margin"), ("ok-to-stop", r#"{"servers":["s2"]}"#, "blocking")]
    {
        let reply = eventually(async || {
            let reply = client.request(format!("anonymous.{topic}"), request.into()).await;
            let reply = reply.map_or(Value::Null, |reply| serde_json::from_slice(&reply.payload).unwrap());
            (reply[list][0].is_object(), reply)
        });
        assert_described(topic, &reply.await);
    }
    for words in ["check", "view", "history", "impact", "ok-to-stop s2", "ok-to-stop --any"] {
        assert_described(words.split(' ').next().unwrap(), &run_json(&url, ADMIN, words).await.1);
    }
    let response =
        send_raw(page, format!("GET /status.json HTTP/1.0\r\nHost: {page}\r\n\r\n").as_bytes()).await;
    let status: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert!(status["incidents"][0].is_object(), "{status:#}");
    assert_described("status", &status);
}
