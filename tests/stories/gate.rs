//! `metawatch ok-to-stop` on a cluster with a stream.

use serde_json::json;

use crate::cluster::application::{Application, assets};
use crate::fixtures::accounts::with_accounts;
use crate::fixtures::commands::{RESTRICTED_USER, allowed, connect, eventually, next_event, refused};

#[tokio::test]
async fn ok_to_stop_any_refuses_while_one_server_is_down() {
    let mut cluster = with_accounts("user.conf").await;
    Application(cluster.client("app").await.unwrap()).create(&assets(&[(3, 1)]), "file").await.unwrap();
    let url = cluster.url("s1");
    let mut reports =
        connect(&url, "admin").await.subscribe("metawatch.watcher.inventory-gate").await.unwrap();
    assert_eq!(allowed(&url, RESTRICTED_USER, "--any").await["summary"], "OK to stop any one server");
    next_event(&mut reports, |report| report["open"] == true).await;
    cluster.stop("s3").await.unwrap();
    eventually(async || {
        let response = refused(&url, RESTRICTED_USER, "--any").await;
        (response["may_not_stop"] == json!(["s1", "s2"]), response)
    })
    .await;
    next_event(&mut reports, |report| report["open"] == false && report["reasons"][0] == "s3 is offline")
        .await;
}
