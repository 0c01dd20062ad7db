//! Finds the JSON values in a text, and classifies them as recorded epochs or bare replies (server replies
//! saved without an enclosing epoch). This runs in linear time.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{RecordedEpoch, RecordedEvent, VERSION, bounded};
use crate::base::text::parser_error;

/// A JSON value from a recording, or from a file of saved replies.
#[derive(Debug)]
pub enum Item<'a> {
    /// Any object with a `replies` field, such as a recorded epoch.
    Epoch(Box<RecordedEpoch<'a>>),
    /// A server's reply to `JSZ`, saved without an enclosing epoch.
    Jsz(&'a RawValue),
    /// A server's reply to `STATSZ`, saved without an enclosing epoch.
    Statsz(&'a RawValue),
}

/// A value that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {detail}")]
pub struct BadLine {
    /// The line on which the value starts, counting from 1.
    pub line: u64,
    /// Why the value couldn't be read.
    pub detail: String,
}

/// A JSON object and the line on which it starts.
pub(crate) type JsonObject<'a> = Result<(u64, &'a RawValue), BadLine>;

/// Why a JSON object isn't a valid [`Item`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidItem {
    #[error("the recording has format version {0}, but this metawatch supports only version {VERSION}")]
    Newer(String),
    #[error(
        "output from the monitoring port has no server name, so it cannot be combined with server replies"
    )]
    OfMonitoringPort,
    #[error("{0}")]
    Other(String),
}

/// The JSON fields whose presence shows whether an object is a recorded epoch, a server reply or output from
/// the monitoring port.
#[derive(Deserialize)]
struct Kind<'a> {
    #[serde(borrow)]
    v: Option<&'a RawValue>,
    epoch: Option<IgnoredAny>,
    #[serde(borrow)]
    answers: Option<&'a RawValue>,
    replies: Option<IgnoredAny>,
    server: Option<IgnoredAny>,
    statsz: Option<IgnoredAny>,
    server_id: Option<IgnoredAny>,
}

/// The beginning of every line that the `nats` command logs: the time of day. A 0 stands for any digit.
const LOG_TIME: &[u8] = b"00:00:00 ";
pub(crate) const NO_VALUE: &str = "expected a JSON object";
/// Limits re-parsing, to keep the running time linear. A truncated JSON value consumes the lines after it, so
/// those lines are parsed again. After this many further failures among them, each value must fit on one
/// line.
const RETRIES_MAX: u32 = 2;

/// Parses the JSON values in `text`, which starts at line `first_line` of its file. The values may be
/// concatenated, on separate lines or in an array. Text before a value on the same line is skipped, and so
/// are the log lines of the `nats` CLI. After an invalid value, parsing continues on the next line.
pub fn items(text: &[u8], first_line: u64) -> Items<'_> {
    Items { text, at: 0, line: first_line, broken_until: 0, retries: 0 }
}

/// The iterator of [`items()`].
#[derive(Debug)]
pub struct Items<'a> {
    text: &'a [u8],
    /// How many bytes have been read.
    pub(crate) at: usize,
    /// The line number at the offset `at`.
    pub(crate) line: u64,
    /// The furthest line that the parser reached while reading an invalid value.
    broken_until: u64,
    retries: u32,
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Item<'a>, BadLine>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_value(true)?.and_then(|(line, value)| {
            item_of(value, line).map_err(|why| BadLine { line, detail: why.to_string() })
        }))
    }
}

