//! Combines an epoch with the open alerts into verdicts, a status, counts and a display order.
//!
//! An *epoch* is one poll of all servers. A *finding* is the result of one check for one peer or meta group,
//! and its *verdict* says whether there is a fault. The *status* is OK, WARNING, CRITICAL or UNKNOWN.
//!
//! If each output did this itself, `check` could print OK for a peer that the status page still shows as
//! offline because its alert is open.
//!
//! **Invariant:** every output copies from an [`Assessment`] and decides nothing itself.

pub(crate) mod reasons;
mod status;

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;

use super::assets::AssetOverview;
use crate::base::code;
use crate::base::name::Name;
use crate::base::rules::Rules;
use crate::decide::advice::{self, AdviceContext, Caution, Responders};
use crate::decide::alert::{Alert, AlertTable, Identity};
use crate::decide::check::{self, Check, Finding, Impact, ProbableCause, Subject, Verdict};
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_alerts::is_missed;
use crate::message::{Severity, State};
use crate::observe::view::{EpochFacts, GroupView, Part, PeerView};
use crate::pipeline::Step;
use crate::publish::event;
use crate::publish::event::heartbeat::worst_first;
pub(crate) use status::Status;

pub(crate) struct Assessment<'a> {
    pub(super) step: &'a Step,
    pub(super) alerts: &'a AlertTable,
    /// The state of the streams and consumers. It is only displayed, and affects no verdict.
    pub(super) assets: &'a AssetOverview,
    /// The overall status. OK requires at least one group, and positive evidence for every part of every
    /// group. If the poll yielded no information, the status is unknown even while alerts are open.
    pub(crate) status: Status,
    /// The status without the `missed` alerts.
    pub(super) own_status: Status,
    /// For CLI commands: a running watcher's alerts about faults that the command's own polls did not find, the
    /// worst first.
    pub(super) missed: Vec<MissedAlert<'a>>,
    /// The assessment of each meta group, sorted by the group's key for binary search.
    pub(super) groups: Vec<GroupAssessment<'a>>,
    /// The open alerts, the worst first.
    pub(super) incidents: Vec<&'a Alert>,
    /// The reasons why the health of some peers or groups is unknown.
    pub(super) unknown: Vec<String>,
}

pub(super) struct GroupAssessment<'a> {
    pub(super) view: &'a GroupView,
    pub(super) epoch: &'a EpochFacts,
    pub(super) found: &'a [Finding],
    /// The worst status among the group's findings, open alerts and warnings.
    pub(super) status: Status,
    /// The table of all alerts; `None` if no alert about this group is open, which saves the lookups.
    alerts: Option<&'a AlertTable>,
    // Each finding needs these, and computing them reads every peer.
    impact: OnceCell<Impact>,
    responders: OnceCell<Responders>,
}

/// A finding, combined with the open alert for the same check and subject.
#[derive(Clone, Copy)]
pub(super) struct AssessedFinding<'a> {
    pub(super) finding: &'a Finding,
    pub(super) alert: Option<&'a Alert>,
    /// The state of the open alert, if the alert is more serious than the latest poll's finding.
    pub(super) held: Option<State>,
    /// The effective verdict. An open alert overrides the finding's verdict until there is evidence of
    /// recovery.
    pub(super) verdict: Verdict,
    pub(super) severity: Severity,
    /// Stays WARNING or CRITICAL until the alert is resolved, even if the verdict is already healthy.
    pub(super) status: Status,
}

/// A running watcher's alert that a command reports in place of its `own` finding.
pub(super) struct MissedAlert<'a> {
    pub(super) alert: &'a OpenAlert,
    pub(super) check: &'static Check,
    pub(super) own: Option<AssessedFinding<'a>>,
}

/// The total numbers of meta groups, peers, servers and open incidents in a system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Counts {
    /// Meta groups.
    pub(crate) groups: u64,
    /// Meta groups whose status is not `OK`.
    pub(crate) groups_not_ok: u64,
    /// Peers of all groups.
    pub(crate) peers: u64,
    /// Peers that are offline.
    pub(crate) offline: u64,
    /// Peers that are suspected to be offline.
    pub(crate) suspected: u64,
    /// Servers that responded.
    pub(crate) servers: u64,
    /// Servers that responded and are not in a meta group.
    pub(crate) servers_without_group: u64,
    /// Open incidents.
    pub(crate) incidents: u64,
}

