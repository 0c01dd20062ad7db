//! `metawatch replay`.

use super::invocation::Invocation;
use super::planned::PlannedFlags;
use super::settings::{life, monitor, rules};
use crate::pipeline::Settings;
use crate::present::report::lines;
use crate::publish::event::Outgoing;
use crate::shell::cli::{LineFormat, ReplayFlags};
use crate::shell::failure::Failure;
use crate::shell::files::replay::{ReplayConfig, ReplaySink};
use crate::shell::terminal::report::{self, Out};

#[derive(Debug, clap::Args)]
pub(crate) struct ReplayArgs {
    #[command(flatten)]
    pub(crate) flags: ReplayFlags,
    #[command(flatten)]
    pub(crate) planned: PlannedFlags,
}

pub(super) fn run(
    ReplayArgs { flags, planned }: &ReplayArgs,
    invocation: &Invocation<'_>,
    out: &mut Out,
) -> Result<(), Failure> {
    let settings = Settings {
        rules: rules(&flags.rules),
        life: life(&flags.life),
        monitor: monitor(invocation.name(), "replay"),
        prefix: flags.life.prefix.clone(),
    };
    let mut printer = Printer { out, format: flags.format };
    let config = ReplayConfig { settings, interval: flags.interval, planned_grace: planned.grace() };
    let done = config.replay(&flags.file, &mut printer)?;
    out.flush()?;
    if !invocation.quiet && !out.is_closed() {
        let count =
            |count: u64, one: &str| if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") };
        report::note(&format!(
            "{}, {}, {}",
            count(done.epochs, "poll"),
            count(done.bad_lines, "unreadable line"),
            count(done.events, "event")
        ));
    }
    Ok(())
}

struct Printer<'a> {
    out: &'a mut Out,
    format: LineFormat,
}

impl ReplaySink for Printer<'_> {
    fn event(&mut self, event: &Outgoing) -> Result<bool, Failure> {
        let line = match self.format {
            LineFormat::Json => lines::as_json(event)?,
            LineFormat::Text => lines::as_text(&event.event, self.out.style()),
        };
        self.out.write(&line)?;
        Ok(!self.out.is_closed())
    }

    fn bad_line(&mut self, message: &str) {
        report::warn(message);
    }

    fn pause(&mut self) -> Result<(), Failure> {
        self.out.flush()
    }
}
