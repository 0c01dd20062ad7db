//! The logic of `check`, `view` and `view --watch`, without their I/O.
//!
//! The shell polls the servers or reads a file, which gives an [`Observation`]. An [`Inspection`] adds what a
//! running watcher reports, and says which streams to list. Its [`Conclusion`] is final, and every output format
//! is rendered from that.

pub(crate) mod health;
pub(crate) mod listing;
pub(crate) mod settled;
pub(crate) mod watch;

use std::time::Duration;

use crate::base::failure::Failure;
use crate::base::rules::Rules;
use crate::decide::advice::{note_on_unlisted_minority, note_without_a_leader};
use crate::decide::alert::AlertTable;
use crate::decide::check::{ASSETS_BROKEN, MESSAGES_LOST, lost_messages};
use crate::decide::lost_data::warn_of_orphans;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_report::{GroupNames, NoResponse, WatcherReport};
use crate::observe::inventory::Inventories;
use crate::observe::view::{ClusterView, GroupView, RemarkKind};
use crate::pipeline::{Pipeline, Step};
use crate::present::assessment::{Assessment, Status};
use crate::present::assets::AssetOverview;
use crate::present::report::CheckReport;
use crate::present::report::selection;
use health::HealthChecks;

const NO_WATCHER_RESPONDED: &str = "no watcher responded in time, so open alerts may be missing";

/// The result of polling the cluster.
#[derive(Debug)]
pub(crate) struct Observation {
    /// The result of the last successful epoch.
    pub(crate) step: Step,
    /// The resulting alerts, including the diagnoses from follow-up requests.
    pub(crate) alerts: AlertTable,
    /// The number of epochs that were evaluated.
    pub(crate) epochs: u32,
}

impl Observation {
    /// Completes the last step of a command's polls. `is_cut_short` says that they ended at the `deadline`.
    pub(crate) fn of_polls(
        mut step: Step,
        pipeline: &Pipeline,
        epochs: u32,
        deadline: Option<Duration>,
        is_cut_short: bool,
    ) -> Self {
        let cut_short = deadline.filter(|_| is_cut_short).map(humantime::format_duration).map(|deadline| {
            format!("the check stopped at its deadline of {deadline}, so the result may not be final")
        });
        let caveats = [cut_short, note_without_a_leader(&step.view), note_on_unlisted_minority(&step.view)];
        caveats.into_iter().flatten().for_each(|text| step.remark(RemarkKind::Caveat, text));
        if deadline.is_some() {
            pipeline.conclude(&step.view, step.findings.iter_mut(), settled::SETTLED);
        }
        Self { step, alerts: pipeline.alert_table().clone(), epochs }
    }

    /// Keeps only the groups with these names or domains, or all if there are no names.
    pub(crate) fn of_groups(
        mut self,
        names: &[String],
        watcher: Option<&WatcherReport>,
    ) -> Result<Self, Failure> {
        selection::select_known_groups(&mut self.step, names, watcher)?;
        Ok(self)
    }
}

/// An observation of the selected groups, with the causes and alerts of a running watcher.
pub(crate) struct Inspection {
    observation: Observation,
    rules: Rules,
    watcher_alerts: Vec<OpenAlert>,
    /// How the watcher's groups match ours.
    pub(crate) group_names: GroupNames,
    /// Whether the watcher keeps a current inventory of every selected group.
    is_vouched_for: bool,
    health: HealthChecks,
}

impl Inspection {
    /// Adopts the causes that the watcher has diagnosed, so that the output agrees with the notification that
    /// the user received. Fails if a name in `groups` is unknown.
    pub(crate) fn new(
        observation: Observation,
        watcher: Result<WatcherReport, NoResponse>,
        health: HealthChecks,
        groups: &[String],
        rules: Rules,
    ) -> Result<Self, Failure> {
        let mut observation = observation.of_groups(groups, watcher.as_ref().ok())?;
        let step = &mut observation.step;
        let is_vouched_for = watcher.as_ref().is_ok_and(|report| report.vouches_for(&step.view));
        if matches!(watcher, Err(NoResponse::TimedOut)) {
            step.remark(RemarkKind::Note, NO_WATCHER_RESPONDED.to_owned());
        }
        let report = watcher.unwrap_or_default();
        if let Some(unreachable) = report.unreachable_in(&step.view).filter(|_| groups.is_empty()) {
            let kind = if unreachable.forbids_ok { RemarkKind::Warning } else { RemarkKind::Caveat };
            step.remark(kind, unreachable.description());
        }
        let mut watcher_alerts = report.alerts;
        watcher_alerts.retain(|alert| {
            groups.is_empty()
                || groups.contains(&alert.group)
                || step.view.group(&alert.group.as_str().into()).is_some()
        });
        step.adopt_causes(&watcher_alerts, &rules);
        Ok(Self { observation, rules, watcher_alerts, group_names: report.names, is_vouched_for, health })
    }

