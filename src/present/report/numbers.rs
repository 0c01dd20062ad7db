//! Statistics of groups and peers, for tables and metrics.

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::code;
use crate::decide::check::{Check, Verdict};
use crate::decide::open_alert::OpenAlert;
use crate::message::{EventGroup, Severity};
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::Row;
use crate::present::assessment::{AssessedFinding, Assessment, GroupAssessment, Status, reasons};
use crate::publish::event;

/// The statistics of a meta group: the values in its events, plus counts of its unhealthy peers.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct GroupNumbers {
    /// The group's name, leader, size and quorum, in the same form as in alert events.
    #[serde(flatten)]
    pub(crate) numbers: EventGroup,
    /// How many peers are offline.
    pub(crate) offline: u64,
    /// How many peers are suspected to be offline.
    pub(crate) suspected: u64,
    /// How many peers did not respond.
    pub(crate) silent: u64,
    /// How many peers respond, but are behind the leader.
    pub(crate) not_current: u64,
    /// How many operations the slowest peer is behind; `null` if no leader reported a peer list.
    pub(crate) lag: Option<u64>,
    /// The worst status of the group and its peers.
    #[serde(skip)]
    pub(crate) status: Status,
    /// The verdict of each check by its code. For a per-peer check, this is the verdict on the worst peer.
    #[serde(skip)]
    pub(crate) checks: Vec<(&'static str, Verdict)>,
}

impl GroupNumbers {
    /// Includes the verdicts of `checks`, except META_001, which has its own metrics.
    pub(in crate::present) fn new(
        assessed: &GroupAssessment<'_>,
        assessment: &Assessment<'_>,
        checks: &[&Check],
    ) -> Self {
        let group = assessed.view;
        let worst = |code: &str| {
            let own = assessed.found.iter().filter(|finding| finding.check == code);
            let missed = assessment.missed_in(assessed).filter(|missed| missed.check.code == code);
            let verdicts =
                own.map(|finding| assessed.judge(finding).verdict).chain(missed.map(|_| Verdict::Fault));
            // Verdicts are ordered from best to worst, so the maximum is the worst.
            verdicts.filter(|verdict| *verdict != Verdict::Gone).max().unwrap_or(Verdict::Unknown)
        };
        let checks = checks.iter().filter(|check| check.code != code::META_001);
        let silent =
            group.peers.iter().filter(|peer| peer.answer == Answer::None && peer.symptoms.absent_epochs == 0);
        Self {
            numbers: event::event_group(group, assessed.impact()),
            offline: assessed.count(Verdict::Fault),
            suspected: assessed.count(Verdict::Suspect),
            silent: silent.filter(|peer| !reasons::was_not_polled(assessed.epoch, peer)).count() as u64,
            not_current: group.peers.iter().filter(|peer| peer.symptoms.behind.is_some()).count() as u64,
            lag: group.peers.iter().filter_map(|peer| peer.row.as_ref()).map(|row| row.lag).max(),
            status: assessed.status,
            checks: checks.map(|check| (check.code, worst(check.code))).collect(),
        }
    }

    pub(crate) fn labels(&self) -> [(&'static str, &str); 2] {
        [("domain", &self.numbers.domain), ("group", &self.numbers.name)]
    }
}

/// A peer and the values for its metrics. JSON shows only its ID and name.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct PeerNumbers {
    #[serde(skip)]
    pub(crate) group: String,
    /// The group's domain; empty for none.
    #[serde(skip)]
    pub(crate) domain: String,
    /// The Raft peer ID, which stays the same across restarts.
    pub(crate) id: String,
    /// The server name; `null` if no server ever reported it.
    pub(crate) name: Option<String>,
    /// The cluster that the peer last responded from; empty if unknown.
    #[serde(skip)]
    pub(crate) cluster: String,
    /// The META_001 verdict on whether the peer is offline.
    #[serde(skip)]
    pub(crate) verdict: Verdict,
    /// Whether the finding has a critical alert. Unlike the verdict, this ignores the latest poll, so that a standby
    /// never reports a planned stop as critical before the active watcher does.
    #[serde(skip)]
    pub(crate) is_critical: bool,
    /// Whether this peer is the leader, whose peer list is authoritative.
    #[serde(skip)]
    pub(crate) leader: bool,
    /// The peer's entry in the leader's peer list; `None` without a list, and for the leader itself.
    #[serde(skip)]
    pub(crate) row: Option<Row>,
}

impl PeerNumbers {
    pub(in crate::present) fn new(group: &GroupView, peer: &PeerView, assessed: AssessedFinding<'_>) -> Self {
        Self {
            group: group.key.as_str().to_owned(),
            domain: group.domain.as_str().to_owned(),
            id: peer.id.as_str().to_owned(),
            name: peer.name.as_ref().map(|name| name.as_str().to_owned()),
            cluster: peer.cluster.as_str().to_owned(),
            verdict: assessed.verdict,
            is_critical: assessed.alert.is_some_and(|alert| alert.severity() == Severity::Critical),
            leader: peer.leader,
            row: peer.row.clone(),
        }
    }

    /// Builds the peer from a watcher's alert, for when the command's own polls don't show that peer. This happens
    /// without a leader, because no server then lists the silent peers.
    pub(super) fn of_unlisted(alert: &OpenAlert, group: Option<&GroupView>) -> Option<Self> {
        let id = alert.peer.clone()?;
        Some(Self {
            group: alert.group.clone(),
            domain: group.map_or("", |group| group.domain.as_str()).to_owned(),
            name: Some(alert.name.clone()).filter(|name| *name != id),
            id,
            cluster: String::new(),
            verdict: Verdict::Fault,
            is_critical: alert.severity == Severity::Critical,
            leader: false,
            row: None,
        })
    }

    pub(crate) fn labels(&self) -> [(&'static str, &str); 3] {
        [("domain", &self.domain), ("group", &self.group), ("peer", &self.id)]
    }
}
