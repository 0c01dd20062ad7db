//! META_008: more JetStream API requests wait at the leader of a meta group than it can process.
//!
//! Source: `meta_cluster.pending` of the leader's own reply, which is the length of its queue of routed API
//! requests (nats-server 2.10.21 to 2.15, `server/monitor.go`, `Jsz`). A burst fills the queue for a moment,
//! so it must be long in two consecutive epochs. Beyond 10,000 requests the server drops the whole queue.

use super::level::{compare, fault, without_data};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::number::thousands;
use crate::base::rules::STANDING_EPOCHS_MIN;
use crate::base::stamp::human_duration;
use crate::message::{CauseKind, Measure, Severity, Unit};
use crate::observe::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: "META_008",
    title: "NATS Meta Pending High",
    category: "Performance",
    severity: Severity::Warning,
    event: "pending_high",
    usual: false,
    about: Subject::Condition,
    well: "{} is keeping up with its API requests",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let (Some(pending), Some(leader)) = (group.pending, &group.authority) else {
        results.extend(
            too_busy_to_respond(check, group, context).or_else(|| without_data(check, group, None, context)),
        );
        return;
    };
    let result = Finding::new(check, group, None, Verdict::Unknown);
    let limit = context.rules.limits.pending.saturating_add(1);
    let measure = Measure { value: pending, limit, critical: None, unit: Unit::Requests };
    let mut result = compare(result, measure, context, CauseKind::PendingHigh, || {
        let pending = thousands(pending);
        let words = format!(
            "{pending} API requests are waiting at {}, the leader of meta group {}",
            leader.name, group.key
        );
        let limit = thousands(context.rules.limits.pending);
        (words, vec![format!("{pending} requests are waiting (limit {limit})")])
    });
    let standing = group.pending_over.is_some_and(|over| over.epochs >= STANDING_EPOCHS_MIN);
    if result.verdict == Verdict::Fault && !standing && !context.is_open(&result) {
        // A single epoch above the limit may be just a burst.
        result = Finding::new(check, group, None, Verdict::Unknown);
        result.measure = Some(measure);
    }
    if result.verdict == Verdict::Fault {
        result = result.since(group.pending_over.map(|over| over.since));
    }
    results.push(result);
}

/// Detects a leader that is too overloaded to report its API request queue: it is running and shows load, but
/// has not responded for longer than `--lost-contact-silent`.
fn too_busy_to_respond(check: &Check, group: &GroupView, context: &Context<'_>) -> Option<Finding> {
    let leader = group.peer(group.silent_leader?)?;
    let silence = leader.symptoms.silence.filter(|it| it.duration() > context.rules.lost_contact_silent)?;
    let runs = leader.symptoms.answers_statsz || !leader.symptoms.still_receive.is_empty();
    let load = match group.pending_over {
        Some(_) if runs => "its last response showed more waiting requests than the limit",
        _ if context.history.is_flooding(group, leader) => {
            "it is still sending hundreds of messages a second"
        }
        _ => return None,
    };
    let words = format!(
        "{}, the leader of meta group {}, is probably overloaded and is not reporting its API queue",
        leader.label(),
        group.key
    );
    let because =
        vec![format!("it has not responded for {}", human_duration(silence.duration())), load.to_owned()];
    let result = Finding::new(check, group, None, Verdict::Fault);
    Some(fault(result, CauseKind::PendingHigh, words, because).since(Some(silence.since)))
}
