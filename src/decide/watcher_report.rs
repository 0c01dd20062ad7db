//! The report that a running watcher sends to CLI commands, which also reveals the meta groups that a command
//! could not reach.

mod group_names;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::check::Site;
use super::impact::{AssetReport, AssetReports};
use super::open_alert::OpenAlert;
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::base::text::join_some;
use crate::observe::view::{ClusterView, GroupView};
pub(crate) use group_names::GroupNames;

/// Why no watcher responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    NoWatcher,
    NoPermission,
    /// The watcher is frozen or busy, or the subscriber is not a watcher.
    TimedOut,
}

/// The outcome of the request for a watcher's open alerts.
#[derive(Clone, Debug, Default)]
pub(crate) enum WatcherResponse {
    Received {
        report: WatcherReport,
        asked: Stamp,
    },
    /// The request on this subject had no responders.
    Absent(String),
    /// The user has no permission to publish to this subject.
    Forbidden(String),
    /// The subject has a subscriber, but no response arrived.
    #[default]
    Silent,
}

impl WatcherResponse {
    pub(crate) fn report(&self) -> Option<&WatcherReport> {
        match self {
            Self::Received { report, .. } => Some(report),
            Self::Absent(_) | Self::Forbidden(_) | Self::Silent => None,
        }
    }
}

/// The maximum number of groups in a watcher's report.
const GROUPS_MAX: usize = 1_000;

/// A watcher's reply on `<prefix>.alerts`, as CLI commands read it.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct WatcherReport {
    pub(crate) alerts: Vec<OpenAlert>,
    /// The groups that the watcher knows.
    #[serde(default)]
    pub(crate) groups: Vec<KnownGroup>,
    /// How the groups were renamed by [`Self::named_as_in`].
    #[serde(skip)]
    pub(crate) names: GroupNames,
}

/// A meta group that a watcher knows.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct KnownGroup {
    /// The group's name in subjects.
    pub(crate) name: Name,
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: Name,
    /// How many peers responded to the watcher's last poll.
    pub(crate) answering: u64,
    /// The group's servers, if none of them responded to the last poll.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unreachable: Option<Site>,
    /// Whether the watcher's inventory shows that the group's streams are healthy; absent if it keeps none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inventory: Option<InventoryState>,
    /// The server IDs with which the removed peers last ran JetStream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed_server_ids: Vec<Name>,
}

/// Whether a watcher's inventory can vouch for the streams of a meta group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub(crate) enum InventoryState {
    /// Every running peer has listed its streams, and nothing is wrong with them or in doubt.
    Settled,
    /// A running peer has not listed its streams, or something is wrong with them or in doubt.
    #[serde(other)]
    Unsettled,
}

/// The meta groups that a watcher knows, but that did not respond to the command.
#[derive(Debug)]
pub(crate) struct UnreachableGroups {
    names: BTreeSet<Name>,
    /// Whether these groups prevent a command from reporting OK. They do if the watcher can reach one of
    /// them, or has a critical alert about one. An alert about an unreachable site is exempt, because a leaf
    /// site that is down for days must not block restarts in the hub.
    pub(crate) forbids_ok: bool,
}

impl KnownGroup {
    /// `assets` is `None` if the watcher keeps no inventory.
    pub(crate) fn all_of(view: &ClusterView, assets: Option<&AssetReports>) -> Vec<Self> {
        let state = |reports: &AssetReports, group: &GroupView| {
            let is_clear = |it: &AssetReport| it.inventory.is_all_clear(group, view.epoch.closed.wall_ns());
            if reports.get(&group.key).is_some_and(is_clear) {
                InventoryState::Settled
            } else {
                InventoryState::Unsettled
            }
        };
        let known = |group: &GroupView| Self {
            name: group.key.clone(),
            domain: group.domain.clone(),
            answering: group.answering,
            unreachable: (!group.heard).then(|| Site::of(group)),
            inventory: assets.map(|reports| state(reports, group)),
            removed_server_ids: group
                .removed
                .iter()
                .map(|it| it.run.clone())
                .filter(|it| !it.is_empty())
                .collect(),
        };
        view.groups.iter().take(GROUPS_MAX).map(known).collect()
    }
}

impl WatcherReport {
    /// Gives the groups the names that they have in a command's view.
    pub(crate) fn named_as_in(self, view: &ClusterView) -> Self {
        GroupNames::new(&self.groups, view).rename_report(self)
    }

    pub(crate) fn keeps_inventory(&self) -> bool {
        self.groups.iter().any(|group| group.inventory.is_some())
    }

    /// Whether the watcher has seen the process with this server ID as a peer, and then its removal.
    pub(crate) fn saw_removal_of(&self, server_id: &Name) -> bool {
        self.groups.iter().any(|group| group.removed_server_ids.contains(server_id))
    }

    /// Whether the watcher's inventory vouches for the streams of every group in the view.
    pub(crate) fn vouches_for(&self, view: &ClusterView) -> bool {
        let settled = self.groups.iter().filter(|it| it.inventory == Some(InventoryState::Settled));
        let settled: BTreeSet<&Name> = settled.map(|it| &it.name).collect();
        view.groups.iter().all(|group| settled.contains(&group.key))
    }

    /// Returns the groups of which no peer responds to the watcher.
    pub(crate) fn unreachable(&self) -> impl Iterator<Item = (&Name, &Site)> {
        self.groups.iter().filter_map(|group| Some((&group.name, group.unreachable.as_ref()?)))
    }

