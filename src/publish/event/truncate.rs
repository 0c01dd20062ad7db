//! Truncates events and heartbeats to a size limit, and counts the removed entries in `left_out`.

use std::collections::BTreeMap;

use super::Outgoing;
use crate::message::{Advice, Event, Heartbeat};

/// Removes entries from the longest list until the event has at most `limit` bytes or all lists are empty. The
/// state, the names, the numbers, the summary and a warning against data loss stay complete.
pub(super) fn truncate_to(event: &mut Event, limit: usize) {
    while bytes(event) > limit {
        let Some(list) = drop_repetition(event).or_else(|| drop_entry(event)) else { return };
        *event.left_out.entry(list.to_owned()).or_default() += 1;
    }
}

/// Whether an event or heartbeat had to be shortened to fit the server's `max_payload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The message fits unchanged.
    Whole,
    /// Some parts were left out.
    Shortened,
    /// The message is still too large, at this many bytes.
    TooLarge(usize),
}

/// The headers that are kept when an event is too large for the server. The others only repeat parts of the
/// payload.
const HEADERS_NEEDED: [&str; 2] = ["Nats-Msg-Id", "Content-Type"];
/// The length, in characters, to which the summary is truncated if the event is still too large.
const SUMMARY_SHORT: usize = 80;

/// Shortens an event to the size that the server accepts. `limit` is the server's `max_payload` in bytes,
/// which covers the payload and the headers (nats-server, `client.go`, `processInboundMsg`). First the lists
/// are truncated. Then the headers that repeat the event are left out, then the evidence, the cause and a
/// part of the summary, and finally the impact, the other context and a warning against restarting.
pub(crate) fn fit_to(outgoing: &mut Outgoing, limit: usize) -> Fit {
    if message_bytes(outgoing) <= limit {
        return Fit::Whole;
    }
    let too_large = |outgoing: &Outgoing| message_bytes(outgoing) > limit;
    outgoing.headers.retain(|(name, _)| HEADERS_NEEDED.contains(name) || name.starts_with("Metawatch-"));
    let room = limit.saturating_sub(header_bytes(outgoing.header_pairs()));
    truncate_to(&mut outgoing.event, room);
    if too_large(outgoing) {
        outgoing.headers.retain(|(name, _)| HEADERS_NEEDED.contains(name));
    }
    if too_large(outgoing) {
        let event = &mut outgoing.event;
        // The evidence and the cause are dropped entirely, so `left_out` no longer needs to count the entries
        // omitted from their lists.
        event.left_out.retain(|list, _| !["because", "reporters", "routes"].contains(&list.as_str()));
        let gone = [("evidence", event.evidence.take().is_some()), ("cause", event.cause.take().is_some())];
        event.left_out.extend(gone.iter().filter(|(_, gone)| *gone).map(|(part, _)| ((*part).to_owned(), 1)));
        event.summary = shortened(&event.summary);
    }
    if too_large(outgoing) {
        // The counts in `left_out` take up space too, so keep only the one that says that the evidence was
        // dropped.
        outgoing.event.left_out = BTreeMap::from([("evidence".to_owned(), 1)]);
    }
    if too_large(outgoing) {
        drop_context(&mut outgoing.event);
    }
    if too_large(outgoing) {
        // A page without its warning is better than no page.
        outgoing.event.advice.clear();
    }
    if too_large(outgoing) { Fit::TooLarge(message_bytes(outgoing)) } else { Fit::Shortened }
}

/// Shortens a heartbeat to `limit` bytes. `headers` is the size of its headers in bytes.
pub(crate) fn fit_heartbeat(heartbeat: &mut Heartbeat, headers: usize, limit: usize) -> Fit {
    let size = |heartbeat: &Heartbeat| headers + bytes(heartbeat);
    if size(heartbeat) <= limit {
        return Fit::Whole;
    }
    while size(heartbeat) > limit {
        let Some(name) = drop_heartbeat_entry(heartbeat) else { break };
        *heartbeat.left_out.entry(name.to_owned()).or_default() += 1;
    }
    if size(heartbeat) > limit {
        heartbeat.summary = shortened(&heartbeat.summary);
    }
    if size(heartbeat) > limit { Fit::TooLarge(size(heartbeat)) } else { Fit::Shortened }
}

