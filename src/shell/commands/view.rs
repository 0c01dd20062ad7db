//! `metawatch view`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::Invocation;
use super::observe::{AssetFlags, list, observe_and_then, with_connection};
use super::runtime::{block_on, leave_signal};
use super::settings::{instance, monitor, rules};
use crate::base::extended::Extended;
use crate::base::failure::Failure;
use crate::base::rules::Rules;
use crate::decide::alert::AlertRules;
use crate::inspect::Inspection;
use crate::inspect::health::HealthChecks;
use crate::pipeline::{Settings, Step};
use crate::present::report::json;
use crate::present::report::selection::ChosenGroups;
use crate::present::status::SystemStatus;
use crate::present::table::{self, Shown};
use crate::present::text::line::Line;
use crate::shell::cli::{RuleFlags, SelectionFlags, values};
use crate::shell::nats::ask_watcher::report_for;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::one_shot::ObserveUntil;
use crate::shell::terminal::report::Out;
use crate::shell::terminal::watch::{self, Observer};

/// The flags of `metawatch view`.
#[derive(Debug, Args)]
pub(crate) struct ViewArgs {
    /// Show this file (- is stdin) instead of querying the servers: a recording, an audit archive, /jsz, or the
    /// output of `nats server report jetstream` or `nats server request jetstream`
    #[arg(long, env = "METAWATCH_FROM", value_name = "FILE|-")]
    from: Option<PathBuf>,
    /// Show the result of the first poll immediately, even if it is not final
    #[arg(long, env = "METAWATCH_ONCE", hide_short_help = true)]
    once: bool,
    /// Keep polling, and redraw the screen after each poll. If stdout is not a terminal, print a line for each
    /// change
    #[arg(long, short, env = "METAWATCH_WATCH", conflicts_with_all = ["from", "once"])]
    watch: bool,
    /// Poll interval for --watch; metawatch polls more often while it suspects a fault
    #[arg(long, env = "METAWATCH_INTERVAL", value_name = "DURATION")]
    #[arg(default_value = "2s", value_parser = values::interval, hide_short_help = true)]
    interval: Duration,
    /// How to print the view
    #[arg(long, env = "METAWATCH_VIEW_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = ViewFormat::Table)]
    format: ViewFormat,
    #[command(flatten)]
    selection: SelectionFlags,
    #[command(flatten)]
    pub(crate) rules: RuleFlags,
    #[command(flatten)]
    assets: AssetFlags,
}

/// The formats of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ViewFormat {
    /// A human-readable table.
    Table,
    /// One JSON object.
    Json,
}

pub(super) fn run(args: &ViewArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<(), Failure> {
    if args.watch {
        return watch(&invocation.config()?, args, out);
    }
    let progress = &mut |message: &str| invocation.note(message);
    let how = if args.once { ObserveUntil::Once } else { ObserveUntil::UntilSettled { progress } };
    let prefix = args.assets.prefix();
    let mut watcher_reply = Ok(Default::default());
    let query = async |handle: &FailoverHandle, step: &Step| {
        watcher_reply = report_for(handle, prefix, &step.view).await
    };
    let (observation, connection) =
        observe_and_then(args.from.as_deref(), &args.rules, invocation, how, None, prefix, query)?;
    let (health, groups) = (HealthChecks::default(), &args.selection.groups);
    let inspection = Inspection::new(observation, watcher_reply, health, groups, rules(&args.rules))?;
    let listed = list(&inspection, &args.assets, connection.as_ref().filter(|_| !args.once), || None)?;
    let conclusion = inspection.conclude(listed.as_ref());
    let (assessment, report) = (conclusion.assessment(), conclusion.report(|it, _| table::problems(it)));
    let report = with_connection(report, connection.as_ref(), &args.assets);
    let shown = if args.selection.problems { Shown::Problems } else { Shown::All };
    match args.format {
        ViewFormat::Table => out.write(&table::render(&assessment, &report, shown, out.style, out.columns())),
        ViewFormat::Json => {
            let base = table::document(&assessment, report, shown);
            let document =
                json::document(&Extended { base, extra_fields: conclusion.assets() }, out.is_terminal)?;
            out.write(&document)
        }
    }
}

/// Runs `view --watch` until the user quits.
fn watch(config: &ConnectConfig, args: &ViewArgs, out: &mut Out) -> Result<(), Failure> {
    let settings = Settings {
        rules: Rules { interval: args.interval, ..rules(&args.rules) },
        life: AlertRules::default(),
        monitor: monitor(config.name.clone(), instance()),
        prefix: args.assets.prefix().to_owned(),
    };
    let format = args.format;
    let style = out.style;
    let drawn = out.can_draw && format == ViewFormat::Table;
    let selection = &args.selection;
    block_on(async {
        let chosen = ChosenGroups::new(&selection.groups);
        let started = Observer::start(config, settings, chosen, args.assets.wanted()).await?;
        if drawn {
            return watch::on_terminal(started, selection.problems, style, leave_signal()).await;
        }
        let print = |status: &SystemStatus, line: Option<Line>| {
            match (format, line) {
                (ViewFormat::Json, _) if selection.problems => {
                    out.write(&json::document(&status.only_problems(), false)?)?;
                }
                (ViewFormat::Json, _) => out.write(&json::document(status, false)?)?,
                (ViewFormat::Table, Some(line)) => out.write(&(line.painted(style) + "\n"))?,
                (ViewFormat::Table, None) => {}
            }
            out.flush()?;
            Ok(!out.is_closed())
        };
        watch::in_lines(started, leave_signal(), print).await
    })
}
