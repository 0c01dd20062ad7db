//! `metawatch replay`: runs a file through the same pipeline as a live system, and hands on the events.

use std::path::Path;
use std::time::Duration;

use super::reader::{Purpose, Reader};
use crate::event::Outgoing;
use crate::pipeline::Settings;
use crate::shell::failure::Failure;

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
    replay_with(path, settings, interval, None, sink)
}

/// Does the same as [`replay`] with `--planned-grace`.
pub(crate) fn replay_with(
    path: &Path,
    settings: Settings,
    interval: Option<Duration>,
    planned_grace: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    let mut reader = Reader::new(path, Purpose::Events, settings, interval, sink);
    reader.planned_grace = planned_grace;
    Ok(reader.read()?.counts)
}

// Names of release ae79cf5.
#[doc(hidden)]
#[deprecated(note = "use `ReplaySink`")]
pub use ReplaySink as Audience;
