//! Recorded epochs: newline-delimited JSON, one epoch per line, with the original replies of the servers.
//!
//! A [`RecordedEpoch`] is played into an [`Epoch`] on the recording's own clock, so it goes through the same
//! pipeline as a live system. Bare replies form one epoch for each request.
//!
//! ```
//! use metawatch::alert::AlertRules;
//! use metawatch::event::Monitor;
//! use metawatch::pipeline::Settings;
//! use metawatch::recording::{Item, Player, items};
//! use metawatch::rules::Rules;
//!
//! let monitor = Monitor { name: "example".into(), version: "1".into(), instance: "1".into() };
//! let life = AlertRules::default();
//! let settings = Settings { rules: Rules::default(), life, monitor, prefix: "metawatch".into() };
//! let mut player = Player::new(settings, None, 0);
//!
//! // One epoch: the leader answers, and its list calls the other peer offline.
//! let text = br#"{"v":1,"epoch":1,"opened":"2026-01-01T00:00:00Z","elapsed_ms":5,"replies":[{"server":{"name":"s1",
//!     "id":"N1","cluster":"c","ver":"2.12.0"},"data":{"meta_cluster":{"name":"c","leader":"s1","peer":"k2My6qdB",
//!     "cluster_size":2,"replicas":[{"name":"s2","current":false,"offline":true,"active":9000000000,
//!     "peer":"noC8kOtg"}]}}}]}"#;
//! let mut reported = Vec::new();
//! for item in items(text, 1) {
//!     if let Ok(Item::Epoch(epoch)) = item {
//!         reported.extend(player.play(&epoch).events);
//!     }
//! }
//! assert!(reported.iter().any(|event| event.subject == "metawatch.alert.META_001.default.s2.firing"));
//! ```

mod player;

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::epoch::{Ended, Epoch, EpochData, EpochInput, Plan};
use crate::name::printable;
use crate::stamp::{Stamp, parse_wall_ns};
pub use player::{BadLines, Player, RecordedEpochs, SAMPLED_EPOCHS, interval, median_spacing};

/// The longest duration of an epoch, and the longest interval between two, in milliseconds.
const MILLIS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The highest epoch number that is believed.
const EPOCH_MAX: u64 = 1 << 48;

/// One epoch of a recording. Unknown fields are ignored.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordedEpoch<'a> {
    /// The version of the format.
    #[serde(default)]
    pub v: u32,
    /// The number of the epoch.
    #[serde(default)]
    pub epoch: u64,
    /// When its requests were sent. RFC 3339.
    #[serde(default, borrow)]
    pub opened: Cow<'a, str>,
    /// How long it took, in milliseconds.
    #[serde(default)]
    pub elapsed_ms: u64,
    /// The configured time between two epochs, in milliseconds, if recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// Why it ended, if recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Ended>,
    /// The server that the recorder was connected to.
    #[serde(default, borrow, skip_serializing_if = "Option::is_none")]
    pub connected_to: Option<Cow<'a, str>>,
    /// The replies to `JSZ`.
    #[serde(borrow)]
    pub replies: Vec<&'a RawValue>,
    /// The replies to `STATSZ`; absent if it was not requested.
    #[serde(default, borrow, skip_serializing_if = "Option::is_none")]
    pub statsz: Option<Vec<&'a RawValue>>,
    /// The replies to `STATSZ` of the recorder's own server, if only that was asked, as in a first epoch.
    #[serde(default, borrow, skip_serializing_if = "Vec::is_empty")]
    pub own_statsz: Vec<&'a RawValue>,
    /// The events that arrived before the epoch ended.
    #[serde(default, borrow, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<RecordedEvent<'a>>,
}

/// An event in a recording.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordedEvent<'a> {
    /// Its subject.
    #[serde(borrow)]
    pub subject: Cow<'a, str>,
    /// When it arrived. RFC 3339.
    #[serde(default, borrow)]
    pub at: Cow<'a, str>,
    /// Its payload.
    #[serde(borrow)]
    pub payload: &'a RawValue,
}

/// The steady clock of a recording. It follows the recorded times and never goes backwards.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordingClock {
    last: Option<Stamp>,
}

impl RecordingClock {
    /// Returns the opening time of the next epoch. If it lies before the end of the last one, the recorder's
    /// clock has jumped, and the epoch directly follows the last one. `fallback` replaces a missing time.
    fn opening(&mut self, opened: &str, elapsed: Duration, fallback: Stamp) -> Stamp {
        let wall_ns = parse_wall_ns(opened).unwrap_or(fallback.wall_ns());
        let opening = match self.last {
            None => Stamp::at_wall(wall_ns, fallback),
            Some(last) if wall_ns < last.wall_ns() => {
                let next = last.plus(Duration::from_nanos(1));
                Stamp::new(next.steady_ns(), wall_ns)
            }
            Some(last) => Stamp::at_wall(wall_ns, last),
        };
        self.last = Some(opening.plus(elapsed));
        opening
    }
}

