//! META_109: the last sequence of a stream has fallen, or a stream did not come back with its server. Nothing
//! undoes that, so the alert ends by itself. This check is in no published catalogue; the code is our own.

use super::level::{fault, without_data};
use super::{Check, Context, Judgement, Severity, Situation, Subject, Verdict};
use crate::base::name::{shortened, thousands};
use crate::base::stamp::{Stamp, between};
use crate::decide::asset_words::{counted, some_names};
use crate::observe::inventory::{LOSS_SHOWN, Loss, LostStream};
use crate::observe::view::GroupView;

/// How many streams the evidence names.
const NAMED_MAX: usize = 5;

pub(super) const CHECK: Check = Check {
    code: "META_109",
    title: "NATS Messages Lost",
    category: "Change",
    severity: Severity::Warning,
    event: "messages_lost",
    usual: true,
    about: Subject::Condition,
    well: "no further loss of messages in {} for 10 minutes",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Judgement>) {
    let Some(inventory) = context.inventories.get(&group.key) else {
        return findings.extend(without_data(check, group, None, context));
    };
    let is_recent = |loss: &&Loss| between(loss.found_ns, context.now.wall_ns()) < LOSS_SHOWN;
    let losses: Vec<&Loss> = inventory.losses.iter().filter(is_recent).collect();
    let Some((oldest, newest)) = losses.first().zip(losses.last()) else {
        return findings
            .extend(without_data(check, group, None, context).map(|open| open.with(Verdict::Clear)));
    };
    let count = losses.iter().fold(0_u64, |count, loss| count.saturating_add(loss.streams));
    let named: Vec<&LostStream> = losses.iter().rev().flat_map(|loss| &loss.named).take(NAMED_MAX).collect();
    let first = named.first().filter(|_| context.names_assets);
    let streams = first.map_or_else(|| counted(count, "stream"), |first| some_names(&first.label, count));
    let is_certain = named.first().is_some_and(|first| first.sequences.is_some());
    let what = if is_certain { "lost messages" } else { "did not come back, unless deleted" };
    let because = named.iter().map(|LostStream { label, sequences }| {
        let name = if context.names_assets { shortened(label, 120) } else { "a stream".to_owned() };
        match sequences.map(|(before, after)| (thousands(before), thousands(after))) {
            Some((before, after)) => format!("{name}: its last sequence fell from {before} to {after}"),
            None => format!("{name}: its server has not listed it since it returned, and gave no reason"),
        }
    });
    let finding = Judgement::new(check, group, None, Verdict::Fault);
    let finding = fault(finding, Situation::MessagesLost, format!("{streams} {what}"), because.collect());
    let since = Stamp::at_wall(oldest.found_ns, context.now);
    findings
        .push(Judgement { occurrence: Some(newest.found_ns.unsigned_abs()), ..finding.since(Some(since)) });
}
