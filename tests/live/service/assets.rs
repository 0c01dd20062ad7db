//! Tests the service's `impact` and `ok-to-stop` endpoints, and how commands use a watcher's critical alerts.

use std::path::Path;
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use futures_util::future::join_all;
use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::cluster::application::{Application, assets, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG};
use crate::fixtures::accounts::{sharing_alerts, shipped, with_accounts_of, with_service_exports};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

async fn request(client: &Client, subject: &str, body: Value) -> Value {
    let request = async_nats::Request::new().payload(body.to_string().into()).timeout(Some(LONG));
    serde_json::from_slice(&client.send_request(subject.to_owned(), request).await.unwrap().payload).unwrap()
}

/// Repeats a request until the response satisfies `is_expected`.
async fn until(client: &Client, subject: &str, body: Value, is_expected: impl Fn(&Value) -> bool) -> Value {
    let mut response = request(client, subject, body.clone()).await;
    let fitting = async {
        while !is_expected(&response) {
            sleep(Duration::from_millis(200)).await;
            response = request(client, subject, body.clone()).await;
        }
    };
    assert!(timeout(LONG, fitting).await.is_ok(), "{response:#}");
    response
}

/// Runs a metawatch command, and returns its JSON output.
pub(super) async fn command(url: &str, words: &str) -> Value {
    let words = format!("{words} --user admin --password admin --server {url} --format json");
    let output = Command::new(BINARY).args(words.split(' ')).env_clear().output().await.unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Checks that the commands and the service report a crash loop between two crashes, when the servers look
/// healthy and only the watcher knows about it.
pub(crate) async fn check_crash_loop(cluster: &mut Cluster, victim: &str) {
    cluster.wait_until_healthy().await.unwrap();
    let (url, client) = (cluster.url("s1"), cluster.admin().await.unwrap());
    let is_the_loop = |entry: &&Value| entry["check"] == "META_103";
    let report = command(&url, "check").await;
    let found = report["findings"].as_array().unwrap().iter().find(is_the_loop).unwrap();
    assert!(report["code"] == 2 && found["advice"].to_string().contains("do not stop"), "{report:#}");
    assert_eq!(command(&url, &format!("ok-to-stop {victim} --wait 60s")).await["code"], 0);
    assert_eq!(command(&url, "ok-to-stop s1 --prefix nobody --wait 60s").await["code"], 0);
    let asked = request(&client, "metawatch.ok-to-stop", json!({"servers": ["s1"]}));
    for response in <[Value; 2]>::from(tokio::join!(command(&url, "ok-to-stop s1"), asked)) {
        assert!(
            response["code"] != 0 && response["alerts"].as_array().unwrap().iter().any(|it| is_the_loop(&it)),
            "{response:#}"
        );
    }
}

#[tokio::test]
async fn impact_and_ok_to_stop_work_through_exports() {
    let mut cluster = with_accounts_of(&with_service_exports(&sharing_alerts())).await;
    let app = Application(cluster.client("app").await.unwrap());
    let host = app.request_with_retry("$JS.API.STREAM.CREATE.LOGS", &json!({"name": "LOGS"})).await.unwrap();
    let host = host["cluster"]["leader"].as_str().unwrap();
    let other = cluster.url(cluster.names().iter().find(|name| *name != host).unwrap());
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    let credentials = ["--user", "metawatch", "--password", "metawatch", "--inbox-prefix", "_METAWATCH"];
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &other, &credentials).unwrap();
    watch.expect_status(Status::Ok).await;
    let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    let client = options.connect(&other).await.unwrap();
    until(&client, "metawatch.ok-to-stop", json!({"servers": [host]}), |response| response["code"] == 0)
        .await;
    let strict = json!({"servers": [host], "strict": true});
    until(&client, "metawatch.ok-to-stop", strict, |response| names(&response["blocking"]).contains("LOGS"))
        .await;
    cluster.kill(host).unwrap();
    until(&client, "metawatch.impact", json!({}), |response| {
        names(&response["unavailable"]).contains("LOGS")
    })
    .await;
}

#[tokio::test]
async fn ok_to_stop_accepts_thousands_of_ignored_names() {
    let cluster = crate::fixtures::three().await;
    let app = Application(cluster.client("app").await.unwrap());
    let host = app.request_with_retry("$JS.API.STREAM.CREATE.LOGS", &json!({"name": "LOGS"})).await.unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &[]).unwrap();
    watch.expect_status(Status::Ok).await;
    let client = cluster.admin().await.unwrap();
    let mut body = json!({"servers": [host["cluster"]["leader"]], "strict": true});
    let is_blocked = |response: &Value| names(&response["blocking"]).contains("LOGS");
    let refusal = until(&client, "metawatch.ok-to-stop", body.clone(), is_blocked).await;
    let logs = format!("{}/LOGS", refusal["blocking"][0]["account"].as_str().unwrap());
    body["ignore"] = (0..10_000).map(|number| format!("APP/{number:096}")).chain([logs]).collect();
    let response = until(&client, "metawatch.ok-to-stop", body, |response| response["code"] == 0).await;
    assert!(names(&response["ignored"]).contains("LOGS"), "{response:#}");
    assert!(response["notes"].to_string().contains("no stream for 9980 more"), "{response:#}");
}

