//! `metawatch replay`.

use super::place::Place;
use super::planned;
use super::settings::{life, monitor, rules};
use crate::event::Outgoing;
use crate::pipeline::Settings;
use crate::report::lines;
use crate::shell::cli::{LineFormat, ReplayFlags};
use crate::shell::failure::Failure;
use crate::shell::replay::{self, ReplaySink};
use crate::shell::report::{self, Out};

pub(super) fn run(flags: &ReplayFlags, place: &Place<'_>, out: &mut Out) -> Result<(), Failure> {
    let settings = Settings {
        rules: rules(&flags.rules),
        life: life(&flags.life),
        monitor: monitor(place.name(), "replay"),
        prefix: flags.life.prefix.clone(),
    };
    let mut printer = Printer { out, format: flags.format };
    let done =
        replay::replay_with(&flags.file, settings, flags.interval, planned::grace(place)?, &mut printer)?;
    out.flush()?;
    if !place.quiet && !out.is_closed() {
        let count =
            |count: u64, one: &str| if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") };
        report::note(&format!(
            "{}, {}, {}",
            count(done.epochs, "epoch"),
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
