//! META_103: servers of a meta group restart repeatedly without an announcement. Each restart may be too
//! quick for META_001 to notice. The alert is about the group, because the crashes may move from one leader
//! to the next. This check is specific to metawatch.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::code;
use crate::base::name::PeerId;
use crate::base::stamp::human_duration;
use crate::base::text::join_some;
use crate::message::Severity;
use crate::observe::view::{CrashLoop, GroupView, LOOP_WINDOW, Restarts};

pub(super) const CHECK: Check = Check {
    code: code::META_103,
    title: "NATS Crash Loop",
    category: "Health",
    severity: Severity::Warning,
    event: "crash_loop",
    usual: true,
    about: Subject::Condition,
    well: "{} is running without restarts",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let Some(restarts) = context.history.restarts(group) else { return };
    if let Some(found) = restarts.running_loop(context.now) {
        results.push(explain(Finding::new(check, group, None, Verdict::Fault), group, restarts, found));
    } else if let Some(open) = without_data(check, group, None, context) {
        // A watcher that inherited the alert without seeing the crash loop must observe a full `LOOP_WINDOW`
        // without crashes before resolving it.
        let calm_since = group.first_heard.max(restarts.recent.back().map(|crash| crash.at));
        let is_calm = calm_since.is_some_and(|since| context.now.since(since) > LOOP_WINDOW);
        let is_over = group.led && (restarts.has_seen_a_loop() || is_calm);
        results.push(if is_over { open.with(Verdict::Clear) } else { open });
    }
}

fn explain(mut result: Finding, group: &GroupView, restarts: &Restarts, found: CrashLoop) -> Finding {
    let recent = &restarts.recent;
    let all: BTreeSet<PeerId> = recent.iter().map(|crash| crash.peer).collect();
    // A watcher that has taken over may know about the crash loop but not the crashes that started it. In
    // that case, name all peers that crashed recently.
    let looping = Some(restarts.looping()).filter(|peers| !peers.is_empty()).unwrap_or_else(|| all.clone());
    let counts = |peers: &BTreeSet<PeerId>| {
        let count = |peer: &PeerId| match restarts.crashes_of(*peer) {
            1 => format!("{} once", group.label_of(*peer)),
            times => format!("{} {times} times", group.label_of(*peer)),
        };
        join_some(peers.iter().map(count).collect::<BTreeSet<_>>())
    };
    let of_loop = || recent.iter().filter(|crash| looping.contains(&crash.peer));
    let last = of_loop().next_back().map_or(found.since, |crash| crash.at);
    let (within, count) = (human_duration(last.since(found.since)), found.restarts);
    let names = join_some(looping.iter().map(|peer| group.label_of(*peer)).collect::<BTreeSet<_>>());
    let words = match looping.len() {
        0 => format!("a server is in a crash loop: {count} unexpected restarts"),
        1 => format!("{names} is in a crash loop: {count} unexpected restarts in {within}"),
        _ => format!("{names} are in a crash loop: {} in {within}", counts(&looping)),
    };
    // Only recent crashes decide the severity, so a loop that no longer threatens the leader or the quorum
    // stops paging.
    let latest = || of_loop().filter(|crash| last.since(crash.at) <= LOOP_WINDOW);
    let leaders = latest().filter(|crash| crash.cost_leader).count();
    let mut costs = Vec::new();
    if leaders > 0 {
        let of = latest().count();
        costs.push(format!(
            "{leaders} of the last {of} hit the leader, which takes down the JetStream API for a few \
             seconds"
        ));
    }
    if latest().any(|crash| crash.cost_margin) {
        costs.push("one more failure at that time would have cost the group its quorum".to_owned());
    }
    result.severity = if costs.is_empty() { Severity::Warning } else { Severity::Critical };
    result.problem.rules_out_critical = costs.is_empty() && last.since(found.since) > LOOP_WINDOW;
    let changes = if all.len() > 1 { counts(&all) } else { format!("{count} times") };
    costs.insert(0, format!("restarted with no shutdown or lame duck event: {changes}"));
    result.problem.rule = Some(CHECK.event);
    result.problem.occurrence = Some(count);
    result.problem.due_to = looping.into_iter().collect();
    fault(result, ProbableCause::CrashLoop, words, costs).since(Some(found.since))
}
