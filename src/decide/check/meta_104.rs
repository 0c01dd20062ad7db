//! META_104: two running members of one cluster have no working route to each other. Their leader may hear both, while
//! requests from the clients of one to the streams of the other time out. This check is in no published
//! catalogue; the code is our own.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, CheckResult, Context, ProbableCause, Severity, Subject, Verdict};
use crate::base::code;
use crate::base::name::{PeerId, join_some};
use crate::observe::view::{Answer, GroupView, PeerView};

pub(super) const CHECK: Check = Check {
    code: code::META_104,
    title: "NATS Route Missing",
    category: "Health",
    severity: Severity::Warning,
    event: "route_missing",
    usual: true,
    about: Subject::Condition,
    well: "{} has its routes",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<CheckResult>) {
    let Some(mesh) = context.history.mesh(group) else { return };
    let result = || CheckResult::new(check, group, None, Verdict::Unknown);
    let lives = |peer: &PeerView| peer.answer != Answer::None || peer.has_other_sign_of_life();
    let both_live = |ends: &[PeerId; 2]| ends.iter().all(|end| group.peer(*end).is_some_and(lives));
    if let Some(since) = mesh.missing().map(|(_, since)| since).min() {
        let between = |(ends, _): ([PeerId; 2], _)| {
            let mut names = ends.map(|end| group.label_of(end));
            names.sort();
            format!("between {}", names.join(" and "))
        };
        let ends = join_some(mesh.missing().map(between).collect::<BTreeSet<_>>());
        let words = format!("a route is missing {ends}: requests from one to the other are lost");
        let because =
            vec!["both ends were running with routes to other servers, but none to each other, or one that delivers nothing".to_owned()];
        let found = fault(result(), ProbableCause::RouteMissing, words, because).since(Some(since));
        results.push(CheckResult { rule: Some(CHECK.event), ..found });
    } else if mesh.doubtful(context.now).any(both_live) {
        results.push(result());
    } else if let Some(open) = without_data(check, group, None, context) {
        results.push(if mesh.is_whole(context.now) { open.with(Verdict::Clear) } else { open });
    }
}