/// Removes the least important list entry or alert summary from the heartbeat. Returns the key under which
/// `left_out` counts the removal.
fn drop_heartbeat_entry(heartbeat: &mut Heartbeat) -> Option<&'static str> {
    let Heartbeat { active, notes, removed, groups, epoch, .. } = heartbeat;
    let mut lists: [(&str, &mut dyn TruncatableField); 4] =
        [("notes", notes), ("missing", &mut epoch.missing), ("removed", removed), ("groups", groups)];
    // Drop the incidents last, because a subscriber that missed an event depends on this list.
    (lists.iter_mut().find_map(|(name, list)| list.drop_last().then_some(*name)))
        .or_else(|| active.iter_mut().rev().find_map(|alert| alert.summary.take()).map(|_| "summaries"))
        .or_else(|| active.drop_last().then_some("active"))
}

fn shortened(summary: &str) -> String {
    match summary.char_indices().nth(SUMMARY_SHORT) {
        Some((end, _)) => format!("{}…", &summary[..end]),
        None => summary.to_owned(),
    }
}

/// Returns the size of a message as the server counts it: payload and headers, in bytes.
fn message_bytes(outgoing: &Outgoing) -> usize {
    bytes(&outgoing.event) + header_bytes(outgoing.header_pairs())
}

/// Returns the size of headers on the wire: the line `NATS/1.0`, one line for each, and an empty one.
pub(crate) fn header_bytes<'a>(headers: impl Iterator<Item = (&'static str, &'a str)>) -> usize {
    headers.map(|(name, value)| name.len() + value.len() + 4).sum::<usize>() + 12
}

fn bytes(message: &impl serde::Serialize) -> usize {
    serde_json::to_vec(message).map_or(0, |json| json.len())
}

/// Removes what the event says in another way too: first the description, and then the last of the streams that
/// the impact counts. Returns the key for counting the item in `left_out`.
fn drop_repetition(event: &mut Event) -> Option<&'static str> {
    event.description.take().map(|_| "description").or_else(|| {
        let impacts = [&mut event.impact, &mut event.local_impact, &mut event.possible_impact];
        let dropped = impacts.into_iter().flatten().filter_map(|impact| impact.worst.pop());
        (dropped.count() > 0).then_some("worst")
    })
}

/// Removes the fields that relate an alert to the streams, to other alerts and to the runbook.
fn drop_context(event: &mut Event) {
    (event.impact, event.local_impact, event.possible_impact, event.catch_up) = (None, None, None, None);
    (event.quorum_incident, event.recovered_at, event.well_since) = (None, None, None);
    (event.explain, event.topic, event.rule, event.kept_running) = (None, None, None, false);
}

/// Removes the last entry of the longest list and returns the name of the list. Of equally long lists, it
/// takes the least important one.
fn drop_entry(event: &mut Event) -> Option<&'static str> {
    let mut none = BTreeMap::new();
    let mut nothing = Vec::new();
    let (reporters, routes) = match &mut event.evidence {
        Some(evidence) => (&mut evidence.reporters, &mut evidence.routes),
        None => (&mut none, &mut BTreeMap::new()),
    };
    let because = event.cause.as_mut().map_or(&mut nothing, |cause| &mut cause.because);
    let is_only_warning = event.advice.len() == 1 && event.advice.iter().all(Advice::is_warning);
    let advice = if is_only_warning { &mut Vec::new() } else { &mut event.advice };
    // Ordered from most to least important, because `max_by_key` picks the last of equally long lists.
    let mut lists: [(&'static str, &mut dyn TruncatableField); 8] = [
        ("because", because),
        ("diagnosis", &mut event.diagnosis),
        ("advice", advice),
        ("notes", &mut event.notes),
        ("reporters", reporters),
        ("routes", routes),
        ("missing", &mut event.epoch.missing),
        ("clusters", &mut event.group.clusters),
    ];
    let (name, longest) = lists.iter_mut().max_by_key(|(_, list)| list.entries())?;
    longest.drop_last().then_some(name)
}

/// A list or map in an event or heartbeat, from which entries can be removed to make the message smaller.
trait TruncatableField {
    fn entries(&self) -> usize;
    /// Removes the last entry. Returns whether there was one.
    fn drop_last(&mut self) -> bool;
}

impl<T> TruncatableField for Vec<T> {
    fn entries(&self) -> usize {
        self.len()
    }

    fn drop_last(&mut self) -> bool {
        self.pop().is_some()
    }
}