#[tokio::test]
async fn impact_and_ok_to_stop_endpoints_return_fresh_results() {
    // Give the user `alerts` the permissions from release 0.2.0, which had no `impact` or `ok-to-stop`
    // endpoint.
    let conf = shipped("user.conf");
    let (system, rest) = conf.split_once("user: alerts").unwrap();
    let rest = rest.replace("\"metawatch.impact\"", "").replace("\"metawatch.ok-to-stop\"", "");
    let mut cluster = with_accounts_of(&format!("{system}user: alerts{rest}")).await;
    let app = Application(cluster.client("app").await.unwrap());
    app.create(&assets(&[(3, 2)]), "file").await.unwrap();
    let url = cluster.url("s1");
    let start = |name, flags: &str| {
        Sidecar::start(
            &cluster,
            Path::new(BINARY),
            name,
            &cluster.urls(),
            &flags.split(' ').collect::<Vec<_>>(),
        )
        .unwrap()
    };
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    let _discreet = start("discreet", "--prefix discreet --no-asset-names");
    let watcher =
        start("one", "--user metawatch --password metawatch --alert-user alerts --alert-password alerts");
    watch.expect_status(Status::Ok).await;
    let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let client = options.connect(&url).await.unwrap();
    let stop =
        async |servers: Value| request(&client, "metawatch.ok-to-stop", json!({"servers": servers})).await;
    until(&client, "metawatch.ok-to-stop", json!({"servers": ["s2"]}), |response| response["code"] == 0)
        .await;
    assert!(!watcher.log().contains("WARN") && !watcher.log().contains("ERROR"), "{}", watcher.log());

    // The watcher must share its `JSZ` queries among concurrent `ok-to-stop` requests, so that 100 requests
    // cause only a few queries per server.
    let mut lists = client.subscribe("$SYS.REQ.SERVER.PING.JSZ").await.unwrap();
    let requests = (0..100).map(|number| stop(json!([format!("s{}", number % 2 + 1), format!("s{number}")])));
    let responses = join_all(requests).await;
    lists.unsubscribe().await.unwrap();
    let listed = lists.filter(|request| std::future::ready(request.payload.len() > 2)).count().await;
    assert!((6..40).contains(&listed), "{listed} requests for lists");
    assert_eq!((&responses[2]["servers"], &responses[2]["code"]), (&json!(["s1", "s2"]), &json!(2)));
    assert!(
        responses[9]["code"] == 3 && responses[9]["summary"].to_string().contains("Known peers: s1, s2, s3")
    );
    let hostile = request(&client, "metawatch.ok-to-stop", json!({"a\r\nb": 1})).await;
    assert_eq!(hostile["error"]["code"], 400, "{hostile:#}");

    // Kill s3 while one `ok-to-stop` request is in progress. Requests made after the crash must not be
    // answered from the data collected for that one.
    let safe = stop(json!(["s2"]));
    let after_the_crash = async {
        sleep(Duration::from_millis(300)).await;
        cluster.kill("s3").unwrap();
        tokio::join!(stop(json!(["s2"])), request(&client, "metawatch.impact", json!({})))
    };
    let (_, (response, impact)) = tokio::join!(safe, after_the_crash);
    assert_eq!(impact["offline"], json!(["s3"]), "{impact:#}");
    assert!(response["code"] == 2 || response["code"] == 3, "{response:#}");

    let is_degraded = |response: &Value| response["streams"]["no_margin"] == 2;
    let all = until(&client, "metawatch.impact", json!({}), is_degraded).await;
    assert_eq!(names(&all["no_margin"]), names(&command(&url, "impact").await["no_margin"]));
    let one = request(&client, "metawatch.impact", json!({"account": "APP", "stream": "R3_1"})).await;
    assert!(one["streams"]["no_margin"] == 1 && names(&one["no_margin"]).contains("R3_1/all"), "{one:#}");
    assert!(!one.to_string().contains("R3_0"), "{one:#}");
    let mistyped = request(&client, "metawatch.impact", json!({"stream": "R3_9"})).await;
    assert_eq!(mistyped["error"]["code"], 404, "{mistyped:#}");
    for subject in ["metawatch.view", "metawatch.check", "discreet.view", "discreet.check"] {
        let response =
            until(&client, subject, json!({}), |response| is_degraded(&response["assets"][0]["impact"]))
                .await;
        assert_eq!(response.to_string().contains("R3_"), subject.starts_with("metawatch"), "{response:#}");
    }
    let impact = until(&client, "discreet.impact", json!({}), is_degraded).await;
    let gate =
        until(&client, "discreet.ok-to-stop", json!({"servers": ["s2"]}), |it| it["blocking"][0].is_object());
    let both = json!([impact, gate.await]).to_string();
    assert!(!both.contains("R3_") && !both.contains("APP"), "{both}");
    assert_eq!(request(&client, "discreet.impact", json!({"stream": "R3_1"})).await["error"]["code"], 403);
}
