//! META_107: all peers are online, and still streams or consumers stay without a leader or a whole replica. This
//! check is in no published catalogue; the code is our own.

use std::collections::BTreeSet;

use super::level::{fault, without_data};
use super::{Check, Context, Judgement, Severity, Situation, Subject, Verdict};
use crate::base::name::{PeerId, shortened};
use crate::base::stamp::Stamp;
use crate::decide::asset_words::{assets_in_words, condition_in_words, some_names};
use crate::observe::inventory::{BROKEN_AFTER, Inventory, Placement};
use crate::observe::replication::Harm;
use crate::observe::view::{Answer, GroupView};

/// How many assets the evidence names.
const NAMED_MAX: usize = 5;

pub(super) const CHECK: Check = Check {
    code: "META_107",
    title: "NATS Streams Without Leader or Replica",
    category: "Health",
    severity: Severity::Warning,
    event: "streams_degraded",
    usual: true,
    about: Subject::Condition,
    well: "the streams of {} have their leaders and replicas",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Judgement>) {
    let members = || group.peers.iter().filter(|peer| peer.member);
    let is_current = |inventory: &&Inventory| {
        group.led && members().all(|peer| peer.answer == Answer::Member && inventory.measured(peer).is_some())
    };
    let Some(inventory) = context.inventories.get(&group.key).filter(is_current) else {
        return findings.extend(without_data(check, group, None, context));
    };
    let broken = || inventory.placements.iter().filter(|placement| placement.condition.is_broken());
    let lasting: Vec<&Placement> =
        broken().filter(|it| inventory.unhealthy_for(it) >= Some(BROKEN_AFTER)).collect();
    if lasting.is_empty() {
        let verdict = if broken().next().is_none() { Verdict::Clear } else { Verdict::Unknown };
        return findings.extend(without_data(check, group, None, context).map(|open| open.with(verdict)));
    }
    let since = lasting.iter().filter_map(|it| it.since_ns).min().map(|ns| Stamp::at_wall(ns, context.now));
    let finding = Judgement::new(check, group, None, Verdict::Fault);
    findings.push(describe(finding, &lasting, inventory, group, context).since(since));
}

fn describe(
    mut finding: Judgement,
    lasting: &[&Placement],
    inventory: &Inventory,
    group: &GroupView,
    context: &Context<'_>,
) -> Judgement {
    let online: BTreeSet<PeerId> =
        group.peers.iter().filter(|peer| peer.member).map(|peer| peer.id).collect();
    let harm = |it: &Placement| it.condition.harm(&it.members, &online).unwrap_or(Harm::Degraded);
    let first = lasting.iter().flat_map(|it| it.keys().take(NAMED_MAX).map(|key| (harm(it), key, *it)));
    let mut first: Vec<_> = first.collect();
    first.sort_by_key(|(harm, key, _)| (key.consumer.is_some(), *harm, key.clone()));
    let totals = |wanted| {
        let totals = lasting.iter().filter(|it| harm(it) == wanted).map(|it| it.totals());
        totals.fold((0, 0), |(a, b), (streams, consumers)| (a + streams, b + consumers))
    };
    let (unavailable, degraded) = (totals(Harm::Unavailable), totals(Harm::Degraded));
    let has_streams = unavailable.0 + degraded.0 > 0;
    let parts = [(Harm::Unavailable, unavailable, "unavailable"), (Harm::Degraded, degraded, "degraded")];
    let parts = parts.into_iter().filter_map(|(wanted, (streams, consumers), word)| {
        let (count, consumers) = if has_streams { (streams, 0) } else { (consumers, consumers) };
        let named =
            first.iter().find(|(harm, ..)| *harm == wanted).filter(|_| context.names_assets && count > 0);
        let name = named.map(|(_, key, _)| some_names(&key.label(&inventory.accounts), count));
        Some(format!("{} {word}", name.or_else(|| assets_in_words(streams, consumers))?))
    });
    let words = format!("{} with all peers online", parts.collect::<Vec<_>>().join(", "));
    let reasons =
        first.iter().take(NAMED_MAX).filter_map(|(_, key, Placement { members, condition, .. })| {
            let why = condition_in_words(condition, members.len(), |peer| group.label_of(peer))?;
            let unnamed = if key.consumer.is_some() { "a consumer" } else { "a stream" };
            let name = context.names_assets.then(|| shortened(&key.label(&inventory.accounts), 120));
            Some(format!("{}: {why}", name.as_deref().unwrap_or(unnamed)))
        });
    // Consumers that come and go are no news.
    finding.occurrence = Some(unavailable.0.rotate_left(32) ^ degraded.0);
    fault(finding, Situation::AssetsBroken, words, reasons.collect())
}
