use std::time::Duration;

use async_nats::StatusCode;

use super::fake::{Fake, FakeReply, FakeTransport, fake, jsz, message, statsz};
use super::*;
use crate::observe::epoch::Ended;
use crate::pipeline::{Pipeline, Settings};
use crate::shell::nats::connect::Operation;

const OWN_STATSZ: &str = "$SYS.REQ.SERVER.NOWN.STATSZ";
const SECOND: Duration = Duration::from_secs(1);

/// A collector, the pipeline that plans its epochs, and the test's side of the transport.
struct Fixture {
    fake: Fake,
    collector: Collector<FakeTransport>,
    pipeline: Pipeline,
    clock: Clock,
    number: u64,
}

impl Fixture {
    async fn new() -> Self {
        let (fake, transport) = fake();
        let clock = Clock::for_tests();
        let collector = Collector::on(transport, clock, CollectorOptions { events: true, raw: true }).await;
        let pipeline = Pipeline::new(settings());
        Self { fake, collector, pipeline, clock, number: 0 }
    }

    async fn healthy() -> Self {
        let fixture = Self::new().await;
        let reply = |name| jsz(name, Some("s1"), &[]);
        fixture.fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2")), (3, reply("s3"))]);
        fixture.fake.responses(OWN_STATSZ, vec![(1, statsz("s1"))]);
        fixture
    }

    async fn epoch(&mut self) -> EpochData {
        self.number += 1;
        let plan = self.pipeline.plan(self.number, self.clock.now(), SECOND * 5);
        let gathered = self.collector.epoch(plan).await;
        self.pipeline.step(&gathered);
        gathered
    }

    async fn idle(&mut self, duration: Duration) -> (WakeReason, Duration) {
        let before = self.clock.now();
        let woken = self.collector.idle_until(before.plus(duration)).await;
        (woken, self.clock.now().since(before))
    }
}

fn settings() -> Settings {
    let monitor = crate::message::Monitor { name: "t".into(), version: "0".into(), instance: "i".into() };
    Settings { rules: Default::default(), life: Default::default(), monitor, prefix: "metawatch".into() }
}

fn denied(operation: Operation, subject: &str) -> LinkEvent {
    LinkEvent::PermissionDenied { operation, subject: subject.to_owned() }
}

fn took(gathered: &EpochData) -> u128 {
    gathered.closed.since(gathered.opened).as_millis()
}

#[tokio::test(start_paused = true)]
async fn poll_ends_once_all_servers_have_replied() {
    let mut fixture = Fixture::healthy().await;
    let first = fixture.epoch().await;
    assert_eq!((first.ended, first.replies.len()), (Ended::AllHeard, 3));
    let requests = fixture.fake.requests();
    assert_eq!(requests, [format!("{PING_JSZ} _INBOX.t.1.jsz"), format!("{OWN_STATSZ} _INBOX.t.1.statsz")]);
    let second = fixture.epoch().await;
    assert_eq!((second.ended, second.replies.len(), took(&second)), (Ended::AllHeard, 3, 3));
    assert_eq!(fixture.fake.requests(), [format!("{PING_JSZ} _INBOX.t.2.jsz")]);
    assert_eq!(fixture.collector.take_capture().replies.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn no_responders_is_diagnosed_as_wrong_account() {
    let mut fixture = Fixture::new().await;
    fixture.fake.responses(OWN_STATSZ, vec![(1, FakeReply::Status(StatusCode::NO_RESPONDERS))]);
    fixture.fake.responses(PING_JSZ, vec![(2, FakeReply::Status(StatusCode::NO_RESPONDERS))]);
    let gathered = fixture.epoch().await;
    assert_eq!((gathered.ended, took(&gathered)), (Ended::NoResponders, 2));
    assert_eq!(fixture.collector.trouble(&gathered), Some(Trouble::NotSystemAccount));
}

#[tokio::test(start_paused = true)]
async fn no_requests_while_disconnected() {
    let mut fixture = Fixture::healthy().await;
    fixture.fake.shared.lock().unwrap().disconnected = true;
    let gathered = fixture.epoch().await;
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Disconnected, 0));
    assert_eq!(fixture.collector.trouble(&gathered), Some(Trouble::Disconnected));
    assert!(fixture.fake.requests().is_empty());
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Time, SECOND));
}

#[tokio::test(start_paused = true)]
async fn epoch_without_replies_times_out() {
    let mut fixture = Fixture::new().await;
    let gathered = fixture.epoch().await;
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Deadline, 5_000));
    assert_eq!(fixture.collector.trouble(&gathered), Some(Trouble::NoReply));
    assert!(Trouble::NoReply.failure("_INBOX").hint().contains("stalled storage"));
}

