//! META_109: the last sequence of a stream has fallen, a stream did not come back with its servers, or a
//! consumer is ahead of its stream. Nothing undoes a loss, so the alert resolves by itself, unless a consumer
//! is still ahead. It is critical if a file stream's sequence has fallen, a stream has lost its server, or the meta log
//! was lost. Any other missing stream may have been deleted on purpose. This check is specific to metawatch.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict};
use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::base::text::shortened;
use crate::decide::asset_text::{counted, some_names};
use crate::decide::lost_data::{describe_consumer_ahead, describe_lost_stream};
use crate::message::Severity;
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::inventory::{Inventory, LostStream, MessageLoss, OrphanedStreams};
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
    let orphans = inventory.proven_orphans(now.wall_ns());
    let endangered = orphans.and_then(|orphans| of_orphans(orphans, inventory, names));
    let parts = [of_streams(&losses, names), endangered, of_consumers(inventory, names)];
    let (words, because): (Vec<_>, Vec<_>) = parts.into_iter().flatten().unzip();
    if words.is_empty() {
        return None;
    }
    let result = Finding::new(&CHECK, group, None, Verdict::Fault);
    let has_deleted_orphans = losses.iter().any(|loss| loss.has_orphans());
    let has_orphans = has_deleted_orphans || orphans.is_some_and(|it| !it.is_partial);
    let cause = if has_orphans { ProbableCause::OrphansDeleted } else { ProbableCause::MessagesLost };
    let mut result = fault(result, cause, words.join(", and "), because.concat());
    if has_orphans {
        let verb = if has_deleted_orphans { "have deleted" } else { "may delete" };
        result.problem.brief_words.push(format!("the servers {verb} streams"));
    }
    // The streams that the log still has need a moment to start their Raft nodes, so orphans take a second refresh.
    let proven_ns = orphans.and_then(|it| it.proven_ns);
    if losses.iter().any(|loss| loss.is_critical() || inventory.confirms_orphans(loss))
        || proven_ns.is_some_and(|ns| ns != inventory.taken_ns)
    {
        result.severity = Severity::Critical;
    }
    // A consumer that is ahead can keep the alert open long after the critical losses have expired.
    result.problem.rules_out_critical =
        result.severity != Severity::Critical && !has_orphans && orphans.is_none();
    let found = || losses.iter().map(|loss| loss.found_ns).chain(proven_ns);
    let since = found().min().map(|ns| Stamp::at_wall(ns, now));
    // Withdrawing the caution against restarts needs an event too.
    result.problem.occurrence = found().max().map(|ns| ns.unsigned_abs() + u64::from(has_orphans));
    result.problem.former_hosts = former_hosts(&losses, inventory);
    Some(result.since(since))
}

/// Returns the peers that held the lost messages, unless that is unknown for any of them.
fn former_hosts(losses: &[&MessageLoss], inventory: &Inventory) -> Option<Vec<PeerId>> {
    let is_recent = |key: &AssetKey| {
        let mut named = losses.iter().flat_map(|loss| &loss.named);
        named.any(|it| it.account.as_ref() == Some(&key.account) && it.label.stream == *key.stream)
    };
    // A consumer can be ahead because of a loss that has expired.
    if losses.is_empty() || !inventory.consumers_ahead.iter().all(|(key, _)| is_recent(&key)) {
        return None;
    }
    let hosts: Option<Vec<_>> = losses.iter().map(|loss| loss.former_hosts.as_ref()).collect();
    Some(hosts?.into_iter().flatten().copied().collect())
}

/// Returns the headline and the reasons for the streams that have lost messages or disappeared.
fn of_streams(losses: &[&MessageLoss], names: bool) -> Option<(String, Vec<String>)> {
    let count = losses.iter().fold(0_u64, |count, loss| count.saturating_add(loss.streams));
    // Count a stream only once, even if it has lost messages twice.
    let labels: Vec<String> =
        losses.iter().flat_map(|loss| &loss.named).map(|stream| stream.name()).collect();
    let count = count.saturating_sub((labels.len() - BTreeSet::from_iter(&labels).len()) as u64);
    let mut named: Vec<&LostStream> = losses.iter().rev().flat_map(|loss| &loss.named).collect();
    // The headline must name a stream that makes the alert critical.
    named.sort_by_key(|stream| !stream.was_orphan && !stream.is_critical());
    named.truncate(NAMED_MAX);
    let first = named.first()?;
    let streams = if names { some_names(&first.name(), count) } else { counted(count, "stream") };
    let what =
        if first.sequences.is_some() { "lost messages" } else { "did not come back (lost or deleted)" };
    let because = named.iter().map(|stream| {
        let name = if names { shortened(&stream.name(), 120) } else { "a stream".to_owned() };
        format!("{name}: {}", describe_lost_stream(stream))
    });
    Some((format!("{streams} {what}"), because.collect()))
}

/// Returns the headline and the reasons for the streams that the meta log may no longer have.
fn of_orphans(
    orphans: &OrphanedStreams,
    inventory: &Inventory,
    names: bool,
) -> Option<(String, Vec<String>)> {
    let (count, mut labels) =
        (orphans.keys().len() as u64, orphans.keys().map(|it| it.label(&inventory.accounts)));
    let first = labels.next()?;
    let streams = if names { some_names(&first, count) } else { counted(count, "stream") };
    let because = "the meta log has gone backwards, and the servers delete a stream that it lacks after 30 s";
    Some((format!("the servers may delete {streams} as orphans"), vec![because.to_owned()]))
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
