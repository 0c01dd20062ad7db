//! Statistics of groups and peers, for tables and metrics.

use serde::Serialize;

use crate::decide::check::{self, Check, Verdict};
use crate::message::EventGroup;
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::Row;
use crate::present::assessment::{GroupAssessment, reasons};
use crate::publish::event;

/// The statistics of a meta group: the values in its events, plus counts of its unhealthy peers.
#[derive(Clone, Debug, Serialize)]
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
}

impl GroupNumbers {
    pub(in crate::present) fn new(assessed: &GroupAssessment<'_>) -> Self {
        let group = assessed.view;
        let silent =
            group.peers.iter().filter(|peer| peer.answer == Answer::None && peer.symptoms.absent_epochs == 0);
        Self {
            numbers: event::event_group(group, assessed.impact()),
            offline: assessed.count(Verdict::Fault),
            suspected: assessed.count(Verdict::Suspect),
            silent: silent.filter(|peer| !reasons::was_not_polled(assessed.epoch, peer)).count() as u64,
            not_current: group.peers.iter().filter(|peer| peer.symptoms.behind.is_some()).count() as u64,
            lag: group.peers.iter().filter_map(|peer| peer.row.as_ref()).map(|row| row.lag).max(),
        }
    }
}

/// The values for a peer's metrics.
#[derive(Clone, Debug)]
pub(crate) struct PeerNumbers {
    /// The name of the peer's meta group.
    pub(crate) group: String,
    /// The group's domain; empty for none.
    pub(crate) domain: String,
    /// The peer ID.
    pub(crate) id: String,
    /// The server name; `None` if no server ever reported it.
    pub(crate) name: Option<String>,
    /// The cluster that the peer last responded from; empty if unknown.
    pub(crate) cluster: String,
    /// The META_001 verdict on whether the peer is offline.
    pub(crate) verdict: Verdict,
    /// Whether this peer is the leader, whose peer list is authoritative.
    pub(crate) leader: bool,
    /// The peer's entry in the leader's peer list; `None` without a list, and for the leader itself.
    pub(crate) row: Option<Row>,
}

impl PeerNumbers {
    pub(crate) fn new(group: &GroupView, peer: &PeerView, verdict: Verdict) -> Self {
        Self {
            group: group.key.as_str().to_owned(),
            domain: group.domain.as_str().to_owned(),
            id: peer.id.as_str().to_owned(),
            name: peer.name.as_ref().map(|name| name.as_str().to_owned()),
            cluster: peer.cluster.as_str().to_owned(),
            verdict,
            leader: peer.leader,
            row: peer.row.clone(),
        }
    }
}

/// The result of one check for a meta group. For a per-peer check, this is the result of the worst peer.
#[derive(Clone, Debug)]
pub(crate) struct CheckNumbers {
    /// The code of the check.
    pub(crate) check: &'static str,
    /// The name of the group.
    pub(crate) group: String,
    /// The group's domain; empty for none.
    pub(crate) domain: String,
    /// The check's verdict; [`Verdict::Unknown`] if the check has no finding for this group.
    pub(crate) verdict: Verdict,
}

impl CheckNumbers {
    /// Returns the results of these checks for a group, except META_001, which has its own metrics.
    pub(in crate::present) fn of_group(
        assessed: &GroupAssessment<'_>,
        checks: &[&'static Check],
    ) -> Vec<Self> {
        let group = assessed.view;
        let worst = |check: &Check| {
            let own = assessed.found.iter().filter(|finding| finding.check == check.code);
            let verdicts = own.map(|finding| assessed.judge(finding).verdict);
            // Verdicts are ordered from best to worst, so the maximum is the worst.
            verdicts.filter(|verdict| *verdict != Verdict::Gone).max().unwrap_or(Verdict::Unknown)
        };
        let reported = checks.iter().filter(|check| !check::is_about_peers_online(check));
        reported
            .map(|check| Self {
                check: check.code,
                group: group.key.as_str().to_owned(),
                domain: group.domain.as_str().to_owned(),
                verdict: worst(check),
            })
            .collect()
    }
}