#[tokio::test(start_paused = true)]
async fn denied_jsz_request_is_retried_after_backoff() {
    let mut fixture = Fixture::new().await;
    let denial = denied(Operation::Publish, PING_JSZ);
    let requesting = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        fixture.fake.link(denial.clone());
    };
    let fake = fixture.fake.clone();
    let plan = fixture.pipeline.plan(1, fixture.clock.now(), SECOND * 5);
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), requesting);
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Denied, 1));
    assert_eq!(fixture.collector.trouble(&gathered), Some(Trouble::MayNotAsk));
    fake.requests();
    let gathered = fixture.epoch().await;
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Denied, 0));
    assert!(fake.requests().is_empty());
    fixture.idle(SECOND * 10).await;
    fixture.epoch().await;
    assert_eq!(fake.requests().len(), 2, "tried again");
}

#[tokio::test(start_paused = true)]
async fn denied_inbox_is_resubscribed() {
    let mut fixture = Fixture::new().await;
    fixture.fake.link(denied(Operation::Subscribe, "_INBOX.t.*.*"));
    let gathered = fixture.epoch().await;
    assert_eq!(gathered.ended, Ended::Denied);
    assert_eq!(fixture.collector.trouble(&gathered), Some(Trouble::MayNotHear));
    fixture.idle(SECOND * 10).await;
    let reply = |name| jsz(name, Some("s1"), &[]);
    fixture.fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2")), (3, reply("s3"))]);
    let gathered = fixture.epoch().await;
    assert_eq!(gathered.replies.len(), 3);
    let subscriptions = fixture.fake.shared.lock().unwrap().subscriptions.clone();
    assert_eq!(
        subscriptions,
        [
            Subscription::Inbox,
            Subscription::Shutdown,
            Subscription::Lameduck,
            Subscription::Elected,
            Subscription::Advisories,
            Subscription::Inbox
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn denied_statsz_is_skipped_until_reconnect() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    fixture.fake.link(denied(Operation::Publish, PING_STATSZ));
    fixture.fake.responses(PING_JSZ, vec![(1, jsz("s1", Some("s1"), &[])), (2, jsz("s2", Some("s1"), &[]))]);
    fixture.epoch().await;
    fixture.fake.requests();
    let gathered = fixture.epoch().await;
    assert!(!gathered.asked_statsz);
    assert_eq!(fixture.fake.requests().len(), 1);
    fixture.fake.link(LinkEvent::Connected);
    let gathered = fixture.epoch().await;
    assert!(gathered.asked_statsz);
    assert_eq!(fixture.fake.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn messages_between_epochs_are_buffered() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    let FakeReply::Payload(late) = jsz("s3", Some("s1"), &[]) else { unreachable!() };
    fixture.fake.reply("_INBOX.t.1.jsz", &late);
    fixture.fake.reply("_INBOX.t.1.nonsense", "");
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Time, SECOND));
    fixture.fake.stop("s3");
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Event, Duration::ZERO));
    let gathered = fixture.epoch().await;
    assert_eq!((gathered.counts.late, gathered.counts.unexpected), (1, 1));
    assert_eq!(gathered.announcements.len(), 1);
    assert!(gathered.announcements[0].0 <= gathered.opened);
    assert_eq!(fixture.collector.take_capture().events.len(), 1);
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Time, SECOND));
}

#[tokio::test(start_paused = true)]
async fn shutdown_event_triggers_next_epoch() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    let plan = fixture.pipeline.plan(2, fixture.clock.now(), SECOND * 5);
    let fake = fixture.fake.clone();
    let stopping = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        fake.stop("s3");
    };
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), stopping);
    assert_eq!(gathered.announcements.len(), 1);
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Event, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn late_reply_flood_does_not_affect_next_epoch() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    for _ in 0..5_000 {
        fixture.fake.reply("_INBOX.t.0.jsz", "{}");
    }
    fixture.idle(SECOND).await;
    let gathered = fixture.epoch().await;
    // The 5,000 replies belong to an earlier epoch, so they count as late, not as dropped from the current
    // one.
    assert_eq!((gathered.counts.late, gathered.counts.dropped), (5_000, 0));
    assert!(gathered.proves_absence());
    assert_eq!(fixture.epoch().await.counts.dropped, 0);
}

