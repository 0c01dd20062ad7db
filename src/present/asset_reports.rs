//! The output of `metawatch impact`.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::name::Name;
use crate::base::stamp::human_duration;
use crate::base::text::{join_some, printable};
use crate::decide::asset_text::describe_unchecked;
use crate::decide::impact::{AssetFilter, AssetReport, AssetReports, Availability, InGroup};
use crate::decide::lost_data::LostData;
use crate::decide::watcher_report::WatcherReport;
use crate::message::{AffectedAsset, AssetImpact, CatchUp};
use crate::observe::inventory::Inventories;
use crate::observe::view::{ClusterView, GroupView, PeerView};

const VOTERS_UNCHECKED: &str = "\
Stream voters could not be checked, which requires nats-server 2.10.26 or later \
and permission for RAFTZ. A stream that was scaled down or had a peer removed \
may need more votes than its replica count suggests.";

const NO_WATCHER: &str = "\
More may be affected, because no watcher (`metawatch run`) responded with its \
stream list. Only a watcher knows the streams whose servers are all offline.";

/// Printed when nothing is affected. A stream can reject messages even though its replicas look healthy, so
/// an empty list must not imply that every stream is healthy.
const WHAT_IS_CHECKED: &str = "\
Checked: leaders, whether replicas are current, and reported write errors.
Not checked: account and stream storage limits, consumer lag, and write \
errors that a server does not report (`metawatch explain META_107`).";

/// The affected streams and consumers of all meta groups.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct ImpactList {
    /// The version of this format.
    pub(super) v: u32,
    #[serde(flatten)]
    pub(super) sums: AssetImpact,
    /// The peers that are offline.
    pub(super) offline: Vec<String>,
    /// The peers that are not known to be offline, but did not list their streams. If there are any,
    /// `complete` is false.
    pub(super) unresponsive: Vec<String>,
    /// The streams and consumers that have no quorum or no leader.
    pub(super) unavailable: Vec<InGroup>,
    /// The streams and consumers that are unavailable too if the replicas on unresponsive peers don't work.
    pub(super) possibly_unavailable: Vec<InGroup>,
    /// The degraded streams and consumers.
    pub(super) no_margin: Vec<InGroup>,
    /// The streams that have lost messages or are gone, up to 100 for each loss, and all consumers that
    /// will skip new messages. A META_109 event names at most five of each.
    pub(super) lost: Vec<InGroup<LostData>>,
    /// The peers that are catching up.
    pub(super) catch_up: Vec<CatchUp>,
    /// Descriptions of the checks that couldn't be performed this time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unchecked: Vec<String>,
    #[serde(skip)]
    several_groups: bool,
    /// A headline for each meta group whose servers are all unreachable.
    #[serde(skip)]
    lost_sites: Vec<String>,
    /// Whether the list is incomplete, and no watcher sent its inventory.
    #[serde(skip)]
    lacks_watcher: bool,
}

impl ImpactList {
    pub(crate) fn new(view: &ClusterView, reports: &AssetReports) -> Self {
        let mut list = Self { v: 1, several_groups: view.groups.len() > 1, ..Self::default() };
        list.sums.complete = reports.len() == view.groups.len();
        for (key, report) in reports {
            list.add(key, report);
        }
        for group in &view.groups {
            match reports.get(&group.key) {
                Some(report) => list.add_peers(group, report),
                None => list.unresponsive.extend(group.peers.iter().map(PeerView::label)),
            }
        }
        list.offline.sort();
        list.unresponsive.sort();
        list.sums.complete &= list.unresponsive.is_empty();
        list.unchecked.extend(list.unresponsive.iter().map(|name| {
            format!(
                "{name} did not list its streams. It may be unreachable, overloaded or waiting for its disk."
            )
        }));
        list
    }

    fn add_peers(&mut self, group: &GroupView, report: &AssetReport) {
        let offline = group.peers.iter().filter(|peer| !report.online.contains(&peer.id));
        self.offline.extend(offline.map(PeerView::label));
        self.unresponsive.extend(report.unresponsive.values().cloned());
        let unchecked = report.health_unchecked().map(|(peer, why)| (group.label_of(peer), why));
        self.unchecked.extend(describe_unchecked(unchecked));
        self.unchecked.extend(report.unable_to_write().into_iter().map(|peer| {
            let name = group.label_of(peer);
            format!("Consumers whose leader is on {name} may have stopped delivering (`metawatch explain META_107`).")
        }));
    }

    fn add(&mut self, group: &Name, report: &AssetReport) {
        let (sums, own) = (&mut self.sums, &report.impact);
        for (sum, counts) in [(&mut sums.streams, own.streams), (&mut sums.consumers, own.consumers)] {
            sum.unavailable += counts.unavailable;
            sum.no_margin += counts.no_margin;
        }
        sums.complete &= own.complete;
        sums.voters_unchecked |= own.voters_unchecked;
        sums.age_ms = sums.age_ms.max(own.age_ms);
        self.unavailable.extend(in_group(group, report.list(Availability::Unavailable)));
        self.possibly_unavailable.extend(in_group(group, report.possibly_unavailable()));
        self.lost.extend(in_group(group, report.lost_data()));
        self.no_margin.extend(in_group(group, report.list(Availability::Degraded)));
        self.catch_up.extend(report.catch_up.values().cloned());
    }

