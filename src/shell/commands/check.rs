//! `metawatch check`.

use std::time::Duration;

use super::look::{Depth, observe};
use super::place::Place;
use crate::report::style::folded;
use crate::report::{CheckReport, json, nagios, prometheus, selection, text};
use crate::shell::cli::{CheckFlags, CheckFormat, UNKNOWN, values};
use crate::shell::failure::Failure;
use crate::shell::report::{self, Out};

#[derive(clap::Args, Default)]
pub(super) struct DeadlineFlags {
    /// End after this time with the best verdict so far; 9s stays within the 10 s that Nagios allows
    #[arg(long, env = "METAWATCH_DEADLINE", hide_env_values = true, value_name = "DURATION")]
    #[arg(value_parser = values::interval, conflicts_with = "from")]
    deadline: Option<Duration>,
}

pub(super) fn run(flags: &CheckFlags, place: &Place<'_>, out: &mut Out) -> Result<u8, Failure> {
    let usual =
        if out.is_terminal() && flags.outfile.is_none() { CheckFormat::Text } else { CheckFormat::Nagios };
    let format = flags.format.unwrap_or(usual);
    let (report, failure) = match check_report(flags, format, place) {
        Ok(report) => (report, None),
        Err(failure) => (CheckReport::failed(&failure.to_string()), Some(failure)),
    };
    let login = if flags.from.is_none() {
        place.config().map(|config| config.login()).unwrap_or_default()
    } else {
        String::new()
    };
    let report = report.with_login(&login);
    // Scraped metrics must have the same series every time.
    let whole = !flags.selection.problems || format == CheckFormat::Prometheus;
    let report = if whole { report } else { report.only_problems() };
    let style = out.style();
    let text = match format {
        CheckFormat::Nagios => nagios::page(&report),
        CheckFormat::Json => json::document(&report, out.is_terminal())?,
        CheckFormat::Prometheus => prometheus::page(&report),
        CheckFormat::Text if out.is_terminal() && flags.outfile.is_none() => {
            folded(&text::page(&report, style), out.columns())
        }
        CheckFormat::Text => text::page(&report, style),
    };
    match &flags.outfile {
        Some(path) => report::write_file(path, &text)?,
        None => out.write(&text)?,
    }
    match failure {
        // The verdict on this terminal already contains the failure, so only the hint is missing.
        Some(failure) if format == CheckFormat::Text && out.is_terminal() && flags.outfile.is_none() => {
            out.flush()?;
            report::hint(&failure);
            Ok(UNKNOWN)
        }
        // The verdict is written. The failure and its hint follow on stderr.
        Some(failure) => {
            out.flush()?;
            Err(failure)
        }
        None => Ok(report.code),
    }
}

/// Looks at the system, and returns a report with as much as this format shows.
fn check_report(flags: &CheckFlags, format: CheckFormat, place: &Place<'_>) -> Result<CheckReport, Failure> {
    let only_problems = matches!(format, CheckFormat::Nagios | CheckFormat::Text);
    let depth = Depth::Verdict(place.flags::<DeadlineFlags>()?.deadline);
    let mut observation = observe(flags.from.as_deref(), &flags.rules, place, depth)?;
    selection::only_groups(&mut observation.step, &flags.selection.groups)?;
    let judge = if only_problems { CheckReport::of_problems } else { CheckReport::new };
    let report = judge(&observation.step, observation.epochs.into(), &observation.alerts);
    // The process ends soon, and then the system frees this memory at once.
    std::mem::forget(observation);
    Ok(report)
}