    /// Whether META_101 is firing for the alert's group. The group's other alerts are then left over from
    /// servers that failed one by one.
    fn is_about_lost_site(&self, alert: &OpenAlert) -> bool {
        self.alerts.iter().any(|it| it.check == code::META_101 && it.is_critical() && it.group == alert.group)
            && self.unreachable().any(|(name, site)| name.as_str() == alert.group && !site.cluster_responds)
    }

    /// Returns the groups that the watcher knows but that are missing from the command's view, if any.
    pub(crate) fn unreachable_in(&self, view: &ClusterView) -> Option<UnreachableGroups> {
        // If several groups in one domain respond, their names can't be matched, so compare their number.
        let has_another_name = |group: &KnownGroup| {
            let known = self.groups.iter().filter(|it| it.domain == group.domain && it.answering > 0);
            group.answering > 0
                && view.groups.iter().filter(|it| it.domain == group.domain).count() >= known.count()
        };
        let is_heard = |name: &Name| {
            view.group(name).is_some()
                || self.groups.iter().any(|it| it.name == *name && has_another_name(it))
        };
        let listed = self.groups.iter().map(|group| (group.name.clone(), group.answering > 0));
        let alerted = self
            .alerts
            .iter()
            .map(|alert| (Name::new(&alert.group), alert.is_critical() && !self.is_about_lost_site(alert)));
        let mut unreachable = UnreachableGroups { names: BTreeSet::new(), forbids_ok: false };
        for (name, forbids_ok) in listed.chain(alerted).filter(|(name, _)| !is_heard(name)) {
            unreachable.names.insert(name);
            unreachable.forbids_ok |= forbids_ok;
        }
        (!unreachable.names.is_empty()).then_some(unreachable)
    }
}

impl UnreachableGroups {
    pub(crate) fn description(&self) -> String {
        let (groups, is, was) =
            if self.names.len() == 1 { ("group", "is", "was") } else { ("groups", "are", "were") };
        let names: Vec<String> = self.names.iter().map(ToString::to_string).collect();
        format!("meta {groups} {} {is} unreachable and {was} not checked", join_some(names))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::rules::Rules;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::observe::view::{self, History};

    fn view_of_default_group() -> ClusterView {
        let mut history = History::default();
        let gathered =
            FakeCluster::new(3, &[]).epoch(|number, now, timeout| history.plan(number, now, timeout));
        view::merge(&gathered, &mut history, &Rules::default())
    }

    #[test]
    fn sole_responding_group_of_domain_gets_the_commands_name() {
        for (groups, expected) in [
            (&[("default-c1", "", 3), ("edge", "edge", 3)], ["default", "edge"]),
            (&[("default", "", 0), ("default-c1", "", 1)], ["default-former", "default"]),
            (&[("default", "", 3), ("default-c1", "", 0)], ["default", "default-c1"]),
            (&[("default", "", 3), ("default-c1", "", 3)], ["default", "default-c1"]),
        ] {
            let alerts = groups.map(|(group, ..)| {
                json!({"check": "META_103", "group": group, "name": "_", "state": "firing", "severity": "critical", "since": ""})
            });
            let site = json!({"clusters": ["c0"], "peers": [], "cluster_responds": false});
            let known = groups.map(|(name, domain, answering)| {
                let unreachable = (answering == 0).then_some(&site);
                json!({"name": name, "domain": domain, "answering": answering, "unreachable": unreachable})
            });
            let reply = json!({"alerts": alerts, "groups": known}).to_string();
            let report: WatcherReport = serde_json::from_str(&reply).expect("a report");
            let report = report.named_as_in(&view_of_default_group());
            assert!(report.alerts.iter().map(|it| &it.group).eq(expected), "{report:?}");
            let theirs = report.groups.iter().map(|it| report.names.theirs(&it.name).as_str());
            assert!(theirs.eq(groups.map(|(name, ..)| name)), "{report:?}");
        }
    }

    #[test]
    fn unchecked_meta_group_can_prevent_ok_status() {
        let view = view_of_default_group();
        let group = |name, domain, answering| json!({"name": name, "domain": domain, "answering": answering});
        let alert = |severity| json!({"check": "META_101", "group": "edge", "name": "_", "state": "firing", "severity": severity, "since": ""});
        let lost = |cluster_responds: bool| {
            let mut edge = group("edge", "edge", 0);
            edge["unreachable"] = json!({"clusters": [], "peers": [], "cluster_responds": cluster_responds});
            json!({"alerts": [alert("critical")], "groups": [edge]})
        };
        let after_lost_quorum = |state: &str, severity| {
            let (mut reply, mut quorum, mut site) = (lost(false), alert("critical"), alert(severity));
            (quorum["check"], site["state"]) = (json!("META_006"), json!(state));
            reply["alerts"] = json!([quorum, site]);
            reply
        };
        for (reply, forbids_ok) in [
            (lost(false), Some(false)),
            (after_lost_quorum("firing", "critical"), Some(false)),
            (after_lost_quorum("suspected", "warning"), Some(true)),
            (lost(true), Some(true)),
            (json!({"alerts": [], "groups": [group("default", "", 3)]}), None),
            (json!({"alerts": [], "groups": [group("default-c1", "", 3)]}), None),
            (
                json!({"alerts": [], "groups": [group("default", "", 3), group("default-c2", "", 3)]}),
                Some(true),
            ),
            (json!({"alerts": [], "groups": [group("edge", "edge", 2)]}), Some(true)),
            (json!({"alerts": [alert("warning")], "groups": [group("edge", "edge", 0)]}), Some(false)),
            (json!({"alerts": [alert("critical")]}), Some(true)),
        ] {
            let report: WatcherReport = serde_json::from_str(&reply.to_string()).expect("a report");
            assert_eq!(report.unreachable_in(&view).map(|it| it.forbids_ok), forbids_ok, "{reply}");
        }
    }
}
