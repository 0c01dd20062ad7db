//! `metawatch view`.

use super::look::{Depth, observe};
use super::place::Place;
use super::runtime::{block_on, leave_signal};
use super::settings::{instance, monitor, one_shot_settings};
use crate::pipeline::Settings;
use crate::report::selection::{self, ChosenGroups};
use crate::report::table::{self, Shown};
use crate::report::{json, lines};
use crate::screen::Line;
use crate::shell::cli::{ViewFlags, ViewFormat};
use crate::shell::config::ConnectConfig;
use crate::shell::failure::Failure;
use crate::shell::one_shot::Observation;
use crate::shell::report::Out;
use crate::shell::watch::{self, Observer};
use crate::status::SystemStatus;

pub(super) fn run(flags: &ViewFlags, place: &Place<'_>, out: &mut Out) -> Result<(), Failure> {
    if flags.watch {
        let config = place.config()?;
        let mut settings = one_shot_settings(&flags.rules, monitor(config.name.clone(), instance()));
        settings.rules.interval = flags.interval;
        return watch(&config, settings, flags, out);
    }
    let depth = if flags.once { Depth::Once } else { Depth::Verdict(None) };
    let Observation { mut step, alerts, .. } = observe(flags.from.as_deref(), &flags.rules, place, depth)?;
    selection::only_groups(&mut step, &flags.selection.groups)?;
    let shown = if flags.selection.problems { Shown::Problems } else { Shown::All };
    match flags.format {
        ViewFormat::Table => out.write(&table::report_with(&step, &alerts, shown, out.style())),
        ViewFormat::Json => {
            let document = json::document(&table::document(&step, &alerts, shown), out.is_terminal())?;
            out.write(&document)
        }
    }
}

/// Shows the state of the system until the user leaves.
fn watch(
    config: &ConnectConfig,
    settings: Settings,
    flags: &ViewFlags,
    out: &mut Out,
) -> Result<(), Failure> {
    let format = flags.format;
    let style = out.style();
    let drawn = out.is_drawn_on() && format == ViewFormat::Table;
    let selection = &flags.selection;
    block_on(async {
        let looking = Observer::start(config, settings, ChosenGroups::new(&selection.groups)).await?;
        if drawn {
            return watch::on_terminal(looking, selection.problems, style, leave_signal()).await;
        }
        let mut tell = |status: &SystemStatus, line: Option<Line>| {
            match (format, line) {
                (ViewFormat::Json, _) if selection.problems => {
                    out.write(&json::document(&status.only_problems(), false)?)?;
                }
                (ViewFormat::Json, _) => out.write(&json::document(status, false)?)?,
                (ViewFormat::Table, Some(line)) => out.write(&lines::of_screen(&line, style))?,
                (ViewFormat::Table, None) => {}
            }
            out.flush()?;
            Ok(!out.is_closed())
        };
        watch::in_lines(looking, leave_signal(), &mut tell).await
    })
}
