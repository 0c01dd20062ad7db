//! META_103: servers of a meta group restart again and again without an announcement. Each restart may be over
//! before META_001 can count a silence. The alert is about the group, because a loop may hit whoever leads.
//! This check is in no published catalogue; the code is our own.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, CheckResult, Context, ProbableCause, Severity, Subject, Verdict};
use crate::base::code;
use crate::base::name::{PeerId, join_some};
use crate::base::stamp::human_duration;
use crate::observe::view::{CrashLoop, GroupView, LOOP_WINDOW, Restarts};

pub(super) const CHECK: Check = Check {
    code: code::META_103,
    title: "NATS Crash Loop",
    category: "Health",
    severity: Severity::Warning,
    event: "crash_loop",
    usual: true,
    about: Subject::Condition,
    well: "{} runs without restarts",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<CheckResult>) {
    let Some(restarts) = context.history.restarts(group) else { return };
    if let Some(found) = restarts.running_loop(context.now) {
        findings.push(explain(CheckResult::new(check, group, None, Verdict::Fault), group, restarts, found));
    } else if let Some(open) = without_data(check, group, None, context) {
        // A watcher that only knows the alert must see a calm window for itself.
        let calm_since = group.first_heard.max(restarts.recent().back().map(|crash| crash.at));
        let is_calm = calm_since.is_some_and(|since| context.now.since(since) > LOOP_WINDOW);
        let is_over = group.led && (restarts.has_seen_a_loop() || is_calm);
        findings.push(if is_over { open.with(Verdict::Clear) } else { open });
    }
}

fn explain(
    mut finding: CheckResult,
    group: &GroupView,
    restarts: &Restarts,
    found: CrashLoop,
) -> CheckResult {
    let recent = restarts.recent();
    // A single crash beside a server that crashes again and again is not the loop.
    let peers: BTreeSet<_> = recent.iter().map(|crash| crash.peer).collect();
    let repeats = |peer: &_| recent.iter().filter(|crash| crash.peer == *peer).count() > 1;
    let (looping, others): (Vec<PeerId>, Vec<PeerId>) =
        peers.iter().partition(|peer| repeats(peer) || peers.len() == recent.len());
    let labels = |peers: &[PeerId]| peers.iter().map(|peer| group.label_of(*peer)).collect::<BTreeSet<_>>();
    let names = labels(&looping);
    let with = (!others.is_empty()).then(|| format!(", counting {}", join_some(labels(&others))));
    let is = if names.len() == 1 { "is" } else { "are" };
    let within = human_duration(recent.back().map_or(found.since, |last| last.at).since(found.since));
    let (names, count) = (join_some(names), found.restarts);
    let words = format!(
        "{names} {is} in a crash loop: {count} unannounced restarts in {within}{}",
        with.unwrap_or_default()
    );
    let leaders = recent.iter().filter(|crash| crash.cost_leader).count();
    let mut costs = Vec::new();
    if leaders > 0 {
        let of = recent.len();
        costs.push(format!(
            "{leaders} of the last {of} hit the leader, which stops the JetStream API for seconds"
        ));
    }
    if recent.iter().any(|crash| crash.cost_margin) {
        costs.push("the group could not have lost another member meanwhile".to_owned());
    }
    finding.severity = if costs.is_empty() { Severity::Warning } else { Severity::Critical };
    costs.insert(0, format!("a server id changed {count} times without a SHUTDOWN or lame duck event"));
    finding.rule = Some(CHECK.event);
    finding.occurrence = Some(count);
    finding.due_to = looping;
    fault(finding, ProbableCause::CrashLoop, words, costs).since(Some(found.since))
}
