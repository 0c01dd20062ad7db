//! The recording format: newline-delimited JSON, with one *epoch* (a poll of all servers) per line, which
//! contains the servers' original replies.
//!
//! A [`RecordedEpoch`] is played into an [`Epoch`] on the recording's own clock, so it goes through the same
//! pipeline as a live system. A file can also hold *bare replies*, which were saved without an enclosing
//! epoch, for example from the `nats` CLI. The replies to each request then form one epoch.
//!
//! `examples/offline.rs` plays a recording into a pipeline.

pub(crate) mod items;
mod player;

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::base::text::printable;
use crate::observe::epoch::{Ended, Epoch, EpochData, EpochInput, Plan};
pub use items::{BadLine, Item, Items, items};
pub(crate) use player::{BadLines, Player, RecordedEpochs, SAMPLED_EPOCHS, interval};

/// The version of the format.
pub(crate) const VERSION: u32 = 1;
/// The maximum number of replies or events in each list of a recorded epoch.
pub(crate) const ENTRIES_MAX: usize = 200_000;
/// The longest duration of an epoch, and the longest interval between two, in milliseconds.
const MILLIS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The highest epoch number that is accepted as valid.
const EPOCH_MAX: u64 = 1 << 48;

/// One epoch of a recording. Unknown fields are ignored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RecordedEpoch<'a> {
    /// The version of the format.
    #[serde(default)]
    pub(crate) v: u32,
    /// The number of the epoch.
    #[serde(default)]
    pub(crate) epoch: u64,
    /// When the epoch's requests were sent. RFC 3339.
    #[serde(default, borrow)]
    pub(crate) opened: Cow<'a, str>,
    /// The duration of the epoch, in milliseconds.
    #[serde(default)]
    pub(crate) elapsed_ms: u64,
    /// The configured time between two epochs, in milliseconds, if recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) interval_ms: Option<u64>,
    /// Why the epoch ended, if recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<Ended>,
    /// The server that the recorder was connected to.
    #[serde(default, borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) connected_to: Option<Cow<'a, str>>,
    /// The replies to `JSZ`.
    #[serde(borrow, deserialize_with = "bounded")]
    pub(crate) replies: Vec<&'a RawValue>,
    /// The replies to `STATSZ`; absent if it was not requested.
    #[serde(default, borrow, skip_serializing_if = "Option::is_none", deserialize_with = "bounded_or_null")]
    pub(crate) statsz: Option<Vec<&'a RawValue>>,
    /// The `STATSZ` replies from the connected server, if only that server was queried, as in the first
    /// epoch.
    #[serde(default, borrow, skip_serializing_if = "Vec::is_empty", deserialize_with = "bounded")]
    pub(crate) own_statsz: Vec<&'a RawValue>,
    /// The server events that arrived before the epoch ended. [`items()`] also appends the line's `answers`
    /// field, which holds the replies to diagnostic requests such as `HEALTHZ`, each with the subject of its
    /// request.
    #[serde(default, borrow, skip_serializing_if = "Vec::is_empty", deserialize_with = "bounded")]
    pub(crate) events: Vec<RecordedEvent<'a>>,
}

/// A recorded server event, such as a shutdown, or a reply to a diagnostic request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecordedEvent<'a> {
    /// The subject of the event.
    #[serde(borrow)]
    pub(crate) subject: Cow<'a, str>,
    /// When the event arrived. RFC 3339.
    #[serde(default, borrow)]
    pub(crate) at: Cow<'a, str>,
    /// The original JSON payload.
    #[serde(borrow)]
    pub(crate) payload: &'a RawValue,
}

impl RecordedEvent<'_> {
    fn is_follow_up_reply(&self) -> bool {
        self.subject.starts_with("$SYS.REQ.")
    }
}

/// The monotonic clock of a recording. It follows the recorded wall times, but never goes backwards.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordingClock {
    last: Option<Stamp>,
}

impl RecordingClock {
    /// Returns the start time of the next epoch. If `opened` is before the end of the previous epoch, the
    /// recorder's clock was set back, so the epoch starts right after the previous one. `fallback` replaces a
    /// missing time.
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
    /// Returns the epoch's start time in nanoseconds since 1970, if recorded.
    pub(crate) fn opened_ns(&self) -> Option<i64> {
        parse_wall_ns(&self.opened)
    }

    /// Rejects out-of-range times, durations and epoch numbers. No recorder writes them, and they would
    /// distort the playback of later epochs.
    fn check(&self) -> Result<(), String> {
        let millis = [("elapsed_ms", Some(self.elapsed_ms)), ("interval_ms", self.interval_ms)];
        for (field, millis) in millis {
            if let Some(beyond) = millis.filter(|millis| *millis > MILLIS_MAX) {
                return Err(format!("{field} is {beyond}, more than one day ({MILLIS_MAX})"));
            }
        }
        if self.epoch > EPOCH_MAX {
            return Err(format!("epoch is {}, which is too large (the limit is {EPOCH_MAX})", self.epoch));
        }
        if !self.opened.is_empty() && self.opened_ns().is_none() {
            let opened: String = printable(&self.opened).chars().take(64).collect();
            return Err(format!("opened is {opened:?}, which is not a time between 1970 and 2262"));
        }
        Ok(())
    }

    /// Replays the recorded messages into an epoch. `plan` is called with the epoch's start time, which comes
    /// from `fallback` if none was recorded.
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
        for event in self.events.iter().filter(|event| !event.is_follow_up_reply()) {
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
        let ended = self.ended.unwrap_or_else(|| epoch.infer_end_reason());
        epoch.close(closed, ended)
    }
}

/// Deserializes a list, and fails above [`ENTRIES_MAX`] entries so that a huge list can't exhaust the memory.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct List<T>(Vec<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Vec<T>, A::Error> {
            while let Some(entry) = entries.next_element()? {
                if self.0.len() == ENTRIES_MAX {
                    return Err(A::Error::custom(format_args!("a list has more than {ENTRIES_MAX} entries")));
                }
                self.0.push(entry);
            }
            Ok(self.0)
        }
    }
    deserializer.deserialize_seq(List(Vec::new()))
}

fn bounded_or_null<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<&'de RawValue>>, D::Error> {
    #[derive(Deserialize)]
    struct List<'a>(#[serde(borrow, deserialize_with = "bounded")] Vec<&'a RawValue>);
    Ok(Option::<List<'de>>::deserialize(deserializer)?.map(|list| list.0))
}

#[cfg(test)]
mod tests;
