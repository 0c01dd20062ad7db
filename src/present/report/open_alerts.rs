//! Shares a watcher's open alerts with commands such as `check`.
//!
//! A command polls only briefly, so it could print OK between two crashes of a crash loop. The watcher
//! therefore explains its open alerts, and the command adds them to its own report.

use super::FindingReport;
use crate::base::code;
use crate::decide::alert::Alert;
use crate::decide::open_alert::{AlertExplanation, OpenAlert};
use crate::message::{ActiveAlert, LIST_MAX};
use crate::observe::view::MESH_MAX;
use crate::present::assessment::Assessment;

/// Returns an alert's current summary, cause and advice. They are empty if the latest poll has no finding for
/// the alert.
fn explain(assessment: &Assessment<'_>, alert: &Alert) -> AlertExplanation {
    let Some((group, assessed)) = assessment.of_alert(alert) else { return AlertExplanation::default() };
    let FindingReport { summary, cause, advice, .. } = FindingReport::new(assessed, group, assessment);
    let peers = assessed.finding.problem.due_to.iter().map(ToString::to_string).collect();
    let missing_routes = assessed.finding.problem.missing_routes.iter().take(MESH_MAX);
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
        missing_routes: missing_routes.map(|ends| ends.map(|end| end.to_string())).collect(),
        is_impact_local: assessed.finding.problem.is_impact_local,
    }
}

/// Returns the explanation that the reply on `<prefix>.alerts` has for the alert at `rank`. To keep the reply
/// small, only the worst alerts have one, and META_104 and META_109, because `ok-to-stop` decides by theirs.
pub(crate) fn explain_in_reply(assessment: &Assessment<'_>, rank: usize, alert: &Alert) -> AlertExplanation {
    let is_explained = rank < LIST_MAX || [code::META_104, code::META_109].contains(&alert.identity.check);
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::name::PeerId;
    use crate::base::rules::{Basis, Rules};
    use crate::message::Monitor;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::pipeline::{Pipeline, Settings};
    use crate::present::assets::AssetOverview;
    use crate::present::report::selection::ChosenGroups;
    use crate::present::report::{CheckReport, Status};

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
        // The alert is in the format of a 0.2.0 watcher, which sends no summary, cause or advice.
        let alerts = serde_json::from_value::<Vec<OpenAlert>>(json!([{
            "check": check, "group": group, "peer": peer.map(PeerId::of_server), "name": peer.unwrap_or("_"),
            "state": "firing", "severity": severity, "incident": "a", "seq": 1, "since": "2026-01-31T22:00:00Z",
        }]));
        let (own, alerts) = (pipeline.alert_table(), alerts.expect("alerts"));
        CheckReport::full(&Assessment::of_command(&result, own, AssetOverview::NONE, &alerts, &rules), 1)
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
