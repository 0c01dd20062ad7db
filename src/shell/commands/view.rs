//! `metawatch view`.

use super::look::{AssetFlags, Depth, assets, observe};
use super::place::Place;
use super::runtime::{block_on, leave_signal};
use super::settings::{instance, monitor, one_shot_settings};
use crate::pipeline::Settings;
use crate::present::assessment::Assessment;
use crate::present::report::selection::{self, ChosenGroups};
use crate::present::report::table::{self, Shown};
use crate::present::report::{json, lines};
use crate::present::screen::Line;
use crate::present::status::SystemStatus;
use crate::publish::event::Extended;
use crate::shell::cli::{ViewFlags, ViewFormat};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::terminal::report::Out;
use crate::shell::terminal::watch::{self, Observer};

#[derive(Debug, clap::Args)]
pub(crate) struct ViewArgs {
    #[command(flatten)]
    pub(crate) flags: ViewFlags,
    #[command(flatten)]
    pub(crate) assets: AssetFlags,
}

pub(super) fn run(args: &ViewArgs, place: &Place<'_>, out: &mut Out) -> Result<(), Failure> {
    let flags = &args.flags;
    if flags.watch {
        let config = place.config()?;
        let mut settings = one_shot_settings(&flags.rules, monitor(config.name.clone(), instance()));
        settings.rules.interval = flags.interval;
        return watch(&config, settings, &args.assets, flags, out);
    }
    let depth = if flags.once { Depth::Once } else { Depth::Verdict(None) };
    let (mut seen, connection) = observe(flags.from.as_deref(), &flags.rules, place, depth)?;
    selection::select_groups(&mut seen.outcome, &flags.selection.groups)?;
    let (assets, _) = assets(&mut seen, &args.assets, connection.as_ref().filter(|_| !flags.once), || None)?;
    let assessment = Assessment::new(&seen.outcome, &seen.alerts);
    let shown = if flags.selection.problems { Shown::Problems } else { Shown::All };
    match flags.format {
        ViewFormat::Table => out.write(&table::render(&assessment.with_assets(&assets), shown, out.style())),
        ViewFormat::Json => {
            let base = table::document(&assessment, shown);
            let document = json::document(&Extended { base, more: assets }, out.is_terminal())?;
            out.write(&document)
        }
    }
}

/// Shows the state of the system until the user leaves.
fn watch(
    config: &ConnectConfig,
    settings: Settings,
    assets: &AssetFlags,
    flags: &ViewFlags,
    out: &mut Out,
) -> Result<(), Failure> {
    let format = flags.format;
    let style = out.style();
    let drawn = out.is_drawn_on() && format == ViewFormat::Table;
    let selection = &flags.selection;
    block_on(async {
        let mut looking = Observer::start(config, settings, ChosenGroups::new(&selection.groups)).await?;
        looking.0.show_assets(assets.wanted());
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
