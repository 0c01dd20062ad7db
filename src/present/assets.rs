//! What is hurt and what still catches up, in each output. The public reports cannot get a field, so this is
//! added to them when they are written.

use std::cmp::Reverse;

use serde::Serialize;

use super::report::exposition::{Exposition, number};
use super::report::{CheckReport, GroupNumbers};
use super::status::SystemStatus;
use crate::advice::Advice;
use crate::decide::impact::{AssetImpact, AssetReport, AssetReports, CatchUp};
use crate::name::{Name, PeerId};
use crate::view::ClusterView;

/// How many lines a report gets.
const LINES_MAX: usize = 20;

/// The streams and consumers of the groups about which something is known, the most hurt first.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Assets {
    assets: Vec<GroupAssets>,
    #[serde(skip)]
    of_several_groups: bool,
}

#[derive(Clone, Debug, Serialize)]
struct GroupAssets {
    group: Name,
    /// The impact in words; `null` if nothing is known to be hurt.
    summary: Option<String>,
    impact: AssetImpact,
    catch_up: Vec<Progress>,
    #[serde(skip)]
    report: AssetReport,
}

#[derive(Clone, Debug, Serialize)]
struct Progress {
    #[serde(flatten)]
    numbers: CatchUp,
    summary: String,
}

impl Assets {
    /// Takes the reports about the groups of this view.
    pub(crate) fn new(reports: &AssetReports, view: &ClusterView) -> Self {
        let progress = |numbers: &CatchUp| Progress { numbers: numbers.clone(), summary: numbers.words() };
        let shown = reports.iter().filter(|(key, _)| view.group(key).is_some());
        let assets = shown.map(|(key, report)| GroupAssets {
            group: key.clone(),
            summary: report.impact.words(),
            impact: report.impact.clone(),
            catch_up: report.catch_up.values().map(progress).collect(),
            report: report.clone(),
        });
        let mut assets: Vec<GroupAssets> = assets.collect();
        assets.sort_by_key(|one| {
            Reverse((one.impact.streams.unavailable, one.summary.is_some(), one.catch_up.len()))
        });
        Self { assets, of_several_groups: view.groups.len() > 1 }
    }

    fn of_group(&self, group: &str) -> Option<&AssetReport> {
        self.assets.iter().find(|one| one.group.as_str() == group).map(|one| &one.report)
    }

    /// Returns sentences for people, each with its label.
    fn sentences(&self) -> impl Iterator<Item = (&'static str, String)> {
        let sentences = self.assets.iter().flat_map(|one| {
            let group = if self.of_several_groups { format!("{}: ", one.group) } else { String::new() };
            let worst =
                one.impact.worst.iter().map(ToString::to_string).reduce(|all, name| all + ", " + &name);
            let hurt = [("impact", one.summary.clone()), ("worst", worst)];
            let behind = one.catch_up.iter().map(|progress| ("behind", Some(progress.summary.clone())));
            hurt.into_iter()
                .chain(behind)
                .filter_map(move |(label, text)| Some((label, format!("{group}{}", text?))))
        });
        sentences.take(LINES_MAX)
    }

    /// Inserts the sentences below the verdict of a report.
    pub(crate) fn below_first_line(&self, mut report: String) -> String {
        let lines: String = self.sentences().map(|(label, text)| format!("  {label:<8}{text}\n")).collect();
        // For Nagios, a `|` begins performance data.
        report.insert_str(report.find('\n').map_or(0, |end| end + 1), &lines.replace('|', "/"));
        report
    }

    /// Returns the sentences as notes, for the screen.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.sentences().map(|(label, text)| format!("{label}: {text}"))
    }

    /// Adds what would be lost to each advice to remove a peer.
    pub(crate) fn add_to_report(&self, report: &mut CheckReport) {
        for finding in &mut report.findings {
            self.name_losses(&finding.group, finding.peer.as_ref().map(|peer| &peer.id), &mut finding.advice);
        }
    }

    /// Does the same, and adds the first sentence to the summary: behind the worst incident, or else first.
    pub(crate) fn add_to_status(&self, status: &mut SystemStatus) {
        for open in &mut status.incidents {
            self.name_losses(&open.incident.group, open.incident.peer.as_ref(), &mut open.advice);
        }
        if let Some((_, sentence)) = self.sentences().next() {
            let behind = |head: usize| Some(head + status.summary.get(head..)?.find("; ")? + 2);
            let at = status.incidents.first().and_then(|worst| behind(worst.summary.len()));
            status.summary.insert_str(at.unwrap_or(0), &format!("{sentence}; "));
        }
    }

    fn name_losses(&self, group: &str, peer: Option<&String>, advice: &mut [Advice]) {
        if let Some((report, peer)) = self.of_group(group).zip(peer.and_then(|id| PeerId::parse(id))) {
            report.name_losses(peer, advice);
        }
    }

    /// Writes the sums of each group; `NaN` without an inventory.
    pub(crate) fn metrics<'a>(
        &self,
        page: &mut Exposition,
        groups: impl Iterator<Item = &'a GroupNumbers> + Clone,
    ) {
        for (name, help, value) in METRICS {
            let mut family = page.gauge(name, help);
            for GroupNumbers { numbers, .. } in groups.clone() {
                let labels = [("domain", numbers.domain.as_str()), ("group", &numbers.name)];
                family.sample(&labels, number(self.of_group(&numbers.name).map(value)));
            }
        }
    }
}

type Value = fn(&AssetReport) -> u64;

const METRICS: [(&str, &str, Value); 9] = [
    ("metawatch_streams_unavailable", "Streams without a quorum.", |of| of.impact.streams.unavailable),
    ("metawatch_streams_no_margin", "Streams that lack a replica and fail with the next.", |of| {
        of.impact.streams.no_margin
    }),
    ("metawatch_consumers_unavailable", "Consumers without a quorum.", |of| of.impact.consumers.unavailable),
    ("metawatch_consumers_no_margin", "Consumers that lack a replica and fail with the next.", |of| {
        of.impact.consumers.no_margin
    }),
    ("metawatch_inventory_complete", "Whether all assets are known; if not, more may be hurt.", |of| {
        of.impact.complete.into()
    }),
    ("metawatch_inventory_age_seconds", "The age of the oldest part of the inventory.", |of| {
        of.impact.age_ms / 1_000
    }),
    ("metawatch_catch_up_peers", "Peers that answer, but are not known to have caught up.", |of| {
        of.catch_up.len() as u64
    }),
    ("metawatch_catch_up_streams", "Stream replicas that are behind.", |of| {
        of.catch_up.values().map(|peer| peer.streams).fold(0, u64::saturating_add)
    }),
    ("metawatch_catch_up_messages", "Messages that these replicas lack.", |of| {
        of.catch_up.values().map(|peer| peer.messages).fold(0, u64::saturating_add)
    }),
];
