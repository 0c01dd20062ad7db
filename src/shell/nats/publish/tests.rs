use super::*;
use crate::message::Event;
use crate::shell::nats::fake_server;

const FIRING: &str = include_str!("../../../../tests/data/events/v1/meta_001-firing-reported.json");

#[tokio::test]
async fn slow_connection_applies_backpressure() {
    // This server reads nothing.
    let (client, _server) = fake_server::connect().await;
    let generation = client.statistics().connects.load(Ordering::Relaxed);
    let (reports, mut reported) = mpsc::channel(16);
    let publisher = Publisher::start(AlertConnection::Shared(client), Clock::new(), "metawatch", reports);
    let mut event: Event = serde_json::from_str(FIRING).expect("an event");
    // Make the batch much larger than the socket buffers on both sides.
    event.summary = "x".repeat(100_000);
    let subject = "metawatch.alert.META_001.default.s3.firing".to_owned();
    let outgoing = Outgoing { subject, headers: Vec::new(), event };
    let batch = (0..300).map(|place| Dispatched { place, outgoing: outgoing.clone() }).collect();
    assert!(publisher.order(Order::Publish { batch, generation, confirm: false }).is_none());
    let published = loop {
        let report = reported.recv().await.expect("a report");
        if let PublisherReport::Delivery(DeliveryReport::Published(published)) = report {
            break published;
        }
    };
    let (accepted, waiting) = (published.accepted.len(), published.not_accepted.len());
    assert!(accepted > 0 && waiting > 100 && accepted + waiting == 300, "{accepted}, {waiting}");
}