    pub(crate) fn view(&self) -> &ClusterView {
        &self.observation.step.view
    }

    /// Whether neither our polls, nor the health checks, nor a watcher show any fault.
    pub(crate) fn is_calm(&self) -> bool {
        self.is_ok() && self.watcher_alerts.is_empty() && !self.health.have_errors()
    }

    fn is_ok(&self) -> bool {
        let Observation { step, alerts, .. } = &self.observation;
        Assessment::new(step, alerts).status == Status::Ok
            && !self.watcher_alerts.iter().any(OpenAlert::is_critical)
    }

    /// Whether `check` must list the streams and consumers. That is expensive for the servers, and a monitoring
    /// system runs it all day, so it leaves the listing to a watcher if there is one. The output format must
    /// not decide, or it would change the verdict.
    pub(crate) fn needs_listing(&self) -> bool {
        let may_be_broken = !self.is_vouched_for
            || self.health.have_errors()
            || self.watcher_alerts.iter().any(|alert| alert.check == ASSETS_BROKEN.code);
        !self.is_ok() || (ASSETS_BROKEN.is_chosen(&self.rules) && may_be_broken)
    }

    /// Returns the groups to list again before a broken stream is reported, because the fault may be transient.
    pub(crate) fn groups_to_confirm(&self, inventories: &Inventories) -> Vec<&GroupView> {
        let step = &self.observation.step;
        if ASSETS_BROKEN.is_chosen(&self.rules) {
            listing::broken_groups(step, inventories)
        } else {
            Vec::new()
        }
    }

    /// Completes the findings from the streams and consumers, if they were listed. Any that are broken although
    /// their servers are running, or have lost messages, become findings, so that a command never shows OK while
    /// a stream is down.
    pub(crate) fn conclude(self, listed: Option<&Inventories>) -> Conclusion {
        let has_health_remarks = !self.health.0.is_empty() && self.is_ok();
        let Self { mut observation, rules, watcher_alerts, health, .. } = self;
        let mut assets = AssetOverview::default();
        if let Some(inventories) = listed {
            add_findings(&mut observation.step, inventories, &rules);
            assets = listing::overview(&observation.step, &observation.alerts, inventories);
        }
        if has_health_remarks {
            health.note_unchecked(&mut observation.step);
            health.warn_of_unlisted(&mut observation.step, listed);
        }
        Conclusion { observation, rules, watcher_alerts, assets }
    }
}

fn add_findings(step: &mut Step, inventories: &Inventories, rules: &Rules) {
    let [is_broken_chosen, is_loss_chosen] =
        [ASSETS_BROKEN, MESSAGES_LOST].map(|check| check.is_chosen(rules));
    let faults_of = |group: &GroupView| {
        let broken = listing::broken(step, group, inventories).filter(|_| is_broken_chosen);
        let inventory = inventories.get(&group.key).filter(|_| is_loss_chosen);
        [broken, inventory.and_then(|it| lost_messages(group, it, step.view.epoch.closed, true))]
    };
    let faults: Vec<_> = step.view.groups.iter().flat_map(faults_of).flatten().collect();
    for fault in faults {
        step.findings.insert(step.findings.partition_point(|it| it.group <= fault.group), fault);
    }
    if is_broken_chosen || is_loss_chosen {
        warn_of_orphans(&mut step.view, inventories);
    }
}

/// The final result of `check` or `view`.
pub(crate) struct Conclusion {
    observation: Observation,
    rules: Rules,
    watcher_alerts: Vec<OpenAlert>,
    assets: AssetOverview,
}

impl Conclusion {
    pub(crate) fn view(&self) -> &ClusterView {
        &self.observation.step.view
    }

    pub(crate) fn assets(&self) -> &AssetOverview {
        &self.assets
    }

    pub(crate) fn assessment(&self) -> Assessment<'_> {
        let Observation { step, alerts, .. } = &self.observation;
        Assessment::of_command(step, alerts, &self.assets, &self.watcher_alerts, &self.rules)
    }

    /// Returns the report that `build` makes from the assessment and the number of polls.
    pub(crate) fn report(&self, build: impl FnOnce(&Assessment<'_>, u64) -> CheckReport) -> CheckReport {
        build(&self.assessment(), self.observation.epochs.into())
    }
}
