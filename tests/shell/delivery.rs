//! Tests the watcher's delivery code with bursts of events, over unreliable connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::alert_stream::{api, count, keep_alerts, stored, until};
use super::cluster::LONG;
use super::cluster::proxy::Mode::{Pass, Reset};
use super::cluster::proxy::Proxy;
use super::in_time;
use super::server::Server;
use crate::message::Event;
use crate::publish::event::Outgoing;
use crate::shell::clock::Clock;
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::nats::publish::{AlertConnection, Publisher, PublisherReport};
use crate::watcher::daemon::{Effect, Mode, OutboxSender};

const FIRING: &str = include_str!("../data/events/v1/meta_001-firing-reported.json");

/// The account that receives the alerts, with an unrestricted user and two that have few permissions.
const ACCOUNTS: &str = r#"accounts { APP { jetstream: enabled, users: [
    { user: app, password: app }
    { user: least, password: least, permissions: { publish: ["metawatch.>"], subscribe: ["_ALERTS.>"] } }
    { user: usual, password: usual,
      permissions: { publish: ["metawatch.>", "$SYS.REQ.USER.INFO"], subscribe: ["_ALERTS.>"] } }
] } }"#;

async fn boot(server: &mut Server) {
    let store = server.home.path().join("js");
    server.start(&format!("jetstream {{ store_dir: {store:?} }}\n{ACCOUNTS}")).await;
}

async fn app_of(server: &Server) -> Client {
    let options = ConnectOptions::with_user_and_password("app".into(), "app".into());
    in_time("a connection", options.retry_on_initial_connect().connect(server.url())).await.unwrap()
}

/// Returns `events` events for each of `incidents` incidents, interleaved.
fn burst(incidents: u64, events: u64) -> Vec<Outgoing> {
    let model: Event = serde_json::from_str(FIRING).unwrap();
    let each = |seq, number| {
        let mut event = model.clone();
        event.incident = format!("storm{number}");
        event.seq = seq;
        event.id = format!("{}.{seq}", event.incident);
        let subject = event.subject("metawatch", &format!("s{number}"));
        Outgoing { headers: event.headers(&subject), subject, event }
    };
    (1..=events)
        .flat_map(|seq| (1..=incidents).map(move |number| (seq, number)))
        .map(|(s, n)| each(s, n))
        .collect()
}

/// Groups the sequence numbers in these event IDs by incident.
fn sequences(ids: &[String]) -> BTreeMap<String, Vec<u64>> {
    let mut sequences: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for id in ids {
        let (incident, seq) = id.split_once('.').unwrap();
        sequences.entry(incident.to_owned()).or_default().push(seq.parse().unwrap());
    }
    sequences
}

/// Publishes these events with the watcher's own delivery code, in a task that ends once the server has
/// confirmed them all.
fn deliver(url: &str, user: &'static str, inbox: &str, mode: Mode, events: Vec<Outgoing>) -> JoinHandle<()> {
    let flags = ConnectFlags {
        server: Some(url.into()),
        user: Some(user.into()),
        password: Some(user.into()),
        inbox_prefix: Some(inbox.to_owned()),
        no_context: true,
        ..ConnectFlags::default()
    };
    let nothing: [(&str, &str); 0] = [];
    let config = ConnectConfig::resolve(&flags, &Env::new(nothing)).unwrap();
    tokio::spawn(async move {
        let (clock, mut lines) = (Clock::new(), Vec::new());
        let (reports, mut reported) = mpsc::channel(1_024);
        let connection =
            AlertConnection::following_majority(config, tokio::sync::watch::Sender::default().subscribe());
        let publisher = Publisher::start(connection, clock, "metawatch", reports);
        let mut sender = OutboxSender::new(mode, false, "metawatch");
        for event in events {
            sender.enqueue(event, clock.now());
        }
        sender.outbox.release(u64::MAX);
        while sender.outbox.iter().next().is_some() {
            let mut effects = Vec::new();
            sender.advance(clock.now(), &mut effects);
            for effect in effects {
                let Effect::Deliver(effect) = effect else { panic!("{effect:?}") };
                assert!(publisher.order(effect).is_none(), "there is room for every order");
            }
            let report = tokio::time::timeout(Duration::from_millis(50), reported.recv()).await;
            if let Ok(Some(PublisherReport::Delivery(report))) = report {
                sender.receive(report, clock.now(), &mut lines);
            }
        }
        assert_eq!(sender.outbox.dropped(), 0, "{lines:?}");
    })
}

