//! `metawatch replay`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::Invocation;
use super::settings::{life, monitor, rules};
use crate::base::failure::Failure;
use crate::input::reader::{EventSink, InputReader, Purpose};
use crate::pipeline::Settings;
use crate::present::report::lines;
use crate::publish::event::Outgoing;
use crate::shell::cli::{LifeFlags, LineFormat, PlannedFlags, RuleFlags, values};
use crate::shell::clock::Clock;
use crate::shell::files::unpack;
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
    let (name, content) = unpack::open(&args.file)?;
    let (printer, warn) = (&mut Printer { out, format: args.format }, &mut report::warn);
    let mut reader =
        InputReader::new(name, Clock::new().now().wall_ns(), Purpose::Events(printer), settings, warn);
    reader.interval = args.interval;
    reader.planned_grace = args.planned.grace();
    let done = reader.read(content)?;
    out.flush()?;
    if !out.is_closed() {
        let count =
            |count: u64, one: &str| if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") };
        invocation.note(&format!(
            "{}, {}, {}",
            count(done.player.epochs, "poll"),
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

impl EventSink for Printer<'_> {
    fn event(&mut self, event: &Outgoing) -> Result<bool, Failure> {
        let line = match self.format {
            LineFormat::Json => lines::as_json(event)?,
            LineFormat::Text => lines::as_text(&event.event, self.out.style),
        };
        self.out.write(&line)?;
        Ok(!self.out.is_closed())
    }

    fn pause(&mut self) -> Result<(), Failure> {
        self.out.flush()
    }
}
