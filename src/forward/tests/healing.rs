//! Tests of how the forwarder recovers from mistakes: re-sent alerts, bounded waits, blind watchers and
//! restarts.

use super::partitions::{PAGER, with_audiences};
use super::promises::quorum;
use super::*;
use crate::message::{EventGroup, Reason};
use crate::publish::event::Outgoing;
use crate::publish::history::{HistoryReply, IncidentLog};

const QUORUM: &str = "metawatch.quorum.sys.default";
const QUIET: &str = "metawatch.quiet.sys";

/// Returns a heartbeat with one three-peer group per entry of `answering`, which is the number of responding
/// peers. The first group is `default`.
fn heartbeat_with_groups(answering: &[u64], active: &[&Event]) -> Heartbeat {
    let group = |(number, answering): (usize, &u64)| EventGroup {
        name: if number == 0 { "default".to_owned() } else { format!("leaf{number}") },
        answering: Some(*answering),
        online: Some(*answering),
        size: Some(3),
        quorum: Some(2),
        ..event("a", 1, State::Firing).group
    };
    let calm = active.is_empty() && answering.iter().min() == Some(&3);
    let groups = answering.iter().enumerate().map(group).collect();
    Heartbeat { calm, groups, ..heartbeat(0, if calm { "ok" } else { "unknown" }, active) }
}

impl Harness {
    /// Advances the time, and delivers `beat` every two seconds if it is given.
    fn pass(&mut self, seconds: u64, beat: Option<&Heartbeat>) {
        for _ in 0..seconds {
            self.now += 1;
            if let Some(mut beat) = beat.filter(|_| self.now.is_multiple_of(2)).cloned() {
                (beat.timestamp, beat.epoch.id) = (wall(self.now), format!("i-{}", self.now));
                self.forward.heartbeat(&beat, at(self.now));
            }
            self.post(|_| OK);
        }
    }

    fn triggers_of(&self, key: &str) -> Vec<u64> {
        let times = self.posts.iter().filter(|(_, post)| post.receiver == PAGER).map(|(at, _)| *at);
        times
            .zip(self.pagerduty_posts())
            .filter(|(_, post)| *post == (key.to_owned(), true))
            .map(|(at, _)| at)
            .collect()
    }

    #[track_caller]
    fn assert_open(&self, keys: &[&str]) {
        assert_eq!(self.at_pagerduty().0, keys);
    }

    /// Restarts the forwarder as `shell::forward` would, after `seconds` of downtime, and clears the recorded
    /// posts.
    fn reboot(&mut self, seconds: u64) {
        let saved = self.forward.save();
        self.now += seconds;
        self.forward = with_audiences().forward;
        self.forward.systems.started = at(self.now);
        self.forward.restore(saved, at(self.now));
        self.forward.hold_restored_pages(at(self.now));
        self.posts.clear();
        self.post(|_| OK);
    }

    fn history_of(&mut self, events: &[&Event]) -> HistoryReply {
        let (mut log, now) = (IncidentLog::default(), at(self.now));
        for event in events {
            log.record(&Outgoing { subject: String::new(), headers: Vec::new(), event: (*event).clone() });
        }
        log.reply_to(&self.forward.query(now), 1 << 20, Some("sys"), now).unwrap()
    }
}

/// Returns a forwarder that has received healthy heartbeats for ten seconds.
fn watching() -> Harness {
    let mut harness = with_audiences();
    harness.query_history(&[]);
    harness.pass(10, Some(&heartbeat_with_groups(&[3], &[])));
    harness
}

#[test]
fn lost_quorum_and_missing_heartbeats_retrigger_every_minute() {
    let (mut harness, lost) = (watching(), quorum("q", 1, State::Firing));
    harness.publish(&lost);
    harness.pass(130, Some(&heartbeat_with_groups(&[1], &[&lost])));
    harness.pass(140, None);
    harness.pass(130, Some(&heartbeat_with_groups(&[3], &[])));
    assert_eq!([harness.triggers_of(QUORUM), harness.triggers_of(QUIET)], [[10, 70, 130], [150, 210, 270]]);
    harness.assert_open(&[]);
    assert_eq!(
        harness.posts.iter().filter(|(_, post)| post.receiver == 1).count(),
        4,
        "a chat gets no repetition"
    );
}

