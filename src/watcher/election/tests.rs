use super::message::PeerMessage;
use super::*;
use crate::publish::replicated_state::StateVersion;

const INTERVAL: Duration = Duration::from_secs(1);

fn at(millis: i64) -> Stamp {
    Stamp::new(millis * 1_000_000, (1_795_380_222_000 + millis) * 1_000_000)
}

fn election(name: &str, started: i64) -> Election {
    let me = WatcherIdentity::new(name.into(), name.into(), started);
    Election::new(me, INTERVAL, ReplicatedState::default(), at(0))
}

/// Lets time pass while the watcher receives its own messages. Returns its role at the end.
fn pass(election: &mut Election, from: i64, to: i64) -> Role {
    for millis in (from..=to).step_by(50) {
        election.tick(true, at(millis));
        if let Some(own) = election.due_message(at(millis)) {
            assert_eq!(election.receive(own, at(millis)), StateUpdate::Nothing);
        }
        election.tick(true, at(millis));
    }
    election.role
}

fn version(term: u64, revision: u64, writer: &str) -> StateVersion {
    StateVersion { term, revision, writer: writer.into() }
}

/// Returns a message from an active watcher with this name and term.
fn active_message(name: &str, term: u64) -> PeerMessage {
    let other = election(name, 0);
    PeerMessage {
        audience: Audience::All,
        role: Role::Active,
        sees_servers: true,
        term,
        version: Some(version(term, 1, name)),
        watchers: 2,
        ..other.message_now(at(0))
    }
}

fn chunk(of: StateVersion, merged: &[StateVersion]) -> Option<Chunk> {
    let state = ReplicatedState {
        version: Some(of.clone()),
        merged_versions: merged.to_vec(),
        ..ReplicatedState::default()
    };
    let text = serde_json::to_string(&state).expect("JSON");
    Some(Chunk { version: of, index: 0, count: 1, text })
}

#[test]
fn single_watcher_becomes_active() {
    let mut alone = election("a", 0);
    assert_eq!(pass(&mut alone, 0, 700), Role::Joining);
    assert_eq!(pass(&mut alone, 750, 1_400), Role::Active);
    assert!(alone.is_active(at(1_400)));
    assert_eq!((alone.active_name(at(1_400)), alone.watchers()), (Some("a"), 1));
}

#[test]
fn long_watcher_name_is_accepted() {
    let me = WatcherIdentity::new("a".into(), "ä".repeat(100), 0);
    let mut alone = Election::new(me, INTERVAL, ReplicatedState::default(), at(0));
    assert_eq!(pass(&mut alone, 0, 2_000), Role::Active);
    assert_eq!(alone.refused, 0);
}

#[test]
fn active_watcher_stops_before_standby_takes_over() {
    let mut alone = election("a", 0);
    pass(&mut alone, 0, 2_000);
    assert!(alone.is_active(at(3_000)) && !alone.is_active(at(3_600)));
    assert_eq!(alone.tick(true, at(3_600)), Role::Joining);
    // A standby takes over only after the active watcher's lease has expired.
    let mut other = election("b", 1);
    let named = PeerMessage { standbys: vec!["b".into()], ..active_message("a", 1) };
    for millis in (0..=2_000).step_by(500) {
        other.receive(named.clone(), at(millis));
        pass(&mut other, millis, millis + 450);
    }
    assert_eq!(other.role, Role::Standby);
    assert_eq!(pass(&mut other, 2_500, 3_950), Role::Standby);
    assert_eq!(pass(&mut other, 4_000, 4_300), Role::Active);
}

#[test]
fn standby_takes_over_if_it_missed_the_resignation() {
    let mut standby = election("b", 1);
    let named = PeerMessage { standbys: vec!["b".into()], ..active_message("a", 1) };
    for millis in (0..=2_000).step_by(500) {
        standby.receive(named.clone(), at(millis));
        pass(&mut standby, millis, millis + 450);
    }
    let blind = PeerMessage { role: Role::Joining, sees_servers: false, standbys: Vec::new(), ..named };
    standby.receive(blind, at(2_500));
    assert_eq!(pass(&mut standby, 2_500, 2_800), Role::Active);
}

