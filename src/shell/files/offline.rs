//! Evaluates recordings and saved server replies from a file or stdin, without a connection.

use std::path::Path;

use super::unpack;
use crate::base::failure::Failure;
use crate::input::reader::{InputReader, PlaybackResult, Purpose};
use crate::inspect::Observation;
use crate::pipeline::Settings;
use crate::shell::clock::Clock;

/// Runs everything in `path` through the pipeline. `warn` is told about unreadable lines.
pub(crate) fn read(
    path: &Path,
    settings: Settings,
    warn: &mut dyn FnMut(&str),
) -> Result<Observation, Failure> {
    let (name, content) = unpack::open(path)?;
    let reader = InputReader::new(name, Clock::new().now().wall_ns(), Purpose::Verdict, settings, warn);
    let PlaybackResult { step, player, .. } = reader.read(content)?;
    let epochs = u32::try_from(player.epochs).unwrap_or(u32::MAX);
    Ok(Observation { step, alerts: player.pipeline.alert_table().clone(), epochs })
}