#[test]
fn offline_peer_retriggers_pagerduty_only_with_quorum() {
    let (mut harness, offline) = (watching(), event("a", 1, State::Firing));
    harness.publish(&offline);
    harness.pass(130, Some(&heartbeat_with_groups(&[2], &[&offline])));
    harness.pass(130, Some(&heartbeat_with_groups(&[1, 3], &[&offline])));
    assert_eq!(harness.triggers_of("metawatch.a"), [10, 70, 130]);
    assert_eq!(harness.keys_at(1), ["a.1"], "a chat gets no repetition");
}

#[test]
fn reminders_are_forwarded_with_only_critical_flag() {
    let mut harness = with_audiences();
    harness.forward.router.receivers.iter_mut().for_each(|it| it.only_critical = true);
    for (seq, reason) in [(1, Reason::Observed), (2, Reason::Updated), (3, Reason::Reminder)] {
        harness.publish(&Event { reason, ..event("a", seq, State::Firing) });
    }
    assert_eq!([0, 1, PAGER].map(|receiver| harness.keys_at(receiver)), [["a.1", "a.3"]; 3]);
}

#[test]
fn many_groups_stay_within_pagerduty_rate_limit() {
    let mut harness = with_audiences();
    let beat = Heartbeat {
        system_aliases: ["x", "y", "z"].map(String::from).into(),
        ..heartbeat_with_groups(&[3; 13], &[])
    };
    harness.pass(10, Some(&beat));
    harness.publish(&event("a", 1, State::Firing));
    harness.assert_open(&["metawatch.a"]);
    harness.publish(&event("a", 2, State::Resolved));
    harness.assert_open(&[]);
    harness.pass(50, Some(&beat));
    assert!(harness.pagerduty_posts().len() <= 30, "{:?}", harness.pagerduty_posts());
    harness.pass(130, Some(&beat));
    assert_eq!(harness.forward.waiting(), 0);
}

#[test]
fn unreachable_leaf_does_not_delay_resolution() {
    let mut harness = watching();
    for _ in 0..2 {
        harness.pass(20, None);
        harness.assert_open(&[QUIET]);
        harness.pass(4, Some(&heartbeat_with_groups(&[3, 0], &[])));
        harness.assert_open(&[]);
    }
}

#[test]
fn silent_peer_delays_alert_resolution_at_most_30s() {
    let peer = |seq, state| event("a", seq, state);
    for (key, page, answering) in
        [(QUORUM, quorum("q", 1, State::Firing), [2, 3]), ("metawatch.a", peer(1, State::Firing), [0, 3])]
    {
        let mut harness = watching();
        harness.publish(&page);
        harness.pass(2, Some(&heartbeat_with_groups(&answering, &[&page])));
        harness.publish(&Event { seq: 2, state: State::Resolved, ..page });
        harness.pass(28, Some(&heartbeat_with_groups(&answering, &[])));
        harness.assert_open(&[key]);
        harness.pass(2, Some(&heartbeat_with_groups(&answering, &[])));
        harness.assert_open(&[]);
    }
}

/// A forwarder on the other side of the partition has already resolved the lost quorum, so re-sending the
/// alert to Alertmanager would page again.
#[test]
fn lost_quorum_is_not_resent_after_partition_heals() {
    let (mut harness, lost, ours) = (watching(), quorum("q", 1, State::Firing), event("a", 2, State::Firing));
    harness.publish(&lost);
    harness.pass(20, Some(&heartbeat_with_groups(&[1], &[&lost])));
    // The partition heals, and the other side's alert about our own server arrives late.
    harness.pass(4, Some(&heartbeat_with_groups(&[3], &[&lost, &ours])));
    harness.posts.clear();
    harness.publish(&quorum("q", 2, State::Resolved));
    harness.pass(14, Some(&heartbeat_with_groups(&[3], &[&ours])));
    let of_quorum = harness.alerts().into_iter().filter(|(_, name, _)| name.starts_with("META_006"));
    assert_eq!(Vec::from_iter(of_quorum.map(|(at, _, ends_at)| (at, ends_at))), [(48, wall(48))]);
}

