//! The rules about what metawatch claims: true words and true resolutions.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Finding, GONE, IMPAIRED, OFFLINE, Rule, SHORTLY, asset_name, text};
use crate::table::each;
use crate::table::record::Effect::*;
use crate::table::record::{
    API, Answer, Effect, FOREVER, Record, Span, TIMED_ALERT_MAX, Touch, is_timed, still_firing, stream_of,
};

/// How long a claim may lag behind a change. It covers a few polls and the server's start.
const LAG: f64 = 15.0;

/// Returns the effects that make a cause true for a peer, or `None` if the cause claims nothing.
fn effects_behind(cause: &str) -> Option<&'static [Effect]> {
    Some(match cause {
        "stopping" => &[Stopped],
        "crashed" => &[Crashed, Dead],
        "crashed_or_unreachable" | "down_before_term" | "cluster_unreachable" | "gateway_cut_off" => {
            &IMPAIRED
        }
        "frozen_or_partitioned" => &[Frozen, Dead, Partitioned, RouteDead, DiskHung, WrongPassword],
        "partly_cut_off" | "hidden_from_us" => &[Partitioned, RouteDead, WrongPassword, WritesFail, DiskHung],
        "monitoring_stuck" | "pending_high" => &[DiskHung],
        "jetstream_disabled" => &[WritesFail, Removed],
        "unlisted" => &[Removed],
        "restarted" => &[Crashed, Dead],
        // `replaced` only says that another peer has joined.
        "unknown" | "replaced" => return None,
        _ => &[],
    })
}

pub(super) fn false_causes(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, event) in
        record.events.iter().filter(|(_, it)| it["check"] == "META_001" && it["state"] == "firing")
    {
        let (peer, cause, lately) =
            (text(&event["peer"]["name"]), text(&event["cause"]["kind"]), Span(at - LAG, *at));
        let Some(effects) = effects_behind(cause) else { continue };
        // The watcher on the minority's side cannot tell who is partitioned from whom.
        let is_isolated = event["quorum_incident"].is_string()
            && record
                .servers
                .keys()
                .any(|it| record.was(it, &[Partitioned, WrongPassword, RouteDead], lately));
        // A peer that nothing has touched is a false page, and one that is recovering has no true cause.
        if record.was_throughout(peer, &IMPAIRED, Span(at - 2.0, *at))
            && !record.was(peer, effects, lately)
            && !is_isolated
        {
            let truth = Vec::from_iter(IMPAIRED.iter().filter(|it| record.was(peer, &[**it], lately)));
            let about = if truth == [&Stopped] { "clean-stop" } else { cause };
            findings.push(Rule::FalseWords.broken(about, *at, format!("{peer} was {truth:?}, not {cause}")));
        }
    }
    findings
}

/// Checks the "Down" list of each event and of each answer from `impact`.
pub(super) fn false_impacts(record: &Record) -> Vec<Finding> {
    let events =
        record.events.iter().filter(|(_, it)| it["state"] == "firing" && it["local_impact"].is_null());
    // Like `local_impact`, the command tells what is down on its own side of a partition.
    let is_local = |span| record.servers.keys().any(|server| record.was(server, &[Partitioned], span));
    let answers = record
        .answers
        .iter()
        .filter(|answer| !is_local(answer.span))
        .map(|answer| (answer.span.1, &answer.json["unavailable"]));
    let mut findings = Vec::new();
    for (at, list) in events.map(|(at, event)| (*at, &event["impact"]["worst"])).chain(answers) {
        let around = Span(at - LAG, at + LAG);
        for (entry, name) in
            each(list).filter(|it| it["state"] == "unavailable").map(|it| (it, asset_name(it)))
        {
            let Some(asset) = record.assets.get(&name) else { continue };
            // A stream that the application only reads may well be unable to store a message.
            let is_untested = !asset.is_written && record.had_replica_on(&name, &IMPAIRED, around);
            let is_edited = record.was(stream_of(&name), &[Edited], around);
            // An election can be over between two of the application's requests.
            let is_fresh = |it: &Touch| OFFLINE.contains(&it.effect) && (at - 10.0..at).contains(&it.span.0);
            let is_electing = entry["online"].as_u64() > Some(1) && record.touches.iter().any(is_fresh);
            // So can a restart of a server that an R1 or R2 stream needs.
            let has_no_server = entry["replicas"].as_u64() < Some(3)
                && record.had_replica_on(&name, &[Stopped, Crashed], Span(at - 2.0, at));
            let is_excused = is_untested || is_edited || is_electing || has_no_server;
            if !record.has_failed(&name, around, 0.0) && !is_excused {
                findings.push(Rule::FalseWords.broken("down", at, format!("{name} worked")));
            }
        }
    }
    findings
}

/// Checks that `impact` lists what has been down for a while, whenever it calls its list complete.
pub(super) fn omitted_impacts(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Answer { span: Span(_, at), json, .. } in
        record.answers.iter().filter(|it| it.json["complete"] == true)
    {
        let span = Span(at - SHORTLY, at + 5.0);
        for name in record.assets.keys().filter(|it| !it.starts_with(API) && record.was_down(it, span)) {
            let stream = stream_of(name);
            let is_listed = each(&json["unavailable"]).any(|it| asset_name(it) == *name)
                || each(&json["lost"]).any(|it| it["stream"] == stream);
            // A consumer is listed for its own replicas, although it cannot deliver without its stream either.
            let is_secondary = stream != name && record.has_failed(stream, span, LAG);
            // The manual promises no complete list while writes fail or hang.
            let is_hidden = record.had_replica_on(name, &[WritesFail, DiskHung], span);
            if !is_listed && !is_secondary && !is_hidden && !record.was(stream, &[Edited], span) {
                findings.push(Rule::FalseWords.broken("not-down", *at, format!("`impact` omits {name}")));
            }
        }
    }
    findings
}

