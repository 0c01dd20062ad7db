//! Shares a watcher's open alerts with commands such as `check`.
//!
//! A command polls only briefly, so it could print OK between two crashes of a crash loop. The watcher
//! therefore explains its open alerts, and the command adds them to its own report.

use super::{CheckReport, FindingReport, PeerNumbers, PeerReport, Status, summary};
use crate::base::code;
use crate::base::rules::{Basis, Limits, Rules};
use crate::decide::alert::Alert;
use crate::decide::check::{self, Subject, Verdict};
use crate::decide::open_alert::{AlertExplanation, OpenAlert};
use crate::message::{ActiveAlert, Advice, LIST_MAX, State};
use crate::present::assessment::{AssessedFinding, Assessment, reasons};

/// Returns an alert's current summary, cause and advice. They are empty if the latest poll has no finding for
/// the alert.
fn explain(assessment: &Assessment<'_>, alert: &Alert) -> AlertExplanation {
    let Some((group, assessed)) = assessment.of_alert(alert) else { return AlertExplanation::default() };
    let FindingReport { summary, cause, advice, .. } = FindingReport::new(assessed, group, assessment);
    let peers = assessed.finding.problem.due_to.iter().map(ToString::to_string).collect();
    let is_shown = assessed.is_about_the_group() && assessed.finding.verdict.is_bad();
    let headline = is_shown.then(|| assessment.group_headline(group, assessed));
    AlertExplanation {
        summary: Some(summary),
        headline,
        page: assessment.page_summary(alert),
        cause,
        advice,
        caution: assessment.caution_of(group, assessed),
        peers,
        is_impact_local: assessed.finding.problem.is_impact_local,
    }
}

/// Returns the explanation that the reply on `<prefix>.alerts` has for the alert at `rank`. To keep the reply
/// small, only the worst alerts have one, and META_109, because `ok-to-stop` decides by its caution.
pub(crate) fn explain_in_reply(assessment: &Assessment<'_>, rank: usize, alert: &Alert) -> AlertExplanation {
    let is_explained = rank < LIST_MAX || alert.identity.check == code::META_109;
    if is_explained { explain(assessment, alert) } else { AlertExplanation::default() }
}

/// Returns the open alerts, worst first, in the form that a watcher sends to commands such as `check`.
pub(crate) fn all(assessment: &Assessment<'_>) -> impl Iterator<Item = OpenAlert> {
    assessment.incidents.iter().map(|alert| {
        let ActiveAlert { check, group, peer, name, state, severity, since, incident, seq, .. } =
            ActiveAlert::of(alert);
        let explanation = explain(assessment, alert);
        OpenAlert { check, group, peer, name, state, severity, since, incident, seq, explanation }
    })
}

impl CheckReport {
    /// Adds the watcher's alerts about faults that this command's own polls did not find.
    pub(crate) fn with_alerts(
        mut self,
        alerts: &[OpenAlert],
        assessment: &Assessment<'_>,
        rules: &Rules,
    ) -> Self {
        let with_alert = |alert| Some((finding(alert, assessment, rules)?, alert));
        let (added, added_alerts): (Vec<_>, Vec<_>) = alerts.iter().filter_map(with_alert).unzip();
        if added.is_empty() {
            return self;
        }
        // Drop the generic "no server responded" reason, because the watcher's alert gives more detail.
        self.unknown.retain(|reason| reason != reasons::SELECTION_UNREACHABLE);
        let key = |finding: &FindingReport| {
            (finding.check, finding.group.clone(), finding.peer.as_ref().map(|peer| peer.id.clone()))
        };
        self.findings.retain(|own| added.iter().all(|finding| key(finding) != key(own)));
        let status = added.iter().map(FindingReport::status).fold(self.status, Status::max);
        for finding in added {
            let series =
                self.checks.iter_mut().filter(|it| it.check == finding.check && it.group == finding.group);
            series.for_each(|it| it.verdict = Verdict::Fault);
            // An unreachable site (META_101) is listed before other findings with the same status.
            let rank = |it: &FindingReport| (it.status(), it.check == code::META_101);
            let at = self.findings.iter().take_while(|own| rank(own) >= rank(&finding)).count();
            self.findings.insert(at, finding);
        }
        let mut assessment = assessment.clone();
        assessment.status = status;
        self.summary = summary::of_system(&assessment, &self.findings, &added_alerts).0;
        (self.status, self.code) = (status, status.code());
        self
    }
}