#[test]
fn alert_is_resent_if_quorum_is_lost_again() {
    let (mut harness, lost, ours) = (watching(), quorum("q", 1, State::Firing), event("a", 2, State::Firing));
    harness.publish(&lost);
    harness.pass(20, Some(&heartbeat_with_groups(&[1], &[&lost])));
    harness.pass(4, Some(&heartbeat_with_groups(&[3], &[&lost, &ours])));
    harness.publish(&quorum("q", 2, State::Resolved));
    let again = quorum("r", 1, State::Firing);
    harness.publish(&again);
    harness.posts.clear();
    harness.pass(14, Some(&heartbeat_with_groups(&[1], &[&again, &ours])));
    let alerts = harness.alerts();
    let is_repeated =
        alerts.iter().any(|(at, name, end)| name.starts_with("META_006") && *end == wall(at + 300));
    assert!(is_repeated, "{alerts:?}");
}

#[test]
fn expired_alerts_reopen_when_watcher_returns() {
    let (mut harness, lost) = (watching(), quorum("q", 1, State::Firing));
    harness.forward.rules.keep = Duration::from_secs(MINUTE);
    harness.publish(&lost);
    harness.pass(62, None);
    harness.assert_open(&[QUIET]);
    assert!([0, 1].iter().all(|it| harness.keys_at(*it).iter().any(|key| key.starts_with("q.1.resolved"))));
    harness.pass(4, Some(&heartbeat_with_groups(&[1], &[&lost])));
    assert_eq!(harness.at_pagerduty(), (vec![QUORUM.to_owned()], false));
}

#[test]
fn restored_alert_expires_only_after_missing_heartbeats_are_reported() {
    for (are_heartbeats_denied, in_the_end) in [(false, QUIET), (true, "metawatch.a")] {
        let mut harness = watching();
        harness.publish(&event("a", 1, State::Firing));
        let earlier = harness.posts.clone();
        harness.reboot(0);
        (harness.posts, harness.forward.are_heartbeats_denied) = (earlier, are_heartbeats_denied);
        harness.forward.rules.keep = Duration::from_secs(5);
        harness.pass(10, None);
        assert!(harness.forward.router.alerts.is_page("a"));
        harness.pass(60, None);
        assert_eq!(harness.at_pagerduty(), (vec![in_the_end.to_owned()], false));
    }
}

#[test]
fn denied_heartbeat_subscription_does_not_delay_resolution() {
    let mut harness = watching();
    harness.reboot(0);
    harness.forward.are_heartbeats_denied = true;
    harness.publish(&event("a", 1, State::Firing));
    harness.pass(20, None);
    harness.assert_open(&["metawatch.a"]);
    harness.publish(&event("a", 2, State::Resolved));
    harness.assert_open(&[]);
}

#[test]
fn brief_silence_does_not_extend_heartbeat_timeout() {
    let mut harness = watching();
    harness.pass(6, None);
    harness.pass(4, Some(&heartbeat_with_groups(&[3], &[])));
    harness.pass(30, None);
    assert_eq!(harness.triggers_of(QUIET), [30]);
}

#[test]
fn missing_heartbeat_alert_expires_after_generated_system_id_changes() {
    for (old, still_missed) in [("Q3vXk0aB7mZp1LcT", 0), ("prod", 1)] {
        let mut harness = with_audiences();
        harness.forward.rules.keep = Duration::from_secs(MINUTE);
        for id in [old, "hii4RdoXLQUIzHog"] {
            let mut beat = heartbeat_with_groups(&[3], &[]);
            (beat.system, beat.monitor.instance) = (Some(id.to_owned()), id.to_owned());
            harness.pass(70, Some(&beat));
        }
        assert_eq!(harness.at_pagerduty().0.len(), still_missed, "{old}");
    }
}