    /// Adds the meta groups that this command couldn't reach, but that a running watcher knows. Their streams
    /// come from the list that the watcher collected earlier.
    pub(crate) fn with_missing_groups(
        mut self,
        watcher: &WatcherReport,
        view: &ClusterView,
        inventories: &Inventories,
    ) -> Self {
        for (key, site) in watcher.unreachable().filter(|(key, _)| view.group(key).is_none()) {
            self.lost_sites.push(site.unreachable_headline(key));
            self.offline.extend(site.peers.iter().map(|peer| printable(peer).into_owned()));
            self.several_groups = true;
            if let Some(inventory) = inventories.get(key) {
                self.add(key, &AssetReport::of_unreachable(inventory, site, view.epoch.closed));
            }
        }
        self.offline.sort();
        let not_reached = watcher.unreachable_in(view);
        self.sums.complete &= not_reached.is_none();
        self.unchecked.extend(not_reached.map(|it| it.description()));
        self
    }

    /// Records that no watcher sent its inventory.
    pub(crate) fn without_watcher(mut self) -> Self {
        self.lacks_watcher = !self.sums.complete;
        self.unchecked.extend(self.lacks_watcher.then(|| NO_WATCHER.to_owned()));
        self
    }

    /// Keeps only the streams and consumers that match `filter`, and recomputes the totals.
    pub(crate) fn only(mut self, filter: &AssetFilter) -> Self {
        let count = |list: &mut Vec<InGroup>| {
            list.retain(|InGroup { asset, .. }| {
                filter.has(&asset.account, asset.account_name.as_deref(), &asset.stream)
            });
            let consumers = list.iter().filter(|listed| listed.asset.consumer.is_some()).count();
            ((list.len() - consumers) as u64, consumers as u64)
        };
        self.lost.retain(|InGroup { asset, .. }| {
            filter.has(&asset.account, asset.account_name.as_deref(), &asset.stream)
        });
        count(&mut self.possibly_unavailable);
        let AssetImpact { streams, consumers, .. } = &mut self.sums;
        (streams.unavailable, consumers.unavailable) = count(&mut self.unavailable);
        (streams.no_margin, consumers.no_margin) = count(&mut self.no_margin);
        self
    }

    fn headline(&self) -> String {
        let unresponsive = (!self.unresponsive.is_empty()).then(|| join_some(self.unresponsive.clone()));
        match (self.sums.description(), unresponsive) {
            (Some(affected), None) => affected,
            (Some(affected), Some(names)) => format!("{affected}; streams on {names} may be down"),
            (None, Some(names)) => format!("streams on {names} may be down"),
            (None, None) if !self.sums.complete => "streams on the missing servers may be down".to_owned(),
            (None, None) => {
                format!("no unavailable or degraded streams or durable consumers found\n{WHAT_IS_CHECKED}")
            }
        }
    }

    pub(crate) fn text(&self) -> String {
        let mut lines = vec![self.headline()];
        // The servers of an unreachable site may still be running, so don't describe them as down.
        let (down, up) = if self.lost_sites.is_empty() {
            ("offline", "online")
        } else {
            ("offline or unreachable", "reachable")
        };
        if !self.offline.is_empty() {
            let age = human_duration(Duration::from_millis(self.sums.age_ms));
            lines.push(format!("{down}: {}", self.offline.join(", ")));
            lines.push(format!("the stream list is at most {age} old"));
        }
        if !self.lost_sites.is_empty() {
            lines.push("Streams at an unreachable site may still be serving its local clients.".to_owned());
        }
        if !self.sums.complete && !self.lacks_watcher && self.unresponsive.is_empty() {
            lines.push(
                "More may be affected. A stream or consumer whose servers are all offline is \
                 listed only if a watcher (`metawatch run`) saw it before they went offline."
                    .to_owned(),
            );
        }
        lines.extend(self.sums.voters_unchecked.then(|| VOTERS_UNCHECKED.to_owned()));
        lines.extend(self.unchecked.iter().cloned());
        // Omit data loss here, where it would be repeated for every peer of the stream. The "Lost data" list
        // shows it once.
        let behind = self.catch_up.iter().filter(|it| !it.is_only_a_loss());
        lines.extend(behind.map(|it| CatchUp { lost_messages: false, ..it.clone() }.description()));
        for (title, assets, up) in [
            ("Unavailable", &self.unavailable, up),
            ("May be down", &self.possibly_unavailable, "responding"),
            ("Degraded", &self.no_margin, up),
        ] {
            lines.extend((!assets.is_empty()).then(|| format!("\n{title}:")));
            lines.extend(assets.iter().map(|InGroup { asset, group }| {
                let name = labelled(asset, self.several_groups.then_some(group));
                let reason = asset.reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
                format!("  {name}: {} of {} replicas {up}{reason}", asset.online, asset.replicas)
            }));
        }
        if !self.lost.is_empty() {
            lines.insert(
                0,
                "data was lost: see the list at the end, and `metawatch explain META_109`".to_owned(),
            );
            lines.push("\nLost data:".to_owned());
            lines.extend(self.lost.iter().map(|InGroup { asset, group }| {
                let group = if self.several_groups { format!(" in {group}") } else { String::new() };
                format!("  {asset}{group}: {}", asset.reason)
            }));
        }
        [self.lost_sites.clone(), lines].concat().join("\n") + "\n"
    }
}

fn in_group<T>(group: &Name, assets: Vec<T>) -> impl Iterator<Item = InGroup<T>> {
    assets.into_iter().map(|asset| InGroup { asset, group: group.clone() })
}

pub(super) fn labelled(asset: &AffectedAsset, group: Option<&Name>) -> String {
    let kind = if asset.consumer.is_some() { "consumer" } else { "stream" };
    format!("{kind} {asset}{}", group.map(|group| format!(" in {group}")).unwrap_or_default())
}