impl<'a> Assessment<'a> {
    pub(crate) fn new(step: &'a Step, alerts: &'a AlertTable) -> Self {
        let Step { view, findings, heartbeat, .. } = step;
        let mut incidents = worst_first(alerts);
        // `--group` has already removed the other meta groups from the view and the heartbeat, but not from
        // the alert table, so drop their alerts here.
        incidents.retain(|Alert { identity: Identity { group, .. }, .. }| {
            view.group(group).is_some() || heartbeat.active.iter().any(|open| open.group == group.as_str())
        });
        incidents.sort_by_key(|alert| {
            (alert.state != State::Firing, Reverse(alert.severity()), is_past_loss(alert, findings))
        });
        let alerted: BTreeSet<&Name> = incidents.iter().map(|alert| &alert.identity.group).collect();
        let warned = view.warned_groups();
        let groups = check::by_group(view, findings).map(|(group, found)| {
            // If the leader's peer list is incomplete, a peer that is missing from it may be offline.
            let is_listed = group.authority.as_ref().is_some_and(|authority| authority.complete);
            let is_known = view.epoch.informative && is_listed && !found.is_empty();
            let status = baseline_status(warned.contains(&group.key), is_known);
            let group = GroupAssessment {
                view: group,
                epoch: &view.epoch,
                found,
                status,
                alerts: alerted.contains(&group.key).then_some(alerts),
                impact: OnceCell::new(),
                responders: OnceCell::new(),
            };
            GroupAssessment {
                status: group.assessed_findings().map(|assessed| assessed.status).fold(status, Ord::max),
                ..group
            }
        });
        let mut groups: Vec<GroupAssessment<'a>> = groups.collect();
        let status = baseline_status(
            view.warnings().next().is_some(),
            view.epoch.ended_normally() && !groups.is_empty(),
        );
        let mut status = groups.iter().map(|group| group.status).fold(status, Ord::max);
        // An open alert affects the status even if its peer or group is missing from this epoch.
        for alert in &incidents {
            let open = Status::of_incident(alert.state, alert.severity());
            status = status.max(open);
            if let Ok(index) = groups.binary_search_by_key(&&alert.identity.group, |group| &group.view.key) {
                groups[index].status = groups[index].status.max(open);
            }
        }
        let status = if view.epoch.informative { status } else { Status::Unknown };
        let unknown = if status == Status::Ok { Vec::new() } else { reasons::reasons(view, findings) };
        Self {
            step,
            alerts,
            assets: AssetOverview::NONE,
            status,
            own_status: status,
            missed: Vec::new(),
            groups,
            incidents,
            unknown,
        }
    }

    pub(crate) fn with_assets(self, assets: &'a AssetOverview) -> Self {
        Self { assets, ..self }
    }

    /// Returns the status for the status page and `view --watch`, which show it beside the impact. Streams can stay
    /// unavailable for some seconds after their server's alert has resolved, which is too short for an alert of its own.
    pub(super) fn live_status(&self) -> Status {
        if self.status == Status::Ok && self.assets.has_unavailable() { Status::Warning } else { self.status }
    }

    /// Assesses a command's polls together with the open alerts of a running watcher.
    pub(crate) fn of_command(
        step: &'a Step,
        alerts: &'a AlertTable,
        assets: &'a AssetOverview,
        watcher_alerts: impl IntoIterator<Item = &'a OpenAlert>,
        rules: &Rules,
    ) -> Self {
        let own = Self::new(step, alerts).with_assets(assets);
        let missed: Vec<_> =
            watcher_alerts.into_iter().filter_map(|alert| own.if_missed(alert, rules)).collect();
        let status = missed.iter().map(MissedAlert::status).fold(own.status, Ord::max);
        // Drop the generic "no server responded" reason, because the watcher's alert gives more detail.
        let is_needed = |reason: &String| missed.is_empty() || reason != reasons::SELECTION_UNREACHABLE;
        Self { status, unknown: own.unknown.into_iter().filter(is_needed).collect(), missed, ..own }
    }

