//! Tests restarting `metawatch forward` while a receiver is down, and how a real Alertmanager handles unusual
//! events.

use serde_json::{Value, json};

use super::forward::Alertmanager;
use crate::cluster::Layout;
use crate::fixtures::alone;
use crate::fixtures::forward::{Forwarder, Mock, event, publish};

#[tokio::test]
async fn undelivered_events_survive_forwarder_crash() {
    let cluster = alone(Layout::cluster(1)).await;
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    // The receiver is down at first, because nothing listens on this port yet.
    let address = format!("127.0.0.1:{}", crate::cluster::process::free_port().unwrap());
    let hook = format!("http://{address}/hook?key=s3cr3t-t0k3n");
    let flags = ["--webhook", &hook, "--state", state.to_str().unwrap()];
    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("forwarding to webhook http").await;
    publish(&cluster, &[&forwarder], &event(1, "suspected")).await;
    forwarder.wait_for_log("queued: cannot connect").await;
    wait_until(|| std::fs::read_to_string(&state).is_ok_and(|text| text.contains("suspected"))).await;
    forwarder.kill().await;

    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("1 events from before the restart").await;
    forwarder.wait_for_log("forwarding to webhook http").await;
    publish(&cluster, &[&forwarder], &event(2, "firing")).await;
    publish(&cluster, &[&forwarder], &event(1, "suspected")).await;
    publish(&cluster, &[&forwarder], &event(3, "resolved")).await;
    wait_until(|| std::fs::read_to_string(&state).is_ok_and(|text| text.contains("resolved"))).await;
    let log = forwarder.stop().await;
    assert!(log.contains("stopped before all alerts were delivered"), "{log}");

    let mock = Mock::default();
    mock.listen_on(&address).await;
    let forwarder = Forwarder::start(&cluster, &flags);
    let sent = mock.sent(3).await;
    let reported: Vec<(u64, &str)> = sent
        .iter()
        .map(|(_, body)| (body["seq"].as_u64().unwrap(), body["state"].as_str().unwrap()))
        .collect();
    assert_eq!(reported, [(1, "suspected"), (2, "firing"), (3, "resolved")]);
    forwarder.wait_for_log("3 events from before the restart").await;
    forwarder.stop().await;

    // Delivered events are not sent again after a restart, and the state file contains no secrets.
    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("forwarding to webhook http").await;
    publish(&cluster, &[&forwarder], &event(3, "resolved")).await;
    publish(&cluster, &[&forwarder], &event(4, "firing")).await;
    assert_eq!(mock.sent(4).await[3].1["seq"], 4);
    assert!(!forwarder.log().contains("from before the restart"), "{}", forwarder.log());
    assert!(!std::fs::read_to_string(&state).unwrap().contains("s3cr3t"));
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&state).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
}

pub(super) async fn wait_until(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::cluster::LONG, waiting).await.expect("in time");
}

#[tokio::test]
async fn alertmanager_accepts_unusual_field_values() {
    let Some(alertmanager) = Alertmanager::start().await else {
        crate::support::skipped("a real Alertmanager, because there is none on this machine");
        return;
    };
    let cluster = alone(Layout::cluster(1)).await;
    let url = format!("http://{}", alertmanager.address);
    let forwarder = Forwarder::start(&cluster, &["--alertmanager", &url, "--state", "none"]);
    forwarder.wait_for_log("forwarding to alertmanager").await;
    let odd = |check: &str, change: &dyn Fn(&mut Value)| {
        let mut event = event(1, "firing");
        (event["check"], event["incident"], event["id"]) = (check.into(), check.into(), check.into());
        change(&mut event);
        event
    };
    let events = [
        odd("LATER", &|event| event["since"] = "2101-01-01T00:00:00Z".into()),
        odd("NEVER", &|event| event["since"] = "yesterday".into()),
        odd("QUOTED", &|event| event["peer"]["name"] = "a\"b\\c\nd\u{0}e\u{202e}f".into()),
        odd("LONG", &|event| event["summary"] = "x".repeat(200_000).into()),
        odd("NAMELESS", &|event| event["peer"] = json!({"id": ""})),
        odd("PLAIN", &|_| {}),
    ];
    for event in &events {
        publish(&cluster, &[&forwarder], event).await;
    }
    for event in &events {
        let check = event["check"].as_str().unwrap();
        let alert = alertmanager.wait(check, "critical", true).await.unwrap();
        assert!(alert["startsAt"].as_str().unwrap() < "2100", "{alert:#}");
    }
    assert!(
        !forwarder.log().contains("rejected alert") && !forwarder.log().contains("is not accepting alerts"),
        "{}",
        forwarder.log()
    );
    let log = forwarder.stop().await;
    assert!(!log.contains("stopped before"), "{log}");
}

#[tokio::test]
async fn undelivered_events_survive_config_changes() {
    let cluster = alone(Layout::cluster(1)).await;
    let dir = tempfile::tempdir().unwrap();
    let home = [("XDG_STATE_HOME", dir.path().to_str().unwrap())];
    let address = format!("127.0.0.1:{}", crate::cluster::process::free_port().unwrap());
    let [old, new] = ["old", "new"].map(|path| format!("http://{address}/{path}"));
    let forwarder = Forwarder::start_in(&cluster, &["--webhook", &old], &home);
    forwarder.wait_for_log("forwarding to webhook http").await;
    publish(&cluster, &[&forwarder], &event(1, "firing")).await;
    forwarder.wait_for_log("queued: cannot connect").await;
    forwarder.stop().await;
    let forwarder = Forwarder::start_in(&cluster, &["--webhook", &new, "--webhook", &old], &home);
    forwarder.wait_for_log("forwarding to webhook http").await;
    forwarder.stop().await;
    let mock = Mock::default();
    mock.listen_on(&address).await;
    let servers = format!("{},{}", cluster.urls(), cluster.urls().replace("127.0.0.1", "localhost"));
    let _forwarder = Forwarder::start_in(&cluster, &["--webhook", &old, "--server", &servers], &home);
    assert_eq!(mock.sent(1).await[0].1, event(1, "firing"));
}
