//! Terminal output with the server names of a Kubernetes deployment.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::watcher_explanations::System;
use super::*;
use crate::message::{Cause, CauseKind};
use crate::present::screen::{Size, Viewer};
use crate::present::text::names;

const PODS: [&str; 3] = [
    "nats-0.nats.prod.svc.cluster.local",
    "nats-1.nats.prod.svc.cluster.local",
    "nats-2.nats.prod.svc.cluster.local",
];

/// Returns the output of `check`, `view` and `view --watch` after the third peer has crashed.
fn outputs([leader, follower, crashed]: [&str; 3], columns: usize) -> [String; 3] {
    let header = format!("group {leader} {follower} {crashed} leader {leader} version 2.14");
    let fault = format!("{crashed} crashed; {leader} says {crashed} lost 11s");
    let system = System::with_header(&header, &[(9, fault.as_str())]);
    let (assessment, style) = (system.watcher.assessment(), Style::new(false));
    let (report, view) = (table::problems(&assessment), &assessment.step.view);
    let mut viewer = Viewer::default();
    viewer.take(Arc::new(status(&system.watcher.pipeline, &assessment, &ChosenGroups::default())));
    let screen = viewer.draw(Size { columns, rows: 60 }, view.epoch.closed.wall_ns());
    let check = Report { check: &report, assets: AssetOverview::NONE };
    [
        text::render(check, style, &names::of_view(view, Some(columns))),
        table::render(&assessment, &report, Shown::All, style, Some(columns)),
        screen.iter().map(|line| line.text() + "\n").collect(),
    ]
}

#[test]
fn peer_names_lose_shared_dns_suffix_at_80_columns() {
    let [check, view, screen] = outputs(PODS, 80);
    for output in [&check, &view, &screen] {
        assert!(output.contains("nats-2 ") && !output.contains(".nats.prod"), "{output}");
    }
    assert!(view.contains("LAST SEEN") && screen.contains("LAST SEEN"), "{view}\n{screen}");
}

#[test]
fn full_names_on_wide_terminal() {
    for output in outputs(PODS, 200) {
        assert!(output.contains(PODS[2]), "{output}");
    }
}

#[test]
fn truncated_peer_names_stay_distinct() {
    let peers = [0, 1, 2].map(|index| format!("production-europe-west-jetstream-server-{index}"));
    let [_, view, screen] = outputs(peers.each_ref().map(String::as_str), 50);
    for output in [view, screen] {
        let rows =
            output.lines().filter(|line| line.ends_with("  online") || line.ends_with("  offline (crashed)"));
        let shown: BTreeSet<_> =
            rows.filter_map(|row| row.split_whitespace().find(|it| it.contains('…'))).collect();
        assert_eq!(shown.len(), 3, "{output}");
    }
}

#[test]
fn advice_about_renamed_server_keeps_full_names() {
    let short = names::for_width(vec![PODS.to_vec()], 80);
    for (kind, expected) in [(CauseKind::Renamed, PODS[0]), (CauseKind::Crashed, "nats-0")] {
        let cause = Cause { kind, because: Vec::new() };
        assert_eq!(names::in_explanation(PODS[0], Some(&cause), &short), expected);
    }
}