    fn if_missed(&self, alert: &'a OpenAlert, rules: &Rules) -> Option<MissedAlert<'a>> {
        let check = check::by_code(&alert.check)?;
        let group = self.group(&alert.group.as_str().into());
        let own = group.and_then(|group| group.assessed_findings().find(|it| alert.is_about(it.finding)));
        let advice = || match group.zip(own) {
            Some((group, own)) if own.finding.verdict.is_bad() => {
                advice::for_finding(own.finding, self.advice_context(group, own))
            }
            Some(_) | None => Vec::new(),
        };
        let (finding, severity) = (own.map(|it| it.finding), own.and_then(|it| it.status.severity()));
        is_missed(alert, check, finding, severity, advice, rules).then_some(MissedAlert { alert, check, own })
    }

    /// Returns the missed alerts about one group.
    pub(super) fn missed_in(&self, group: &GroupAssessment<'_>) -> impl Iterator<Item = &MissedAlert<'a>> {
        self.missed.iter().filter(|missed| missed.alert.group == group.view.key.as_str())
    }

    /// Returns the status to show for a group, which includes the missed alerts about it.
    pub(super) fn status_of(&self, group: &GroupAssessment<'_>) -> Status {
        self.missed_in(group).map(MissedAlert::status).fold(group.status, Ord::max)
    }

    pub(super) fn group(&self, key: &Name) -> Option<&GroupAssessment<'a>> {
        self.groups.get(self.groups.binary_search_by_key(&key, |group| &group.view.key).ok()?)
    }

    /// Returns this epoch's finding for the check and subject of an alert, together with its group.
    pub(super) fn of_alert(&self, alert: &Alert) -> Option<(&GroupAssessment<'a>, AssessedFinding<'a>)> {
        let Identity { check, group, peer } = &alert.identity;
        let group = self.group(group)?;
        let finding = check::find(group.found, check, *peer)?;
        Some((group, group.judge(finding)))
    }

    /// Returns the summary for a notification about this alert. Returns `None` unless the alert is firing and
    /// the latest poll confirms the fault.
    pub(super) fn page_summary(&self, alert: &Alert) -> Option<String> {
        let (group, assessed @ AssessedFinding { finding, .. }) = self.of_alert(alert)?;
        if alert.state != State::Firing || finding.verdict != Verdict::Fault {
            return None;
        }
        let of_watcher = self.step.explanations.of(finding).and_then(|it| it.page.clone());
        let system_name = self.step.system_name.as_deref();
        of_watcher.or_else(|| {
            event::page_summary(alert, finding, self.advice_context(group, assessed), system_name)
        })
    }

    /// Returns the caution for a finding. A running watcher may know more than a command's own polls.
    pub(super) fn caution_of(
        &self,
        group: &GroupAssessment<'a>,
        assessed: AssessedFinding<'a>,
    ) -> Option<Caution> {
        let finding = Some(assessed.finding).filter(|finding| finding.verdict.is_bad())?;
        let own = Caution::of(finding, self.advice_context(group, assessed));
        own.max(self.step.explanations.of(finding).and_then(|explanation| explanation.caution))
    }

    /// Returns the strongest caution among all findings.
    pub(super) fn caution(&self) -> Option<Caution> {
        let groups = self.groups.iter().filter(|group| group.status != Status::Ok);
        groups.flat_map(|group| group.assessed_findings().filter_map(|it| self.caution_of(group, it))).max()
    }

    pub(super) fn advice_context(
        &self,
        group: &GroupAssessment<'a>,
        assessed: AssessedFinding<'a>,
    ) -> AdviceContext<'a> {
        AdviceContext {
            view: &self.step.view,
            group: group.view,
            findings: group.found,
            impact: group.impact(),
            responders: *group.responders.get_or_init(|| Responders::of(group.view)),
            diagnosis: assessed.alert.map_or(&[], |alert| &alert.diagnosis),
            assets: self.assets.of_group(group.view.key.as_str()),
        }
    }

    /// Returns a one-line description of a group-wide problem, such as a lost quorum, without the evidence
    /// for it.
    pub(super) fn group_headline(
        &self,
        group: &GroupAssessment<'_>,
        assessed: AssessedFinding<'_>,
    ) -> String {
        let AssessedFinding { finding, alert, .. } = assessed;
        let diagnosis = alert.map_or(&[][..], |alert| &alert.diagnosis);
        let explanations =
            self.step.explanations.of(finding).and_then(|explanations| explanations.headline.clone());
        explanations
            .unwrap_or_else(|| event::group_headline(finding.check, group.view, Some(finding), diagnosis))
    }

    /// Returns the groups, worst status first. Within a status, groups with a group-wide fault come first,
    /// followed by the groups that can tolerate the fewest failures.
    pub(super) fn ranked(&self) -> Vec<&GroupAssessment<'a>> {
        let mut ranked: Vec<&GroupAssessment<'a>> = self.groups.iter().collect();
        ranked.sort_by_cached_key(|group| {
            let fails = |assessed: AssessedFinding<'_>| {
                assessed.status == group.status && assessed.is_about_the_group()
            };
            let urgency =
                || (!group.assessed_findings().any(fails), group.impact().failures_left.unwrap_or(i64::MAX));
            (Reverse(self.status_of(group)), (group.status != Status::Ok).then(urgency))
        });
        ranked
    }

    pub(super) fn counts(&self) -> Counts {
        let sum = |of: fn(&GroupAssessment<'_>) -> u64| self.groups.iter().map(of).sum();
        let servers = &self.step.view.servers;
        Counts {
            groups: self.groups.len() as u64,
            groups_not_ok: self.groups.iter().filter(|it| self.status_of(it) != Status::Ok).count() as u64,
            peers: sum(|group| group.view.peers.len() as u64),
            offline: sum(|group| group.count(Verdict::Fault)),
            suspected: sum(|group| group.count(Verdict::Suspect)),
            servers: servers.len() as u64,
            servers_without_group: servers.iter().filter(|server| server.part != Part::Member).count() as u64,
            incidents: self.incidents.len() as u64,
        }
    }
}

