//! META_111: the active watcher keeps failing to open a connection, or to list the streams and consumers.
//! This check is specific to metawatch.

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::text::{printable, shortened};
use crate::message::{Grounds, Severity};
use crate::observe::inventory::RecurringTask;
use crate::observe::view::GroupView;

/// The maximum length of the failure reason, in bytes.
const REASON_MAX: usize = 400;

pub(super) const CHECK: Check = Check {
    code: "META_111",
    title: "NATS Watcher Impaired",
    category: "Health",
    severity: Severity::Warning,
    event: "watcher_impaired",
    usual: true,
    about: Subject::Condition,
    well: "metawatch can connect and list the streams of {}",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    // With `--inventory off` there is no finding, so an alert that is still open expires.
    let Some(health) = context.task_health else { return };
    let Some((task, failures)) = health.lasting(&group.key) else {
        let verdict = if health.is_healthy(&group.key) { Verdict::Clear } else { Verdict::Unknown };
        return results.extend(without_data(check, group, None, context).map(|open| open.with(verdict)));
    };
    let (what, cost) = match task {
        RecurringTask::Connect => {
            ("open a new connection", "it would be unable to reconnect, and may miss changes to streams")
        }
        RecurringTask::TakeInventory => {
            ("list the streams", "alerts may not name the streams that are affected")
        }
    };
    let short = |text: &str| shortened(&printable(text), REASON_MAX);
    let reason = short(&failures.reason.to_string());
    // The summary leaves out the server's address, to keep notifications short.
    let words = format!("metawatch cannot {what}: {}", short(&failures.reason.reason));
    let because = vec![reason, format!("{} attempts in a row have failed", failures.count), cost.to_owned()];
    let result = Finding::new(check, group, None, Verdict::Fault);
    let mut result = fault(result, ProbableCause::WatcherImpaired, words, because);
    result.problem.grounds = Some(Grounds::Observed);
    results.push(result.since(Some(failures.since)));
}
