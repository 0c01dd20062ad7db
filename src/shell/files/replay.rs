//! `metawatch replay`: runs a file through the same pipeline as a live system, and hands on the events.

use std::path::Path;
use std::time::Duration;

use super::reader::{Purpose, Reader};
pub use super::reader::{ReplaySink, Replayed};
use crate::pipeline::Settings;
use crate::shell::failure::Failure;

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
