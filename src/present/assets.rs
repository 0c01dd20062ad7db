//! What is affected and what still catches up, as the outputs show it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;

use crate::base::name::Name;
use crate::decide::impact::{AssetImpact, AssetReport, AssetReports, Availability, CatchUp};
use crate::observe::view::ClusterView;
use crate::pipeline::EpochResult;

/// How many lines a report gets.
const LINES_MAX: usize = 20;

/// The streams and consumers of the groups about which something is known, the most affected first.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct AssetOverview {
    assets: Vec<GroupAssets>,
    #[serde(skip)]
    of_several_groups: bool,
}

#[derive(Clone, Debug, Serialize)]
struct GroupAssets {
    group: Name,
    /// The impact in words; `null` if nothing is known to be affected.
    summary: Option<String>,
    impact: AssetImpact,
    /// Whether what is down may still work for the clients of another cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    local: bool,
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

impl AssetOverview {
    /// Nothing is known about any group.
    pub(crate) const NONE: &Self = &Self { assets: Vec::new(), of_several_groups: false };

    /// Takes the reports of a watcher's poll.
    pub(crate) fn of(result: &EpochResult) -> Self {
        Self::new(&result.assets, &result.step.view, &result.check_results.groups_with_local_impact())
    }

    /// Takes the reports about the groups of this view. `local` has the groups whose impact may be only local.
    pub(crate) fn new(reports: &AssetReports, view: &ClusterView, local: &BTreeSet<Name>) -> Self {
        let progress =
            |numbers: &CatchUp| Progress { numbers: numbers.clone(), summary: numbers.description() };
        let shown = reports.iter().filter(|(key, _)| view.group(key).is_some());
        let assets = shown.map(|(key, report)| GroupAssets {
            group: key.clone(),
            summary: report
                .impact
                .description()
                .map(|words| if local.contains(key) { format!("from here, {words}") } else { words }),
            local: local.contains(key),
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

    pub(super) fn of_group(&self, group: &str) -> Option<&AssetReport> {
        self.assets.iter().find(|one| one.group.as_str() == group).map(|one| &one.report)
    }

    /// Returns sentences for people, each with its label and group. What is down in the group `except` is not named.
    fn sentences(&self, except: Option<&str>) -> impl Iterator<Item = (&'static str, &Name, String)> {
        let sentences = self.assets.iter().flat_map(move |one| {
            let named = |availability| {
                let assets = one.impact.worst.iter().filter(|asset| asset.state == Some(availability));
                assets.map(ToString::to_string).reduce(|all, name| all + ", " + &name)
            };
            // What is only degraded is named if nothing is down.
            let degraded = || named(Availability::Degraded).map(|names| ("degraded", Some(names)));
            let side = if one.local { "from here: " } else { "" };
            let down = named(Availability::Unavailable).map(|names| ("down", Some(format!("{side}{names}"))));
            let worst = down.or_else(degraded);
            let worst =
                worst.filter(|_| one.impact.streams.unavailable == 0 || except != Some(one.group.as_str()));
            let affected = [("impact", one.summary.clone())].into_iter().chain(worst);
            // META_109 tells a loss.
            let behind = one.catch_up.iter().filter(|it| !it.numbers.is_only_a_loss());
            let behind = behind.map(|it| ("behind", Some(it.summary.clone())));
            affected.chain(behind).filter_map(move |(label, text)| Some((label, &one.group, text?)))
        });
        sentences.take(LINES_MAX)
    }

    fn with_group(&self, group: &Name, text: String) -> String {
        if self.of_several_groups { format!("{group}: {text}") } else { text }
    }

    /// Returns the most important sentence.
    pub(super) fn headline(&self) -> Option<String> {
        self.sentences(None).next().map(|(_, group, text)| self.with_group(group, text))
    }

    /// Returns the sentences as the lines that follow the verdict of a report.
    pub(super) fn lines(&self) -> String {
        let width = self.sentences(None).map(|(label, ..)| label.len()).max().unwrap_or(0);
        let (mut lines, mut last_group) = (String::new(), None);
        for (label, group, text) in self.sentences(None) {
            let text =
                if last_group.replace(group) == Some(group) { text } else { self.with_group(group, text) };
            // For Nagios, a `|` begins performance data.
            lines += &format!("  {label:<width$}  {}\n", text.replace('|', "/"));
        }
        lines
    }

    /// Returns the sentences as notes, for the screen. What is down in the group `except` is not named.
    pub(crate) fn notes(&self, except: Option<&str>) -> impl Iterator<Item = String> {
        self.sentences(except)
            .map(move |(label, group, text)| format!("{label}: {}", self.with_group(group, text)))
    }
}
