//! Replays the recordings with reordered replies, added noise, skipped epochs or longer intervals.

use std::time::Duration;

use super::play::{Line, Played, play_lines};
use super::{Recording, SECOND, all, check_no_false_offline, check_no_resolution_without_leader, outages};
use crate::publish::event::Outgoing;
use crate::support::Random;

const SEED: u64 = 20_261_122;

fn reported(played: &[Played]) -> Vec<&Outgoing> {
    played.iter().flat_map(|epoch| &epoch.events).collect()
}

#[track_caller]
fn check_same(what: &str, plain: &[Played], changed: &[Played], only: Option<&str>) {
    let one = |outgoing: &&Outgoing| {
        let mut event = outgoing.event.clone();
        if only.is_some() {
            // Ignore the event's poll statistics and notes, because the injected junk replies legitimately
            // change both.
            event.epoch = reported(plain)[0].event.epoch.clone();
            event.notes.clear();
        }
        format!("{} {}", outgoing.subject, serde_json::to_string(&event).expect("an event"))
    };
    let wanted = |outgoing: &&Outgoing| only.is_none_or(|check| outgoing.event.check == check);
    let plain_events: Vec<String> =
        reported(plain).into_iter().filter(|event| wanted(event)).map(|event| one(&event)).collect();
    let changed_events: Vec<String> =
        reported(changed).into_iter().filter(|event| wanted(event)).map(|event| one(&event)).collect();
    let differs = plain_events.iter().zip(&changed_events).find(|(plain, changed)| plain != changed);
    assert!(
        plain_events == changed_events,
        "{what} (seed {SEED}): {} events became {}; first difference: {differs:#?}",
        plain_events.len(),
        changed_events.len()
    );
}

fn shuffle(lines: &mut [Line], random: &mut Random) {
    for line in lines {
        let again = random.below(line.replies.len().max(1));
        line.replies.extend(line.replies.get(again).cloned());
        random.shuffle(&mut line.replies);
        if let Some(statsz) = &mut line.statsz {
            statsz.extend(statsz.first().cloned());
            random.shuffle(statsz);
        }
        random.shuffle(&mut line.events);
    }
}

/// Adds noise: late, malformed and foreign replies, servers with JetStream off, and a standalone leaf.
fn add_noise(lines: &mut [Line], random: &mut Random) {
    let mut last: Vec<Vec<u8>> = Vec::new();
    for line in lines {
        let before = std::mem::replace(&mut last, line.replies.clone());
        if random.one_in(2) {
            line.late = before;
        }
        let noise: [&[u8]; 8] = [
            b"",
            b"{\"server\":",
            b"{\"hello\":\"world\"}",
            b"\xff\xfe\x00",
            br#"{"server":{"name":"off1","id":"NOFF1","cluster":"c1","ver":"2.14.6"},"data":{"disabled":true}}"#,
            br#"{"server":{"name":"leaf9","id":"NLEAF9","ver":"2.14.6","domain":"leaf9"},"data":{"config":{"domain":"leaf9"}}}"#,
            br#"{"server":{"name":"mad","id":"NMAD","cluster":"c1"},"data":{"meta_cluster":{"cluster_size":"many"}}}"#,
            br#"{"server":{"name":"err","id":"NERR","cluster":"c1"},"error":{"code":500,"description":"no"}}"#,
        ];
        line.replies.extend(noise.iter().map(|noise| noise.to_vec()));
        random.shuffle(&mut line.replies);
    }
}

/// Thins out a recording to simulate a longer poll interval. The server events of skipped epochs move to the
/// next epoch that is kept.
fn sampled(lines: &[Line], interval: Duration, offset: usize) -> Vec<Line> {
    let mut sampled: Vec<Line> = Vec::new();
    let mut next = i64::MIN;
    let mut events = Vec::new();
    for line in &lines[offset.min(lines.len() - 1)..] {
        events.extend(line.events.iter().cloned());
        if line.opened_ns < next {
            continue;
        }
        next = line.opened_ns + interval.as_nanos() as i64 - SECOND / 10;
        sampled.push(Line { events: std::mem::take(&mut events), ..line.clone() });
    }
    sampled
}

#[test]
fn reply_order_and_duplicates_are_irrelevant() {
    let mut random = Random::new(SEED);
    for Recording { name, lines, played, .. } in crate::support::one_in(6, all()) {
        let mut shuffled = lines.clone();
        shuffle(&mut shuffled, &mut random);
        check_same(name, played, &play_lines(&shuffled, Duration::from_secs(1)), None);
    }
}

#[test]
fn late_and_malformed_replies_change_no_alert() {
    let mut random = Random::new(SEED);
    for Recording { name, lines, played, .. } in crate::support::one_in(6, all()) {
        let mut noisy = lines.clone();
        add_noise(&mut noisy, &mut random);
        check_same(name, played, &play_lines(&noisy, Duration::from_secs(1)), Some("META_001"));
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn skipped_polls_raise_no_false_alert() {
    for Recording { name: recording, lines, .. } in crate::support::one_in(15, all()) {
        let outages = outages(recording, &super::play::day(lines));
        for nth in [2, 3, 7] {
            let kept: Vec<Line> = lines
                .iter()
                .zip(1..)
                .filter(|(_, number)| number % nth != 0)
                .map(|(line, _)| line.clone())
                .collect();
            let what = format!("{recording} without every {nth}th epoch");
            let played = play_lines(&kept, Duration::from_secs(1));
            check_no_false_offline(&what, &played, &outages);
            check_no_resolution_without_leader(&what, &played);
        }
        for seconds in [2, 5, 10, 30] {
            for offset in [0, 1, 3] {
                let what = format!("{recording} every {seconds} s from epoch {offset}");
                let interval = Duration::from_secs(seconds);
                let played = play_lines(&sampled(lines, interval, offset), interval);
                check_no_false_offline(&what, &played, &outages);
                check_no_resolution_without_leader(&what, &played);
            }
        }
    }
}
