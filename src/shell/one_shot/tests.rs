use super::*;
use crate::decide::check::Verdict;
use crate::inspect::settled::{EPOCHS_MIN, SETTLED};
use crate::shell::nats::collect::fake::{Fake, fake, jsz, statsz};
use crate::shell::nats::collect::{Collector, CollectorOptions, PING_JSZ, PING_STATSZ, Trouble};
use crate::shell::nats::config::{ConnectFlags, Env};
use crate::shell::nats::connect::LinkEvent;

struct Outcome {
    observation: Result<Observation, Failure>,
    reported: Vec<String>,
    took: Duration,
}

async fn check(set_up: impl FnOnce(&Fake)) -> Outcome {
    let (fake, port) = fake();
    fake.responses("$SYS.REQ.SERVER.NOWN.STATSZ", vec![(1, statsz("s1"))]);
    set_up(&fake);
    let clock = Clock::for_tests();
    let collector = Collector::on(port, clock, CollectorOptions::default()).await;
    let monitor = crate::message::Monitor { name: "t".into(), version: "0".into(), instance: "i".into() };
    let settings =
        Settings { rules: Default::default(), life: Default::default(), monitor, prefix: "metawatch".into() };
    let config = ConnectConfig::resolve(&ConnectFlags::default(), &Env::default()).unwrap();
    let mut reported = Vec::new();
    let mut progress = |text: &str| reported.push(text.to_owned());
    let how = ObserveUntil::UntilSettled { progress: &mut progress };
    let mut observer = OneShotObserver { clock, ..OneShotObserver::new(&config, settings, how, None) };
    let done = observer.settle(&mut Poller::on(collector, &config, clock)).await;
    let observation = observer.finish(Some(done));
    Outcome { observation, reported, took: clock.now().since(Stamp::new(0, 0)) }
}

fn verdicts(outcome: &Outcome) -> Vec<Verdict> {
    let observation = outcome.observation.as_ref().expect("a look");
    let mut verdicts: Vec<_> = observation.step.findings.iter().map(|finding| finding.verdict).collect();
    verdicts.sort();
    verdicts
}

fn millis(outcome: &Outcome) -> u128 {
    outcome.took.as_millis()
}

/// The second poll is needed only to check the routes.
#[tokio::test(start_paused = true)]
async fn healthy_cluster_needs_two_polls() {
    let outcome = check(|fake| {
        fake.responses(PING_STATSZ, ["s1", "s2", "s3"].map(|name| (1, statsz(name))).into());
        let reply = |name| jsz(name, Some("s1"), &[]);
        fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2")), (3, reply("s3"))]);
    })
    .await;
    assert!(verdicts(&outcome).iter().all(|verdict| *verdict == Verdict::Clear), "{:?}", verdicts(&outcome));
    assert_eq!(outcome.observation.unwrap().epochs, 2);
    assert!(outcome.took < Duration::from_millis(20), "{:?}", outcome.took);
    assert!(outcome.reported.is_empty());
}

#[tokio::test(start_paused = true)]
async fn peer_marked_offline_by_leader_needs_no_confirmation() {
    let outcome = check(|fake| {
        let reply = |name| jsz(name, Some("s1"), &["s3"]);
        fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2"))]);
    })
    .await;
    assert!(verdicts(&outcome).contains(&Verdict::Fault));
    assert!(millis(&outcome) < 7_000, "{:?}", outcome.took);
    assert!(outcome.reported.is_empty());
}

#[tokio::test(start_paused = true)]
async fn polls_until_silent_peer_is_suspected() {
    let outcome = check(|fake| {
        let reply = |name| jsz(name, Some("s1"), &[]);
        fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2"))]);
    })
    .await;
    assert!(verdicts(&outcome).contains(&Verdict::Suspect), "{:?}", verdicts(&outcome));
    assert!(outcome.observation.as_ref().unwrap().epochs >= EPOCHS_MIN);
    assert!(outcome.took >= SETTLED && outcome.took < Duration::from_secs(8), "{:?}", outcome.took);
}

#[tokio::test(start_paused = true)]
async fn waits_for_election_before_reporting_no_leader() {
    let outcome = check(|fake| {
        let reply = |name| jsz(name, None, &[]);
        fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2")), (3, reply("s3"))]);
    })
    .await;
    assert!(verdicts(&outcome).contains(&Verdict::Fault), "no leader for so long: {:?}", verdicts(&outcome));
    assert_eq!(outcome.reported.len(), 1);
    assert!(outcome.took > Duration::from_secs(10) && outcome.took < Duration::from_secs(13));
}

#[tokio::test(start_paused = true)]
async fn unanswered_poll_fails_with_hint_about_inbox() {
    let outcome = check(|_| {}).await;
    let failure = outcome.observation.expect_err("a failure");
    // The connected server responded to `STATSZ`, but no server responded to `JSZ`.
    assert_eq!(failure.kind(), FailureKind::NoReply);
    assert!(failure.hint().contains("_INBOX.>"));
    let kinds = [Trouble::NotSystemAccount, Trouble::MayNotAsk, Trouble::MayNotHear, Trouble::Disconnected]
        .map(|trouble| trouble.failure("_INBOX").kind());
    let (permission, gone) = (FailureKind::Permission, FailureKind::Disconnected);
    assert_eq!(kinds, [FailureKind::NotSystemAccount, permission, permission, gone]);
}

#[tokio::test(start_paused = true)]
async fn reports_last_successful_poll_after_disconnect() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let outcome = check(|fake| {
        let reply = |name| jsz(name, Some("s1"), &[]);
        fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2"))]);
        let fake = fake.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(5_400)).await;
            fake.shared.lock().unwrap().disconnected = true;
            sender.send(()).unwrap();
        });
    })
    .await;
    receiver.await.unwrap();
    assert_eq!(outcome.observation.expect("what was seen").step.view.epoch.heard, 2);
}

#[tokio::test(start_paused = true)]
async fn waits_for_reconnect_if_disconnected_before_first_poll() {
    let reply = |name| jsz(name, Some("s1"), &[]);
    for (returns_after, seen) in [(2_000, true), (60_000, false)] {
        let outcome = check(|fake| {
            fake.shared.lock().unwrap().disconnected = true;
            fake.responses(PING_JSZ, vec![(1, reply("s1")), (2, reply("s2")), (3, reply("s3"))]);
            let fake = fake.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(returns_after)).await;
                fake.shared.lock().unwrap().disconnected = false;
                fake.link(LinkEvent::Connected);
            });
        })
        .await;
        let took = outcome.took;
        match outcome.observation {
            Ok(observation) => {
                assert!(seen && observation.epochs == 2 && took < Duration::from_secs(3), "{took:?}")
            }
            Err(failure) => {
                assert!(!seen && took == Duration::from_secs(5), "{took:?}");
                assert_eq!(failure.kind(), FailureKind::Disconnected);
            }
        }
    }
}
