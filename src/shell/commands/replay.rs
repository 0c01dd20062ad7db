//! `metawatch replay`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::Invocation;
use super::settings::{life, monitor, rules};
use crate::base::failure::Failure;
use crate::input::reader::ReplaySink;
use crate::pipeline::Settings;
use crate::present::report::lines;
use crate::publish::event::Outgoing;
use crate::shell::cli::{LifeFlags, LineFormat, PlannedFlags, RuleFlags, values};
use crate::shell::files::offline::replay;
use crate::shell::terminal::report::{self, Out};

/// The flags of `metawatch replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// A recording, or saved JSZ replies; - is stdin
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    /// How to print events
    #[arg(long, env = "METAWATCH_REPLAY_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = LineFormat::Json)]
    format: LineFormat,
    /// Poll interval [default: from the recording, else the median of its first polls]
    #[arg(long, env = "METAWATCH_REPLAY_INTERVAL", value_name = "DURATION")]
    #[arg(value_parser = values::interval, hide_short_help = true)]
    interval: Option<Duration>,
    #[command(flatten)]
    pub(crate) rules: RuleFlags,
    #[command(flatten)]
    life: LifeFlags,
    #[command(flatten)]
    planned: PlannedFlags,
}

pub(super) fn run(args: &ReplayArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<(), Failure> {
    let settings = Settings {
        rules: rules(&args.rules),
        life: life(&args.life),
        monitor: monitor(invocation.name(), "replay"),
        prefix: args.life.prefix.clone(),
    };
    let mut printer = Printer { out, format: args.format };
    let done = replay(&args.file, settings, args.interval, args.planned.grace(), &mut printer)?;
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
            LineFormat::Text => lines::as_text(&event.event, self.out.style),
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