impl<'a> Items<'a> {
    /// Returns the next JSON object. If `is_complete` is false, more text will follow, so an unfinished
    /// object at the end yields `None` instead of an error.
    pub(crate) fn next_value(&mut self, is_complete: bool) -> Option<JsonObject<'a>> {
        loop {
            let rest = self.text[self.at..].trim_ascii_start();
            self.move_to(self.text.len() - rest.len());
            let line = self.line;
            // Skip array punctuation, so that the elements are read one by one.
            if matches!(rest.first()?, b'[' | b',' | b']') && !rest.starts_with(b"[]") {
                self.at += 1;
                continue;
            }
            let is_log = is_log(rest);
            let value = match prefix_len(rest, is_log) {
                Some(skipped) => self.value_after(skipped, is_complete)?,
                None => {
                    self.skip_line();
                    if is_log {
                        continue;
                    }
                    Err(NO_VALUE.to_owned())
                }
            };
            return Some(value.map(|value| (line, value)).map_err(|detail| BadLine { line, detail }));
        }
    }

    fn move_to(&mut self, at: usize) {
        self.line += memchr::memchr_iter(b'\n', &self.text[self.at..at]).count() as u64;
        self.at = at;
    }

    fn end_of_line(&self) -> usize {
        memchr::memchr(b'\n', &self.text[self.at..]).map_or(self.text.len(), |end| self.at + end + 1)
    }

    /// Moves to the next line. Returns what was skipped.
    fn skip_line(&mut self) -> &'a [u8] {
        let (start, end) = (self.at, self.end_of_line());
        self.move_to(end);
        &self.text[start..end]
    }

    fn value_after(&mut self, skipped: usize, is_complete: bool) -> Option<Result<&'a RawValue, String>> {
        let (line, start) = (self.line, self.at + skipped);
        if line >= self.broken_until {
            self.retries = 0;
        }
        let is_confined = self.retries > RETRIES_MAX;
        let end = if is_confined { self.end_of_line() } else { self.text.len() };
        let mut values =
            serde_json::Deserializer::from_slice(&self.text[start..end]).into_iter::<&RawValue>();
        let error = match values.next()? {
            Ok(value) => {
                self.move_to(if is_confined { end } else { start + values.byte_offset() });
                return Some(Ok(value));
            }
            Err(error) if error.is_eof() && !is_complete && !is_confined => return None,
            Err(error) => error,
        };
        self.broken_until = self.broken_until.max((line + error.line() as u64).saturating_sub(1));
        self.retries = self.retries.saturating_add(1);
        let is_utf8 = std::str::from_utf8(self.skip_line()).is_ok();
        Some(Err(if is_utf8 {
            describe_error(&error, line)
        } else {
            "invalid UTF-8 (save the file as UTF-8)".to_owned()
        }))
    }
}

/// Whether the text begins with a line that the `nats` command logged.
fn is_log(text: &[u8]) -> bool {
    let is_of = |(byte, form): (&u8, &u8)| if *form == b'0' { byte.is_ascii_digit() } else { byte == form };
    text.len() >= LOG_TIME.len() && text.iter().zip(LOG_TIME).all(is_of)
}

/// Returns how many bytes precede the JSON value on the first line, or `None` if it has no value. A quote or
/// closing brace before the first `{` means that the line is the tail of a truncated value. A `nats` CLI log
/// also contains requests, so only objects that start with `server` count there.
fn prefix_len(text: &[u8], is_log: bool) -> Option<usize> {
    if text.first() == Some(&b'{') {
        return Some(0);
    }
    let skipped = text.iter().position(|byte| matches!(byte, b'{' | b'}' | b'"' | b'\n'))?;
    let beginning: &[u8] = if is_log { b"{\"server\":" } else { b"{\"" };
    text[skipped..].starts_with(beginning).then_some(skipped)
}

/// Describes a parse error in a value that starts on `line`. Converts the line number, which `serde_json`
/// counts from the start of the value, to a line of the file.
fn describe_error(error: &serde_json::Error, line: u64) -> String {
    let text = error.to_string();
    let place = format!(" at line {} column {}", error.line(), error.column());
    match text.strip_suffix(&place).map(parser_error) {
        Some(what) if error.is_eof() => what,
        Some(what) if error.line() > 1 => format!("{what}, in line {}", line + error.line() as u64 - 1),
        Some(what) => format!("{what}, at column {}", error.column()),
        None => parser_error(text),
    }
}

pub(crate) fn item_of(value: &RawValue, line: u64) -> Result<Item<'_>, InvalidItem> {
    let neither =
        || InvalidItem::Other("neither a recorded poll (`replies`) nor a server reply (`server`)".to_owned());
    let kind: Kind<'_> = serde_json::from_str(value.get()).map_err(|_| neither())?;
    let version = kind.v.filter(|_| kind.replies.or(kind.epoch).is_some()).map(RawValue::get);
    if let Some(newer) =
        version.filter(|text| text.parse::<f64>().is_ok_and(|number| number > f64::from(VERSION)))
    {
        return Err(InvalidItem::Newer(newer.chars().take(20).collect()));
    }
    match kind {
        Kind { replies: Some(_), answers, .. } => {
            let mut epoch: Box<RecordedEpoch<'_>> = serde_json::from_str(value.get())
                .map_err(|error| InvalidItem::Other(describe_error(&error, line)))?;
            epoch.check().map_err(InvalidItem::Other)?;
            // `answers` holds the replies to diagnostic requests. If it is corrupt, ignore it instead of
            // rejecting the epoch, because only a diagnosis is lost.
            let answers: Vec<RecordedEvent<'_>> =
                answers.and_then(|list| bounded(list).ok()).unwrap_or_default();
            epoch.events.extend(answers.into_iter().filter(RecordedEvent::is_follow_up_reply));
            Ok(Item::Epoch(epoch))
        }
        Kind { statsz: Some(_), server: Some(_), .. } => Ok(Item::Statsz(value)),
        Kind { server: Some(_), .. } => Ok(Item::Jsz(value)),
        Kind { server_id: Some(_), .. } => Err(InvalidItem::OfMonitoringPort),
        _ => Err(neither()),
    }
}