impl RecordedEpoch<'_> {
    /// Returns when the epoch opened, in nanoseconds since 1970, if recorded.
    pub fn opened_ns(&self) -> Option<i64> {
        parse_wall_ns(&self.opened)
    }

    /// Refuses numbers that no recorder writes, because they would distort the clock for later epochs.
    fn check(&self) -> Result<(), String> {
        let millis = [("elapsed_ms", Some(self.elapsed_ms)), ("interval_ms", self.interval_ms)];
        for (field, millis) in millis {
            if let Some(beyond) = millis.filter(|millis| *millis > MILLIS_MAX) {
                return Err(format!("{field} is {beyond}, more than one day ({MILLIS_MAX})"));
            }
        }
        if self.epoch > EPOCH_MAX {
            return Err(format!("epoch is {}, which is too large", self.epoch));
        }
        if !self.opened.is_empty() && self.opened_ns().is_none() {
            let opened: String = printable(&self.opened).chars().take(64).collect();
            return Err(format!("opened is {opened:?}, which is not a time between 1970 and 2262"));
        }
        Ok(())
    }

    /// Plays the epoch. `plan` gets its opening time. `fallback` is used if no time was recorded.
    pub fn play(
        &self,
        clock: &mut RecordingClock,
        fallback: Stamp,
        plan: impl FnOnce(Stamp) -> Plan,
    ) -> EpochData {
        let elapsed = Duration::from_millis(self.elapsed_ms);
        let opened = clock.opening(&self.opened, elapsed, fallback);
        let closed = opened.plus(elapsed);
        let plan = Plan { ask_statsz: self.statsz.is_some(), ..plan(opened) };
        let number = plan.number;
        let mut epoch = Epoch::open(plan, opened);
        epoch.receive(opened, EpochInput::ConnectedTo(self.connected_to.as_deref().unwrap_or_default()));
        for event in &self.events {
            let at = parse_wall_ns(&event.at).map_or(closed, |wall_ns| Stamp::at_wall(wall_ns, opened));
            let payload = event.payload.get().as_bytes();
            epoch.receive(closed, EpochInput::Event { at, subject: &event.subject, payload });
        }
        for reply in &self.replies {
            epoch.receive(closed, EpochInput::Jsz { epoch: number, payload: reply.get().as_bytes() });
        }
        for reply in self.statsz.iter().flatten().chain(&self.own_statsz) {
            epoch.receive(closed, EpochInput::Statsz { epoch: number, payload: reply.get().as_bytes() });
        }
        let ended = self.ended.unwrap_or_else(|| epoch.ended_of_a_recording());
        epoch.close(closed, ended)
    }
}

/// A value in a file.
#[derive(Debug)]
pub enum Item<'a> {
    /// A recorded epoch, or a capture: any object with `replies`.
    Epoch(Box<RecordedEpoch<'a>>),
    /// A bare reply to `JSZ`.
    Jsz(&'a RawValue),
    /// A bare reply to `STATSZ`.
    Statsz(&'a RawValue),
}

/// A value that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {detail}")]
pub struct BadLine {
    /// The line on which it starts, from 1.
    pub line: u64,
    /// What is wrong with it.
    pub detail: String,
}

/// The fields that distinguish the kinds of values.
#[derive(Deserialize)]
struct Kind<'a> {
    #[serde(borrow)]
    replies: Option<&'a RawValue>,
    #[serde(borrow)]
    server: Option<&'a RawValue>,
    #[serde(borrow)]
    statsz: Option<&'a RawValue>,
    #[serde(borrow)]
    server_id: Option<&'a RawValue>,
}

/// The beginning of every line that the `nats` command logs: the time of day. A 0 stands for any digit.
const LOG_TIME: &[u8] = b"00:00:00 ";
const NO_VALUE: &str = "no JSON object begins here";
const OF_MONITORING_PORT: &str =
    "an answer of the monitoring port names no server: save the replies to $SYS.REQ.SERVER.PING.JSZ";

/// Reads the values in `text`, which starts at line `first_line` of its file. They may follow each other in
/// any way, also as a list. Words may precede a value on its line, and lines that the `nats` command logs
/// around the replies are skipped. After a value that cannot be read, reading continues with the next line.
pub fn items(text: &[u8], first_line: u64) -> Items<'_> {
    Items { text, at: 0, line: first_line }
}

