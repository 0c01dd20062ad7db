//! Describes, for all outputs, which streams and consumers are affected and which peers are catching up.
//!
//! An *asset* is a stream or a consumer. A meta group's *inventory* lists its assets and the servers that
//! hold their replicas.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::name::Name;
use crate::base::number::thousands;
use crate::decide::check::groups_with_local_impact;
use crate::decide::impact::{AssetReport, AssetReports, Availability};
use crate::decide::lost_data::{LostData, RecentLosses};
use crate::message::{AffectedAsset, AssetImpact, CatchUp};
use crate::observe::view::ClusterView;
use crate::pipeline::Step;

/// The maximum number of lines about streams and consumers in a report.
const LINES_MAX: usize = 20;

/// The state of the streams and consumers of each meta group, most affected group first. Groups whose streams
/// haven't been listed are omitted.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct AssetOverview {
    /// The affected streams and consumers of each meta group whose streams have been listed, the most
    /// affected group first.
    assets: Vec<GroupAssets>,
    #[serde(skip)]
    of_several_groups: bool,
}

/// The affected streams and consumers of one meta group.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct GroupAssets {
    /// The name of the meta group.
    group: Name,
    /// A description of the impact; `null` if nothing is known to be affected.
    summary: Option<String>,
    /// How many streams and consumers are affected, and the worst of them.
    impact: AssetImpact,
    /// Whether the unavailable streams and consumers may still work for clients in another cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    local: bool,
    /// The peers that are catching up.
    catch_up: Vec<Progress>,
    /// The impact in the worst case, if no stream is certainly down but something may be.
    #[serde(skip)]
    possible: Option<AssetImpact>,
    #[serde(skip)]
    report: AssetReport,
}

/// How far a peer has caught up.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct Progress {
    #[serde(flatten)]
    numbers: CatchUp,
    /// The progress, as text.
    summary: String,
}

/// The names of one meta group's affected and lost streams and consumers. The lists are empty with
/// `--no-asset-names`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct AssetLists {
    /// The name of the meta group.
    group: Name,
    /// The unavailable and degraded streams and consumers, the worst first.
    affected: Vec<AffectedAsset>,
    /// The number of streams and consumers omitted from `affected`.
    more_affected: u64,
    /// The streams that have lost messages or are gone, and the consumers that will skip new messages.
    lost: Vec<LostData>,
    /// The number of streams and consumers omitted from `lost`.
    more_lost: u64,
    /// The servers that held those streams, and had restarted when the loss was found.
    restarted: Vec<String>,
}

impl AssetOverview {
    /// An empty overview, for when nothing is known about streams and consumers.
    pub(crate) const NONE: &Self = &Self { assets: Vec::new(), of_several_groups: false };

    /// Builds the overview from the result of a watcher's epoch.
    pub(crate) fn of(step: &Step) -> Self {
        Self::new(&step.assets, &step.view, &groups_with_local_impact(&step.findings))
    }

