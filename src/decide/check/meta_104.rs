//! META_104: two running peers of one cluster have no working route to each other, or two running clusters
//! have no gateway between them. The leader may hear both, while requests from the clients of one to the
//! streams of the other time out. This check is specific to metawatch.
//!
//! A missing route becomes critical after a minute. A missing gateway stays a warning, because applications often
//! keep to their own cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::code;
use crate::base::name::PeerId;
use crate::base::text::join_some;
use crate::message::Severity;
use crate::observe::view::{Answer, GroupView, PeerView, Route, RouteMesh};

/// How long a route may be missing between two running servers before it pages. A reload or a restart reconnects it
/// within seconds, and a server that has lost its leader pages well before.
const CRITICAL_AFTER: Duration = Duration::from_mins(1);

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
        found.problem.missing_routes = mesh.missing().map(|(ends, _)| ends).collect();
        found.problem.rules_out_critical = mesh.has_all_routes(context.now);
        let needs_page =
            |ends| !has_other_page(ends, results, context) && !may_be_stuck(ends, group, context);
        if mesh.missing_for(CRITICAL_AFTER, context.now).any(needs_page) {
            found.severity = Severity::Critical;
        }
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

/// Whether the group, or an end of this route, already has an alert that reports the same outage. `earlier` holds the
/// findings of the checks that have run.
fn has_other_page(ends: [PeerId; 2], earlier: &[Finding], context: &Context<'_>) -> bool {
    let is_firing = |it: &Finding| it.verdict == Verdict::Fault || (context.announced)(it).is_some();
    let is_involved = |it: &&Finding| it.peer.is_none_or(|peer| ends.contains(&peer));
    let pages = |it: &&Finding| it.about() == Subject::Membership && it.severity == Severity::Critical;
    earlier.iter().filter(is_involved).filter(pages).any(is_firing)
}

/// Whether an end of this route is silent although our server has a route to it. A hung disk leaves routes idle too.
/// A dead route closes within 90 s, and otherwise META_001 reports the server as stuck soon after.
fn may_be_stuck(ends: [PeerId; 2], group: &GroupView, context: &Context<'_>) -> bool {
    let own = context.history.own_server(group).and_then(|own| own.name.as_ref());
    let is_routed = |peer: &PeerView| own.and_then(|own| peer.symptoms.routes.get(own)) == Some(&Route::Held);
    ends.iter().filter_map(|end| group.peer(*end)).any(|peer| peer.answer == Answer::None && is_routed(peer))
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
