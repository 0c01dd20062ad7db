//! Everything that happened in one row: what the script did, what the application experienced, and what
//! metawatch said. It is the judge's only input. Times are seconds since the row began.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Instant, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The end of a span that has not ended. JSON has no infinity.
pub(super) const FOREVER: f64 = 1e9;
/// The asset that stands for a domain's JetStream API, which works only with a meta leader.
pub(super) const API: &str = "(API)";

/// How long an alert that only time resolves may stay open, with a margin.
pub(super) const TIMED_ALERT_MAX: f64 = 700.0;

/// Whether a check's alert stays open for a fixed time, because no repair undoes what it reports.
pub(super) fn is_timed(check: &Value) -> bool {
    ["META_007", "META_103", "META_105", "META_109"].iter().any(|code| check == code)
}

/// Returns the latest event of each incident that is still firing.
pub(super) fn still_firing<'a>(events: impl Iterator<Item = &'a Value>) -> impl Iterator<Item = &'a Value> {
    let latest = events.filter(|it| it["recovered_at"].is_null()).map(|it| (it["incident"].as_str(), it));
    latest.collect::<BTreeMap<_, _>>().into_values().filter(|event| event["state"] == "firing")
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Span(pub(super) f64, pub(super) f64);

impl Span {
    pub(super) fn overlaps(self, other: Self) -> bool {
        self.0 <= other.1 && other.0 <= self.1
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self.0 <= other.0 && other.1 <= self.1
    }

    pub(super) fn length(self) -> f64 {
        self.1 - self.0
    }
}

/// What the script does to servers or, for `Edited`, to streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Effect {
    /// Not added yet, or retired.
    Absent,
    Stopped,
    Crashed,
    Frozen,
    /// The host has no power, so it doesn't even reset connections.
    Dead,
    /// The servers reach each other and the clients, but no other server.
    Partitioned,
    /// The two servers don't reach each other.
    RouteDead,
    WrongPassword,
    /// Writes fail, because the disk is read-only or full, or no file can be opened.
    WritesFail,
    DiskHung,
    /// The store has lost some or all of its messages.
    DataLost,
    ConsumerDamaged,
    Removed,
    WatcherDown,
    ForwarderDown,
    /// An operator is changing the stream on purpose.
    Edited,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Touch {
    pub(super) effect: Effect,
    pub(super) subjects: Vec<String>,
    pub(super) span: Span,
}

/// A stream, or a durable consumer as `STREAM/name`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Asset {
    pub(super) domain: String,
    pub(super) in_memory: bool,
    /// Whether the application writes to it. Otherwise it only knows that the asset has a leader.
    pub(super) is_written: bool,
    /// The servers with a replica, from each time on.
    pub(super) holders: Vec<(f64, BTreeSet<String>)>,
    /// The times in which it served no request, for the client of each server.
    pub(super) failures: BTreeMap<String, Vec<Span>>,
    /// When each server's client sent its last successful request.
    pub(super) worked: BTreeMap<String, f64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Loss {
    pub(super) stream: String,
    pub(super) messages: usize,
    /// When the oldest lost message was acknowledged.
    pub(super) acked: f64,
    /// From the last audit that found nothing missing until the loss was noticed.
    pub(super) span: Span,
}

/// A critical alert, for as long as it was open at a receiver.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) receiver: String,
    pub(super) check: String,
    pub(super) peer: String,
    pub(super) span: Span,
}

/// The JSON output of `ok-to-stop` for a server, or of `impact` if there is no server.
#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) server: Option<String>,
    pub(super) span: Span,
    pub(super) json: Value,
}

/// A stop that obeyed an OK or, if the answer is none, tested a lasting refusal.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Stop {
    pub(super) server: String,
    /// An index into `Record::answers`.
    pub(super) answer: usize,
    /// From the server's exit until its start.
    pub(super) down: Span,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The JetStream domain of each server.
    pub(super) servers: BTreeMap<String, String>,
    pub(super) touches: Vec<Touch>,
    pub(super) assets: BTreeMap<String, Asset>,
    pub(super) losses: Vec<Loss>,
    pub(super) pages: Vec<Page>,
    pub(super) events: Vec<(f64, Value)>,
    pub(super) answers: Vec<Answer>,
    pub(super) stops: Vec<Stop>,
    /// When the setup ended.
    pub(super) warm_at: f64,
    /// When the last repair ended.
    pub(super) repaired_at: Option<f64>,
    pub(super) end: f64,
    /// Why the row could not be set up or finished.
    pub(super) aborted: Option<String>,
}