#[test]
fn forwarder_pages_if_watcher_sees_no_peers_for_one_minute() {
    let mut denied = heartbeat_with_groups(&[0], &[]);
    (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
    let without_state = Heartbeat { system: None, ..heartbeat_with_groups(&[], &[]) };
    for (blind, expected_text) in [
        (denied, "no permission"),
        (heartbeat_with_groups(&[], &[]), "JetStream is disabled"),
        (without_state, "JetStream is disabled"),
    ] {
        let mut harness = watching();
        harness.reboot(0);
        harness.pass(70, Some(&blind));
        assert_eq!(harness.triggers_of(QUIET), [72], "{expected_text}");
        assert!(
            harness.posts.iter().all(|(_, post)| post.body.contains(expected_text)),
            "{:?}",
            harness.posts
        );
        harness.pass(2, Some(&heartbeat_with_groups(&[3], &[])));
        harness.assert_open(&[]);
    }
}

#[test]
fn forwarder_pages_if_watcher_never_had_permission_to_poll() {
    for (system, key) in [(Some("sys"), QUIET), (None, "metawatch.quiet.")] {
        for groups in [&[3][..], &[]] {
            let mut denied =
                Heartbeat { system: system.map(String::from), ..heartbeat_with_groups(&[], &[]) };
            (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
            denied.monitor.instance = "an earlier run".to_owned();
            let mut harness = with_audiences();
            harness.pass(70, Some(&denied));
            assert_eq!(harness.triggers_of(key), [62]);
            assert!(harness.posts.iter().all(|(_, post)| post.body.contains("no permission")));
            harness.pass(4, Some(&heartbeat_with_groups(groups, &[])));
            harness.assert_open(&[]);
        }
    }
}

#[test]
fn heartbeat_timeout_also_applies_to_watcher_without_permissions() {
    for (system, key) in [(Some("sys"), QUIET), (None, "metawatch.quiet.")] {
        let mut denied = Heartbeat { system: system.map(String::from), ..heartbeat_with_groups(&[], &[]) };
        (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
        let mut harness = with_audiences();
        harness.pass(20, Some(&denied));
        harness.pass(50, None);
        assert_eq!(harness.triggers_of(key), [30], "{system:?}");
    }
}

#[test]
fn watcher_that_sees_no_peers_resolves_no_alerts() {
    let mut harness = watching();
    harness.publish(&event("a", 1, State::Firing));
    harness.pass(20, None);
    harness.pass(10, Some(&heartbeat_with_groups(&[], &[])));
    harness.publish(&event("a", 2, State::Resolved));
    harness.pass(120, Some(&heartbeat_with_groups(&[], &[])));
    assert_eq!(harness.at_pagerduty(), (vec!["metawatch.a".to_owned(), QUIET.to_owned()], false));
}

#[test]
fn only_alerts_about_the_outage_of_every_group_cover_a_blind_watcher() {
    let cases: [(&[u64], &[&str], bool); 7] = [
        (&[0], &["META_006"], false),
        (&[0], &["META_101"], false),
        (&[0], &["META_001", "META_001"], false),
        (&[2], &["META_001"], false),
        (&[0], &["META_001"], true),
        (&[0], &["META_104", "META_107", "META_109"], true),
        (&[0, 0], &["META_006"], true),
    ];
    for (answering, checks, is_blind) in cases {
        let alert = |check: &&str| Event { check: (*check).to_owned(), ..event("a", 1, State::Firing) };
        let open = Vec::from_iter(checks.iter().map(alert));
        let beat = heartbeat_with_groups(answering, &Vec::from_iter(&open));
        assert_eq!(beat.is_blind(), is_blind, "{answering:?} {checks:?}");
    }
}

#[test]
fn hung_disks_page_while_another_server_is_down() {
    let (mut harness, down) = (watching(), event("a", 1, State::Firing));
    harness.publish(&down);
    harness.pass(120, Some(&heartbeat_with_groups(&[2], &[&down])));
    assert_eq!(harness.triggers_of(QUIET), [0; 0]);
    harness.pass(70, Some(&heartbeat_with_groups(&[0], &[&down])));
    assert_eq!(harness.at_pagerduty(), (vec!["metawatch.a".to_owned(), QUIET.to_owned()], false));
}

#[test]
fn new_forwarder_pages_for_the_alerts_of_a_blind_watcher() {
    let (mut harness, down) = (with_audiences(), event("a", 1, State::Firing));
    harness.pass(14, Some(&heartbeat_with_groups(&[0], &[&down])));
    assert_eq!(harness.triggers_of("metawatch.a"), [12]);
    harness.pass(60, Some(&heartbeat_with_groups(&[0], &[])));
    harness.assert_open(&["metawatch.a", QUIET]);
    harness.pass(30, Some(&heartbeat_with_groups(&[3], &[])));
    harness.assert_open(&[]);
}

#[test]
fn blind_heartbeat_neither_repeats_nor_reopens_an_alert() {
    let (mut harness, down) = (watching(), event("a", 1, State::Firing));
    let blind = heartbeat_with_groups(&[0], &[&down]);
    harness.pass(2, Some(&blind));
    harness.publish(&down);
    let published_at = harness.now;
    harness.pass(20, Some(&blind));
    harness.publish(&event("a", 2, State::Resolved));
    harness.pass(20, Some(&blind));
    harness.pass(10, Some(&heartbeat_with_groups(&[3], &[])));
    assert_eq!(harness.triggers_of("metawatch.a"), [published_at]);
    harness.assert_open(&[]);
}

#[test]
fn system_without_meta_group_does_not_page() {
    let mut harness = with_audiences();
    harness.pass(130, Some(&heartbeat_with_groups(&[], &[])));
    assert!(harness.posts.is_empty(), "{:?}", harness.posts);
}

#[test]
fn startup_does_not_page_for_resolved_incident() {
    for page in [quorum("q", 1, State::Firing), event("a", 1, State::Firing)] {
        for (was_saved, is_over) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut harness = watching();
            if was_saved {
                harness.raw(&json!(Event { timestamp: wall(10), ..page.clone() }));
            }
            harness.reboot(30);
            let end = Event {
                id: "end".to_owned(),
                seq: 2,
                state: State::Resolved,
                timestamp: wall(39),
                ..page.clone()
            };
            let history = harness.history_of(&[&page, &end][..=usize::from(is_over)]);
            harness.forward.catch_up(&history, at(harness.now));
            harness.pass(4, (!is_over).then(|| heartbeat_with_groups(&[2], &[&page])).as_ref());
            harness.publish(&end);
            harness.pass(20, Some(&heartbeat_with_groups(&[3], &[])));
            assert!(harness.keys_at(0).contains(&"end"));
            harness.assert_nobody_is_paged();
        }
    }
}

#[test]
fn incident_open_at_startup_pages_after_ten_seconds() {
    let (mut harness, lost) = (watching(), quorum("q", 1, State::Firing));
    harness.reboot(30);
    let history = harness.history_of(&[&lost]);
    harness.forward.catch_up(&history, at(40));
    harness.pass(20, Some(&heartbeat_with_groups(&[1], &[&lost])));
    assert_eq!(harness.triggers_of(QUORUM), [50]);
}

#[test]
fn wait_for_first_heartbeat_scales_with_poll_interval() {
    let mut harness = with_audiences();
    let mut history = harness.history_of(&[]);
    history.interval_ms = Some(30_000);
    harness.forward.catch_up(&history, at(0));
    harness.pass(130, None);
    assert_eq!(harness.triggers_of("metawatch.quiet."), [120]);
}

#[test]
fn flapping_alert_gets_new_start_time() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Suspected), (4, State::Firing)]
    {
        harness.now = 2 * seq;
        harness.publish(&Event { flaps: u32::from(seq > 2), ..event("a", seq, state) });
    }
    let alerts: Value = serde_json::from_str(&harness.posts.last().unwrap().1.body).unwrap();
    assert_eq!([&alerts[0]["labels"]["flaps"], &alerts[0]["startsAt"]], ["1", &wall(6)]);
}

