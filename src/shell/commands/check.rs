//! `metawatch check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures_util::future::OptionFuture;
use tokio::time::timeout;

use super::Invocation;
use super::observe::{AssetFlags, list, observe_and_then, with_connection};
use super::settings::rules;
use crate::base::failure::Failure;
use crate::base::name::ShortNames;
use crate::decide::check::ASSETS_BROKEN;
use crate::decide::watcher_report::NoResponse;
use crate::inspect::Inspection;
use crate::inspect::health::HealthChecks;
use crate::observe::asset_snapshot::{HealthPlan, TargetServer};
use crate::pipeline::Step;
use crate::present::assets::AssetOverview;
use crate::present::report::{CheckReport, Report, json, nagios, prometheus, text};
use crate::present::text::names;
use crate::present::text::style::folded;
use crate::shell::cli::{RuleFlags, SelectionFlags, UNKNOWN, values};
use crate::shell::clock::Clock;
use crate::shell::nats::ask_watcher::report_for;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::health;
use crate::shell::one_shot::ObserveUntil;
use crate::shell::terminal::report::{self, Out};

/// How long a server may take for each reply of its health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags of `metawatch check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Check this file (- is stdin) instead of querying the servers: a recording, an audit archive, /jsz, or the
    /// output of `nats server report jetstream` or `nats server request jetstream`
    #[arg(long, env = "METAWATCH_FROM", value_name = "FILE|-")]
    from: Option<PathBuf>,
    /// Output format [default: text on a terminal, else nagios]
    #[arg(long, env = "METAWATCH_CHECK_FORMAT", value_name = "FORMAT", value_enum)]
    format: Option<CheckFormat>,
    /// Write the result to this file instead of stdout, atomically
    #[arg(long, env = "METAWATCH_OUTFILE", value_name = "FILE", hide_short_help = true)]
    outfile: Option<PathBuf>,
    #[command(flatten)]
    selection: SelectionFlags,
    #[command(flatten)]
    pub(crate) rules: RuleFlags,
    /// Stop after this time and report the result so far (no limit by default). For Nagios, use 9s
    #[arg(long, env = "METAWATCH_DEADLINE", value_name = "DURATION")]
    #[arg(value_parser = values::interval, conflicts_with = "from")]
    deadline: Option<Duration>,
    #[command(flatten)]
    assets: AssetFlags,
}

/// The formats of a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CheckFormat {
    /// One line with performance data, followed by details, for Nagios, Icinga and Sensu.
    Nagios,
    /// One JSON object.
    Json,
    /// For the textfile collector of the Prometheus node exporter.
    Prometheus,
    /// Human-readable text.
    Text,
}

pub(super) fn run(args: &CheckArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    // The width of the terminal, if the report goes there.
    let screen = out.columns().filter(|_| args.outfile.is_none());
    let format =
        args.format.unwrap_or(if screen.is_some() { CheckFormat::Text } else { CheckFormat::Nagios });
    let checked = check_report(args, format, invocation, screen);
    let failure = checked.as_ref().err().cloned();
    let (report, assets, names) = checked.unwrap_or_else(|failure| {
        (CheckReport::failed(&failure.to_string()), AssetOverview::default(), ShortNames::default())
    });
    // Ignore `--problems` for Prometheus output, because the series of healthy peers must not disappear
    // between scrapes.
    let whole = !args.selection.problems || format == CheckFormat::Prometheus;
    let report = if whole { report } else { report.only_problems() };
    let (result, style) = (Report { check: &report, assets: &assets }, out.style);
    let text = match format {
        CheckFormat::Nagios => nagios::render(result),
        CheckFormat::Json => json::document(&result, out.is_terminal)?,
        CheckFormat::Prometheus => prometheus::render(result),
        CheckFormat::Text => match screen {
            Some(columns) => folded(&text::render(result, style, &names), columns),
            None => text::render(result, style, &ShortNames::default()),
        },
    };
    match &args.outfile {
        Some(path) => report::write_file(path, &text)?,
        None => out.write(&text)?,
    }
    match failure {
        // The report on the terminal already includes the error, so print only the hint.
        Some(failure) if format == CheckFormat::Text && screen.is_some() => {
            out.flush()?;
            report::hint(&failure);
            Ok(UNKNOWN)
        }
        // The UNKNOWN report has been written. The caller prints the error and its hint to stderr.
        Some(failure) => {
            out.flush()?;
            Err(failure)
        }
        None => Ok(report.code),
    }
}

