//! Until the routes to a dead host time out, the servers keep sending requests to the watcher on that host.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::Request;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::application::{Application, assets};
use crate::cluster::watch::Watching;
use crate::fixtures::commands::{ADMIN, connect, eventually, run_json};
use crate::fixtures::sidecars::{active_watcher, beside_each};
use crate::fixtures::three;

const INVENTORY: &str = "metawatch.watcher.inventory";

#[tokio::test]
async fn commands_reach_the_only_surviving_watcher() {
    let mut cluster = three().await;
    let url = cluster.url("s1");
    Application(connect(&url, "app").await).create(&assets(&[(1, 9)]), "file").await.unwrap();
    let (watchers, mut watch) = (beside_each(&cluster), cluster.observe(Watching::default()).await.unwrap());
    active_watcher(&mut watch, 3).await;
    let inventory = cluster.dir().join("beside-s1.state.inventory");
    eventually(async || (inventory.exists(), json!("no inventory"))).await;
    let client = connect(&url, "admin").await;
    let request = Request::new().payload("0".into()).inbox(format!("{INVENTORY}-test"));
    let first_chunk = client.send_request(INVENTORY, request).await.unwrap().payload;
    for host in ["s2", "s3"] {
        cluster.freeze(host).unwrap();
        watchers[&format!("beside-{host}")].signal("STOP").unwrap();
    }
    watch.expect("a lost quorum", |event| event.check == "META_006").await;

    let call = async |number: u32| {
        sleep(number * Duration::from_millis(300)).await;
        let (_, impact) = run_json(&url, ADMIN, "impact").await;
        assert!(impact["streams"]["unavailable"].as_u64() > Some(0), "{impact:#}");
        let (code, history) = run_json(&url, ADMIN, "history").await;
        assert_eq!(code, 0, "{history:#}");
    };
    join_all((0..12).map(call)).await;

    watchers["beside-s1"].signal("STOP").unwrap();
    let (_, impact) = run_json(&url, ADMIN, "impact").await;
    assert!(impact["unchecked"].to_string().contains("no watcher"), "{impact:#}");

    // Only the request for the empty last chunk goes to a dead host.
    let mut requests = client.subscribe(INVENTORY).await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            if request.payload == "0" {
                client.publish(request.reply.unwrap(), first_chunk.clone()).await.unwrap();
            }
        }
    });
    let (_, impact) = run_json(&url, ADMIN, "impact").await;
    assert!(impact["streams"]["unavailable"].as_u64() > Some(0), "{impact:#}");
}

/// A distant watcher looks like a dead one at first, but it answers every copy of a request with a whole chunk.
#[tokio::test]
async fn slow_watcher_gets_few_inventory_requests() {
    let cluster = three().await;
    let url = cluster.url("s1");
    let client = connect(&url, "admin").await;
    let requests = client.subscribe(INVENTORY).await.unwrap();
    client.request("$SYS.REQ.SERVER.PING", "".into()).await.unwrap();
    run_json(&url, ADMIN, "impact").await;

    client.publish(INVENTORY, "end".into()).await.unwrap();
    let copies = requests.take_while(|request| std::future::ready(request.payload != "end")).count().await;
    assert!((1..=3).contains(&copies), "{copies} requests");
}

/// `allow_responses` permits one reply to each reply subject, so a second one would be logged as a violation.
#[tokio::test]
async fn repeated_requests_have_their_own_reply_subjects() {
    let cluster = three().await;
    let url = cluster.url("s1");
    let client = connect(&url, "admin").await;
    let requests = client.subscribe("metawatch.alerts").await.unwrap();
    client.request("$SYS.REQ.SERVER.PING", "".into()).await.unwrap();
    run_json(&url, ADMIN, "check").await;

    client.publish("metawatch.alerts", "end".into()).await.unwrap();
    let requests = requests.take_while(|request| std::future::ready(request.payload != "end"));
    let replies: Vec<_> = requests.map(|request| request.reply.unwrap().to_string()).collect().await;
    assert!(replies.len() > 1 && BTreeSet::from_iter(&replies).len() == replies.len(), "{replies:?}");
}