#[test]
fn isolated_watcher_becomes_active() {
    let mut denied = election("a", 0);
    denied.denied = true;
    denied.tick(true, at(0));
    assert_eq!(denied.tick(true, at(300)), Role::Active);
    // A watcher also becomes active if the server never echoes its messages, even without a permissions
    // error.
    let mut without_echo = election("b", 0);
    assert_eq!(without_echo.tick(true, at(0)), Role::Joining);
    assert_eq!(without_echo.tick(true, at(3_000)), Role::Joining);
    without_echo.tick(true, at(3_100));
    assert_eq!(without_echo.tick(true, at(3_400)), Role::Active);
    // A watcher that sees no server stays inactive, because a lost connection explains why its own messages
    // don't come back.
    let mut blind = election("c", 0);
    assert_eq!(blind.tick(false, at(60_000)), Role::Joining);
    // With a long poll interval, a watcher waits longer before it concludes that it can't reach other
    // watchers.
    let me = WatcherIdentity::new("d".into(), "d".into(), 0);
    let mut slow = Election::new(me, INTERVAL * 10, ReplicatedState::default(), at(0));
    slow.tick(true, at(0));
    assert!(!slow.is_isolated(at(22_000)) && slow.is_isolated(at(22_100)));
}

#[test]
fn disconnected_reserve_does_not_take_over() {
    let mut reserve = election("b", 1);
    for millis in (0..=10_000).step_by(500) {
        reserve.receive(active_message("a", 1), at(millis));
        pass(&mut reserve, millis, millis + 450);
    }
    assert_eq!(reserve.role, Role::Reserve);
    // From here on, no messages arrive. The reserve starts polling, and learns from its first two polls that
    // it is disconnected.
    for millis in (10_500..=20_000).step_by(50) {
        let role = reserve.tick(millis < 15_000, at(millis));
        assert!(role != Role::Active && !reserve.is_isolated(at(millis)), "{role:?} after {millis} ms");
    }
    assert_eq!(reserve.role, Role::Candidate);
}

#[test]
fn disconnected_standby_does_not_take_over() {
    let me = WatcherIdentity::new("b".into(), "b".into(), 1);
    let mut standby = Election::new(me, INTERVAL * 10, ReplicatedState::default(), at(0));
    let named = PeerMessage { standbys: vec!["b".into()], ..active_message("a", 1) };
    for millis in (0..=30_000).step_by(500) {
        standby.receive(named.clone(), at(millis));
        pass(&mut standby, millis, millis + 450);
    }
    assert_eq!(standby.role, Role::Standby);
    standby.reconnected(at(30_500));
    // From here on, no messages arrive. With a 10 s interval, the two polls that reveal the lost connection
    // take 20 s.
    for millis in (30_500..=50_000).step_by(50) {
        let role = standby.tick(true, at(millis));
        assert!(role != Role::Active && !standby.is_isolated(at(millis)), "{role:?} after {millis} ms");
    }
}

/// Returns a fast watcher (half the usual interval), and a message from a slow watcher (twice the usual
/// interval). The slow watcher sends a message every second, and times out after 4 s.
fn quick_and_slow(started: i64) -> (Election, PeerMessage) {
    let me = WatcherIdentity::new("b".into(), "b".into(), started);
    let quick = Election::new(me, INTERVAL / 2, ReplicatedState::default(), at(0));
    (quick, PeerMessage { interval_ms: 2_000, version: None, ..active_message("a", 1) })
}