/// Converts a watcher's alert into a finding for a command's report. Returns `None` if the alert isn't
/// firing, if the command's own finding supersedes it, or if the command's `--checks`, `--basis` or limits
/// exclude it.
pub(in crate::present) fn finding(
    alert: &OpenAlert,
    assessment: &Assessment<'_>,
    rules: &Rules,
) -> Option<FindingReport> {
    let check = check::by_code(&alert.check)
        .filter(|check| alert.state == State::Firing && (rules.checks.is_none() || check.is_chosen(rules)))?;
    let group = assessment.group(&alert.group.as_str().into());
    let is_same = |assessed: &AssessedFinding<'_>| alert.is_about(assessed.finding);
    let own = group.and_then(|group| {
        Some(FindingReport::new(group.assessed_findings().find(is_same)?, group, assessment))
    });
    // Only the watcher knows whether a server was removed, and which.
    let is_about_removal = |own: &FindingReport| {
        let theirs = &alert.explanation.advice;
        !theirs.is_empty() && own.advice.iter().chain(theirs).any(Advice::is_removal_warning)
    };
    let is_settled = |own: &FindingReport| {
        let status = Status::of_incident(alert.state, alert.severity);
        own.status() > status
            || (own.status() == status && !(check.about == Subject::Condition && is_about_removal(own)))
            || (own.measure.is_some() && rules.limits != Limits::default())
    };
    // Ignore the watcher's warning if our own poll shows that the peer or group is back. Other warnings are
    // kept, because a single poll cannot disprove a fault that takes time to detect, such as a crash loop.
    let is_outdated = |own: &FindingReport| {
        !alert.is_critical() && check.about == Subject::Membership && own.verdict.is_well()
    };
    if own.as_ref().is_some_and(|own| is_settled(own) || is_outdated(own))
        || (check.code == code::META_001 && rules.basis == Basis::Reported)
    {
        return None;
    }
    let domain = group.map(|group| group.view.domain.as_str().to_owned()).unwrap_or_default();
    Some(FindingReport {
        check: check.code,
        group: alert.group.clone(),
        peer: own.and_then(|own| own.peer).or_else(|| unlisted_peer(alert, &domain)),
        verdict: Verdict::Fault,
        severity: alert.severity,
        measure: None,
        held: Some(State::Firing),
        basis: None,
        cause: alert.explanation.cause.clone(),
        diagnosis: Vec::new(),
        advice: alert.explanation.advice.clone(),
        summary: alert.summary(),
    })
}