/// Polls the servers or reads `--from`, and builds a report with the level of detail that `format` needs.
fn check_report(
    args: &CheckArgs,
    format: CheckFormat,
    invocation: &Invocation<'_>,
    screen: Option<usize>,
) -> Result<(CheckReport, AssetOverview, ShortNames), Failure> {
    let only_problems = matches!(format, CheckFormat::Nagios | CheckFormat::Text);
    let (clock, deadline) = (Clock::new(), args.deadline);
    let (began, prefix) = (clock.now(), args.assets.prefix());
    let left = || deadline.map(|deadline| deadline.saturating_sub(clock.now().since(began)));
    let groups = &args.selection.groups;
    let is_about_assets = args.assets.wanted().is_some() && ASSETS_BROKEN.is_chosen(&rules(&args.rules));
    let (mut watcher_reply, mut health) = (Ok(Default::default()), HealthChecks::default());
    let query = async |handle: &FailoverHandle, step: &Step| {
        let alerts = timeout(left().unwrap_or(Duration::MAX), report_for(handle, prefix, &step.view));
        let checks = OptionFuture::from(
            is_about_assets.then(|| check_health(handle, HealthChecks::targets(step, groups), left())),
        );
        let (alerts, checks) = tokio::join!(alerts, checks);
        (watcher_reply, health) = (alerts.unwrap_or(Err(NoResponse::TimedOut)), checks.unwrap_or_default());
    };
    let how = ObserveUntil::UntilSettled { progress: &mut |message| invocation.note(message) };
    let (observation, connection) =
        observe_and_then(args.from.as_deref(), &args.rules, invocation, how, deadline, prefix, query)?;
    let inspection = Inspection::new(observation, watcher_reply, health, groups, rules(&args.rules))?;
    let connected = connection.as_ref();
    let listed = list(&inspection, &args.assets, connected.filter(|_| inspection.needs_listing()), left)?;
    let conclusion = inspection.conclude(listed.as_ref());
    let report = conclusion.report(if only_problems { CheckReport::brief } else { CheckReport::full });
    let report = with_connection(report, connected, &args.assets);
    let (assets, names) = (conclusion.assets().clone(), names::of_view(conclusion.view(), screen));
    // Skip the destructors. The process is about to exit, and the OS frees the memory faster.
    std::mem::forget(conclusion);
    Ok((report, assets, names))
}

/// Requests a health check from each target. `left` is the time remaining until `--deadline`.
async fn check_health(
    handle: &FailoverHandle,
    targets: Vec<TargetServer>,
    left: Option<Duration>,
) -> HealthChecks {
    if targets.is_empty() {
        return HealthChecks::default();
    }
    let checks = async {
        // A server that gets no health check need not list its streams for one.
        let checked = Vec::from_iter(targets.iter().filter(|it| it.health_method().is_ok()).cloned());
        let mut results =
            health::list_and_check(handle, &checked, HealthPlan::least_detail, Clock::new(), HEALTH_TIMEOUT)
                .await;
        let check = |target: &TargetServer| {
            target.health_method()?;
            results.by_server.remove(&target.run).ok_or("it has the ID of another server")?.check
        };
        targets.iter().map(check).collect()
    };
    let checks = timeout(left.unwrap_or(Duration::MAX), checks).await;
    let checks = checks.unwrap_or_else(|_| {
        vec![Err("the health check did not finish before --deadline".to_owned()); targets.len()]
    });
    HealthChecks(targets.into_iter().zip(checks).collect())
}