#[tokio::test(start_paused = true)]
async fn poll_timeout_adapts_to_slow_peers() {
    let mut fixture = Fixture::healthy().await;
    for _ in 0..3 {
        assert_eq!(fixture.epoch().await.heard, 3);
        fixture.idle(SECOND).await;
    }
    // Two servers now reply more slowly than the pipeline has learned to expect.
    let reply = |name| jsz(name, Some("s1"), &[]);
    fixture.fake.responses(PING_JSZ, vec![(1, reply("s1")), (700, reply("s2")), (700, reply("s3"))]);
    let mut heard = Vec::new();
    for _ in 0..8 {
        heard.push(fixture.epoch().await.heard);
        fixture.idle(Duration::from_millis(250)).await;
    }
    assert_eq!(heard[4..], [3, 3, 3, 3], "{heard:?}");
}

#[tokio::test(start_paused = true)]
async fn connection_change_wakes_collector_immediately() {
    let mut fixture = Fixture::new().await;
    let fake = fixture.fake.clone();
    let losing = async {
        tokio::time::sleep(Duration::from_millis(7)).await;
        fake.shared.lock().unwrap().disconnected = true;
        fake.link(LinkEvent::Disconnected);
    };
    let plan = fixture.pipeline.plan(1, fixture.clock.now(), SECOND * 5);
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), losing);
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Disconnected, 7));
    fixture.fake.shared.lock().unwrap().disconnected = false;
    fixture.fake.link(LinkEvent::Connected);
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Connected, Duration::ZERO));
    let connection_events: Vec<_> = fixture.collector.take_news().into();
    assert_eq!(connection_events, [LinkEvent::Disconnected, LinkEvent::Connected]);
}

/// An event about an earlier disconnect doesn't end the epoch, and a disconnect without an event is still
/// detected.
#[tokio::test(start_paused = true)]
async fn poll_tolerates_stale_or_lost_disconnect_events() {
    let mut fixture = Fixture::healthy().await;
    let fake = fixture.fake.clone();
    let sending = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        fake.link(LinkEvent::Disconnected);
        fake.link(LinkEvent::Connected);
    };
    let plan = fixture.pipeline.plan(1, fixture.clock.now(), SECOND * 5);
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), sending);
    assert_eq!(gathered.ended, Ended::AllHeard);

    let mut fixture = Fixture::new().await;
    let fake = fixture.fake.clone();
    let losing = async {
        tokio::time::sleep(SECOND).await;
        fake.shared.lock().unwrap().disconnected = true;
    };
    let plan = fixture.pipeline.plan(1, fixture.clock.now(), SECOND * 5);
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), losing);
    assert_eq!((gathered.ended, took(&gathered)), (Ended::Disconnected, 5_000));
}

/// Staying briefly on a server in lame duck mode leaves time to publish the alert about that server.
#[tokio::test(start_paused = true)]
async fn lame_duck_failover_is_delayed() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    let left = |fixture: &Fixture| fixture.fake.shared.lock().unwrap().left;
    fixture.fake.link(LinkEvent::LameDuck);
    let half = LAME_DUCK_STAY / 2;
    let away = Duration::from_millis(7);
    assert_eq!(fixture.idle(half).await, (WakeReason::Time, half));
    fixture.epoch().await;
    assert_eq!(left(&fixture), 0);
    let fake = fixture.fake.clone();
    let moving = async {
        tokio::time::sleep(away).await;
        fake.link(LinkEvent::Disconnected);
        fake.link(LinkEvent::Connected);
    };
    assert_eq!(fixture.idle(half).await, (WakeReason::Time, half));
    let before = fixture.clock.now();
    let (gathered, ()) = tokio::join!(fixture.epoch(), moving);
    assert_eq!((gathered.ended, left(&fixture)), (Ended::AllHeard, 1));
    assert_eq!(gathered.opened.since(before), away, "the next epoch waits for the other server");
    assert_eq!(fixture.idle(SECOND * 5).await, (WakeReason::Time, SECOND * 5));
    assert_eq!(left(&fixture), 1, "once");
}

#[tokio::test(start_paused = true)]
async fn reconnect_cancels_lame_duck_failover() {
    let mut fixture = Fixture::healthy().await;
    fixture.fake.link(LinkEvent::LameDuck);
    fixture.fake.link(LinkEvent::Disconnected);
    fixture.fake.link(LinkEvent::Connected);
    assert_eq!(fixture.idle(SECOND).await.0, WakeReason::Connected);
    fixture.idle(LAME_DUCK_STAY * 2).await;
    assert_eq!(fixture.fake.shared.lock().unwrap().left, 0);
    // With no other server, the collector stays connected.
    fixture.fake.shared.lock().unwrap().alone = true;
    fixture.fake.link(LinkEvent::LameDuck);
    assert_eq!(fixture.idle(LAME_DUCK_STAY * 2).await, (WakeReason::Time, LAME_DUCK_STAY * 2));
}

