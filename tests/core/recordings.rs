//! Plays *recordings*, which hold a real cluster's replies to a series of polls (epochs), through the
//! pipeline. Checks the resulting events against golden files, and against the outages listed in `truth.txt`.

mod play;
mod supercluster;
mod variants;

use std::fmt::Write as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::stamp::parse_wall_ns;
use crate::message::{Reason, State};
use crate::support::{about, files, golden, path};
pub(crate) use play::{Line, lines, read};
use play::{Played, play_lines};

const SECOND: i64 = 1_000_000_000;

/// A recording, and the result of playing it at an interval of 1 s.
pub(crate) struct Recording {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) lines: Vec<Line>,
    pub(crate) played: Vec<Played>,
}

/// Returns all recordings, each played once for all tests.
pub(crate) fn all() -> &'static [Recording] {
    static ALL: LazyLock<Vec<Recording>> = LazyLock::new(|| {
        let play = |file: &Path| {
            let text = String::from_utf8(read(file)).expect("UTF-8");
            let lines = lines(text.as_bytes());
            Recording { name: name_of(file), played: play_lines(&lines, Duration::from_secs(1)), text, lines }
        };
        files("recordings", ".ndjson.gz").iter().map(|file| play(file)).collect()
    });
    &ALL
}

/// A period in which a server was really down during a recording, according to `truth.txt`.
pub(crate) struct Outage {
    pub(crate) server: String,
    how: String,
    pub(crate) from: i64,
    pub(crate) to: Option<i64>,
}

/// Returns the name of a recording from its path, such as `R_crash-2.14.6`.
fn name_of(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.trim_end_matches(".ndjson.gz").to_owned()
}

/// Returns a recording's outages from `truth.txt`. That file only has times of day, so the date is taken from
/// the timestamp `day`.
pub(crate) fn outages(recording: &str, day: &str) -> Vec<Outage> {
    let at = |time: &str| parse_wall_ns(&format!("{}T{time}Z", &day[..10]));
    let truth = std::fs::read_to_string(path("recordings/truth.txt")).expect("the truth");
    let mut outages = Vec::new();
    for line in truth.lines().filter(|line| !line.starts_with('#')) {
        let [name, server, how, from, to] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("not five columns: {line}")
        };
        if name == recording {
            let from = at(from).expect("a time");
            outages.push(Outage { server: server.into(), how: how.into(), from, to: at(to) });
        }
    }
    outages
}

fn phases(recording: &str) -> Vec<(i64, String)> {
    #[derive(serde::Deserialize)]
    struct Phase {
        at: String,
        what: String,
    }
    let text = std::fs::read(path(&format!("recordings/{recording}.phases.json"))).expect("the phases");
    let phases: Vec<Phase> = serde_json::from_slice(&text).expect("phases");
    phases.into_iter().map(|phase| (parse_wall_ns(&phase.at).expect("a time"), phase.what)).collect()
}

/// Returns the time of day, such as `20:44:38.510`.
fn clock(wall_ns: i64) -> String {
    crate::base::stamp::Stamp::new(0, wall_ns).to_string()[11..23].to_owned()
}

