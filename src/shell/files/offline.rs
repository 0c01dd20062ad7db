//! Evaluates recordings and saved server replies from a file or stdin, without a connection.

use std::path::Path;
use std::time::Duration;

use super::unpack;
use crate::base::failure::Failure;
use crate::input::reader::{InputReader, PlaybackResult, Purpose, ReplaySink, Replayed};
use crate::inspect::Observation;
use crate::pipeline::Settings;
use crate::publish::event::Outgoing;
use crate::shell::clock::Clock;

/// Runs everything in `path` through the pipeline. Unreadable lines are passed to `report_unreadable`.
pub(crate) fn read(
    path: &Path,
    settings: Settings,
    report_unreadable: &mut dyn FnMut(&str),
) -> Result<Observation, Failure> {
    let (name, sink) = (unpack::name_of(path), &mut UnreadableLineSink(report_unreadable));
    let content = unpack::open(path, &name)?;
    let PlaybackResult { step, player, counts } =
        InputReader::new(name, Clock::new().now().wall_ns(), Purpose::Verdict, settings, None, sink)
            .read(content)?;
    let epochs = u32::try_from(counts.epochs).unwrap_or(u32::MAX);
    Ok(Observation { step, alerts: player.pipeline().alert_table().clone(), epochs })
}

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

/// Passes on the unreadable lines, and drops the events.
struct UnreadableLineSink<'a>(&'a mut dyn FnMut(&str));

impl ReplaySink for UnreadableLineSink<'_> {
    fn event(&mut self, _: &Outgoing) -> Result<bool, Failure> {
        Ok(true)
    }

    fn bad_line(&mut self, message: &str) {
        (self.0)(message);
    }

    fn pause(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}
