//! `metawatch replay`: runs a recording through the same pipeline, line by line and with bounded memory. Only
//! bare replies are read as a whole: an epoch ends where the next one begins.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::time::Duration;

use crate::event::Outgoing;
use crate::pipeline::Settings;
use crate::recording::{self, BadLines, Item, Player, RecordedEpoch, SAMPLED_EPOCHS};
use crate::shell::failure::Failure;
use crate::shell::offline;

/// The longest line that is read, in bytes.
const LINE_BYTES_MAX: usize = 256 << 20;
/// The most bytes that are read ahead to learn the time between two epochs.
const AHEAD_BYTES_MAX: usize = 64 << 20;

/// The result of a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// How many epochs there were.
    pub epochs: u64,
    /// How many lines could not be read.
    pub bad_lines: u64,
    /// How many events resulted.
    pub events: u64,
}

/// Receives the results while a replay runs.
pub trait ReplaySink {
    /// Handles an event. Returns `false` to end the replay, because nobody reads any more.
    fn event(&mut self, event: &Outgoing) -> Result<bool, Failure>;
    /// Handles a line that could not be read.
    fn bad_line(&mut self, message: &str);
    /// Called when no further line is available at once.
    fn pause(&mut self) -> Result<(), Failure>;
}

/// Replays the recording or the bare replies in `path`. `interval` takes precedence over the recorded one.
pub fn replay(
    path: &Path,
    settings: Settings,
    interval: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    let name = offline::shown(path);
    let mut lines = Lines { reader: BufReader::with_capacity(1 << 16, offline::open(path)?), number: 0 };
    let mut ahead: VecDeque<Line> = VecDeque::new();
    let fail = |error| offline::unreadable(path, &error);
    if begins_with_reply(&mut lines, &mut ahead).map_err(fail)? {
        let beginning = ahead.into_iter().flat_map(|line| line.text).collect();
        let text = offline::read_rest(path, lines.reader, beginning)?;
        return replay_replies(&text, &name, settings, interval, sink);
    }
    let interval = match interval {
        Some(interval) => Some(interval),
        None => look_ahead(&mut lines, &mut ahead).map_err(fail)?,
    };
    let mut player = Player::new(settings, interval, offline::wall_ns());
    let mut done = Replayed::default();
    let mut bad_lines = BadLines::default();
    loop {
        let line = match ahead.pop_front() {
            Some(line) => line,
            None => match lines.next_line().map_err(fail)? {
                Some(line) => line,
                None => break,
            },
        };
        for epoch in epochs(&line) {
            let epoch = match epoch {
                Ok(epoch) => epoch,
                Err(detail) => {
                    bad_lines.tell(&format!("{name}, {detail}"), &mut |message| sink.bad_line(message));
                    continue;
                }
            };
            if !play(&mut player, &epoch, &mut done, sink)? {
                done.bad_lines = bad_lines.count;
                return Ok(done);
            }
        }
        if ahead.is_empty() && lines.reader.buffer().is_empty() {
            sink.pause()?;
        }
    }
    bad_lines.end(&name, &mut |message| sink.bad_line(message));
    done.bad_lines = bad_lines.count;
    if done.epochs == 0 { Err(offline::nothing_readable(&name)) } else { Ok(done) }
}

/// Replays bare replies: one epoch for each request.
fn replay_replies(
    text: &[u8],
    name: &str,
    settings: Settings,
    interval: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    let (epochs, bad_lines) = offline::epochs_in(text, name, &mut |message| sink.bad_line(message));
    let interval = interval.or_else(|| recording::interval(&epochs));
    let mut player = Player::new(settings, interval, offline::wall_ns());
    let mut done = Replayed { bad_lines, ..Replayed::default() };
    for epoch in &epochs {
        if !play(&mut player, epoch, &mut done, sink)? {
            break;
        }
    }
    Ok(done)
}