/// The iterator of [`items`].
#[derive(Debug)]
pub struct Items<'a> {
    text: &'a [u8],
    at: usize,
    line: u64,
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Item<'a>, BadLine>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let start = self.at + self.text[self.at..].iter().position(|byte| !byte.is_ascii_whitespace())?;
            self.move_to(start);
            let (line, rest) = (self.line, &self.text[start..]);
            // The values of a list are read one by one.
            if matches!(rest[0], b'[' | b',' | b']') && !rest.starts_with(b"[]") {
                self.at += 1;
                continue;
            }
            let is_log = is_log(rest);
            let item = match words_before_value(rest, is_log) {
                Some(words) => self.value_after(words),
                None => {
                    self.skip_line();
                    if is_log {
                        continue;
                    }
                    Err(NO_VALUE.to_owned())
                }
            };
            return Some(item.map_err(|detail| BadLine { line, detail }));
        }
    }
}

impl<'a> Items<'a> {
    fn move_to(&mut self, at: usize) {
        self.line += self.text[self.at..at].iter().filter(|byte| **byte == b'\n').count() as u64;
        self.at = at;
    }

    /// Moves to the next line. Returns what was skipped.
    fn skip_line(&mut self) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let end = rest.iter().position(|byte| *byte == b'\n').map_or(rest.len(), |end| end + 1);
        self.move_to(self.at + end);
        &rest[..end]
    }

    fn value_after(&mut self, words: usize) -> Result<Item<'a>, String> {
        let (line, start) = (self.line, self.at + words);
        let mut values = serde_json::Deserializer::from_slice(&self.text[start..]).into_iter::<&RawValue>();
        let wrong = match values.next() {
            Some(Ok(value)) => {
                self.move_to(start + values.byte_offset());
                return item_of(value, line);
            }
            Some(Err(error)) => explained(&error, line),
            None => NO_VALUE.to_owned(),
        };
        let is_utf8 = std::str::from_utf8(self.skip_line()).is_ok();
        Err(if is_utf8 { wrong } else { "it is not UTF-8: save the file as UTF-8".to_owned() })
    }
}

/// Whether the text begins with a line that the `nats` command logged.
fn is_log(text: &[u8]) -> bool {
    let is_of = |(byte, form): (&u8, &u8)| if *form == b'0' { byte.is_ascii_digit() } else { byte == form };
    text.len() >= LOG_TIME.len() && text.iter().zip(LOG_TIME).all(is_of)
}

/// Returns how many bytes precede the value on the first line; `None` if there is no value. What follows a
/// quotation mark or a bracket is part of a value whose beginning is missing. A log also has requests, but
/// only a reply begins with its server.
fn words_before_value(text: &[u8], is_log: bool) -> Option<usize> {
    if text.first() == Some(&b'{') {
        return Some(0);
    }
    let words = text.iter().position(|byte| matches!(byte, b'{' | b'}' | b'"' | b'\n'))?;
    let beginning: &[u8] = if is_log { b"{\"server\":" } else { b"{\"" };
    text[words..].starts_with(beginning).then_some(words)
}

/// Describes an error in a value that starts on this line: `serde_json` counts the lines of the value.
fn explained(error: &serde_json::Error, line: u64) -> String {
    let text = error.to_string();
    let place = format!(" at line {} column {}", error.line(), error.column());
    match text.strip_suffix(&place) {
        Some(what) if error.is_eof() => what.to_owned(),
        Some(what) if error.line() > 1 => format!("{what}, in line {}", line + error.line() as u64 - 1),
        Some(what) => format!("{what}, at column {}", error.column()),
        None => text,
    }
}

fn item_of(value: &RawValue, line: u64) -> Result<Item<'_>, String> {
    let kind: Kind<'_> = serde_json::from_str(value.get())
        .map_err(|_| "neither a recorded epoch nor a reply of a server".to_owned())?;
    match kind {
        Kind { replies: Some(_), .. } => {
            let epoch: Box<RecordedEpoch<'_>> =
                serde_json::from_str(value.get()).map_err(|error| explained(&error, line))?;
            epoch.check()?;
            Ok(Item::Epoch(epoch))
        }
        Kind { statsz: Some(_), server: Some(_), .. } => Ok(Item::Statsz(value)),
        Kind { server: Some(_), .. } => Ok(Item::Jsz(value)),
        Kind { server_id: Some(_), .. } => Err(OF_MONITORING_PORT.to_owned()),
        _ => Err("neither a recorded epoch (`replies`) nor a reply of a server (`server`)".to_owned()),
    }
}

#[cfg(test)]
mod tests;
