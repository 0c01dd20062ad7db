//! A running watcher's alerts, as CLI commands use them. A one-shot command cannot detect faults that only
//! show over time, such as a crash loop.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::advice::Caution;
use super::check::{self, Finding};
use crate::base::code;
use crate::base::name::PeerId;
use crate::base::text::printable;
use crate::message::{Advice, Cause, CauseKind, Severity, State};
use crate::observe::view::{Answer, GroupView};

/// An open alert, as a watcher lists it in its reply on `<prefix>.alerts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OpenAlert {
    /// The code of the check.
    pub(crate) check: String,
    /// The name that identifies the meta group, such as `default`.
    pub(crate) group: String,
    /// The ID of the peer; absent for a whole group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
    /// The name of the peer; `_` for a whole group.
    pub(crate) name: String,
    /// The state of the alert.
    pub(crate) state: State,
    /// The severity of the alert.
    pub(crate) severity: Severity,
    /// When the first evidence was seen, by the watcher's clock. RFC 3339, UTC.
    pub(crate) since: String,
    #[serde(default, skip_serializing)]
    pub(crate) incident: String,
    #[serde(default, skip_serializing)]
    pub(crate) seq: u64,
    #[serde(flatten)]
    pub(crate) explanation: AlertExplanation,
}

/// An alert's summary, cause and advice as of the last poll. A watcher omits them for some alerts, to keep
/// its reply small.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct AlertExplanation {
    /// What happened, on one line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<String>,
    /// For an alert about a whole group: the summary without its reasons.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) headline: Option<String>,
    /// The title of the status page while this is the worst alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) page: Option<String>,
    /// The probable cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<Cause>,
    /// What to do next.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) advice: Vec<Advice>,
    /// The warning against a restart that `page` contains, which `check` repeats in its first line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) caution: Option<Caution>,
    /// The IDs of the peers that are responsible for a group-level alert.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) peers: Vec<String>,
    /// For META_104: the IDs of the two peers at the ends of each missing route.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing_routes: Vec<[String; 2]>,
    /// Whether offline peers may only be cut off, and still serve clients in their own cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_impact_local: bool,
}

impl OpenAlert {
    pub(crate) fn is_critical(&self) -> bool {
        self.state == State::Firing && self.severity == Severity::Critical
    }

    /// Whether the servers seem to be deleting orphans. That pages only after the next inventory, but a restart
    /// before then can already delete the last copy of a stream.
    fn reports_deleted_orphans(&self) -> bool {
        self.check == code::META_109 && self.explanation.caution.is_some()
    }

    pub(crate) fn is_planned_stop(&self) -> bool {
        let is_stop = self.explanation.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::Stopping);
        self.check == code::META_001 && self.state == State::Firing && is_stop
    }

    /// Whether a finding of the same group has the same check and the same peer.
    pub(crate) fn is_about(&self, finding: &Finding) -> bool {
        finding.check == self.check && finding.peer.as_ref().map(PeerId::as_str) == self.peer.as_deref()
    }

    pub(crate) fn has_subject(&self, check: &str, group: &str, peer: Option<&str>) -> bool {
        self.check == check && self.group == group && self.peer.as_deref() == peer
    }

    /// Returns a one-line summary, escaped for printing.
    pub(crate) fn summary(&self) -> String {
        let plain = || {
            let title = check::by_code(&self.check).map_or("an alert", |check| check.title);
            let subject =
                if self.peer.is_some() { self.name.clone() } else { format!("meta group {}", self.group) };
            format!("{subject}: {title}, since {}", self.since)
        };
        printable(&self.explanation.summary.clone().unwrap_or_else(plain)).into_owned()
    }

    /// Returns the peers that the alert is about; empty if it concerns only the group as a whole.
    fn peers(&self) -> BTreeSet<PeerId> {
        self.peer.iter().chain(&self.explanation.peers).filter_map(|id| PeerId::parse(id)).collect()
    }
}

/// Whether these alerts include a critical alert about this group's lost quorum.
pub(crate) fn has_lost_quorum(alerts: &[OpenAlert], group: &str) -> bool {
    alerts.iter().any(|alert| alert.check == code::META_006 && alert.is_critical() && alert.group == group)
}