impl Record {
    /// Returns the touches of a server or stream that have one of these effects.
    pub(super) fn touches(&self, subject: &str, effects: &[Effect]) -> impl Iterator<Item = &Touch> {
        let is_about = move |touch: &&Touch| touch.subjects.iter().any(|name| name == subject);
        self.touches.iter().filter(|touch| effects.contains(&touch.effect)).filter(is_about)
    }

    pub(super) fn was(&self, subject: &str, effects: &[Effect], at_some_time_in: Span) -> bool {
        self.touches(subject, effects).any(|touch| touch.span.overlaps(at_some_time_in))
    }

    /// Returns the servers that held a replica of a stream, or of a consumer's stream, at some time in the span.
    pub(super) fn holders(&self, asset: &str, span: Span) -> BTreeSet<&str> {
        let history = self.assets.get(stream_of(asset)).map_or(&[][..], |stream| &stream.holders);
        let first = history.iter().rposition(|(since, _)| *since <= span.0).unwrap_or(0);
        let sets =
            history[first..].iter().enumerate().take_while(|(index, it)| *index == 0 || it.0 <= span.1);
        sets.flat_map(|(_, (_, servers))| servers).map(String::as_str).collect()
    }

    /// Whether an asset has enough replicas to keep its quorum while one server is down.
    pub(super) fn survives_a_stop(&self, asset: &str, at: f64) -> bool {
        asset.starts_with(API) || (!asset.ends_with("/one") && self.holders(asset, Span(at, at)).len() >= 3)
    }

    /// Returns one line for everything that happened, in order.
    pub(super) fn timeline(&self) -> String {
        let mut lines: Vec<(f64, String)> = Vec::new();
        let mut lasting = |span: Span, text: String| {
            lines.push((span.0, format!("{text}, for {:.0} s", span.1.min(self.end) - span.0)));
        };
        self.touches
            .iter()
            .for_each(|it| lasting(it.span, format!("script: {:?} {:?}", it.effect, it.subjects)));
        for Page { receiver, check, peer, span } in &self.pages {
            lasting(*span, format!("{receiver}: PAGE {check} {peer}"));
        }
        for (name, (client, spans)) in
            self.assets.iter().flat_map(|(name, it)| repeat(name).zip(&it.failures))
        {
            let is_away = |span| {
                self.was(client, &[Effect::Absent, Effect::Crashed, Effect::Dead, Effect::Frozen], span)
            };
            for span in spans.iter().filter(|span| span.length() > 20.0 && !is_away(**span)) {
                lasting(*span, format!("application: {name} fails on {client}"));
            }
        }
        lines.extend(self.losses.iter().map(|loss| (loss.span.1, format!("application: {loss:.0?}"))));
        for (at, event) in &self.events {
            let words = ["/check", "/state", "/severity", "/reason", "/cause/kind", "/summary"];
            let words = words.map(|field| event.pointer(field).and_then(Value::as_str).unwrap_or("-"));
            lines.push((*at, format!("event: {}", words.join(" "))));
        }
        let mut previous = BTreeMap::new();
        for Answer { server, span, json } in &self.answers {
            let (command, text) = (server.as_deref().unwrap_or("impact"), &json["summary"]);
            if previous.insert(command, text) != Some(text) {
                lines.push((span.1, format!("answer for {command}: {} {text}", json["code"])));
            }
        }
        lines.sort_by(|one, other| one.0.total_cmp(&other.0));
        lines.iter().map(|(at, text)| format!("{at:6.1} {text}\n")).collect()
    }
}

pub(super) fn stream_of(asset: &str) -> &str {
    asset.split_once('/').map_or(asset, |(stream, _)| stream)
}

/// The record of a running row, shared with the application's thread.
#[derive(Clone)]
pub(super) struct Recorder {
    record: Arc<Mutex<Record>>,
    pub(super) began: (Instant, SystemTime),
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self { record: Arc::default(), began: (Instant::now(), SystemTime::now()) }
    }

    pub(super) fn now(&self) -> f64 {
        self.began.0.elapsed().as_secs_f64()
    }

    pub(super) fn get(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("no holder of the lock panics")
    }
}