/// Checks the reasons that `ok-to-stop` gives for a refusal.
pub(super) fn false_reasons(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Answer { server, span, json } in &record.answers {
        let (lately, so_far) = (Span(span.0 - SHORTLY, span.1), Span(0.0, span.1));
        let mut add = |about, details| findings.push(Rule::FalseWords.broken(about, span.1, details));
        for ends in each(&json["cut"]).map(|cut| Vec::from_iter(each(&cut["between"]).map(text))) {
            // Between two clusters, a message passes through a third server.
            let is_direct = ends.iter().all(|end| end.get(..3) == ends[0].get(..3));
            let mut path = record.servers.keys().filter(|it| !is_direct || ends.contains(&it.as_str()));
            if !path.any(|server| record.was(server, &IMPAIRED, lately)) {
                add("cut", format!("{ends:?} reached each other"));
            }
        }
        let is_any_store_suspect = server.iter().any(|it| record.was(it, &[Removed], so_far))
            || record.servers.keys().any(|it| record.was(it, &[DataLost, WritesFail], so_far));
        for (entry, name) in each(&json["blocking"]).map(|entry| (entry, asset_name(entry))) {
            let Some(asset) = record.assets.get(&name) else { continue };
            if entry["loses_messages"] == true && !asset.in_memory && !is_any_store_suspect {
                add("loses-messages", format!("{name} would lose nothing, because no store was touched"));
            }
            let faults = Vec::from_iter(IMPAIRED.into_iter().filter(|it| *it != Stopped).chain([DataLost]));
            let is_touched = record.had_replica_on(&name, &faults, so_far)
                || record.was(stream_of(&name), &[Edited], so_far);
            // The application can miss the election after a stop, and a replica that is still starting.
            let is_electing = record.had_replica_on(&name, &[Stopped], Span(span.0 - LAG, span.1));
            if entry["broken"] == true && !is_touched && !is_electing && !record.has_failed(&name, *span, 0.0)
            {
                add("broken", format!("nothing had harmed {name}"));
            }
        }
    }
    findings
}

pub(super) fn false_resolutions(record: &Record) -> Vec<Finding> {
    let (mut findings, mut latest) = (Vec::new(), BTreeMap::new());
    for (at, event) in record.events.iter().filter(|(_, event)| event["recovered_at"].is_null()) {
        let (check, around) = (text(&event["check"]), Span(at - LAG, at + 1.0));
        let previous = latest.insert(text(&event["incident"]), (*at, event)).map(|(_, event)| event);
        let lasts = || match check {
            "META_001" => {
                record.was_throughout(text(&event["peer"]["name"]), &OFFLINE, Span(at - 5.0, at + 1.0))
            }
            "META_006" => {
                let domain =
                    Some(text(&event["group"]["domain"])).filter(|it| !it.is_empty()).unwrap_or("default");
                record.for_most(domain, *at, |peer| record.was_throughout(peer, &GONE, around))
            }
            "META_104" => {
                record.servers.keys().any(|server| record.was_throughout(server, &[RouteDead], around))
            }
            // A new incident can replace this one, and an offline server's alert takes over its streams.
            "META_107" => {
                let is_replaced = |(then, it): &(f64, Value)| {
                    let is_as_severe = it["severity"] == "critical" || event["severity"] != "critical";
                    let has_ended = *then < *at
                        && latest
                            .get(text(&it["incident"]))
                            .is_some_and(|(_, last)| last["state"] == "resolved");
                    it["state"] == "firing" && is_as_severe && !has_ended && (then - at).abs() < LAG
                };
                let mut named = previous.into_iter().flat_map(|event| record.named_in(event));
                named.any(|asset| record.was_down(asset, Span(at - LAG, at + LAG)))
                    && !record.events.iter().any(is_replaced)
            }
            _ => false,
        };
        if event["reason"] == "recovered" && lasts() {
            findings.push(Rule::FalseResolution.broken(check, *at, "its fault lasted".to_owned()));
        }
    }
    findings
}

pub(super) fn stuck_alerts(record: &Record) -> Vec<Finding> {
    let events = still_firing(record.events.iter().map(|(_, event)| event)).map(|it| text(&it["check"]));
    let pages = record.pages.iter().filter(|page| page.span.1 == FOREVER).map(|page| &*page.check);
    let is_waiting = |check: &str| {
        let mut news =
            record.events.iter().filter(|(_, it)| it["check"] == check && it["reason"] != "reminder");
        is_timed(&check.into()) && news.any(|(at, _)| record.end < at + TIMED_ALERT_MAX)
    };
    let is_repaired = record.aborted.is_none() && record.unrepaired().next().is_none();
    let stuck = events.chain(pages).filter(|check| is_repaired && !is_waiting(check));
    let details = || "it outlasts the repair".to_owned();
    stuck.map(|it| Rule::FalseResolution.broken(&format!("open-{it}"), record.end, details())).collect()
}