/// Returns the alerts that block stopping these peers. An alert doesn't block the restart that would fix it.
pub(crate) fn forbidding<'a>(
    alerts: &'a [OpenAlert],
    group: &GroupView,
    stopping: &BTreeSet<PeerId>,
) -> Vec<&'a OpenAlert> {
    // SERVER_008 never blocks a stop: it reports a restart that has already finished, and a rolling restart
    // raises it for every server.
    let counts = |alert: &&OpenAlert| {
        (alert.is_critical()
            || alert.reports_deleted_orphans()
            || !alert.explanation.missing_routes.is_empty())
            && alert.group == group.key.as_str()
            && alert.check != code::SERVER_008
    };
    let serious = || alerts.iter().filter(counts);
    let is_a_repair = serious().any(|alert| !alert.peers().is_disjoint(stopping));
    // An alert about a silent peer need not block the stop, because the quorum counts already exclude that
    // peer.
    let is_counted_on = |id: &PeerId| {
        !stopping.contains(id)
            && group.peer(*id).is_some_and(|peer| peer.member && peer.answer == Answer::Member)
    };
    let forbids = |alert: &&OpenAlert| {
        let (peers, missing_routes) = (alert.peers(), &alert.explanation.missing_routes);
        match &alert.peer {
            // Two remaining servers must reach each other. Restarting either end may be the route's repair.
            None if !missing_routes.is_empty() => {
                let remains = |end: &String| PeerId::parse(end).as_ref().is_some_and(is_counted_on);
                missing_routes.iter().any(|ends| ends.iter().all(remains))
            }
            // Servers that cannot write must be restarted one at a time, so META_107 doesn't block a stop
            // that repairs one of them. This also applies to a server that has since gone offline, and so
            // appears in its own alert but no longer in META_107.
            // Without write errors, it names no servers, and `ok-to-stop` judges those streams by itself.
            None if alert.check == code::META_107 => {
                !is_a_repair && serious().any(|it| !it.peers().is_empty())
            }
            None => peers.is_empty() || !peers.is_subset(stopping),
            // A server that has a critical alert may be stopped for repair even if other servers have one
            // too. Disks tend to fill on all servers at once, and some server has to be stopped first to get
            // a larger disk.
            Some(_) if is_a_repair && alert.check != code::META_001 => false,
            Some(_) => peers.iter().any(is_counted_on),
        }
    };
    serious().filter(forbids).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::rules::Rules;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::observe::view::{self, History};

    /// Builds an alert from `CHECK/peer`, or a group-level alert with its responsible peers from text such as
    /// `META_103+s2`.
    fn alert(text: &str) -> OpenAlert {
        let mut words = text.split(['/', '+']);
        let (check, peers) = (words.next(), words.map(PeerId::of_server).collect::<Vec<_>>());
        let mut alert = json!({
            "check": check, "group": "default", "name": "_", "state": "firing", "severity": "critical", "since": "",
        });
        if text.contains('/') {
            alert["peer"] = json!(peers[0]);
        } else {
            alert["peers"] = json!(peers);
        }
        serde_json::from_value(alert).expect("an alert")
    }

    /// Returns which of five servers may stop. `s5` is dead.
    fn allowed(alerts: &[OpenAlert]) -> String {
        let (mut cluster, mut history) = (FakeCluster::new(5, &[]), History::default());
        cluster.dead.insert(5);
        let gathered = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let view = view::merge(&gathered, &mut history, &Rules::default());
        let may_stop = |number: &char| {
            forbidding(alerts, &view.groups[0], &[PeerId::of_server(&format!("s{number}"))].into()).is_empty()
        };
        "12345".chars().filter(may_stop).collect()
    }

    #[test]
    fn critical_alert_blocks_stopping_unaffected_servers() {
        for (alerts, servers) in [
            ("META_103+s2", "2"),
            ("META_103+s2 META_001/s2", "2"),
            ("META_103+s5 META_001/s5", "5"),
            ("META_103+s1+s2", ""),
            ("META_103", ""),
            ("META_107+s1+s2", "12"),
            ("META_107 META_001/s2", "2"),
            ("META_107 META_001/s5", "5"),
            ("META_107", "12345"),
            ("META_002", ""),
            ("META_001/s5", "12345"),
            ("META_001/s2", "2"),
            ("META_001/s1 META_001/s2", ""),
            ("SERVER_019/s3", "3"),
            ("SERVER_019/s1 SERVER_019/s2 SERVER_019/s3", "123"),
            ("SERVER_019/s1 META_103+s2", "2"),
            ("SERVER_019/s9", "12345"),
            ("SERVER_008/s1", "12345"),
        ] {
            assert_eq!(allowed(&alerts.split(' ').map(alert).collect::<Vec<_>>()), servers, "{alerts}");
        }
    }

    #[test]
    fn warnings_and_alerts_of_other_groups_do_not_block_stop() {
        let others = [
            OpenAlert { severity: Severity::Warning, ..alert("META_103+s2") },
            OpenAlert { state: State::Suspected, ..alert("META_001/s2") },
            OpenAlert { group: "edge".to_owned(), ..alert("META_103+s2") },
        ];
        assert_eq!(allowed(&others), "12345");
    }
}
