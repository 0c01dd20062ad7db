//! `metawatch ok-to-stop` on a cluster with a stream.

use serde_json::json;

use crate::cluster::application::{Application, assets};
use crate::fixtures::accounts::with_accounts;
use crate::fixtures::commands::{LEAST, allowed, connect, eventually, next_event, refused};

#[tokio::test]
async fn any_one_server_may_stop_until_one_is_gone_and_the_watchers_are_told() {
    let mut cluster = with_accounts("user.conf").await;
    Application(cluster.client("app").await.unwrap()).create(&assets(&[(3, 1)]), "file").await.unwrap();
    let url = cluster.url("s1");
    let mut reports =
        connect(&url, "admin").await.subscribe("metawatch.watcher.inventory-gate").await.unwrap();
    assert_eq!(allowed(&url, LEAST, "--any").await["summary"], "OK to stop any one server");
    next_event(&mut reports, |report| report["open"] == true).await;
    cluster.stop("s3").await.unwrap();
    eventually(async || {
        let answer = refused(&url, LEAST, "--any").await;
        (answer["may_not_stop"] == json!(["s1", "s2"]), answer)
    })
    .await;
    next_event(&mut reports, |report| report["open"] == false && report["reasons"][0] == "s3 is offline")
        .await;
}
