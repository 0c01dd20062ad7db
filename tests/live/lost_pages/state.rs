//! Total losses that only a watcher's saved state can reveal.

use super::*;

/// Starts these stopped servers with empty stores. An application creates a stream before any watcher polls them.
async fn start_empty(cluster: &mut Cluster, servers: [&str; 3]) {
    for server in servers {
        cluster.wipe(server).unwrap();
        cluster.boot(server).unwrap();
    }
    create_stream(cluster, servers[0], "FRESH", 0).await;
}

#[tokio::test]
async fn new_sidecars_do_not_displace_a_watcher_with_state() {
    for is_restarted in [true, false] {
        let mut cluster = Cluster::start(three_servers()).await.unwrap();
        create_stream(&cluster, "s1", "ORDERS", 20).await;
        let mut with_volume = watcher(&cluster, "with-volume", &cluster.urls(), &[]);
        wait_for_file(&cluster, "with-volume.state.inventory", "ORDERS").await;
        with_volume.signal("STOP").unwrap();
        SERVERS.iter().for_each(|server| cluster.kill(server).unwrap());
        start_empty(&mut cluster, SERVERS).await;
        let mut watch = subscribe(&cluster, "s1").await;
        let _sidecars = crate::fixtures::sidecars::beside_each(&cluster);
        watch.expect_heartbeat("three sidecars", |beat| beat.calm && beat.watchers == 3).await;
        wait_for_file(&cluster, "beside-s1.state.inventory", "FRESH").await;

        if is_restarted {
            with_volume.restart().unwrap()
        } else {
            with_volume.signal("CONT").unwrap()
        }
        let page = watch.expect("the loss", |event| is_page(event, "META_105")).await.event;
        // The sidecars have adopted that state, and continue with it.
        wait_for_file(&cluster, "beside-s1.state", &page.incident).await;
        with_volume.kill().unwrap();
        let beat =
            watch.expect_heartbeat("a takeover", |beat| beat.speaker != "with-volume" && !beat.calm).await;
        assert!(beat.active.iter().any(|it| it.incident == page.incident), "{beat:?}");
    }
}

/// The newer state could show a loss in that restart, while the older one may never have seen the streams.
#[tokio::test]
async fn stale_state_does_not_displace_a_watcher_that_saw_the_servers_restart() {
    let mut cluster = Cluster::start(three_servers()).await.unwrap();
    let mut stale = watcher(&cluster, "stale", &cluster.urls(), &[]);
    wait_for_file(&cluster, "stale.state", "origin_ns").await;
    stale.kill().unwrap();
    create_stream(&cluster, "s1", "ORDERS", 20).await;
    let mut watch = subscribe(&cluster, "s1").await;
    let _recent = watcher(&cluster, "recent", &cluster.url("s1"), &[]);
    for server in ["s2", "s3"] {
        watch.expect_heartbeat("a healthy system", |beat| beat.calm).await;
        cluster.kill(server).unwrap();
        watch.expect_heartbeat("an outage", |beat| !beat.active.is_empty()).await;
        cluster.boot(server).unwrap();
    }
    watch.expect_heartbeat("a healthy system", |beat| beat.calm).await;

    stale.restart().unwrap();
    for _ in 0..5 {
        assert_eq!(
            watch.expect_heartbeat("both watchers", |beat| beat.watchers == 2).await.speaker,
            "recent"
        );
    }
}

/// With `--inventory 2s`, an inventory is old after 4 seconds instead of 10 minutes.
#[tokio::test]
async fn total_loss_of_a_site_pages_after_a_long_outage_and_a_takeover() {
    let mut cluster = hub_and_site().await;
    create_stream(&cluster, "e1", "ORDERS", 20).await;
    let mut watch = subscribe(&cluster, "s1").await;
    let mut first = watcher(&cluster, "first", &cluster.url("s1"), &["--inventory", "2s"]);
    wait_for_file(&cluster, "first.state.inventory", "ORDERS").await;
    let second = watcher(&cluster, "second", &cluster.url("s2"), &["--inventory", "2s"]);
    wait_for_file(&cluster, "second.state.inventory", "ORDERS").await;
    SITE.iter().for_each(|server| cluster.kill(server).unwrap());
    sleep(Duration::from_secs(10)).await;
    first.kill().unwrap();
    watch.expect_heartbeat("a takeover", |beat| beat.speaker == "second").await;
    first.restart().unwrap();
    watch.expect_heartbeat("both watchers", |beat| beat.watchers == 2).await;

    [&first, &second].iter().for_each(|watcher| watcher.signal("STOP").unwrap());
    start_empty(&mut cluster, SITE).await;
    [&first, &second].iter().for_each(|watcher| watcher.signal("CONT").unwrap());
    let page = watch.expect("the loss", |event| is_page(event, "META_105")).await;
    assert_eq!(page.event.group.name, "edge");
}
