//! `metawatch replay`: runs a file through the same pipeline as a live system, and emits the events.

use std::path::Path;
use std::time::Duration;

use super::unpack;
use crate::base::failure::Failure;
use crate::input::reader::{InputReader, Purpose, ReplaySink, Replayed};
use crate::pipeline::Settings;
use crate::shell::clock::Clock;

/// Replays the recording or the saved server replies in `path`. `interval` overrides the poll interval in the
/// recording.
pub(crate) fn replay(
    path: &Path,
    settings: Settings,
    interval: Option<Duration>,
    planned_grace: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    let name = unpack::name_of(path);
    let content = unpack::open(path, &name)?;
    let mut reader =
        InputReader::new(name, Clock::new().now().wall_ns(), Purpose::Events, settings, interval, sink);
    reader.planned_grace = planned_grace;
    Ok(reader.read(content)?.counts)
}
