//! `metawatch view`.

use super::invocation::Invocation;
use super::observe::{AssetFlags, PollDepth, adopt_causes, assets, observe_and_then, with_connection};
use super::runtime::{block_on, leave_signal};
use super::settings::{instance, monitor, one_shot_settings, rules};
use crate::base::extended::Extended;
use crate::pipeline::{Settings, Step};
use crate::present::assessment::Assessment;
use crate::present::report::selection::{self, ChosenGroups};
use crate::present::report::table::{self, Shown};
use crate::present::report::{json, lines};
use crate::present::screen::Line;
use crate::present::status::SystemStatus;
use crate::shell::cli::{ViewFlags, ViewFormat};
use crate::shell::failure::Failure;
use crate::shell::nats::ask_watcher::report_for;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::terminal::report::Out;
use crate::shell::terminal::watch::{self, Observer};

#[derive(Debug, clap::Args)]
pub(crate) struct ViewArgs {
    #[command(flatten)]
    pub(crate) flags: ViewFlags,
    #[command(flatten)]
    pub(crate) assets: AssetFlags,
}

pub(super) fn run(args: &ViewArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<(), Failure> {
    let flags = &args.flags;
    if flags.watch {
        let config = invocation.config()?;
        let mut settings = one_shot_settings(&flags.rules, monitor(config.name.clone(), instance()));
        settings.rules.interval = flags.interval;
        settings.prefix = args.assets.prefix().to_owned();
        return watch(&config, settings, &args.assets, flags, out);
    }
    let depth = if flags.once { PollDepth::Once } else { PollDepth::Verdict(None) };
    let mut watcher_reply = Ok(Default::default());
    let query = async |handle: &FailoverHandle, step: &Step| {
        watcher_reply = report_for(handle, args.assets.prefix(), &step.view).await
    };
    let (mut observation, connection) = observe_and_then(
        flags.from.as_deref(),
        &flags.rules,
        invocation,
        depth,
        args.assets.prefix(),
        query,
    )?;
    let (groups, rules) = (&flags.selection.groups, rules(&flags.rules));
    selection::select_known_groups(&mut observation.step, groups, watcher_reply.as_ref().ok())?;
    let group_names = watcher_reply.as_ref().map(|report| report.names.clone()).unwrap_or_default();
    let alerts = adopt_causes(&mut observation.step, watcher_reply, groups, &rules);
    let (assets, _) = assets(
        &mut observation,
        &args.assets,
        &group_names,
        connection.as_ref().filter(|_| !flags.once),
        || None,
    )?;
    let assessment = Assessment::new(&observation.step, &observation.alerts).with_assets(&assets);
    let report = table::problems(&assessment).with_alerts(&alerts, &assessment, &rules);
    let report = with_connection(report, connection.as_ref(), &args.assets);
    let shown = if flags.selection.problems { Shown::Problems } else { Shown::All };
    match flags.format {
        ViewFormat::Table => {
            let screen = out.is_terminal().then(|| out.columns());
            out.write(&table::render(&assessment, &report, shown, out.style(), screen))
        }
        ViewFormat::Json => {
            let base = table::document(&assessment, report, shown);
            let document = json::document(&Extended { base, extra_fields: &assets }, out.is_terminal())?;
            out.write(&document)
        }
    }
}

/// Runs `view --watch` until the user quits.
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
        let chosen = ChosenGroups::new(&selection.groups);
        let started = Observer::start(config, settings, chosen, assets.wanted()).await?;
        if drawn {
            return watch::on_terminal(started, selection.problems, style, leave_signal()).await;
        }
        let mut print = |status: &SystemStatus, line: Option<Line>| {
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
        watch::in_lines(started, leave_signal(), &mut print).await
    })
}
