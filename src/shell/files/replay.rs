//! `metawatch replay`: runs a file through the same pipeline as a live system, and emits the events.

use std::path::Path;
use std::time::Duration;

use super::reader::{InputReader, Purpose};
pub(crate) use super::reader::{ReplaySink, Replayed};
use crate::pipeline::Settings;
use crate::shell::failure::Failure;

/// The configuration of a replay.
pub(crate) struct ReplayConfig {
    pub(crate) settings: Settings,
    /// The poll interval to assume, which overrides the interval in the recording.
    pub(crate) interval: Option<Duration>,
    pub(crate) planned_grace: Option<Duration>,
}

impl ReplayConfig {
    /// Replays the recording or the saved server replies in `path`.
    pub(crate) fn replay(self, path: &Path, sink: &mut dyn ReplaySink) -> Result<Replayed, Failure> {
        let mut reader = InputReader::new(path, Purpose::Events, self.settings, self.interval, sink);
        reader.planned_grace = self.planned_grace;
        Ok(reader.read()?.counts)
    }
}
