//! Causes that the routes to a silent server suggest, but don't prove.

use metawatch::subscriber::CauseKind;

use super::*;

/// Restarts a server with this password for its routes.
async fn restart_with_password(cluster: &mut Cluster, server: &str, password: &str) {
    cluster.stop(server).await.unwrap();
    let config = fs::read_to_string(cluster.dir().join(server).join("server.conf")).unwrap();
    let block = config.lines().find(|line| line.starts_with("cluster {")).unwrap();
    // The slow hash keeps a route listed for longer before it is rejected. It is that of "right".
    let expected = if password == "right" { HASH } else { password };
    let authorization = format!("authorization {{ user: route, password: \"{expected}\" }}, routes:");
    cluster.set_extra(
        &block.replace("nats://", &format!("nats://route:{password}@")).replace("routes:", &authorization),
    );
    cluster.boot(server).unwrap();
}

const HASH: &str = "$2a$11$LHov6ntog2M8lL6nQRm2Ou9j5SkVpZvsQs5lhbMp3gmEW4JWP9U9u";

#[tokio::test]
async fn wrong_route_password_keeps_one_cause() {
    const CAUSE: &str = "s3 is running, but has no routes";
    let mut cluster = Cluster::start(three_servers()).await.unwrap();
    for server in SERVERS {
        restart_with_password(&mut cluster, server, "right").await;
    }
    cluster.wait_until_healthy().await.unwrap();
    let mut watch = subscribe(&cluster, "s1").await;
    let mut heartbeats =
        connect(&cluster.url("s1"), "admin").await.subscribe("metawatch.heartbeat").await.unwrap();
    let _watcher = watcher(&cluster, "watcher", &cluster.urls(), &["--interval", "250ms"]);
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    restart_with_password(&mut cluster, "s3", "wrong").await;

    let mut next = async || {
        String::from_utf8(futures_util::StreamExt::next(&mut heartbeats).await.unwrap().payload.into())
            .unwrap()
    };
    eventually(async || {
        let heartbeat = next().await;
        (heartbeat.contains(CAUSE), json!(heartbeat))
    })
    .await;
    for _ in 0..50 {
        let heartbeat = next().await;
        assert!(heartbeat.contains(CAUSE), "{heartbeat}");
    }
}

/// The watcher is connected to the hub, so it sees everything that happens at the site.
#[tokio::test]
async fn frozen_server_is_not_called_crashed_after_the_others_restart() {
    let mut cluster = hub_and_site().await;
    let mut watch = subscribe(&cluster, "s1").await;
    let _watcher = watcher(&cluster, "watcher", &cluster.url("s1"), &[]);
    watch.expect_heartbeat("two healthy groups", |beat| beat.calm && beat.groups.len() == 2).await;
    cluster.freeze("e3").unwrap();
    ["e1", "e2"].iter().for_each(|server| cluster.kill(server).unwrap());
    ["e1", "e2"].iter().for_each(|server| cluster.boot(server).unwrap());
    let is_about_e3 = |event: &Event| event.peer.as_ref().is_some_and(|it| it.name.as_deref() == Some("e3"));
    watch
        .expect("e3 with a leader", |event| {
            is_about_e3(event) && event.state == State::Firing && event.group.leader.is_some()
        })
        .await;
    let is_crash = |event: &Event| event.cause.as_ref().is_some_and(|it| it.kind == CauseKind::Crashed);
    assert!(
        !watch.seen().iter().any(|seen| is_about_e3(&seen.event) && is_crash(&seen.event)),
        "{}",
        watch.story()
    );

    cluster.kill("s3").unwrap();
    watch.expect("a real crash", |event| is_crash(event) && event.summary.contains("s3 crashed")).await;
}