impl TruncatableField for BTreeMap<String, String> {
    fn entries(&self) -> usize {
        self.len()
    }

    fn drop_last(&mut self) -> bool {
        self.pop_last().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Diagnosis;
    use crate::publish::event::EVENT_BYTES_MAX;

    /// A real event with as much content as possible, from servers whose names have this many bytes.
    fn largest_event(name_bytes: usize) -> Event {
        let kept = include_str!("../../../tests/data/events/v1/meta_001-firing-diagnosed.json");
        let mut event: Event = serde_json::from_str(kept).expect("an event");
        let names: Vec<String> =
            (1..=5).map(|number| format!("s{number:0>width$}", width = name_bytes - 1)).collect();
        let for_each_server = |word: &str| names.iter().map(|name| (name.clone(), word.to_owned())).collect();
        let evidence = event.evidence.as_mut().expect("evidence");
        (evidence.routes, evidence.reporters) = (for_each_server("held"), for_each_server("offline"));
        let diagnosis = |server: &String| {
            let (server, asked) = (server.clone(), "RAFTZ".to_owned());
            Diagnosis { server, asked, says: "é".repeat(200), kind: None, missing: Vec::new() }
        };
        event.diagnosis = names.iter().take(4).map(diagnosis).collect();
        event.peer.as_mut().expect("a peer").name = Some(names[0].clone());
        (event.group.leader, event.group.clusters) = (Some(names[1].clone()), names.clone());
        event.epoch.missing = names;
        event
    }

    #[test]
    fn truncated_list_entries_are_counted() {
        for name_bytes in [2, 63, 128] {
            let original = largest_event(name_bytes);
            let mut event = original.clone();
            truncate_to(&mut event, EVENT_BYTES_MAX);
            assert!(bytes(&event) <= EVENT_BYTES_MAX, "{name_bytes}: {} bytes", bytes(&event));
            assert!(bytes(&event) > EVENT_BYTES_MAX * 3 / 4, "{name_bytes}: no more is cut than must be");
            let omitted = |list: &str| event.left_out.get(list).map_or(0, |count| *count as usize);
            let (before, after) = (original.evidence.unwrap(), event.evidence.as_ref().unwrap());
            assert_eq!(after.reporters.len() + omitted("reporters"), before.reporters.len());
            assert_eq!(after.routes.len() + omitted("routes"), before.routes.len());
            assert_eq!(event.diagnosis.len() + omitted("diagnosis"), original.diagnosis.len());
            assert_eq!(event.epoch.missing.len() + omitted("missing"), original.epoch.missing.len());
            assert_eq!(event.group.clusters.len() + omitted("clusters"), original.group.clusters.len());
            assert_eq!(event.summary, original.summary);
            assert!(!event.advice.is_empty() && !event.cause.as_ref().unwrap().because.is_empty());
        }
    }

    fn outgoing(name_bytes: usize) -> Outgoing {
        let event = largest_event(name_bytes);
        let subject = event.subject("metawatch", "s1");
        Outgoing { headers: event.headers(&subject), subject, event }
    }

    #[test]
    fn event_fits_max_payload_or_is_reported_too_large() {
        for name_bytes in [2, 63, 128] {
            for limit in [64, 600, 1_024, 1_400, 2_048, 4_096, 1 << 20] {
                let original = outgoing(name_bytes);
                let mut fitted = original.clone();
                let fit = fit_to(&mut fitted, limit);
                let size = message_bytes(&fitted);
                match fit {
                    Fit::Whole => assert_eq!(fitted, original),
                    Fit::Shortened => assert!(message_bytes(&original) > limit && size <= limit),
                    Fit::TooLarge(bytes) => assert!(bytes == size && size > limit && limit < 1_400, "{size}"),
                }
                let reported = (&fitted.event.id, &fitted.event.peer, fitted.event.state, &fitted.subject);
                assert_eq!(
                    reported,
                    (&original.event.id, &original.event.peer, original.event.state, &original.subject)
                );
                assert!(fitted.headers.iter().any(|(name, _)| *name == "Nats-Msg-Id"));
            }
        }
    }

    #[test]
    fn restart_warning_outlasts_the_evidence() {
        for (name_bytes, limit) in [(2, 1_400), (63, 1_600), (128, 2_048), (128, EVENT_BYTES_MAX)] {
            let mut outgoing = outgoing(name_bytes);
            outgoing.event.advice.insert(0, crate::decide::advice::restart_warning());
            assert_eq!(fit_to(&mut outgoing, limit), Fit::Shortened);
            assert!(
                outgoing.event.advice.iter().any(|step| step.is(crate::message::AdviceKind::RestartWarning)),
                "{name_bytes}, {limit}"
            );
        }
    }

    #[test]
    fn typical_event_fits_1024_bytes() {
        let kept = include_str!("../../../tests/data/events/v1/meta_001-firing-reported.json");
        let event: Event = serde_json::from_str(kept).expect("an event");
        let subject = event.subject("metawatch", "s3");
        let mut outgoing = Outgoing { headers: event.headers(&subject), subject, event };
        assert_eq!(fit_to(&mut outgoing, 1_024), Fit::Shortened, "{} bytes", message_bytes(&outgoing));
    }

    #[test]
    fn small_event_is_unchanged() {
        let kept = include_str!("../../../tests/data/events/v1/meta_001-firing-observed.json");
        let event: Event = serde_json::from_str(kept).expect("an event");
        let mut fitted = event.clone();
        truncate_to(&mut fitted, EVENT_BYTES_MAX);
        assert_eq!(fitted, event);
    }

    fn heartbeat() -> Heartbeat {
        let incident = |check: &str| {
            serde_json::json!({"check": check, "group": "g1", "name": "_", "state": "firing",
                "severity": "critical", "incident": check, "seq": 1, "since": ""})
        };
        let group =
            |number: u64| serde_json::json!({"name": format!("g{number}"), "domain": "", "clusters": []});
        serde_json::from_value(serde_json::json!({
            "v": 1, "timestamp": "", "status": "alerting", "summary": "", "speaker": "a", "undelivered": 0,
            "waiting": 0, "incidents": 2, "active": [incident("META_006"), incident("META_001")],
            "groups": (0..16).map(group).collect::<Vec<_>>(),
            "epoch": {"id": "a-1", "ended": "deadline", "expected": 3, "heard": 1, "missing": ["s2", "s3"],
                "elapsed_ms": 1},
            "monitor": {"name": "a", "version": "1", "instance": "a"},
        }))
        .expect("a heartbeat")
    }

    /// As the size limit shrinks, the heartbeat's groups are dropped first, then the summaries, and only then
    /// the incidents.
    #[test]
    fn heartbeat_drops_groups_before_alert_summaries() {
        let mut heartbeat = heartbeat();
        heartbeat.active.iter_mut().for_each(|alert| alert.summary = Some("quorum lost".repeat(9)));
        heartbeat.active[1].quorum_incident = Some("META_006".to_owned());
        let mut seen = Vec::new();
        for limit in (0..=bytes(&heartbeat)).rev().step_by(20) {
            let mut fitted = heartbeat.clone();
            let fit = fit_heartbeat(&mut fitted, 0, limit);
            assert!(bytes(&fitted) <= limit || matches!(fit, Fit::TooLarge(_)), "{limit}");
            let sent = &fitted.active;
            assert!(sent.get(1).is_none_or(|alert| alert.quorum_incident.is_some()), "{limit}");
            let summaries = sent.iter().filter(|alert| alert.summary.is_some()).count() as u64;
            assert_eq!(fitted.left_out.get("summaries").copied().unwrap_or(0), 2 - summaries, "{limit}");
            seen.push((!fitted.groups.is_empty(), summaries, sent.len()));
        }
        seen.dedup();
        assert_eq!(
            seen,
            [(true, 2, 2), (false, 2, 2), (false, 1, 2), (false, 0, 2), (false, 0, 1), (false, 0, 0)]
        );
    }

    #[test]
    fn oversized_heartbeat_drops_worst_incident_last() {
        let original = heartbeat();
        let size = serde_json::to_vec(&original).expect("JSON").len();
        for limit in (0..size).step_by(40) {
            let mut fitted = original.clone();
            fit_heartbeat(&mut fitted, 0, limit);
            let active: Vec<&str> = fitted.active.iter().map(|incident| incident.check.as_str()).collect();
            assert!(fitted.groups.is_empty() || active.len() == 2, "{limit}: {active:?}");
            assert!(active.first().is_none_or(|worst| *worst == "META_006"), "{limit}: {active:?}");
        }
    }
}