#[test]
fn takeover_waits_longer_if_active_watcher_polls_slowly() {
    for (standbys, role, until) in
        [(vec!["b".to_owned()], Role::Standby, 9_950), (Vec::new(), Role::Reserve, 11_950)]
    {
        let (mut quick, slow) = quick_and_slow(1);
        let slow = PeerMessage { standbys, ..slow };
        for millis in (0..=6_000).step_by(1_000) {
            quick.receive(slow.clone(), at(millis));
            assert_eq!(pass(&mut quick, millis, millis + 950), role);
        }
        assert_eq!(pass(&mut quick, 7_000, until), role);
        assert_eq!(pass(&mut quick, until + 50, until + 2_000), Role::Active);
    }
}

#[test]
fn standby_with_longer_poll_interval_is_not_replaced() {
    let (mut quick, slow) = quick_and_slow(0);
    assert_eq!(pass(&mut quick, 0, 2_000), Role::Active);
    let standby = PeerMessage { role: Role::Standby, audience: Audience::Electors, ..slow };
    // Every second message from the standby is lost, so one arrives every 2 s.
    for begin in [2_000, 4_000, 6_000] {
        quick.receive(standby.clone(), at(begin));
        for millis in (begin..begin + 2_000).step_by(50) {
            pass(&mut quick, millis, millis);
            assert_eq!(quick.message_now(at(millis)).standbys, ["a"], "after {millis} ms");
        }
    }
}

#[test]
fn watcher_with_higher_term_merges_losers_state() {
    let mut first = election("a", 9);
    pass(&mut first, 0, 2_000);
    assert_eq!(first.version().map(|version| version.term), Some(1));
    assert_eq!(first.receive(active_message("b", 1), at(2_000)), StateUpdate::Nothing);
    assert_eq!(pass(&mut first, 2_000, 2_050), Role::Reserve, "of one term, who has run longest");
    let mut second = election("c", 0);
    pass(&mut second, 0, 2_000);
    second.term = 5;
    second.become_active(at(2_000));
    second.receive(active_message("b", 3), at(2_050));
    assert_eq!(pass(&mut second, 2_050, 2_100), Role::Active);
    let steps_down =
        PeerMessage { role: Role::Standby, audience: Audience::Electors, ..active_message("b", 3) };
    second.receive(steps_down.clone(), at(2_150));
    let asks = second.due_message(at(2_150)).and_then(|message| message.asks).expect("a question");
    assert_eq!((asks.holder.as_str(), &asks.version), ("b", &version(3, 1, "b")));
    let answer = PeerMessage { chunk: chunk(version(3, 1, "b"), &[]), ..steps_down };
    std::assert_matches!(second.receive(answer.clone(), at(2_200)), StateUpdate::Merge(_));
    assert_eq!(second.receive(answer, at(2_250)), StateUpdate::Nothing, "once");
}

#[test]
fn unanswered_request_for_replicated_state_is_retried() {
    let mut active = election("a", 0);
    pass(&mut active, 0, 2_000);
    // Watcher b was active at the same time, and is too busy to respond when watcher a requests its
    // replicated state.
    let other = PeerMessage { role: Role::Standby, audience: Audience::Electors, ..active_message("b", 1) };
    let mut asked = Vec::new();
    for millis in (2_050..=13_500).step_by(50) {
        assert_eq!(active.receive(other.clone(), at(millis)), StateUpdate::Nothing);
        pass(&mut active, millis, millis);
        asked.extend(active.message_now(at(millis)).asks.map(|_| millis));
    }
    let pause = asked.windows(2).map(|two| two[1] - two[0]).max();
    assert!(pause.is_some_and(|pause| (10_000..10_300).contains(&pause)), "{asked:?}");
    let text = chunk(version(1, 1, "b"), &[]).expect("a chunk").text;
    let parts = [&text[..5], &text[5..10], &text[10..]];
    for (index, (millis, part)) in (13_550..).step_by(900).zip(parts).enumerate() {
        let chunk = Some(Chunk { version: version(1, 1, "b"), index, count: 3, text: part.to_owned() });
        let update = active.receive(PeerMessage { chunk, ..other.clone() }, at(millis));
        assert_eq!(matches!(update, StateUpdate::Merge(_)), index == 2, "{update:?}");
        pass(&mut active, millis, millis + 850);
    }
}

