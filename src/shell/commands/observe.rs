//! The steps that `check` and `view` share: polling the servers or reading a file, finding the affected
//! streams and consumers ("assets"), and merging in a running watcher's alerts.

use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use super::invocation::Invocation;
use super::runtime::block_on;
use super::settings::{instance, monitor, one_shot_settings};
use crate::base::failure::Failure;
use crate::base::rules::Rules;
use crate::decide::check::{
    ASSETS_BROKEN, MESSAGES_LOST, broken_assets, groups_with_local_impact, lost_messages, of_group,
};
use crate::decide::impact;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_report::{GroupNames, WatcherReport};
use crate::inspect::settled::SETTLED;
use crate::message::PREFIX;
use crate::observe::inventory::Inventories;
use crate::observe::view::{GroupView, RemarkKind};
use crate::pipeline::{Settings, Step};
use crate::present::assets::AssetOverview;
use crate::present::report::CheckReport;
use crate::shell::cli::{RuleFlags, values};
use crate::shell::files::offline;
use crate::shell::nats::ask_watcher::NoResponse;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::inventory::{self, Collected};
use crate::shell::one_shot::{self, Observation, ObservationResult, ObserveUntil};
use crate::shell::terminal::report;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct AssetFlags {
    /// Do not check which streams and consumers are affected or still catching up
    #[arg(long, env = "METAWATCH_NO_IMPACT", hide_env_values = true, help_heading = "Impact")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    no_impact: bool,
    /// The --prefix of a running watcher, which this command also queries [default: metawatch]
    #[arg(long, env = "METAWATCH_PREFIX", hide_env_values = true, help_heading = "Impact")]
    #[arg(value_name = "SUBJECT", value_parser = values::prefix)]
    prefix: Option<String>,
}

impl AssetFlags {
    /// Returns the subject prefix for requesting a watcher's inventory, or `None` with `--no-impact`.
    pub(super) fn wanted(&self) -> Option<String> {
        (!self.no_impact).then(|| self.prefix().to_owned())
    }

    pub(super) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or(PREFIX)
    }
}

/// Finds the streams and consumers that are affected or catching up. `left` returns the time remaining until
/// `--deadline`. Any that are broken although their servers are running, or have lost messages, are added to the
/// findings, so that the command never shows OK while a stream is down.
pub(super) fn assets(
    observation: &mut Observation,
    flags: &AssetFlags,
    group_names: &GroupNames,
    connection: Option<&ConnectConfig>,
    left: impl Fn() -> Option<Duration>,
) -> Result<(AssetOverview, Inventories), Failure> {
    // Each request has its own timeout. There is no default overall limit, because the total time depends on
    // the latency and the number of accounts.
    let limit = || left().unwrap_or(Duration::MAX);
    let Some((config, prefix)) = connection.zip(flags.wanted()).filter(|_| left() != Some(Duration::ZERO))
    else {
        return Ok(Default::default());
    };
    let Step { view, findings, checks, .. } = &mut observation.step;
    let [is_chosen, is_loss_chosen] =
        [ASSETS_BROKEN.code, MESSAGES_LOST.code].map(|code| checks.iter().any(|check| check.code == code));
    let broken = |group: &GroupView, inventories: &Inventories| {
        let inventory = inventories.get(&group.key).filter(|_| is_chosen)?;
        broken_assets(group, of_group(findings, &group.key), inventory)
    };
    let inventories = block_on(async {
        let Ok(Collected { inventories: mut listed, .. }) =
            timeout(limit(), inventory::collect(config, &prefix, view, group_names)).await
        else {
            report::warn("the servers did not list their streams in time: see `metawatch impact`");
            return Ok(Inventories::new());
        };
        let groups: Vec<&GroupView> =
            view.groups.iter().filter(|group| broken(group, &listed).is_some()).collect();
        timeout(limit(), inventory::confirm(config, &groups, &mut listed)).await.ok();
        Ok(listed)
    })?;
    let lost = |group: &GroupView| {
        lost_messages(group, inventories.get(&group.key).filter(|_| is_loss_chosen)?, view.epoch.closed, true)
    };
    let faults: Vec<_> =
        view.groups.iter().flat_map(|group| [broken(group, &inventories), lost(group)]).flatten().collect();
    for fault in faults {
        findings.insert(findings.partition_point(|it| it.group <= fault.group), fault);
    }
    let reports = impact::reports(&inventories, view, findings, &observation.alerts, true);
    let overview = AssetOverview::new(&reports, view, &groups_with_local_impact(findings));
    if is_chosen || is_loss_chosen {
        observation.step.warn_of_orphans(&inventories);
    }
    Ok((overview, inventories))
}

