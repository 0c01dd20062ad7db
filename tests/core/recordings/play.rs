//! Plays recordings through the pipeline, and lets tests modify them first.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use flate2::read::GzDecoder;

use crate::base::rules::Rules;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::AlertRules;
use crate::decide::check::CHECKS;
use crate::input::recording::{Item, RecordedEpoch, items};
use crate::observe::epoch::{Epoch, EpochInput};
use crate::observe::view::Part;
use crate::pipeline::{Pipeline, Step};
use crate::publish::event::Outgoing;
use crate::support::pipeline_with;

/// One epoch of a recording. It can be changed before it is played.
#[derive(Clone)]
pub(crate) struct Line {
    pub(crate) replies: Vec<Vec<u8>>,
    pub(crate) statsz: Option<Vec<Vec<u8>>>,
    /// The servers' system events, such as shutdowns, each with its arrival time, subject and payload.
    pub(crate) events: Vec<(i64, String, Vec<u8>)>,
    /// Stray replies to inject. Each is delivered as a late reply to the previous poll, and also counted as
    /// an unexpected message.
    pub(crate) late: Vec<Vec<u8>>,
    pub(crate) opened_ns: i64,
    pub(crate) elapsed: Duration,
}

/// The result of one epoch.
pub(crate) struct Played {
    /// When the poll started, such as `2026-11-22T…`. Tests use only the date.
    pub(crate) day: String,
    pub(crate) opened_ns: i64,
    pub(crate) closed_ns: i64,
    pub(crate) asked_statsz: bool,
    /// The peers that responded with JetStream enabled.
    pub(crate) responded: BTreeSet<String>,
    /// Whether every group has a leader with an authoritative peer list.
    pub(crate) led: bool,
    pub(crate) events: Vec<Outgoing>,
}

/// Returns the text of a compressed recording.
pub(crate) fn read(file: &Path) -> Vec<u8> {
    let mut text = Vec::new();
    let packed = std::fs::File::open(file).expect("a recording");
    GzDecoder::new(packed).read_to_end(&mut text).expect("a whole recording");
    text
}

/// Returns all epochs of a recording. Each line must be readable.
pub(crate) fn lines(text: &[u8]) -> Vec<Line> {
    let epoch = |item| match item {
        Ok(Item::Epoch(epoch)) => line(&epoch),
        other => panic!("not an epoch: {other:?}"),
    };
    items(text, 1).map(epoch).collect()
}

fn line(epoch: &RecordedEpoch<'_>) -> Line {
    let bytes = |raw: &&serde_json::value::RawValue| raw.get().as_bytes().to_vec();
    let event = |event: &crate::input::recording::RecordedEvent<'_>| {
        let at = parse_wall_ns(&event.at).expect("a time");
        (at, event.subject.to_string(), event.payload.get().as_bytes().to_vec())
    };
    Line {
        replies: epoch.replies.iter().map(bytes).collect(),
        statsz: epoch.statsz.as_ref().map(|replies| replies.iter().map(bytes).collect()),
        events: epoch.events.iter().map(event).collect(),
        late: Vec::new(),
        opened_ns: epoch.opened_ns().expect("a time"),
        elapsed: Duration::from_millis(epoch.elapsed_ms),
    }
}

/// Plays the epochs through a pipeline that is configured with this poll interval.
pub(crate) fn play_lines(lines: &[Line], interval: Duration) -> Vec<Played> {
    // Disable crash loop and flap detection, which hold alerts open, so that each fault can be timed
    // separately. Both are tested elsewhere.
    let checks =
        CHECKS.iter().filter(|check| check.usual && check.code != "META_103").map(|check| check.code);
    let rules = Rules { interval, checks: Some(checks.collect()), ..Rules::default() };
    let mut pipeline =
        pipeline_with(rules, AlertRules { flap_window: Duration::ZERO, ..AlertRules::default() });
    let played = lines.iter().zip(1..).map(|(line, number)| {
        let step = line.play(&mut pipeline, number);
        let peers = step.view.servers.iter().filter(|server| server.part == Part::Member);
        Played {
            day: step.view.epoch.opened.to_string(),
            opened_ns: line.opened_ns,
            closed_ns: step.view.epoch.closed.wall_ns(),
            asked_statsz: line.statsz.is_some(),
            responded: peers.map(|server| server.name.as_str().to_owned()).collect(),
            led: !step.view.groups.is_empty()
                && step.view.groups.iter().all(|group| group.authority.is_some()),
            events: step.events,
        }
    });
    played.collect()
}

impl Line {
    pub(crate) fn play(&self, pipeline: &mut Pipeline, number: u64) -> Step {
        let opened = Stamp::new(self.opened_ns, self.opened_ns);
        let closed = opened.plus(self.elapsed);
        let mut plan = pipeline.plan(number, opened, Duration::from_secs(5));
        plan.ask_statsz = self.statsz.is_some();
        let mut epoch = Epoch::open(plan, opened);
        for (at, subject, payload) in &self.events {
            epoch.receive(closed, EpochInput::Event { at: Stamp::new(*at, *at), subject, payload });
        }
        for payload in &self.replies {
            epoch.receive(closed, EpochInput::Jsz { epoch: number, payload });
        }
        for payload in self.statsz.iter().flatten() {
            epoch.receive(closed, EpochInput::Statsz { epoch: number, payload });
        }
        for payload in &self.late {
            epoch.receive(closed, EpochInput::Jsz { epoch: number - 1, payload });
            epoch.receive(closed, EpochInput::Unexpected);
        }
        // Call `ended` with a time well past the timeout, so that the poll has always ended.
        let ended = epoch.ended(closed.plus(Duration::from_secs(60))).expect("an end");
        pipeline.step(&epoch.close(closed, ended))
    }
}

/// Returns the date of the first epoch.
pub(crate) fn day(lines: &[Line]) -> String {
    let first = lines.first().map_or(0, |line| line.opened_ns);
    Stamp::new(first, first).to_string()
}