/// A resolution opens its group in Alertmanager, where the next page then waits for `group_interval`.
#[test]
fn alertmanager_gets_no_resolution_for_alert_that_never_fired() {
    let mut harness = watching();
    for cause in ["frozen_or_partitioned", "crashed", "stopping"] {
        let mut page = json!(Event { timestamp: wall(harness.now), ..event(cause, 1, State::Firing) });
        page["cause"]["kind"] = cause.into();
        harness.posts.clear();
        harness.raw(&page);
        harness.post(|_| OK);
        harness.publish(&event(cause, 2, State::Resolved));
        let resolved_at = wall(harness.now);
        harness.pass(10, Some(&heartbeat_with_groups(&[3], &[])));
        let alerts = harness.alerts();
        assert!(alerts.iter().all(|(_, name, _)| name == "META_001/critical"), "{cause}: {alerts:?}");
        assert_eq!(alerts.last().unwrap().2, resolved_at, "{cause}");
        assert!(harness.pagerduty_posts().contains(&(QUORUM.to_owned(), false)), "{cause}");
    }
}

#[test]
fn alertmanager_gets_no_resolution_for_outage_that_was_over_on_arrival() {
    for has_paged in [false, true] {
        let mut harness = watching();
        harness.pass(20, Some(&heartbeat_with_groups(&[3], &[])));
        harness.raw(&json!(Event { timestamp: wall(12), ..quorum("q", 1, State::Firing) }));
        if has_paged {
            harness.pass(10, Some(&heartbeat_with_groups(&[1], &[&quorum("q", 1, State::Firing)])));
        }
        harness.posts.clear();
        harness.publish(&quorum("q", 2, State::Resolved));
        harness.pass(10, Some(&heartbeat_with_groups(&[3], &[])));
        assert_eq!(!harness.alerts().is_empty(), has_paged, "{:?}", harness.alerts());
    }
}

