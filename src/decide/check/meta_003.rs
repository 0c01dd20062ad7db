//! META_003: the leader of a meta group changes repeatedly.
//!
//! Each election stops the JetStream API for some seconds. One change is normal operation. Several within
//! minutes point to a slow disk, an overloaded server or an unstable link. A leader that announces its stop
//! has to be replaced, so such a change does not count. Otherwise every rolling restart would be reported as
//! flapping.

use super::level::{compare, without_data};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::rules::LEADER_CHANGE_SETTLES;
use crate::base::stamp::human_duration;
use crate::base::text::join_some;
use crate::message::{CauseKind, Measure, Severity, Unit};
use crate::observe::view::{GroupView, LeaderChange};

pub(super) const CHECK: Check = Check {
    code: "META_003",
    title: "NATS Meta Leader Flapping",
    category: "Errors",
    severity: Severity::Warning,
    event: "leader_flapping",
    usual: false,
    about: Subject::Condition,
    well: "{} has a stable leader",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let result = Finding::new(check, group, None, Verdict::Unknown);
    let counts =
        |change: &&LeaderChange| !change.announced && context.now.since(change.at) >= LEADER_CHANGE_SETTLES;
    let changes: Vec<&LeaderChange> = group.leader_changes.iter().filter(counts).collect();
    let value = changes.len() as u64;
    let limit = context.rules.limits.leader_changes.saturating_add(1);
    // While there is no leader, a low number of leader changes does not show that the group has settled.
    if group.authority.is_none() && value < limit {
        results.extend(without_data(check, group, None, context));
        return;
    }
    let measure = Measure { value, limit, critical: None, unit: Unit::Changes };
    let explain = || {
        let window = human_duration(context.rules.limits.leader_window);
        let words = format!("meta group {} changed its leader {value} times within {window}", group.key);
        let reported = changes.iter().rev().map(|change| {
            let ago = human_duration(context.now.since(change.at));
            let how = if change.reported { " (according to its advisory)" } else { "" };
            format!("{} took over from {}{how} {ago} ago", change.to, change.from.1)
        });
        (words, vec![join_some(reported)])
    };
    let kind = CauseKind::LeaderFlapping;
    let mut result = compare(result, measure, context, kind, explain);
    // An open alert resolves only after this watcher has observed a full window without a leader change.
    let window = context.rules.limits.leader_window;
    let watched = group.first_heard.is_some_and(|first| context.now.since(first) >= window);
    if result.verdict == Verdict::Clear && (value > 0 || !watched) && context.is_open(&result) {
        result.verdict = Verdict::Unknown;
    }
    if result.verdict == Verdict::Fault {
        result = result.since(changes.first().map(|change| change.at));
    }
    results.push(result);
}