/// How long to keep polling.
#[derive(Clone, Copy)]
pub(super) enum PollDepth {
    /// Poll the servers once.
    Once,
    /// Poll until the result of every check is final, or until this optional time limit expires.
    Verdict(Option<Duration>),
}

/// Copies the failure causes diagnosed by a running watcher into `step`, so that the command's output
/// agrees with the notification that the user received. Returns the watcher's alerts about the selected
/// `groups`.
pub(super) fn adopt_causes(
    step: &mut Step,
    watcher_reply: Result<WatcherReport, NoResponse>,
    groups: &[String],
    rules: &Rules,
) -> Vec<OpenAlert> {
    if matches!(watcher_reply, Err(NoResponse::TimedOut)) {
        let text = "no watcher responded in time, so open alerts may be missing";
        step.remark(RemarkKind::Note, text.to_owned());
    }
    let report = watcher_reply.unwrap_or_default();
    if let Some(unreachable) = report.unreachable_in(&step.view).filter(|_| groups.is_empty()) {
        let kind = if unreachable.forbids_ok { RemarkKind::Warning } else { RemarkKind::Caveat };
        step.remark(kind, unreachable.description());
    }
    let (mut alerts, view) = (report.alerts, &step.view);
    alerts.retain(|alert| {
        groups.is_empty()
            || groups.contains(&alert.group)
            || view.group(&alert.group.as_str().into()).is_some()
    });
    step.adopt_causes(&alerts, rules);
    alerts
}

/// Adds this invocation's connection flags to the commands that a report suggests.
pub(super) fn with_connection(
    report: CheckReport,
    connection: Option<&ConnectConfig>,
    flags: &AssetFlags,
) -> CheckReport {
    let Some(config) = connection else { return report };
    let mut report = report.with_login(&config.advice_flags(config.preferred.as_ref(), config.is_admin));
    report.add_own_flags(&config.own_flags(flags.prefix()));
    report
}

/// Evaluates the file at `path`, if given. Otherwise polls the servers, runs the `then` callback on the same
/// connection, and also returns the connection settings for further requests.
pub(super) fn observe_and_then(
    path: Option<&Path>,
    flags: &RuleFlags,
    invocation: &Invocation<'_>,
    depth: PollDepth,
    prefix: &str,
    then: impl AsyncFnOnce(&FailoverHandle, &Step),
) -> Result<(Observation, Option<ConnectConfig>), Failure> {
    if let Some(path) = path {
        let settings = resolving_immediately(one_shot_settings(flags, monitor(invocation.name(), "file")));
        return offline::read(path, settings, &mut report::warn).map(|observation| (observation, None));
    }
    let config = invocation.config()?;
    let settings = resolving_immediately(one_shot_settings(flags, monitor(config.name.clone(), instance())));
    let mut progress = |message: &str| {
        if !invocation.quiet {
            report::note(message);
        }
    };
    let (how, deadline) = match depth {
        PollDepth::Once => (ObserveUntil::Once, None),
        PollDepth::Verdict(deadline) => (ObserveUntil::UntilSettled { progress: &mut progress }, deadline),
    };
    let ObservationResult { mut observation, pipeline, connection, .. } = block_on(async {
        let result = one_shot::observe_within(&config, settings, how, deadline, Some(prefix)).await?;
        if let Some(nats) = &result.nats {
            then(nats, &result.observation.step).await;
        }
        Ok(result)
    })?;
    if deadline.is_some() {
        pipeline.conclude(&mut observation.step, SETTLED);
    }
    // Skip the destructors. The process is about to exit, and the OS frees the memory faster.
    std::mem::forget(pipeline);
    Ok((observation, Some(connection)))
}

/// Makes alerts resolve after one healthy epoch, because a one-shot command stops polling at that point.
fn resolving_immediately(mut settings: Settings) -> Settings {
    settings.life.resolve_after = 1;
    settings
}