/// Returns the times at which PagerDuty and Alertmanager first get an outage, if the forwarder starts every
/// `lifetime` seconds from second 40 on.
fn first_pages_with_restarts(lifetime: u64) -> [Option<u64>; 2] {
    let (mut harness, lost) = (watching(), quorum("q", 1, State::Firing));
    harness.reboot(30);
    let mut first = [None; 2];
    while harness.now < 100 {
        let history = harness.history_of(&[&lost]);
        harness.forward.catch_up(&history, at(harness.now));
        harness.pass(lifetime, Some(&heartbeat_with_groups(&[1], &[&lost])));
        first[0] = first[0].or(harness.triggers_of(QUORUM).first().copied());
        first[1] = first[1].or(harness.alerts().first().map(|(at, ..)| *at));
        harness.reboot(0);
    }
    first
}

#[test]
fn restarts_do_not_begin_the_hold_again() {
    assert_eq!(first_pages_with_restarts(60), [Some(50); 2]);
    for lifetime in 3..10 {
        let first = first_pages_with_restarts(lifetime);
        assert!(
            first.iter().all(|at| at.is_some_and(|at| (50..=52).contains(&at))),
            "{lifetime} s: {first:?}"
        );
    }
}

#[test]
fn page_held_before_long_downtime_waits_for_history() {
    for is_over in [false, true] {
        let (mut harness, page) = (watching(), event("a", 1, State::Firing));
        harness.reboot(30);
        harness.pass(4, Some(&heartbeat_with_groups(&[2], &[&page])));
        harness.reboot(600);
        harness.pass(1, None);
        harness.query_history(&[("a", is_over.then_some(600))]);
        harness.pass(1, None);
        assert_eq!(harness.triggers_of("metawatch.a").len(), usize::from(!is_over));
    }
}

#[test]
fn start_after_finished_hold_gets_a_whole_hold() {
    let (mut harness, page) = (watching(), event("a", 1, State::Firing));
    harness.publish(&page);
    harness.reboot(1);
    harness.pass(20, Some(&heartbeat_with_groups(&[2], &[&page])));
    harness.reboot(1);
    let started = harness.now;
    harness.pass(20, Some(&heartbeat_with_groups(&[2], &[&page])));
    assert_eq!(harness.alerts()[0].0, started + 10);
}

/// Returns what Alertmanager and a chat are told when the heartbeats stop, after those with these `removed` lists.
fn advice_for_missing_heartbeats(lists: &[&[&str]], restarts: bool) -> [String; 2] {
    let mut harness = watching();
    for removed in lists {
        let mut beat = json!(heartbeat_with_groups(&[3], &[]));
        beat["removed"] = json!(removed);
        let revision = harness.forward.revision();
        harness.pass(2, Some(&serde_json::from_value(beat).unwrap()));
        assert!(harness.forward.revision() > revision, "the state file must be written");
    }
    if restarts {
        harness.reboot(1);
    }
    harness.posts.clear();
    harness.pass(20, None);
    let body = |receiver| &harness.posts.iter().find(|(_, post)| post.receiver == receiver).unwrap().1.body;
    [body(3).to_string(), Message::of(body(1)).for_slack()]
}

#[test]
fn missing_heartbeat_alert_names_removed_server() {
    let named = "s3 was removed from the meta group. Do not start or reconnect it with its old store";
    for restarts in [false, true] {
        for body in advice_for_missing_heartbeats(&[&["s3"]], restarts) {
            assert!(body.contains(named), "{body}");
        }
        for body in advice_for_missing_heartbeats(&[&["s3"], &[]], restarts) {
            assert!(!body.contains("s3") && body.contains("except any that was removed"), "{body}");
        }
    }
}

#[test]
fn healthy_leaf_alone_does_not_resolve_missing_heartbeat_alert() {
    let mut harness = with_audiences();
    for (hub, is_resolved) in [(2, false), (3, true)] {
        harness.pass(4, Some(&heartbeat_with_groups(&[hub, 3], &[])));
        assert_eq!(harness.pagerduty_posts().contains(&(QUIET.to_owned(), false)), is_resolved);
    }
}