#[tokio::test(start_paused = true)]
async fn disconnect_does_not_mark_servers_silent() {
    let mut fixture = Fixture::healthy().await;
    let before = fixture.epoch().await;
    // The connected server freezes: the first epoch times out, and the second finds the connection closed.
    fixture.fake.responses(PING_JSZ, Vec::new());
    let silent = fixture.epoch().await;
    fixture.fake.shared.lock().unwrap().disconnected = true;
    let interrupted = fixture.epoch().await;
    assert_eq!((silent.ended, interrupted.ended), (Ended::Deadline, Ended::Disconnected));
    let fake = fixture.fake.clone();
    let reconnecting = async {
        tokio::time::sleep(SECOND).await;
        fake.shared.lock().unwrap().disconnected = false;
        fake.link(LinkEvent::Connected);
    };
    let until = fixture.clock.now().plus(SECOND * 2);
    let (there, ()) = tokio::join!(fixture.collector.reconnected(until), reconnecting);
    assert!(there);
    let plan = fixture.pipeline.plan(9, fixture.clock.now(), SECOND * 5);
    assert!(!plan.learning && !plan.ask_statsz);
    let requests: Vec<_> = before.respondents.iter().map(|respondent| &respondent.key).collect();
    assert_eq!(plan.expected.iter().map(|(key, _)| key).collect::<Vec<_>>(), requests);
    assert!(plan.expected.iter().all(|(_, expected)| expected.awaited), "nobody is taken for silent");
}

#[tokio::test(start_paused = true)]
async fn wait_for_reconnect_times_out() {
    let mut fixture = Fixture::new().await;
    let until = fixture.clock.now().plus(SECOND * 2);
    assert!(fixture.collector.reconnected(until).await, "it was never lost");
    fixture.fake.shared.lock().unwrap().disconnected = true;
    fixture.fake.link(LinkEvent::Disconnected);
    assert!(!fixture.collector.reconnected(until).await);
    assert_eq!(fixture.clock.now(), until);
}

#[tokio::test(start_paused = true)]
async fn unexpected_messages_are_counted() {
    let mut fixture = Fixture::healthy().await;
    fixture.epoch().await;
    fixture
        .fake
        .responses(PING_JSZ, vec![(1, FakeReply::Payload("nonsense".into())), (2, jsz("s1", None, &[]))]);
    let fake = fixture.fake.clone();
    let odd = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        fake.reply("_INBOX.t.x.jsz", "{}");
        fake.arrives(Incoming::Reply(message("_INBOX.t.2.jsz", "", Some(StatusCode::TIMEOUT))));
        fake.link(LinkEvent::SlowConsumer);
    };
    let plan = fixture.pipeline.plan(2, fixture.clock.now(), SECOND * 5);
    let (gathered, ()) = tokio::join!(fixture.collector.epoch(plan), odd);
    let counts = gathered.counts;
    assert_eq!((counts.unexpected, counts.rejected, counts.dropped), (2, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn listen_until_wakes_on_reconnect_not_election() {
    let mut fixture = Fixture::healthy().await;
    fixture.fake.elect("s2");
    assert_eq!(fixture.idle(SECOND).await.0, WakeReason::Event);
    fixture.fake.elect("s2");
    fixture.fake.link(LinkEvent::Connected);
    let until = fixture.clock.now().plus(SECOND);
    assert_eq!(fixture.collector.listen_until(until).await, WakeReason::Connected);
    assert_eq!(fixture.collector.listen_until(until).await, WakeReason::Time);
    assert_eq!(fixture.idle(SECOND).await, (WakeReason::Event, Duration::ZERO), "the next epoch is urgent");
}

#[tokio::test(start_paused = true)]
async fn old_buffered_events_expire() {
    let mut fixture = Fixture::healthy().await;
    for _ in 0..5_000 {
        fixture.fake.stop("s9");
    }
    fixture.collector.drain();
    let until = fixture.clock.now().plus(Duration::from_secs(700));
    assert_eq!(fixture.collector.listen_until(until).await, WakeReason::Time);
    fixture.fake.stop("s2");
    let gathered = fixture.epoch().await;
    let stopped: Vec<&str> =
        gathered.announcements.iter().map(|(_, announcement)| announcement.server.name.as_str()).collect();
    assert_eq!(stopped, ["s2"]);
}