async fn done(delivery: JoinHandle<()>) {
    tokio::time::timeout(LONG, delivery).await.expect("every event is confirmed").unwrap();
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn event_burst_reaches_stream_despite_server_crashes() {
    let mut alert_server = Server::new();
    boot(&mut alert_server).await;
    keep_alerts(&app_of(&alert_server).await, 1).await;
    alert_server.signal("TERM");
    alert_server.process.take().unwrap().reap(&mut alert_server.reaper).unwrap();
    let delivery = deliver(&alert_server.url(), "app", "_INBOX", Mode::JetStream, burst(40, 100));
    for reached in [1, 1_000, 2_000, 3_000] {
        boot(&mut alert_server).await;
        let app = app_of(&alert_server).await;
        in_time("more events in the stream", async {
            while count(&app).await < reached {
                assert!(!delivery.is_finished(), "the burst was over too soon");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
        alert_server.stop();
    }
    boot(&mut alert_server).await;
    done(delivery).await;
    let ids = stored(&app_of(&alert_server).await).await;
    assert_eq!(ids.len(), 4_000);
    assert!(sequences(&ids).values().all(|seqs| *seqs == (1..=100).collect::<Vec<u64>>()), "{ids:?}");
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn alerts_matching_no_stream_do_not_block_other_alerts() {
    let mut alert_server = Server::new();
    boot(&mut alert_server).await;
    let app = app_of(&alert_server).await;
    // The stream captures the subjects of only the last two of 600 incidents. Publishing fails for the other
    // 598, which are queued first and are enough to fill the publisher's in-flight limit.
    let subjects = ["metawatch.alert.*.*.s599.*", "metawatch.alert.*.*.s600.*"];
    let create = json!({ "name": "ALERTS", "subjects": subjects });
    until("a stream", || async {
        !api(&app, "$JS.API.STREAM.CREATE.ALERTS", create.clone()).await["config"].is_null()
    })
    .await;
    let delivery = deliver(&alert_server.url(), "app", "_INBOX", Mode::JetStream, burst(600, 3));
    until("all that the stream takes", || async { count(&app).await >= 6 }).await;
    assert!(!delivery.is_finished(), "the others wait");
    delivery.abort();
    let kept = sequences(&stored(&app).await);
    assert_eq!(kept, ["storm599", "storm600"].map(|one| (one.to_owned(), vec![1, 2, 3])).into());
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn core_nats_delivers_burst_despite_connection_resets() {
    let mut alert_server = Server::new();
    boot(&mut alert_server).await;
    let app = app_of(&alert_server).await;
    let mut subscriber = app.subscribe("metawatch.alert.>").await.unwrap();
    app.flush().await.unwrap();
    let proxy = Proxy::start(alert_server.port).unwrap();
    let url = format!("nats://127.0.0.1:{}", proxy.port());
    let delivery = deliver(&url, "app", "_INBOX", Mode::Core, burst(100, 100));
    let mut ids = Vec::new();
    let mut ends = BTreeSet::new();
    while ends.len() < 100 {
        let message = tokio::time::timeout(LONG, subscriber.next()).await.expect("the rest arrives").unwrap();
        let event: Event = serde_json::from_slice(&message.payload).unwrap();
        if event.seq == 100 {
            ends.insert(event.incident.clone());
        }
        ids.push(event.id);
        if ids.len() % 500 == 0 && !delivery.is_finished() {
            proxy.set(Reset);
            tokio::time::sleep(Duration::from_millis(20)).await;
            proxy.set(Pass);
        }
    }
    done(delivery).await;
    for (incident, seqs) in sequences(&ids) {
        let mut highest = 0;
        for seq in seqs {
            assert!(seq <= highest + 1, "{incident}: {seq} comes before {}", highest + 1);
            highest = highest.max(seq);
        }
        assert_eq!(highest, 100, "{incident}");
    }
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn delivery_confirmed_with_minimal_permissions() {
    let mut alert_server = Server::new();
    boot(&mut alert_server).await;
    keep_alerts(&app_of(&alert_server).await, 1).await;
    for (name, mode) in [("usual", Mode::Core), ("least", Mode::Core), ("least", Mode::JetStream)] {
        // The 2,000 events exceed the publisher's limit on unconfirmed events, so this finishes only if the
        // user can receive the server's confirmations.
        done(deliver(&alert_server.url(), name, "_ALERTS", mode, burst(40, 50))).await;
    }
    let app = app_of(&alert_server).await;
    until("the events in the stream", || async { count(&app).await >= 2_000 }).await;
    assert_eq!(stored(&app).await.len(), 2_000, "all three say the same");
}