/// Whether an alert reports a loss that has already happened, and so is less urgent than a fault that is going on.
/// Orphans don't count, because restarting a server can still delete more of them.
fn is_past_loss(alert: &Alert, findings: &[Finding]) -> bool {
    let Identity { check, group, peer } = &alert.identity;
    *check == code::META_109
        && check::find(check::of_group(findings, group), check, *peer)
            .is_none_or(|it| it.problem.probable_cause != Some(ProbableCause::OrphansDeleted))
}

/// Returns the status before findings and alerts are considered. They can only make the status worse.
fn baseline_status(is_warned: bool, is_known: bool) -> Status {
    match (is_warned, is_known) {
        (true, _) => Status::Warning,
        (false, false) => Status::Unknown,
        (false, true) => Status::Ok,
    }
}

impl<'a> GroupAssessment<'a> {
    /// Whether every peer was polled, which is not so if the input has only the leader's reply.
    pub(super) fn all_polled(&self) -> bool {
        !self.view.peers.iter().any(|peer| reasons::was_not_polled(self.epoch, peer))
    }

    pub(super) fn judge(&self, finding: &'a Finding) -> AssessedFinding<'a> {
        let alert =
            self.alerts.and_then(|alerts| alerts.get(&Identity::of(finding))).filter(|alert| alert.is_open());
        let firing = alert.filter(|alert| alert.state == State::Firing);
        let known = if firing.is_some() { Verdict::Fault } else { Verdict::Suspect };
        let held = alert.filter(|_| known > finding.verdict).map(|alert| alert.state);
        let verdict = if held.is_some() && !finding.verdict.is_well() { known } else { finding.verdict };
        let severity = held.and(alert).or(firing).map_or(finding.severity, Alert::severity);
        AssessedFinding {
            finding,
            alert,
            held,
            verdict,
            severity,
            status: Status::of_verdict(verdict, severity, held),
        }
    }

    pub(super) fn assessed_findings(&self) -> impl Iterator<Item = AssessedFinding<'a>> {
        self.found.iter().map(|finding| self.judge(finding))
    }

    /// Returns each peer with its META_001 finding, if any. The order is worst status first, then the leader,
    /// then by name.
    pub(super) fn peers(&self) -> Vec<(&'a PeerView, Option<AssessedFinding<'a>>)> {
        let assessed: BTreeMap<_, _> =
            check::peers_of(self.found).map(|finding| (finding.peer, self.judge(finding))).collect();
        let mut peers: Vec<_> =
            self.view.peers.iter().map(|peer| (peer, assessed.get(&Some(peer.id)).copied())).collect();
        peers.sort_by_key(|&(peer, assessed)| {
            let status = assessed.map_or(Status::Unknown, |assessed| assessed.status);
            (Reverse(status), !peer.leader, peer.name.is_none(), &peer.name, peer.id)
        });
        peers
    }

    /// Returns how many peers have this verdict.
    pub(super) fn count(&self, verdict: Verdict) -> u64 {
        check::peers_of(self.found).filter(|finding| self.judge(finding).verdict == verdict).count() as u64
    }

    pub(super) fn peer_counts(&self) -> event::PeerCounts {
        event::PeerCounts::new(self.view, self.impact(), self.found)
    }

    pub(super) fn impact(&self) -> Impact {
        *self.impact.get_or_init(|| {
            self.alerts
                .map_or_else(|| check::impact(self.view, self.found), |all| all.impact(self.view, self.found))
        })
    }
}

impl MissedAlert<'_> {
    pub(super) fn status(&self) -> Status {
        Status::of_incident(self.alert.state, self.alert.severity)
    }
}

impl AssessedFinding<'_> {
    /// Whether the finding concerns the availability of the whole group, such as its quorum or leader.
    pub(super) fn is_about_the_group(&self) -> bool {
        self.finding.peer.is_none() && self.finding.about() == Subject::Membership
    }
}