#[track_caller]
fn check_golden_events(recording: &str, played: &[Played]) {
    let phases = phases(recording);
    let mut lines: Vec<(i64, String)> =
        phases.iter().map(|(at, what)| (*at, format!("{}          ── {what}", clock(*at)))).collect();
    for epoch in played {
        for outgoing in &epoch.events {
            let event = &outgoing.event;
            let at = parse_wall_ns(&event.timestamp).expect("a time");
            let since = phases.iter().map(|(phase, _)| at - phase).filter(|since| *since >= 0).min();
            let since = since.map_or("?".to_owned(), |since| format!("{:.1}", since as f64 / SECOND as f64));
            let basis = event.basis.map_or("-", |basis| basis.as_str());
            let cause = event.cause.as_ref().map_or("-".to_owned(), |cause| cause.kind.to_string());
            let mut line = format!("{} {since:>6} s  {} {} ", clock(at), event.check, about(event));
            let reason = serde_json::to_value(event.reason).expect("a reason");
            write!(line, "{} {} {basis} {cause}", event.state.as_str(), reason.as_str().unwrap_or_default())
                .expect("a string");
            if event.flaps > 0 {
                write!(line, " flap {}", event.flaps).expect("a string");
            }
            write!(line, ": {}", event.summary).expect("a string");
            lines.push((at, line));
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    let text: String = lines.into_iter().map(|(_, line)| line + "\n").collect();
    golden(&path(&format!("recordings/{recording}.events.txt")), &text);
}

/// Returns the time and state of each META_001 event about a server.
fn states_of(played: &[Played], server: &str) -> Vec<(i64, State)> {
    let events =
        played.iter().flat_map(|epoch| epoch.events.iter().map(move |event| (epoch.closed_ns, event)));
    let of_server = events.filter(|(_, outgoing)| {
        let name = outgoing.event.peer.as_ref().and_then(|peer| peer.name.as_deref());
        outgoing.event.check == "META_001" && name == Some(server)
    });
    of_server.map(|(at, outgoing)| (at, outgoing.event.state)).collect()
}

/// Returns the time of the first META_001 event with this server and state, ignoring events before `from`.
fn first_published(played: &[Played], server: &str, from: i64, state: State) -> Option<i64> {
    let reported = states_of(played, server);
    reported.into_iter().find(|(at, reported)| *at >= from && *reported == state).map(|(at, _)| at)
}

/// Checks that no server is reported offline while it was up.
#[track_caller]
fn check_no_false_offline(what: &str, played: &[Played], outages: &[Outage]) {
    for epoch in played {
        for outgoing in &epoch.events {
            let event = &outgoing.event;
            let reports_offline = event.check == "META_001"
                && event.state == State::Firing
                && matches!(event.reason, Reason::Reported | Reason::Observed);
            let name = event.peer.as_ref().and_then(|peer| peer.name.as_deref()).unwrap_or_default();
            let was_down = outages.iter().any(|outage| {
                outage.server == name
                    && outage.from <= epoch.closed_ns
                    && outage.to.is_none_or(|to| epoch.closed_ns <= to + SECOND)
            });
            assert!(!reports_offline || was_down, "{what}: {} at {}", event.summary, event.timestamp);
        }
    }
}

/// Checks that META_001 only resolves in an epoch that has a leader's peer list.
#[track_caller]
fn check_no_resolution_without_leader(what: &str, played: &[Played]) {
    for epoch in played {
        for outgoing in epoch.events.iter().filter(|outgoing| outgoing.event.state == State::Resolved) {
            let led = epoch.led || outgoing.event.check != "META_001";
            assert!(led, "{what}: {} at {}", outgoing.event.summary, outgoing.event.timestamp);
        }
    }
}

/// Checks that every outage raises an alert within its time limit. Skips outages that end sooner, or for
/// which the recording has gaps.
#[track_caller]
fn check_soon_enough(recording: &str, played: &[Played], outages: &[Outage]) {
    for outage in outages {
        let covered = |until: i64| {
            let within: Vec<i64> = played
                .iter()
                .map(|epoch| epoch.opened_ns)
                .filter(|at| *at >= outage.from - 2 * SECOND && *at <= until + 2 * SECOND)
                .collect();
            let gap = within.windows(2).any(|pair| pair[1] - pair[0] > 2_600_000_000);
            !gap && outage.to.is_none_or(|to| until <= to) && within.iter().any(|at| *at > until)
        };
        let reported_by = |until: i64, states: &[State]| {
            // Use the server's latest event even if it precedes this outage, because the alert may still be
            // firing from the previous one.
            let reported = states_of(played, &outage.server).into_iter().rfind(|(at, _)| *at <= until);
            let (server, how, from) = (&outage.server, &outage.how, clock(outage.from));
            assert!(
                !covered(until) || reported.is_some_and(|(_, state)| states.contains(&state)),
                "{recording}: {how} of {server} at {from} should be {states:?} by {}, is {reported:?}",
                clock(until),
            );
        };
        let asked = |epoch: &&Played| epoch.asked_statsz && epoch.opened_ns >= outage.from;
        let routes = played.iter().any(|epoch| asked(&epoch));
        let others_down = outages
            .iter()
            .filter(|other| other.server != outage.server && (other.from - outage.from).abs() < 10 * SECOND);
        let majority_left = others_down.count() == 0;
        match outage.how.as_str() {
            "stop" => {
                let second = played.iter().map(|epoch| epoch.closed_ns).filter(|at| *at > outage.from).nth(1);
                if let Some(second) = second {
                    reported_by(second, &[State::Firing]);
                }
            }
            "crash" if routes && majority_left => reported_by(outage.from + 6 * SECOND, &[State::Firing]),
            "freeze" | "cut" => {
                reported_by(outage.from + 5 * SECOND, &[State::Suspected, State::Firing]);
                reported_by(outage.from + 7 * SECOND, &[State::Firing]);
            }
            // Allow more time if the leader or two servers fail, because the alert can't fire until a new
            // leader has been elected and has led for a while.
            "crash" | "disabled" => {
                reported_by(outage.from + 5 * SECOND, &[State::Suspected, State::Firing]);
                let limit = if majority_left { 10 * SECOND } else { 16 * SECOND };
                reported_by(outage.from + limit, &[State::Firing]);
            }
            _ => {}
        }
    }
}

/// Checks that the alert about a server resolves within five epochs of its return.
#[track_caller]
fn check_recovery_reported(recording: &str, played: &[Played], outages: &[Outage]) {
    for outage in outages.iter().filter(|outage| outage.how != "disabled") {
        let Some(to) = outage.to else { continue };
        let next = outages.iter().filter(|other| other.server == outage.server && other.from >= to);
        let next = next.map(|other| other.from).min().unwrap_or(i64::MAX);
        let fired = first_published(played, &outage.server, outage.from, State::Firing);
        if fired.is_none_or(|fired| fired >= next) {
            continue;
        }
        let is_healthy = |epoch: &Played| epoch.led && epoch.responded.contains(&outage.server);
        let back = played.iter().enumerate().find(|(_, epoch)| epoch.opened_ns >= to && is_healthy(epoch));
        let Some((back, _)) = back else { continue };
        let Some(deadline) = played.get(back + 5) else { continue };
        let stayed = played[back..=back + 5].iter().all(is_healthy);
        if !stayed || deadline.closed_ns >= next || deadline.opened_ns - to > 20 * SECOND {
            continue;
        }
        let reported = first_published(played, &outage.server, outage.from, State::Resolved);
        assert!(
            reported.is_some_and(|reported| reported <= deadline.closed_ns),
            "{recording}: {} is back since {}, and that was told at {:?}",
            outage.server,
            clock(to),
            reported.map(clock)
        );
    }
}

#[test]
fn alerts_are_correct_and_timely() {
    for Recording { name, played, .. } in all() {
        let outages = outages(name, &played[0].day);
        check_golden_events(name, played);
        check_no_false_offline(name, played, &outages);
        check_no_resolution_without_leader(name, played);
        check_soon_enough(name, played, &outages);
        check_recovery_reported(name, played, &outages);
        crate::core::contract::check_events(played.iter().flat_map(|epoch| &epoch.events));
    }
}
