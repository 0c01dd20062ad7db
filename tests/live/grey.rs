//! Real servers that are neither cleanly up nor cleanly down.

use std::time::Duration;

use metawatch::alert::State;
use metawatch::check::{CauseKind, Severity};
use metawatch::event::AlertEvent;
use metawatch::event::heartbeat::Status;
use metawatch::shell::one_shot::{ObserveUntil, observe};

use super::three;
use crate::cluster::watch::{Watch, Watching, settings};
use crate::cluster::{Cluster, LONG, Layout, Mode, tested_version};

async fn proxied() -> Cluster {
    Cluster::start(Layout::cluster(3).version(tested_version().as_deref()).proxied()).await.unwrap()
}

fn at(cluster: &Cluster, server: &str) -> Watching {
    Watching { servers: cluster.url(server), ..Watching::default() }
}

async fn watch_at(cluster: &Cluster, server: &str) -> Watch {
    let mut watch = cluster.watch(at(cluster, server)).await.unwrap();
    watch.expect_status(Status::Ok).await;
    watch
}

async fn expect(watch: &mut Watch, check: &str, state: State) -> AlertEvent {
    watch.expect(check, |event| event.check == check && event.state == state).await.event
}

#[tokio::test]
async fn the_third_crash_is_a_loop() {
    let mut cluster = three().await;
    let mut watch = watch_at(&cluster, "s1").await;
    let victim = cluster.follower("s1").await.unwrap();
    for crash in 1..=3 {
        cluster.kill(&victim).unwrap();
        watch.expect_peer(&victim, State::Firing).await;
        cluster.boot(&victim).unwrap();
        if crash < 3 {
            watch.expect_peer(&victim, State::Resolved).await;
        }
    }
    let event = expect(&mut watch, "META_103", State::Firing).await;
    assert_eq!(event.severity, Severity::Critical);
    assert!(event.summary.starts_with(&format!("{victim} is in a crash loop: 3 unannounced")), "{event:?}");
}

#[tokio::test]
async fn a_missing_route_between_followers_is_named_from_every_server() {
    let cluster = proxied().await;
    let leader = cluster.leader().await.unwrap().unwrap();
    let ends: Vec<String> = cluster.names().into_iter().filter(|name| *name != leader).collect();
    let between = format!("between {}", ends.join(" and "));
    let mut watch = watch_at(&cluster, &ends[0]).await;
    cluster.routes(&ends[0], Mode::Reset);
    cluster.routes(&leader, Mode::Pass);
    let event = expect(&mut watch, "META_104", State::Firing).await;
    assert!(event.severity == Severity::Warning && event.summary.contains(&between), "{event:?}");
    for server in [&leader, &ends[1]] {
        let config = cluster.connection(&at(&cluster, server)).unwrap();
        let until = ObserveUntil::UntilSettled { progress: &mut |_| {} };
        let findings = observe(&config, settings(Duration::from_secs(1)), until).await.unwrap().step.findings;
        let mut words = findings.iter().filter_map(|finding| finding.problem.words.as_ref());
        assert!(words.any(|words| words.contains(&between)), "a check at {server}: {findings:?}");
    }
    cluster.routes(&ends[0], Mode::Pass);
    assert_eq!(expect(&mut watch, "META_104", State::Resolved).await.seq, 2);
}

#[tokio::test]
async fn a_server_that_starts_without_routes_accuses_nobody() {
    let mut cluster = proxied().await;
    let own = cluster.follower("").await.unwrap();
    cluster.kill(&own).unwrap();
    cluster.routes(&own, Mode::Reset);
    cluster.boot(&own).unwrap();
    let listens = async {
        while cluster.wait_for_replies(&own, 1).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(LONG, listens).await.unwrap();
    let config = cluster.connection(&at(&cluster, &own)).unwrap();
    let until = ObserveUntil::UntilSettled { progress: &mut |_| {} };
    let seen = observe(&config, settings(Duration::from_secs(1)), until).await.unwrap();
    let faults = seen.step.findings.iter().filter(|finding| finding.problem.grounds.is_some());
    let faults: Vec<_> = faults.map(|finding| (finding.check, finding.cause())).collect();
    assert_eq!(faults, [("META_006", Some(CauseKind::PartlyCutOff))]);
}
