//! The four rules by which mistakes heal.

use super::cuts::{PAGER, with_audiences};
use super::promises::quorum;
use super::*;
use crate::decide::alert::Reason;
use crate::publish::event::{EventGroup, Outgoing};
use crate::publish::history::{HistoryReply, IncidentLog};

const QUORUM: &str = "metawatch.quorum.sys.default";
const QUIET: &str = "metawatch.quiet.sys";

/// Returns a heartbeat about groups of three, of which this many answer. The first is `default`.
fn seeing(answering: &[u64], active: &[&AlertEvent]) -> Heartbeat {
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

impl Stage {
    /// Passes this many seconds, with this heartbeat in every second one.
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

    /// Restarts after this many seconds as the shell does, and forgets the posts so far.
    fn reboot(&mut self, seconds: u64) {
        let saved = self.forward.save();
        self.now += seconds;
        self.forward = with_audiences().forward;
        self.forward.started = at(self.now);
        self.forward.restore(saved, at(self.now));
        self.forward.hold_restored_pages(at(self.now));
        self.posts.clear();
        self.post(|_| OK);
    }

    fn history_of(&mut self, events: &[&AlertEvent]) -> HistoryReply {
        let (mut log, now) = (IncidentLog::default(), at(self.now));
        for event in events {
            log.take(&Outgoing { subject: String::new(), headers: Vec::new(), event: (*event).clone() });
        }
        log.reply_to(&self.forward.query(now), 1 << 20, Some("sys"), now).unwrap()
    }
}

/// Returns a forwarder that has heard a healthy system for ten seconds.
fn watching() -> Stage {
    let mut stage = with_audiences();
    stage.ask(&[]);
    stage.pass(10, Some(&seeing(&[3], &[])));
    stage
}

#[test]
fn a_lost_quorum_and_missing_heartbeats_are_triggered_once_a_minute_while_they_last() {
    let (mut stage, lost) = (watching(), quorum("q", 1, State::Firing));
    stage.publish(&lost);
    stage.pass(130, Some(&seeing(&[1], &[&lost])));
    stage.pass(140, None);
    stage.pass(130, Some(&seeing(&[3], &[])));
    assert_eq!([stage.triggers_of(QUORUM), stage.triggers_of(QUIET)], [[10, 70, 130], [150, 210, 270]]);
    stage.assert_open(&[]);
    assert_eq!(
        stage.posts.iter().filter(|(_, post)| post.receiver == 1).count(),
        4,
        "a chat gets no repetition"
    );
}

#[test]
fn the_page_about_a_server_is_triggered_once_a_minute_but_not_from_a_side_without_a_quorum() {
    let (mut stage, offline) = (watching(), event("a", 1, State::Firing));
    stage.publish(&offline);
    stage.pass(130, Some(&seeing(&[2], &[&offline])));
    stage.pass(130, Some(&seeing(&[1, 3], &[&offline])));
    assert_eq!(stage.triggers_of("metawatch.a"), [10, 70, 130]);
    assert_eq!(stage.keys_at(1), ["a.1"], "a chat gets no repetition");
}

#[test]
fn every_reminder_reaches_those_who_want_only_pages() {
    let mut stage = with_audiences();
    stage.forward.set_only_critical();
    for (seq, reason) in [(1, Reason::Observed), (2, Reason::Updated), (3, Reason::Reminder)] {
        stage.publish(&AlertEvent { reason, ..event("a", seq, State::Firing) });
    }
    assert_eq!([0, 1, PAGER].map(|receiver| stage.keys_at(receiver)), [["a.1", "a.3"]; 3]);
}

#[test]
fn many_groups_use_a_quarter_of_the_limit_of_pagerduty_and_delay_no_page_and_no_end() {
    let mut stage = with_audiences();
    let beat =
        Heartbeat { system_aliases: ["x", "y", "z"].map(String::from).into(), ..seeing(&[3; 13], &[]) };
    stage.pass(10, Some(&beat));
    stage.publish(&event("a", 1, State::Firing));
    stage.assert_open(&["metawatch.a"]);
    stage.publish(&event("a", 2, State::Resolved));
    stage.assert_open(&[]);
    stage.pass(50, Some(&beat));
    assert!(stage.pagerduty_posts().len() <= 30, "{:?}", stage.pagerduty_posts());
    stage.pass(130, Some(&beat));
    assert_eq!(stage.forward.waiting(), 0);
}

#[test]
fn a_dark_leaf_holds_up_no_end_and_the_next_silence_pages() {
    let mut stage = watching();
    for _ in 0..2 {
        stage.pass(20, None);
        stage.assert_open(&[QUIET]);
        stage.pass(4, Some(&seeing(&[3, 0], &[])));
        stage.assert_open(&[]);
    }
}

#[test]
fn an_end_waits_thirty_seconds_for_a_verdict_that_never_comes() {
    let peer = |seq, state| event("a", seq, state);
    for (key, page, answering) in
        [(QUORUM, quorum("q", 1, State::Firing), [2, 3]), ("metawatch.a", peer(1, State::Firing), [0, 3])]
    {
        let mut stage = watching();
        stage.publish(&page);
        stage.pass(2, Some(&seeing(&answering, &[&page])));
        stage.publish(&AlertEvent { seq: 2, state: State::Resolved, ..page });
        stage.pass(28, Some(&seeing(&answering, &[])));
        stage.assert_open(&[key]);
        stage.pass(2, Some(&seeing(&answering, &[])));
        stage.assert_open(&[]);
    }
}

#[test]
fn a_lost_quorum_that_the_other_side_of_a_cut_has_ended_is_not_repeated_at_an_alertmanager() {
    let (mut stage, lost, ours) = (watching(), quorum("q", 1, State::Firing), event("a", 2, State::Firing));
    stage.publish(&lost);
    stage.pass(20, Some(&seeing(&[1], &[&lost])));
    // The cut heals, and the page of the other side about our own server arrives late.
    stage.pass(4, Some(&seeing(&[3], &[&lost, &ours])));
    stage.posts.clear();
    stage.publish(&quorum("q", 2, State::Resolved));
    stage.pass(14, Some(&seeing(&[3], &[&ours])));
    let of_quorum = stage.alerts().into_iter().filter(|(_, name, _)| name.starts_with("META_006"));
    assert_eq!(Vec::from_iter(of_quorum.map(|(at, _, ends_at)| (at, ends_at))), [(48, wall(48))]);
}

#[test]
fn a_quorum_that_is_lost_again_is_repeated_while_the_end_of_the_first_loss_waits() {
    let (mut stage, lost, ours) = (watching(), quorum("q", 1, State::Firing), event("a", 2, State::Firing));
    stage.publish(&lost);
    stage.pass(20, Some(&seeing(&[1], &[&lost])));
    stage.pass(4, Some(&seeing(&[3], &[&lost, &ours])));
    stage.publish(&quorum("q", 2, State::Resolved));
    let again = quorum("r", 1, State::Firing);
    stage.publish(&again);
    stage.posts.clear();
    stage.pass(14, Some(&seeing(&[1], &[&again, &ours])));
    let alerts = stage.alerts();
    let is_repeated =
        alerts.iter().any(|(at, name, end)| name.starts_with("META_006") && *end == wall(at + 300));
    assert!(is_repeated, "{alerts:?}");
}

#[test]
fn the_pages_of_a_system_that_is_given_up_end_and_return_with_it() {
    let (mut stage, lost) = (watching(), quorum("q", 1, State::Firing));
    stage.forward.rules.keep = Duration::from_secs(MINUTE);
    stage.publish(&lost);
    stage.pass(62, None);
    stage.assert_open(&[QUIET]);
    assert!([0, 1].iter().all(|it| stage.keys_at(*it).iter().any(|key| key.starts_with("q.1.resolved"))));
    stage.pass(4, Some(&seeing(&[1], &[&lost])));
    assert_eq!(stage.at_pagerduty(), (vec![QUORUM.to_owned()], false));
}

#[test]
fn a_restored_page_is_given_up_only_when_the_page_about_missing_heartbeats_is_open() {
    for (deaf, in_the_end) in [(false, QUIET), (true, "metawatch.a")] {
        let mut stage = watching();
        stage.publish(&event("a", 1, State::Firing));
        let earlier = stage.posts.clone();
        stage.reboot(0);
        (stage.posts, stage.forward.deaf) = (earlier, deaf);
        stage.forward.rules.keep = Duration::from_secs(5);
        stage.pass(10, None);
        assert!(stage.forward.is_page("a"));
        stage.pass(60, None);
        assert_eq!(stage.at_pagerduty(), (vec![in_the_end.to_owned()], false));
    }
}

#[test]
fn an_end_does_not_wait_for_heartbeats_that_the_forwarder_may_no_longer_receive() {
    let mut stage = watching();
    stage.reboot(0);
    stage.forward.deaf = true;
    stage.publish(&event("a", 1, State::Firing));
    stage.pass(20, None);
    stage.assert_open(&["metawatch.a"]);
    stage.publish(&event("a", 2, State::Resolved));
    stage.assert_open(&[]);
}

#[test]
fn a_gap_in_the_heartbeats_does_not_delay_the_page_about_the_next_silence() {
    let mut stage = watching();
    stage.pass(6, None);
    stage.pass(4, Some(&seeing(&[3], &[])));
    stage.pass(30, None);
    assert_eq!(stage.triggers_of(QUIET), [30]);
}

#[test]
fn a_replaced_system_without_a_name_is_missed_only_until_it_is_given_up() {
    for (old, still_missed) in [("Q3vXk0aB7mZp1LcT", 0), ("prod", 1)] {
        let mut stage = with_audiences();
        stage.forward.rules.keep = Duration::from_secs(MINUTE);
        for id in [old, "hii4RdoXLQUIzHog"] {
            let mut beat = seeing(&[3], &[]);
            (beat.system, beat.monitor.instance) = (Some(id.to_owned()), id.to_owned());
            stage.pass(70, Some(&beat));
        }
        assert_eq!(stage.at_pagerduty().0.len(), still_missed, "{old}");
    }
}

#[test]
fn a_blind_watcher_pages_after_a_minute_and_says_why() {
    let mut denied = seeing(&[0], &[]);
    (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
    let without_state = Heartbeat { system: None, ..seeing(&[], &[]) };
    for (blind, words) in [
        (denied, "no permission"),
        (seeing(&[], &[]), "JetStream is disabled"),
        (without_state, "JetStream is disabled"),
    ] {
        let mut stage = watching();
        stage.reboot(0);
        stage.pass(70, Some(&blind));
        assert_eq!(stage.triggers_of(QUIET), [72], "{words}");
        assert!(stage.posts.iter().all(|(_, post)| post.body.contains(words)), "{:?}", stage.posts);
        stage.pass(2, Some(&seeing(&[3], &[])));
        stage.assert_open(&[]);
    }
}

#[test]
fn a_watcher_that_has_never_had_an_answer_pages_until_a_server_answers() {
    for (system, key) in [(Some("sys"), QUIET), (None, "metawatch.quiet.")] {
        for groups in [&[3][..], &[]] {
            let mut denied = Heartbeat { system: system.map(String::from), ..seeing(&[], &[]) };
            (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
            denied.monitor.instance = "an earlier run".to_owned();
            let mut stage = with_audiences();
            stage.pass(70, Some(&denied));
            assert_eq!(stage.triggers_of(key), [62]);
            assert!(stage.posts.iter().all(|(_, post)| post.body.contains("no permission")));
            stage.pass(4, Some(&seeing(groups, &[])));
            stage.assert_open(&[]);
        }
    }
}

#[test]
fn a_watcher_that_has_never_had_an_answer_is_missed_as_soon_as_any_other() {
    for (system, key) in [(Some("sys"), QUIET), (None, "metawatch.quiet.")] {
        let mut denied = Heartbeat { system: system.map(String::from), ..seeing(&[], &[]) };
        (denied.epoch.ended, denied.epoch.heard) = ("denied".to_owned(), 0);
        let mut stage = with_audiences();
        stage.pass(20, Some(&denied));
        stage.pass(50, None);
        assert_eq!(stage.triggers_of(key), [30], "{system:?}");
    }
}

#[test]
fn a_blind_watcher_ends_no_page() {
    let mut stage = watching();
    stage.publish(&event("a", 1, State::Firing));
    stage.pass(20, None);
    stage.pass(10, Some(&seeing(&[], &[])));
    stage.publish(&event("a", 2, State::Resolved));
    stage.pass(120, Some(&seeing(&[], &[])));
    assert_eq!(stage.at_pagerduty(), (vec!["metawatch.a".to_owned(), QUIET.to_owned()], false));
}

#[test]
fn a_system_that_never_had_a_meta_group_pages_nobody() {
    let mut stage = with_audiences();
    stage.pass(130, Some(&seeing(&[], &[])));
    assert_eq!(stage.posts, []);
}

#[test]
fn a_forwarder_that_starts_pages_nothing_that_is_over_or_ends_within_seconds() {
    for page in [quorum("q", 1, State::Firing), event("a", 1, State::Firing)] {
        for (was_saved, is_over) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut stage = watching();
            if was_saved {
                stage.raw(&json!(AlertEvent { timestamp: wall(10), ..page.clone() }));
            }
            stage.reboot(30);
            let end = AlertEvent {
                id: "end".to_owned(),
                seq: 2,
                state: State::Resolved,
                timestamp: wall(39),
                ..page.clone()
            };
            let history = stage.history_of(&[&page, &end][..=usize::from(is_over)]);
            stage.forward.catch_up(&history, at(stage.now));
            stage.pass(4, (!is_over).then(|| seeing(&[2], &[&page])).as_ref());
            stage.publish(&end);
            stage.pass(20, Some(&seeing(&[3], &[])));
            assert!(stage.keys_at(0).contains(&"end"));
            stage.assert_nobody_is_woken();
        }
    }
}

#[test]
fn a_forwarder_that_starts_pages_what_is_still_true_after_ten_seconds() {
    let (mut stage, lost) = (watching(), quorum("q", 1, State::Firing));
    stage.reboot(30);
    let history = stage.history_of(&[&lost]);
    stage.forward.catch_up(&history, at(40));
    stage.pass(20, Some(&seeing(&[1], &[&lost])));
    assert_eq!(stage.triggers_of(QUORUM), [50]);
}

#[test]
fn the_first_heartbeat_gets_as_long_as_the_interval_in_the_history_says() {
    let mut stage = with_audiences();
    let mut history = stage.history_of(&[]);
    history.interval_ms = Some(30_000);
    stage.forward.catch_up(&history, at(0));
    stage.pass(130, None);
    assert_eq!(stage.triggers_of("metawatch.quiet."), [120]);
}

#[test]
fn a_fault_that_returns_starts_anew_at_an_alertmanager() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Suspected), (4, State::Firing)]
    {
        stage.now = 2 * seq;
        stage.publish(&AlertEvent { flaps: u32::from(seq > 2), ..event("a", seq, state) });
    }
    let alerts: Value = serde_json::from_str(&stage.posts.last().unwrap().1.body).unwrap();
    assert_eq!([&alerts[0]["labels"]["flaps"], &alerts[0]["startsAt"]], ["1", &wall(6)]);
}

#[test]
fn an_alertmanager_gets_the_ends_of_unknown_pages_only_after_a_possible_cut() {
    let mut stage = watching();
    for (cause, unknown_ends) in [("frozen_or_partitioned", 2), ("crashed", 0), ("stopping", 0)] {
        let mut page = json!(AlertEvent { timestamp: wall(stage.now), ..event(cause, 1, State::Firing) });
        page["cause"]["kind"] = cause.into();
        stage.posts.clear();
        stage.raw(&page);
        stage.publish(&event(cause, 2, State::Resolved));
        stage.pass(4, Some(&seeing(&[3], &[])));
        assert_eq!(
            stage.alerts().iter().filter(|(_, name, _)| !name.starts_with("META_001")).count(),
            unknown_ends,
            "{cause}"
        );
    }
}

#[test]
fn a_leaf_that_is_well_ends_no_silence_while_the_hub_has_no_verdict() {
    let mut stage = with_audiences();
    for (hub, is_ended) in [(2, false), (3, true)] {
        stage.pass(4, Some(&seeing(&[hub, 3], &[])));
        assert_eq!(stage.pagerduty_posts().contains(&(QUIET.to_owned(), false)), is_ended);
    }
}
