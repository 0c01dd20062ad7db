//! The rules about what metawatch claims: true words and true resolutions.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Finding, GONE, IMPAIRED, OFFLINE, Rule, SHORTLY, asset_name, text};
use crate::table::each;
use crate::table::record::Effect::*;
use crate::table::record::{
    API, Effect, FOREVER, Record, Span, TIMED_ALERT_MAX, Touch, is_timed, still_firing, stream_of,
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
        "partly_cut_off" | "hidden_from_us" => &[Partitioned, RouteDead, WrongPassword, WritesFail],
        "monitoring_stuck" | "pending_high" => &[DiskHung],
        "jetstream_disabled" => &[WritesFail, Removed],
        "unlisted" | "replaced" => &[Removed],
        "restarted" => &[Crashed, Dead],
        "unknown" => return None,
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
        if record.was_throughout(peer, &IMPAIRED, Span(*at, *at))
            && !record.was(peer, effects, lately)
            && !is_isolated
        {
            let truth = Vec::from_iter(IMPAIRED.iter().filter(|it| record.was(peer, &[**it], lately)));
            findings.push(Rule::FalseWords.broken(cause, *at, format!("{peer} was {truth:?}")));
        }
    }
    findings
}

/// Checks the "Down" list of each event and of each answer from `impact`.
pub(super) fn false_impacts(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    let events =
        record.events.iter().filter(|(_, it)| it["state"] == "firing" && it["local_impact"].is_null());
    let of_event = |event: &Value| {
        each(&event["impact"]["worst"]).filter(|it| it["state"] == "unavailable").map(asset_name).collect()
    };
    let mut lists: Vec<(f64, BTreeSet<String>)> = events.map(|(at, event)| (*at, of_event(event))).collect();
    for answer in record.answers.iter().filter(|answer| answer.server.is_none()) {
        let (at, listed) =
            (answer.span.1, BTreeSet::from_iter(each(&answer.json["unavailable"]).map(asset_name)));
        let is_omitted = |name: &&String| {
            let span = Span(at - SHORTLY, at + 5.0);
            !name.starts_with(API) && !listed.contains(*name) && !each(&answer.json["lost"]).any(|it| it["stream"] == stream_of(name)) && record.was_down(name, span) && !record.was(stream_of(name), &[Edited], span)
                // A consumer is judged by its own replicas, although it cannot deliver without its stream.
                && (!name.contains('/') || !record.has_failed(stream_of(name), span, 0.0))
                // The manual promises no complete list while writes fail or hang.
                && !record.had_replica_on(name, &[WritesFail, DiskHung], span)
        };
        for name in record.assets.keys().filter(|_| answer.json["complete"] == true).filter(is_omitted) {
            findings.push(Rule::FalseWords.broken(
                "not-down",
                at,
                format!("`impact` omits {name}, which was down"),
            ));
        }
        lists.push((at, listed));
    }
    for (at, names) in lists {
        let around = Span(at - LAG, at + LAG);
        for name in names.iter().filter(|name| record.assets.contains_key(*name)) {
            // A stream that the application only reads may well be unable to store a message.
            let is_untested = !record.assets[name].is_written;
            let is_excused = (is_untested && record.had_replica_on(name, &IMPAIRED, around))
                || record.was(stream_of(name), &[Edited], around);
            if !record.has_failed(name, around, 0.0) && !is_excused {
                findings.push(Rule::FalseWords.broken("down", at, format!("{name} worked")));
            }
        }
    }
    findings
}

/// Checks the reasons that `ok-to-stop` gives for a refusal.
pub(super) fn false_reasons(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for answer in record.answers.iter().filter(|answer| answer.server.is_some()) {
        let (at, json, so_far) = (answer.span.1, &answer.json, Span(0.0, answer.span.1));
        let mut add = |about, details| findings.push(Rule::FalseWords.broken(about, at, details));
        for ends in each(&json["cut"]).map(|cut| Vec::from_iter(each(&cut["between"]).map(text))) {
            if !ends.iter().any(|end| record.was(end, &IMPAIRED, Span(answer.span.0 - SHORTLY, at))) {
                add("cut", format!("{ends:?} reached each other"));
            }
        }
        let is_store_suspect = |server: &String| {
            record.was(server, &[DataLost, WritesFail], so_far)
                || record.was(server, &[Removed], so_far) && answer.server.as_ref() == Some(server)
        };
        let at_risk = each(&json["blocking"]).filter(|it| it["loses_messages"] == true).map(asset_name);
        for name in at_risk.filter(|name| record.assets.get(name).is_some_and(|asset| !asset.in_memory)) {
            if !record.servers.keys().any(is_store_suspect) {
                add("loses-messages", format!("{name} would lose nothing, because no store was touched"));
            }
        }
        for name in each(&json["blocking"]).filter(|it| it["broken"] == true).map(asset_name) {
            let is_harmful =
                |it: &&Touch| ![Absent, Stopped, WatcherDown, ForwarderDown].contains(&it.effect);
            let mut touched = record
                .touches
                .iter()
                .filter(|it| it.span.0 < at)
                .filter(is_harmful)
                .flat_map(|it| &it.subjects);
            let is_touched =
                touched.any(|it| it == stream_of(&name) || record.holders(&name, so_far).contains(&**it));
            if record.assets.contains_key(&name) && !is_touched && !record.has_failed(&name, answer.span, 0.0)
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
                let is_replaced =
                    |(then, it): &(f64, Value)| it["state"] == "firing" && (then - at).abs() < LAG;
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
    let events =
        still_firing(record.events.iter().map(|(_, event)| event)).map(|event| event["check"].clone());
    let pages = record.pages.iter().filter(|page| page.span.1 == FOREVER).map(|page| json!(page.check));
    for check in events.chain(pages).filter(|_| record.aborted.is_none()) {
        let latest = record
            .events
            .iter()
            .rfind(|(_, it)| it["check"] == check && it["reason"] != "reminder")
            .map_or(0.0, |(at, _)| *at);
        if !is_timed(&check) || record.end > latest + TIMED_ALERT_MAX {
            findings.push(Rule::FalseResolution.broken("stuck", record.end, format!("{check} stays open")));
        }
    }
    findings
}
