//! `metawatch replay`: runs a file through the same pipeline as a live system, and emits the events.

use std::path::Path;
use std::time::Duration;

use super::reader::{InputReader, Purpose};
pub(crate) use super::reader::{ReplaySink, Replayed};
use crate::pipeline::Settings;
use crate::shell::failure::Failure;

/// Replays the recording or the saved server replies in `path`. `interval` overrides the poll interval in the
/// recording.
pub(crate) fn replay(
    path: &Path,
    settings: Settings,
    interval: Option<Duration>,
    planned_grace: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    let mut reader = InputReader::new(path, Purpose::Events, settings, interval, sink);
    reader.planned_grace = planned_grace;
    Ok(reader.read()?.counts)
}
