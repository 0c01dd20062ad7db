//! The backward-compatible entry point for replaying a recording.

use std::path::Path;
use std::time::Duration;

use crate::pipeline::Settings;
use crate::shell::failure::Failure;
use crate::shell::files::replay::{ReplayConfig, ReplaySink, Replayed};

/// Replays the recording or the saved server replies in `path`. `interval` overrides the recorded poll
/// interval.
pub fn replay(
    path: &Path,
    settings: Settings,
    interval: Option<Duration>,
    sink: &mut dyn ReplaySink,
) -> Result<Replayed, Failure> {
    ReplayConfig { interval, ..ReplayConfig::new(settings) }.replay(path, sink)
}