#[test]
fn invalid_messages_are_counted_and_ignored() {
    let mut election = election("a", 0);
    pass(&mut election, 0, 2_000);
    let good = active_message("b", 1);
    let bad = [
        PeerMessage { v: 2, ..good.clone() },
        PeerMessage { instance: String::new(), ..good.clone() },
        PeerMessage { instance: "x".repeat(129), ..good.clone() },
        PeerMessage { name: "x".repeat(129), ..good.clone() },
        PeerMessage { started_ns: -1, ..good.clone() },
        // Values beyond the protocol's limits.
        PeerMessage { term: u64::MAX, ..good.clone() },
        PeerMessage { watchers: u64::MAX, ..good.clone() },
        PeerMessage { standbys: vec!["b".into(); 3], ..good.clone() },
        PeerMessage { version: Some(version(u64::MAX, 1, "b")), ..good.clone() },
        PeerMessage { unmerged: Some(version(1, u64::MAX, "b")), ..good.clone() },
        PeerMessage { version: Some(version(1, 1, &"x".repeat(129))), ..good.clone() },
        // A message of our own from the future.
        PeerMessage { sent_ns: i64::MAX, ..election.message_now(at(2_000)) },
    ];
    for (number, message) in (1..).zip(bad) {
        assert_eq!(election.receive(message.clone(), at(2_000)), StateUpdate::Nothing, "{message:?}");
        assert_eq!(election.refused, number, "{message:?}");
    }
    assert_eq!(election.tick(true, at(2_000)), Role::Active);
}

#[test]
fn state_with_invalid_version_is_rejected() {
    let mut election = election("b", 1);
    pass(&mut election, 0, 500);
    let mut receive = |revision: u64, merged: StateVersion| {
        let of = version(1, revision, "a");
        let message =
            PeerMessage { chunk: chunk(of.clone(), &[merged]), version: Some(of), ..active_message("a", 1) };
        (election.receive(message, at(600)), election.refused)
    };
    assert_eq!(receive(3, version(1, u64::MAX, "c")), (StateUpdate::Nothing, 1));
    std::assert_matches!(receive(3, version(1, 2, "c")), (StateUpdate::Adopt(_), 1));
    assert_eq!(receive(3, version(1, 2, "c")), (StateUpdate::Nothing, 1), "it is known already");
}

#[test]
fn saved_alerts_are_kept_until_active_watcher_has_them() {
    let alert = serde_json::json!({
        "check": "META_001", "group": "default", "peer": "3ahZoO2Q", "name": "s3",
        "incident": "Ab3", "seq": 2, "state": "firing", "since_ns": 1_795_380_200_000_000_000_i64,
        "told_ns": 1_795_380_201_000_000_000_i64, "fired": true, "basis": "reported",
    });
    let known = serde_json::json!({ "alerts": [alert], "version": version(7, 3, "old") });
    let known: ReplicatedState = serde_json::from_value(known).expect("a state");
    let mut restarted =
        Election::new(WatcherIdentity::new("b".into(), "b".into(), 1), INTERVAL, known.clone(), at(0));
    pass(&mut restarted, 0, 100);
    let stale = version(8, 1, "a");
    let message = PeerMessage { chunk: chunk(stale.clone(), &[]), ..active_message("a", 8) };
    std::assert_matches!(restarted.receive(message, at(150)), StateUpdate::Adopt(_));
    assert_eq!(restarted.to_be_saved(), &known, "a crash must not lose it either");
    pass(&mut restarted, 150, 900);
    let says = restarted.message_now(at(900));
    assert_eq!((says.version, says.unmerged), (Some(stale), Some(version(7, 3, "old"))));
    // The active watcher merges our old state, and lists it in `merged_versions`.
    let merged = version(8, 2, "a");
    let message = PeerMessage {
        chunk: chunk(merged.clone(), &[version(7, 3, "old")]),
        version: Some(merged),
        ..active_message("a", 8)
    };
    std::assert_matches!(restarted.receive(message, at(950)), StateUpdate::Adopt(_));
    assert_eq!(restarted.message_now(at(950)).unmerged, None);
    assert!(restarted.to_be_saved().is_empty());
}

