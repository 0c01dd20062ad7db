//! Checks that a real fault is still reported while forged responses list over 10,000 dead peers. The watcher
//! needs a whole core for this.

use futures_util::StreamExt;
use metawatch::subscriber::{State, Status};

use super::resilience::watcher;
use crate::cluster::capacity::Slot;
use crate::cluster::peer_id;
use crate::cluster::watch::Watching;
use crate::fixtures::three;

/// Returns a `JSZ` reply from a made-up server that leads its own meta group and reports all its peers as
/// offline.
fn forged_response(number: usize, peers: usize) -> String {
    let id = peer_id(&format!("x{number}"));
    let rows: Vec<String> = (0..peers)
        .map(|peer| {
            let name = format!("x{number}-{peer}");
            let id = peer_id(&name);
            format!(
                r#"{{"name":"{name}","current":false,"offline":true,"active":99000000000,"peer":"{id}"}}"#
            )
        })
        .collect();
    let size = peers + 1;
    format!(
        r#"{{"server":{{"name":"x{number}","id":"NX{number}","cluster":"x{number}","domain":"d{number}","ver":"2.12.1"}},"data":{{"meta_cluster":{{"name":"x{number}","leader":"x{number}","peer":"{id}","cluster_size":{size},"replicas":[{}]}}}}}}"#,
        rows.join(",")
    )
}

#[tokio::test]
async fn real_outage_reported_among_thousands_of_fake_peers() {
    let _core = Slot::whole_core().await;
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    // Pick the follower now, because the forged responses also claim to be from leaders, and would mislead
    // `Cluster::follower`.
    let follower = cluster.follower("").await.unwrap();
    // In a debug build, a poll with 13,000 peers takes seconds, so an interval below 10 s would leave the
    // watcher no time to publish.
    let sidecar = watcher(&cluster, &["--state", "none", "--interval", "10s"]);
    watch.expect_status(Status::Ok).await;
    let stranger = cluster.admin().await.unwrap();
    let mut requests = stranger.subscribe("$SYS.REQ.SERVER.PING.JSZ").await.unwrap();
    // One reply lists 10,000 peers, and a hundred others list 30 each.
    let replies: Vec<String> = std::iter::once(forged_response(0, 10_000))
        .chain((1..=100).map(|number| forged_response(number, 30)))
        .collect();
    let responding = tokio::spawn(async move {
        while let Some(request_message) = requests.next().await {
            let Some(inbox) = request_message.reply else { continue };
            for reply in &replies {
                stranger.publish(inbox.clone(), reply.clone().into()).await.ok();
            }
        }
    });
    watch.expect_heartbeat("hundreds of invented alerts", |beat| beat.incidents > 400).await;
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(firing.event.group.name, "default", "{:?}", firing.event);
    responding.abort();
    let beat = watch.expect_heartbeat("the next one", |_| true).await;
    assert_eq!(beat.undelivered, 0, "{beat:?}");
    drop(sidecar);
}