/// Plays an epoch. Returns `false` if nobody reads the events any more.
fn play(
    player: &mut Player,
    epoch: &RecordedEpoch<'_>,
    done: &mut Replayed,
    sink: &mut dyn ReplaySink,
) -> Result<bool, Failure> {
    let step = player.play(epoch);
    done.epochs = player.epochs();
    for event in &step.events {
        done.events += 1;
        if !sink.event(event)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads ahead to the first value that can be read. Returns whether it is a bare reply.
fn begins_with_reply(lines: &mut Lines, ahead: &mut VecDeque<Line>) -> std::io::Result<bool> {
    let mut bytes = 0;
    while bytes < AHEAD_BYTES_MAX {
        let Some(line) = lines.next_line()? else { break };
        bytes += line.text.len();
        let is_reply = recording::items(&line.text, line.number)
            .flatten()
            .next()
            .map(|item| matches!(item, Item::Jsz(_) | Item::Statsz(_)));
        let is_known = is_reply.is_some() || line.too_long;
        ahead.push_back(line);
        if is_known {
            return Ok(is_reply.unwrap_or(false));
        }
    }
    Ok(false)
}

/// Reads ahead until the time between two epochs is known.
fn look_ahead(lines: &mut Lines, ahead: &mut VecDeque<Line>) -> std::io::Result<Option<Duration>> {
    let (mut opened, mut bytes, mut place) = (Vec::new(), 0, 0);
    while opened.len() < SAMPLED_EPOCHS && bytes < AHEAD_BYTES_MAX {
        if place == ahead.len() {
            let Some(line) = lines.next_line()? else { break };
            ahead.push_back(line);
        }
        let line = &ahead[place];
        place += 1;
        bytes += line.text.len();
        let mut reported = None;
        for epoch in epochs(line).flatten() {
            opened.extend(epoch.opened_ns());
            reported = reported.or(epoch.interval_ms);
        }
        if let Some(millis) = reported {
            return Ok(Some(Duration::from_millis(millis)));
        }
    }
    Ok(recording::median_spacing(&opened))
}

/// A line, or the lines of one value.
struct Line {
    /// The number of the first line.
    number: u64,
    text: Vec<u8>,
    too_long: bool,
}

/// Returns the epochs in a line, and what is wrong with everything else in it.
fn epochs(line: &Line) -> impl Iterator<Item = Result<Box<RecordedEpoch<'_>>, String>> {
    let too_long =
        line.too_long.then(|| Err(format!("line {}: longer than {} MiB", line.number, LINE_BYTES_MAX >> 20)));
    let items = recording::items(&line.text, line.number).map(move |item| match item {
        Ok(Item::Epoch(epoch)) => Ok(epoch),
        Ok(Item::Jsz(_) | Item::Statsz(_)) => Err(format!(
            "line {}: a bare reply among epochs; use `metawatch check --from` instead",
            line.number
        )),
        Err(bad) => Err(bad.to_string()),
    });
    too_long.into_iter().chain(items)
}

struct Lines {
    reader: BufReader<Box<dyn Read>>,
    number: u64,
}

impl Lines {
    /// Returns the next line, or all lines of a value that `jq` has spread over several: the last one is
    /// indented like the first. If that is too long, the rest of its last line is skipped.
    fn next_line(&mut self) -> std::io::Result<Option<Line>> {
        let (number, mut text) = (self.number + 1, Vec::new());
        let mut end: Option<Vec<u8>> = None;
        loop {
            let start = text.len();
            let limit = (LINE_BYTES_MAX + 1 - start) as u64;
            if self.reader.by_ref().take(limit).read_until(b'\n', &mut text)? == 0 {
                break;
            }
            self.number += 1;
            if text.len() > LINE_BYTES_MAX {
                if text.last() != Some(&b'\n') {
                    self.reader.skip_until(b'\n')?;
                }
                return Ok(Some(Line { number, text: Vec::new(), too_long: true }));
            }
            let line = text[start..].trim_ascii_end();
            end = end.or_else(|| end_of_value(line));
            if end.as_ref().is_none_or(|end| line.starts_with(end)) {
                break;
            }
        }
        Ok((!text.is_empty()).then_some(Line { number, text, too_long: false }))
    }
}

/// Returns the beginning of the last line of a value, if this is the first of several.
fn end_of_value(line: &[u8]) -> Option<Vec<u8>> {
    let indent = line.strip_suffix(b"{")?;
    indent.iter().all(u8::is_ascii_whitespace).then(|| [indent, b"}".as_slice()].concat())
}
