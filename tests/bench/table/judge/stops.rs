//! The rules about `ok-to-stop`: no false OK and no needless refusal. Damage that no stop explains is a failed repair.

use serde_json::Value;

use super::{ELECTION_MAX, Finding, IMPAIRED, Rule, asset_name, family};
use crate::table::each;
use crate::table::gate::BLIND_FOR;
use crate::table::record::Effect::*;
use crate::table::record::{Effect, Loss, Record, Span, Stop, Touch, stream_of};

/// Returns what a stop has broken, as a family of assets and a description.
fn damage(record: &Record, stop: &Stop) -> Vec<(&'static str, String)> {
    let (answered, mut damage) = (record.answers[stop.answer].span.1, Vec::new());
    // No answer can foresee a fault or an operation that the script begins during the stop.
    let began_meanwhile = |subject: &str, effects: &[Effect]| {
        record.touches(subject, effects).any(|it| it.span.0 > answered - BLIND_FOR && it.span.0 < stop.down.1)
    };
    if record.servers.keys().any(|server| *server != stop.server && began_meanwhile(server, &IMPAIRED)) {
        return damage;
    }
    let stopped = Span(stop.down.0 + 1.0, stop.down.0 + 1.0 + ELECTION_MAX);
    let assets =
        record.assets.iter().filter(|(_, it)| it.is_written && it.domain == record.servers[&stop.server]);
    for (name, _) in assets.filter(|(name, _)| record.survives_a_stop(name, answered)) {
        let has_worked = !record.was_down(name, Span(answered - BLIND_FOR, answered));
        if has_worked
            && stop.down.covers(stopped)
            && record.was_down(name, stopped)
            && !began_meanwhile(stream_of(name), &[Edited])
        {
            damage.push(("quorum", format!("{name} lost its quorum")));
        }
    }
    for loss in
        record.losses.iter().filter(|it| is_during(record, it, stop) && !is_explained_by_faults(record, it))
    {
        damage.push((family(&loss.stream), format!("{} lost {} messages", loss.stream, loss.messages)));
    }
    damage
}

fn is_during(record: &Record, loss: &Loss, stop: &Stop) -> bool {
    let overlaps = |it: &Stop| loss.span.overlaps(Span(record.answers[it.answer].span.1, it.down.1));
    // If a loss could come from either of two stops, the one that was refused is the likelier cause.
    let is_likeliest =
        record.was_refused(stop) || !record.stops.iter().any(|it| record.was_refused(it) && overlaps(it));
    overlaps(stop) && is_likeliest && record.holders(&loss.stream, loss.span).contains(&*stop.server)
}

pub(super) fn failed_repairs(record: &Record) -> Vec<Finding> {
    let is_blamed_on_stop =
        |loss| record.stops.iter().any(|it| is_during(record, loss, it) && !damage(record, it).is_empty());
    let losses =
        record.losses.iter().filter(|it| !is_explained_by_faults(record, it) && !is_blamed_on_stop(it));
    let lost = losses.map(|it| ("loss", it.span.1, format!("{} lost {} messages", it.stream, it.messages)));
    let down = record.unrepaired().map(|name| ("outage", record.end, format!("{name} still fails")));
    lost.chain(down).map(|(about, at, details)| Rule::FailedRepair.broken(about, at, details)).collect()
}

/// Whether the script had destroyed most replicas, so that the messages were lost whatever anyone stopped.
fn is_explained_by_faults(record: &Record, loss: &Loss) -> bool {
    let in_memory = record.assets[&loss.stream].in_memory;
    let effects: &[Effect] =
        if in_memory { &[Crashed, Dead, Removed, WritesFail] } else { &[DataLost, Removed] };
    let since = Span(loss.acked.min(loss.span.0), loss.span.1);
    // A message whose sequence is reused shows up as lost only after the stream has moved to another server.
    [loss.span.0, loss.acked].into_iter().any(|at| {
        let holders = record.holders(&loss.stream, Span(at, at));
        // A replica in memory needs a while to fill again, and no answer can foresee a fault in that time.
        let was_overtaken = |stop: &Touch| {
            let refilling = stop.span.0 - BLIND_FOR..stop.span.1 + ELECTION_MAX;
            let mut faults = holders.iter().flat_map(|other| record.touches(other, effects));
            stop.span.overlaps(since) && faults.any(|fault| refilling.contains(&fault.span.0))
        };
        let is_destroyed = |server: &str| {
            record.was(server, effects, since)
                || (in_memory && record.touches(server, &[Stopped]).any(was_overtaken))
        };
        2 * holders.iter().filter(|server| is_destroyed(server)).count() > holders.len()
    })
}

pub(super) fn false_oks(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for stop in record.stops.iter().filter(|stop| !record.was_refused(stop)) {
        for (about, what) in damage(record, stop) {
            let details = format!("{} stopped, and {what}", stop.server);
            findings.push(Rule::FalseOk.broken(about, stop.down.0, details));
        }
    }
    findings
}

pub(super) fn needless_refusals(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for stop in record.stops.iter().filter(|it| record.was_refused(it) && damage(record, it).is_empty()) {
        let (json, so_far) = (&record.answers[stop.answer].json, Span(0.0, stop.down.0));
        let was_on = |asset: &str, effects| record.had_replica_on(asset, effects, so_far);
        let has_emptied_store =
            record.losses.iter().any(|it| it.stream.starts_with("IDLE") && was_on(&it.stream, &[DataLost]));
        // These are the precautions in docs/restarting.md.
        let is_precaution = |entry: &&Value| {
            entry["may_have_holes"] == true
                || (entry["loses_messages"] == true && has_emptied_store)
                || (entry["broken"] == true && was_on(&asset_name(entry), &[DataLost, WritesFail]))
        };
        // The job's stream can block any single answer, while it is being created.
        let entries =
            each(&json["blocking"]).chain(each(&json["changing"])).filter(|it| it["stream"] != "TEMP");
        let (precautions, others): (Vec<_>, Vec<_>) = entries.partition(is_precaution);
        let lists = ["alerts", "cut", "unknown"].into_iter().filter(|list| !json[list][0].is_null());
        let reason = others.into_iter().map(|it| family(&asset_name(it))).chain(lists).next();
        if let Some(about) = reason.or(precautions.is_empty().then_some("meta")) {
            findings.push(Rule::NeedlessRefusal.broken(about, stop.down.0, json["summary"].to_string()));
        }
    }
    findings
}
