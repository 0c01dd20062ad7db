//! A standby takes over from an active watcher that is killed.

use metawatch::subscriber::{State, Status};

use crate::cluster::watch::Watching;
use crate::fixtures::sidecars::{active_watcher, assert_published_once, beside_each};
use crate::fixtures::three;

#[tokio::test]
async fn standby_continues_open_incident() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut sidecars = beside_each(&cluster);
    let first = active_watcher(&mut watch, 3).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(firing.event.monitor.name, first);
    sidecars.get_mut(&first).unwrap().kill().unwrap();
    let second = watch.expect_heartbeat("another speaker", |beat| beat.speaker != first).await;
    assert_eq!((second.status, second.incidents), (Status::Alerting, 1), "{second:?}");
    assert_eq!(second.active[0].incident, firing.event.incident);
    // The killed watcher comes back as a standby.
    sidecars.get_mut(&first).unwrap().restart().unwrap();
    assert_eq!(active_watcher(&mut watch, 3).await, second.speaker);
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.incident, firing.event.incident);
    assert_eq!(resolved.event.monitor.name, second.speaker);
    let seen = watch.stop().await;
    assert_published_once(&seen, &[(&follower, State::Firing), (&follower, State::Resolved)]);
}