/// A watcher that starts with an outdated state file requests the newest state that another watcher
/// announces. It waits a limited time for the response before becoming active.
#[test]
fn candidate_requests_newest_state_before_taking_over() {
    for answers in [true, false] {
        let old: ReplicatedState =
            serde_json::from_value(serde_json::json!({ "alerts": [], "version": version(3, 1, "old") }))
                .expect("a state");
        let mut restarted =
            Election::new(WatcherIdentity::new("b".into(), "b".into(), 1), INTERVAL, old, at(0));
        pass(&mut restarted, 0, 700);
        let mut role = restarted.role;
        let (mut asked, mut began) = (None, None);
        for millis in (750..=4_000).step_by(50) {
            // A reserve that holds a newer state announces it to the candidate.
            if role == Role::Candidate {
                let knows = PeerMessage {
                    role: Role::Reserve,
                    audience: Audience::Electors,
                    version: Some(version(3, 9, "old")),
                    ..active_message("c", 3)
                };
                assert_eq!(restarted.receive(knows.clone(), at(millis)), StateUpdate::Nothing);
                let asks = restarted.message_now(at(millis)).asks;
                asked = asked.or_else(|| asks.as_ref().map(|_| millis));
                if answers && asks.is_some_and(|asks| asks.version == version(3, 9, "old")) {
                    let answer = PeerMessage { chunk: chunk(version(3, 9, "old"), &[]), ..knows };
                    std::assert_matches!(restarted.receive(answer, at(millis)), StateUpdate::Adopt(_));
                }
            }
            role = pass(&mut restarted, millis, millis);
            if role == Role::Active && began.is_none() {
                began = Some(millis);
            }
        }
        let (asked, began) = (asked.expect("asked"), began.expect("active"));
        assert!(asked < began, "first it asks");
        assert_eq!(began - asked > 900, !answers, "a unit is the limit: {asked} {began}");
        let known = restarted.version().expect("a version");
        assert_eq!((known.term, known.writer.as_str()), (4, "b"));
        assert_eq!(restarted.to_be_saved().includes(&version(3, 9, "old")), answers);
    }
}