    /// Builds the overview for the groups in `view`. `local` lists the groups whose unavailable assets may
    /// still work in another cluster.
    pub(crate) fn new(reports: &AssetReports, view: &ClusterView, local: &BTreeSet<Name>) -> Self {
        let progress =
            |numbers: &CatchUp| Progress { numbers: numbers.clone(), summary: numbers.description() };
        let shown = reports.iter().filter(|(key, _)| view.group(key).is_some());
        let assets = shown.map(|(key, report)| {
            let possible =
                report.impact_of_running_peers().filter(|_| report.impact.streams.unavailable == 0);
            let hedge = if possible.is_some() { "possibly " } else { "" };
            let side = if local.contains(key) { "from here, " } else { "" };
            let words = possible.as_ref().unwrap_or(&report.impact).description();
            GroupAssets {
                group: key.clone(),
                summary: words.map(|words| format!("{side}{hedge}{words}")),
                local: local.contains(key),
                impact: report.impact.clone(),
                catch_up: report.catch_up.values().map(progress).collect(),
                possible,
                report: report.clone(),
            }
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

    pub(super) fn has_unavailable(&self) -> bool {
        self.assets.iter().any(|one| one.impact.streams.unavailable + one.impact.consumers.unavailable > 0)
    }

    /// Returns the lists of the groups that have anything to list. All groups together name at most `limit`
    /// affected assets, and as many lost ones.
    pub(super) fn lists(&self, view: &ClusterView, limit: usize) -> Vec<AssetLists> {
        let (mut affected_room, mut lost_room) = (limit, limit);
        let lists = self.assets.iter().filter_map(|GroupAssets { group, impact, report, .. }| {
            let affected_count: u64 =
                [impact.streams, impact.consumers].iter().map(|it| it.unavailable + it.no_margin).sum();
            let losses = RecentLosses::of(&report.inventory, view.epoch.closed.wall_ns());
            if affected_count + losses.count == 0 {
                return None;
            }
            let (affected, mut lost) = (report.worst(affected_room), losses.named);
            lost.truncate(if report.names { lost_room } else { 0 });
            affected_room -= affected.len();
            lost_room -= lost.len();
            let peers = view.group(group)?;
            Some(AssetLists {
                group: group.clone(),
                more_affected: affected_count.saturating_sub(affected.len() as u64),
                affected,
                more_lost: losses.count.saturating_sub(lost.len() as u64),
                lost,
                restarted: losses.restarted.iter().map(|peer| peers.label_of(*peer)).collect(),
            })
        });
        lists.collect()
    }

    /// Returns the label (such as `down`), meta group and text of each line of the overview. The unavailable
    /// assets of the group `except` aren't named, because the caller has already printed them.
    fn sentences(&self, except: Option<&str>) -> impl Iterator<Item = (&'static str, &Name, String)> {
        let sentences = self.assets.iter().flat_map(move |one| {
            let AssetImpact { streams, consumers, worst, .. } = one.possible.as_ref().unwrap_or(&one.impact);
            let named = |availability, total: u64| {
                let assets = worst.iter().filter(|asset| asset.state == Some(availability));
                let more = total.saturating_sub(assets.clone().count() as u64);
                let names = assets.map(ToString::to_string).reduce(|all, name| all + ", " + &name)?;
                Some(if more > 0 { format!("{names} and {} more", thousands(more)) } else { names })
            };
            // List degraded assets only if none is unavailable.
            let degraded = || named(Availability::Degraded, streams.no_margin + consumers.no_margin);
            let side = if one.local { "from here: " } else { "" };
            let hedge = if one.possible.is_some() { "possibly " } else { "" };
            let down = named(Availability::Unavailable, streams.unavailable + consumers.unavailable)
                .map(|names| ("down", format!("{side}{hedge}{names}")));
            let worst = down.or_else(|| Some(("degraded", degraded()?)));
            let worst = worst.filter(|_| streams.unavailable == 0 || except != Some(one.group.as_str()));
            let affected = one.summary.iter().map(|summary| ("impact", summary.clone())).chain(worst);
            // Skip peers that have lost messages but aren't lagging. The META_109 check reports data loss
            // separately.
            let behind = one.catch_up.iter().filter(|it| !it.numbers.is_only_a_loss());
            let behind = behind.map(|it| ("behind", it.summary.clone()));
            affected.chain(behind).map(move |(label, text)| (label, &one.group, text))
        });
        sentences.take(LINES_MAX)
    }

    fn with_group(&self, group: &Name, text: String) -> String {
        if self.of_several_groups { format!("{group}: {text}") } else { text }
    }

    /// Returns the overview's first line, such as `1 stream unavailable`, which is about the most affected
    /// meta group.
    pub(super) fn headline(&self) -> Option<String> {
        self.sentences(None).next().map(|(_, group, text)| self.with_group(group, text))
    }

    /// Returns the indented impact lines that follow the first line of a report.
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

    /// Returns the overview's lines as notes for `view --watch`. The unavailable assets of the group `except`
    /// aren't named, because the screen's title already names them.
    pub(crate) fn notes(&self, except: Option<&str>) -> impl Iterator<Item = String> {
        self.sentences(except)
            .map(move |(label, group, text)| format!("{label}: {}", self.with_group(group, text)))
    }
}
