//! META_104: two running peers of one cluster have no working route to each other, or two running clusters
//! have no gateway between them. The leader may hear both, while requests from the clients of one to the
//! streams of the other time out. This check is specific to metawatch.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::code;
use crate::base::name::{PeerId, join_some};
use crate::message::Severity;
use crate::observe::view::{Answer, GroupView, PeerView, RouteMesh};

pub(super) const CHECK: Check = Check {
    code: code::META_104,
    title: "NATS Route Missing",
    category: "Health",
    severity: Severity::Warning,
    event: "route_missing",
    usual: true,
    about: Subject::Condition,
    well: "{} has all its routes",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let Some(mesh) = context.history.mesh(group) else { return };
    let result = || Finding::new(check, group, None, Verdict::Unknown);
    let lives = |peer: &PeerView| peer.answer != Answer::None || peer.has_other_sign_of_life();
    let both_live = |ends: &[PeerId; 2]| ends.iter().all(|end| group.peer(*end).is_some_and(lives));
    let gateways = || mesh.gateways.missing();
    let since = mesh.missing().map(|(_, since)| since).chain(gateways().map(|(_, missing)| missing.since));
    if let Some(since) = since.min() {
        let missing_gateways: Vec<_> = gateways().map(|(ends, _)| ends.clone()).collect();
        let probable_cause = if missing_gateways.is_empty() {
            ProbableCause::RouteMissing
        } else {
            ProbableCause::GatewayMissing
        };
        let (words, because): (Vec<_>, Vec<_>) =
            describe_gateways(mesh).into_iter().chain(describe_routes(mesh, group)).unzip();
        let words = format!("{}, so requests between them are lost", words.join(", and "));
        let mut found = fault(result(), probable_cause, words, because).since(Some(since));
        found.problem.rule = Some(CHECK.event);
        found.problem.missing_gateways = missing_gateways;
        results.push(found);
    } else if mesh.uncertain(context.now).any(both_live) || mesh.gateways.is_uncertain(context.now) {
        results.push(result());
    } else if let Some(mut open) = without_data(check, group, None, context) {
        let is_complete = mesh.is_complete(context.now);
        if is_complete && mesh.gateways.exist() {
            open.problem.words = Some(format!("meta group {} has all its routes and gateways", group.key));
        }
        results.push(if is_complete { open.with(Verdict::Clear) } else { open });
    }
}

/// Returns the headline and the evidence for the missing routes, if there are any.
fn describe_routes(mesh: &RouteMesh, group: &GroupView) -> Option<(String, String)> {
    let between = |(ends, _): ([PeerId; 2], _)| {
        let mut names = ends.map(|end| group.label_of(end));
        names.sort();
        format!("between {}", names.join(" and "))
    };
    let ends: BTreeSet<_> = mesh.missing().map(between).collect();
    let because = "both servers were running and had routes to others, but the route between them was \
        missing or stalled";
    (!ends.is_empty()).then(|| (format!("a route is missing {}", join_some(ends)), because.to_owned()))
}

/// Returns the headline and the evidence for the missing gateways, if there are any.
fn describe_gateways(mesh: &RouteMesh) -> Option<(String, String)> {
    let missing = || mesh.gateways.missing();
    missing().next()?;
    let ends = join_some(missing().map(|([one, other], _)| format!("between clusters {one} and {other}")));
    let directions = missing().flat_map(|(_, missing)| &missing.directions);
    let directions = join_some(directions.map(|[from, to]| format!("from {from} to {to}")));
    Some((
        format!("a gateway is missing {ends}"),
        format!("both clusters were running, but no responding peer lists a gateway connection {directions}"),
    ))
}