#[test]
fn inventory_is_resent_to_standby_after_lost_message() {
    let (mut active, mut late) = (election("a", 0), election("b", 1));
    assert_eq!(pass(&mut active, 0, 2_000), Role::Active);
    let content = |text: String| Arc::from(serde_json::value::to_raw_value(&text).unwrap());
    active.keep_aux_state(AuxState::Inventory, content("x".repeat(5_000)));
    let mut large = 0;
    for millis in (2_050..30_000).step_by(50) {
        let now = at(millis);
        if millis == 20_000 {
            assert_eq!(late.aux_states().take_unread(AuxState::Inventory).unwrap().get().len(), 5_002);
            active.keep_aux_state(AuxState::Incidents, content("closed".to_owned()));
        }
        let mut messages = active.state_messages(now, 2_048).transpose().unwrap().unwrap_or_default();
        large += usize::from(messages.len() > 1);
        if messages.len() > 1 {
            assert!(millis < 20_000, "the inventory has not changed");
            messages.truncate(if large == 1 { 1 } else { usize::MAX });
        }
        for election in [&mut active, &mut late] {
            election.tick(true, now);
            messages.extend(election.due_message(now));
        }
        for message in messages {
            active.receive(message.clone(), now);
            late.receive(message, now);
        }
    }
    assert_eq!(late.aux_states().take_unread(AuxState::Incidents).unwrap().get(), r#""closed""#);
    assert!(late.aux_states().take_unread(AuxState::Inventory).is_none());
    assert_eq!((late.version(), late.refused), (active.version(), 0));
}

fn exchange(mut both: [&mut Election; 2], from: i64, to: i64) {
    for now in (from..to).step_by(50).map(at) {
        let mut messages = Vec::new();
        for election in &mut both {
            election.tick(true, now);
            messages.extend(election.state_messages(now, 2_048).transpose().unwrap().unwrap_or_default());
            messages.extend(election.due_message(now));
        }
        for message in messages {
            for election in &mut both {
                election.receive(message.clone(), now);
            }
        }
    }
}

#[test]
fn new_active_watcher_inherits_inventory_and_history() {
    let (mut first, mut standby) = (election("a", 0), election("b", 1));
    pass(&mut first, 0, 2_000);
    for aux_state in AuxState::ALL {
        first.keep_aux_state(aux_state, serde_json::value::to_raw_value(&7).unwrap().into());
    }
    exchange([&mut first, &mut standby], 2_050, 20_000);
    let me = WatcherIdentity::new("c".into(), "c".into(), 2);
    let mut newcomer = Election::new(me, INTERVAL, ReplicatedState::default(), at(20_000));
    exchange([&mut newcomer, &mut standby], 20_000, 30_000);
    assert_eq!(newcomer.role, Role::Active);
    for aux_state in AuxState::ALL {
        assert_eq!(newcomer.aux_states().take_unread(aux_state).unwrap().get(), "7");
    }
}

#[test]
fn candidate_announces_newer_state_before_taking_over() {
    let mut first = election("a", 0);
    let stood = (0..).step_by(50).find(|now| pass(&mut first, *now, *now) == Role::Candidate).unwrap();
    let holder = PeerMessage { role: Role::Joining, ..active_message("c", 1) };
    first.receive(holder.clone(), at(stood));
    pass(&mut first, stood + 50, stood + 50);
    // A competing candidate already has the newer replicated state. It started later, so it outranks `first`
    // only until `first` receives that state too.
    let competitor =
        PeerMessage { role: Role::Candidate, instance: "b".into(), started_ns: 1, ..holder.clone() };
    first.receive(competitor, at(stood + 100));
    first.receive(PeerMessage { chunk: chunk(version(1, 1, "c"), &[]), ..holder }, at(stood + 100));
    let announced = first.due_message(at(stood + 100)).and_then(|message| message.version);
    assert_eq!(announced, Some(version(1, 1, "c")));
    assert_eq!(pass(&mut first, stood + 100, stood + 350), Role::Candidate);
    assert_eq!(pass(&mut first, stood + 400, stood + 400), Role::Active);
}

proptest::proptest! {
    /// Whatever numbers another watcher sends, the election still completes, and our term and revision can
    /// still increase.
    #[test]
    fn extreme_numbers_from_other_watcher_do_not_overflow(
        sent: i64, started: i64, term: u64, terms: [u64; 2], revisions: [u64; 2], interval: u64,
    ) {
        let mut election = election("a", 0);
        pass(&mut election, 0, 2_000);
        let other = |which: usize| version(terms[which], revisions[which], "b");
        let message = PeerMessage {
            sent_ns: sent, started_ns: started, term, interval_ms: interval, version: Some(other(0)),
            unmerged: Some(other(1)), chunk: chunk(other(0), &[other(1)]), ..active_message("b", 1)
        };
        let valid = message.is_valid();
        election.receive(message, at(2_000));
        proptest::prop_assert_eq!(election.refused, u64::from(!valid));
        pass(&mut election, 2_050, 15_000);
        proptest::prop_assert!(election.is_active(at(15_000)), "it is alone again");
        let before = election.version().cloned().expect("a version");
        let system = Some("one".to_owned());
        let changed = election.keep(ReplicatedState { system, ..ReplicatedState::default() }, at(15_000));
        proptest::prop_assert!(changed);
        let after = election.version().cloned().expect("a version");
        proptest::prop_assert!(after.is_valid() && after.revision > before.revision);
        proptest::prop_assert_eq!(after.term, before.term);
    }
}

/// Returns a watcher that restarts with a state that was begun at `origin_ns`.
fn restarted(origin_ns: Option<i64>) -> Election {
    let state =
        ReplicatedState { version: Some(version(1, 5, "old")), origin_ns, ..ReplicatedState::default() };
    Election::new(WatcherIdentity::new("b".into(), "b".into(), 1), INTERVAL, state, at(0))
}

/// Lets `watcher` hear an active watcher in term 7 for 3 seconds, whose state was begun at `origin_ns`.
fn role_beside(watcher: &mut Election, origin_ns: Option<i64>, from: i64) -> Role {
    for millis in (from..from + 3_000).step_by(500) {
        watcher.receive(PeerMessage { origin_ns, ..active_message("a", 7) }, at(millis));
        pass(watcher, millis, millis + 450);
    }
    watcher.role
}

#[test]
fn watcher_with_state_takes_over_only_from_recent_newcomers() {
    let hours_ago = |hours: i64| Some(at(-hours * 3_600_000).wall_ns());
    for (own, theirs, role) in [
        (hours_ago(100), hours_ago(1), Role::Active),
        (None, hours_ago(1), Role::Active),
        (hours_ago(100), hours_ago(25), Role::Reserve),
        (hours_ago(1), hours_ago(1), Role::Reserve),
        (hours_ago(1), hours_ago(2), Role::Reserve),
        (hours_ago(1), None, Role::Reserve),
    ] {
        let mut watcher = restarted(own);
        assert_eq!(role_beside(&mut watcher, theirs, 0), role, "{own:?}, {theirs:?}");
        assert_eq!(watcher.version().unwrap().term, if role == Role::Active { 8 } else { 1 });
    }
    assert_eq!(role_beside(&mut election("new", 1), hours_ago(1), 0), Role::Reserve);
}

#[test]
fn active_watcher_with_state_outbids_newcomers_once() {
    let mut watcher = restarted(Some(0));
    assert_eq!(pass(&mut watcher, 0, 2_000), Role::Active);
    assert_eq!(role_beside(&mut watcher, Some(at(0).wall_ns()), 2_000), Role::Active);
    assert_eq!((watcher.version().unwrap().term, watcher.to_be_saved().origin_ns), (8, Some(0)));
}

#[test]
fn unfit_watcher_resigns_only_once_a_newcomer_has_its_state() {
    let mut watcher = restarted(Some(0));
    assert_eq!(pass(&mut watcher, 0, 2_000), Role::Active);
    watcher.fit = false;
    for (origin_ns, from, resigns) in [(Some(at(0).wall_ns()), 2_000, false), (Some(0), 5_000, true)] {
        for millis in (from..from + 3_000).step_by(500) {
            let standby = PeerMessage { role: Role::Standby, origin_ns, ..active_message("a", 1) };
            watcher.receive(standby, at(millis));
            pass(&mut watcher, millis, millis + 450);
        }
        assert_eq!(watcher.notices.contains(&Notice::Resigned), resigns);
    }
}

#[test]
fn watcher_with_state_gets_the_inventory_of_the_newcomers_without_adopting_it() {
    let (mut newcomer, mut old) = (election("a", 0), restarted(None));
    pass(&mut newcomer, 0, 2_000);
    newcomer.keep_aux_state(AuxState::Inventory, serde_json::value::to_raw_value(&7).unwrap().into());
    exchange([&mut newcomer, &mut old], 2_050, 20_000);
    assert_eq!(old.role, Role::Active);
    assert!(old.aux_states().take_unread(AuxState::Inventory).is_none());
    assert_eq!(old.aux_states().displaced_inventory.as_ref().map(|it| it.get()), Some("7"));
}
