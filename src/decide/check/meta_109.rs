//! META_109: the last sequence of a stream has fallen, a stream did not come back with its servers, or a
//! consumer is ahead of its stream. Nothing undoes a loss, so the alert resolves by itself, unless a consumer
//! is still ahead. It is critical if a file stream's sequence has fallen, or once a second refresh shows that the
//! servers have deleted orphans. Any other missing stream may have been deleted on purpose. This check is specific to metawatch.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::name::shortened;
use crate::base::stamp::Stamp;
use crate::decide::asset_text::{counted, some_names};
use crate::decide::lost_data::{describe_consumer_ahead, describe_lost_stream};
use crate::message::Severity;
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::inventory::{Inventory, LostStream, MessageLoss};
use crate::observe::view::GroupView;

/// The maximum number of streams, and separately of consumers, that an alert lists in its reasons.
const NAMED_MAX: usize = 5;

pub(super) const CHECK: Check = Check {
    code: "META_109",
    title: "NATS Messages Lost",
    category: "Change",
    severity: Severity::Warning,
    event: "messages_lost",
    usual: true,
    about: Subject::Condition,
    well: "message loss alert expired for {}. Messages may still be missing",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let Some(inventory) = context.inventories.get(&group.key) else {
        return results.extend(without_data(check, group, None, context));
    };
    results.extend(lost_messages(group, inventory, context.now, context.names_assets).or_else(|| {
        // The default resolution text ends in "again", which would suggest that the messages are back.
        let words = Some(check.well.replace("{}", &format!("meta group {}", group.key)));
        let mut open = without_data(check, group, None, context)?;
        open.problem.words = words;
        Some(open.with(Verdict::Clear))
    }));
}

/// Returns the fault if the inventory shows a recent loss. `names` is whether it may name streams and consumers.
pub(crate) fn lost_messages(
    group: &GroupView,
    inventory: &Inventory,
    now: Stamp,
    names: bool,
) -> Option<Finding> {
    let losses: Vec<&MessageLoss> = inventory.recent_losses(now.wall_ns()).collect();
    let parts = [of_streams(&losses, names), of_consumers(inventory, names)];
    let (words, because): (Vec<_>, Vec<_>) = parts.into_iter().flatten().unzip();
    if words.is_empty() {
        return None;
    }
    let result = Finding::new(&CHECK, group, None, Verdict::Fault);
    let has_file_streams = losses.iter().any(|loss| loss.has_file_streams());
    let has_orphans = losses.iter().any(|loss| loss.has_orphans());
    let cause = if has_orphans { ProbableCause::OrphansDeleted } else { ProbableCause::MessagesLost };
    let mut result = fault(result, cause, words.join(", and "), because.concat());
    if has_orphans {
        result.problem.brief_words.push("the servers have deleted streams".to_owned());
    }
    if has_file_streams || losses.iter().any(|loss| inventory.confirms_orphans(loss)) {
        result.severity = Severity::Critical;
    }
    // A consumer that is ahead can keep the alert open long after the critical losses have expired.
    result.problem.rules_out_critical = !has_orphans && !has_file_streams;
    let since = losses.first().map(|oldest| Stamp::at_wall(oldest.found_ns, now));
    // Withdrawing the caution against restarts needs an event too.
    result.problem.occurrence =
        losses.last().map(|newest| newest.found_ns.unsigned_abs() + u64::from(has_orphans));
    Some(result.since(since))
}

/// Returns the headline and the reasons for the streams that have lost messages or disappeared.
fn of_streams(losses: &[&MessageLoss], names: bool) -> Option<(String, Vec<String>)> {
    let count = losses.iter().fold(0_u64, |count, loss| count.saturating_add(loss.streams));
    // Count a stream only once, even if it has lost messages twice.
    let labels: Vec<&str> = losses.iter().flat_map(|loss| &loss.named).map(|stream| &*stream.label).collect();
    let count = count.saturating_sub((labels.len() - BTreeSet::from_iter(&labels).len()) as u64);
    let mut named: Vec<&LostStream> = losses.iter().rev().flat_map(|loss| &loss.named).collect();
    // The headline must name a stream that makes the alert critical.
    named.sort_by_key(|stream| !stream.was_orphan && !stream.in_files);
    named.truncate(NAMED_MAX);
    let first = named.first()?;
    let streams = if names { some_names(&first.label, count) } else { counted(count, "stream") };
    let what =
        if first.sequences.is_some() { "lost messages" } else { "did not come back (lost or deleted)" };
    let because = named.iter().map(|stream| {
        let name = if names { shortened(&stream.label, 120) } else { "a stream".to_owned() };
        format!("{name}: {}", describe_lost_stream(stream))
    });
    Some((format!("{streams} {what}"), because.collect()))
}

/// Returns the headline and the reasons for the consumers that are ahead of their streams.
fn of_consumers(inventory: &Inventory, names: bool) -> Option<(String, Vec<String>)> {
    let streams = || inventory.consumers_ahead.iter().filter(|(_, stream)| stream.is_confirmed);
    let count = streams().map(|(_, stream)| stream.consumers.len() as u64).sum();
    let consumers = streams().flat_map(|(key, stream)| {
        stream.consumers.iter().map(move |(name, delivered)| {
            let label = AssetKey { consumer: Some(name.clone()), ..key.clone() }.label(&inventory.accounts);
            (label, describe_consumer_ahead(*delivered, stream.last_sequence))
        })
    });
    let named: Vec<(String, String)> = consumers.take(NAMED_MAX).collect();
    let (first, _) = named.first()?;
    let consumers = if names { some_names(first, count) } else { counted(count, "consumer") };
    let because = named.iter().map(|(label, why)| {
        let name = if names { shortened(label, 120) } else { "a consumer".to_owned() };
        format!("{name}: {why}")
    });
    Some((format!("{consumers} will skip new messages"), because.collect()))
}