/// Builds the peer from the alert, for when the command's own polls don't show that peer. This happens
/// without a leader, because no server then lists the silent peers.
fn unlisted_peer(alert: &OpenAlert, domain: &str) -> Option<PeerReport> {
    let id = alert.peer.clone()?;
    let name = Some(alert.name.clone()).filter(|name| *name != id);
    let numbers = PeerNumbers {
        group: alert.group.clone(),
        domain: domain.to_owned(),
        id: id.clone(),
        name: name.clone(),
        cluster: String::new(),
        verdict: Verdict::Fault,
        leader: false,
        row: None,
    };
    Some(PeerReport { id, name, numbers })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::name::PeerId;
    use crate::message::Monitor;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::pipeline::{Pipeline, Settings};
    use crate::present::report::selection::ChosenGroups;

    /// Returns the `check` report for a cluster that looks healthy, while a watcher has the given alert open.
    fn report(rules: Rules, check: &str, peer: Option<&str>, severity: &str) -> CheckReport {
        report_of("default", rules, check, peer, severity)
    }

    fn report_of(group: &str, rules: Rules, check: &str, peer: Option<&str>, severity: &str) -> CheckReport {
        report_of_selection(&ChosenGroups::default(), group, rules, check, peer, severity)
    }

    fn report_of_selection(
        chosen: &ChosenGroups,
        group: &str,
        rules: Rules,
        check: &str,
        peer: Option<&str>,
        severity: &str,
    ) -> CheckReport {
        let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
        let settings =
            Settings { rules: rules.clone(), life: Default::default(), monitor, prefix: "m".into() };
        let (mut cluster, mut pipeline) = (FakeCluster::new(3, &[]), Pipeline::new(settings));
        let gathered = cluster.epoch(|number, now, timeout| pipeline.plan(number, now, timeout));
        let result = pipeline.step(&gathered);
        let result = chosen.selected(&result);
        let assessment = Assessment::new(&result, pipeline.alert_table());
        // The alert is in the format of a 0.2.0 watcher, which sends no summary, cause or advice.
        let alerts = serde_json::from_value::<Vec<OpenAlert>>(json!([{
            "check": check, "group": group, "peer": peer.map(PeerId::of_server), "name": peer.unwrap_or("_"),
            "state": "firing", "severity": severity, "incident": "a", "seq": 1, "since": "2026-01-31T22:00:00Z",
        }]));
        CheckReport::full(&assessment, 1).with_alerts(&alerts.expect("alerts"), &assessment, &rules)
    }

    #[test]
    fn critical_watcher_alert_makes_check_critical() {
        let looping = report(Rules::default(), "META_103", None, "critical");
        assert_eq!((looping.status, looping.code, looping.bad().count()), (Status::Critical, 2, 1));
        assert!(looping.summary.starts_with("meta group default: NATS Crash Loop"), "{}", looping.summary);
        let flapping = report(Rules::default(), "META_001", Some("s2"), "critical");
        let of_peers = flapping.findings.iter().filter(|finding| finding.check == "META_001");
        let statuses: Vec<Status> = of_peers.map(FindingReport::status).collect();
        assert_eq!(statuses, [Status::Critical, Status::Ok, Status::Ok]);
    }

    /// A watcher's warning sets the status, unless the command's own poll shows that the group is reachable
    /// again.
    #[test]
    fn check_shows_watcher_warning_unless_recovered() {
        for (check, group, status) in [
            ("META_101", "edge", Status::Warning),
            ("META_101", "default", Status::Ok),
            ("META_103", "default", Status::Warning),
            ("META_104", "default", Status::Warning),
            ("META_109", "default", Status::Warning),
        ] {
            let report = report_of(group, Rules::default(), check, None, "warning");
            assert_eq!(
                (report.status, report.summary.contains(group)),
                (status, status != Status::Ok),
                "{check}"
            );
        }
    }

    #[test]
    fn server_counts_are_omitted_if_site_is_unreachable() {
        for selected in [vec![], vec!["lyon".to_owned()]] {
            let chosen = ChosenGroups::new(&selected);
            let report = report_of_selection(&chosen, "lyon", Rules::default(), "META_101", None, "critical");
            assert_eq!(report.status, Status::Critical);
            assert!(report.unknown.is_empty() && !report.counts_all_servers(), "{report:?}");
            assert!(!report.summary.contains("3 of 3"), "{}", report.summary);
        }
    }

    #[test]
    fn checks_and_basis_flags_filter_watcher_alerts() {
        let only = Rules { checks: Some(["META_001"].into()), ..Rules::default() };
        let reported = Rules { basis: Basis::Reported, ..Rules::default() };
        for report in
            [report(only, "META_103", None, "critical"), report(reported, "META_001", Some("s2"), "critical")]
        {
            assert_eq!((report.status, report.bad().count()), (Status::Ok, 0));
        }
    }
}
