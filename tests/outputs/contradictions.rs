//! Searches all output for statements that cannot both be true, such as "s3 is offline" next to "3 of 3 peers
//! online". It covers the events and the reports of `check` and `view`, for all scenarios, recordings and
//! cases.

mod everywhere;
mod rules;
mod samples;
mod statement;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::base::stamp::parse_wall_ns;
use crate::message::Event;
use statement::Statement;

/// The servers' true state in one epoch, read directly from their replies. Without it, an event or finding
/// can only be checked for contradicting itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Truth {
    /// The peers that responded with JetStream enabled, by domain and name.
    responded: BTreeSet<(String, String)>,
    /// The cluster of each server that has responded so far.
    clusters: BTreeMap<(String, String), String>,
    /// Periods (from, to) of more than 3 intervals in which no server responded.
    blind: Vec<(i64, i64)>,
}

/// Returns the ways in which an event contradicts itself or the true state.
pub(crate) fn contradictions(event: &Event, truth: Option<&Truth>) -> Vec<String> {
    rules::all(&Statement::of_event(event), truth)
}

/// Returns the contradictions in a report of `check --format json`, within each finding and between them.
pub(crate) fn contradictions_of_report(report: &Value, truth: Option<&Truth>) -> Vec<String> {
    let statements = Statement::of_report(report);
    let mut found: Vec<String> =
        statements.iter().flat_map(|statement| rules::all(statement, truth)).collect();
    found.extend(rules::across_findings(report, &statements));
    found
}

/// Returns the opening time and the true state of each epoch in a recording.
fn truths(recording: &str) -> Vec<(i64, Truth)> {
    let mut truth = Truth::default();
    let mut last_heard: Option<i64> = None;
    let mut truths = Vec::new();
    let epochs: Vec<Value> = recording.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let interval = interval_ns(&epochs);
    for epoch in &epochs {
        let Some(opened) = epoch["opened"].as_str().and_then(parse_wall_ns) else { continue };
        let replies: Vec<&Value> = epoch["replies"].as_array().into_iter().flatten().collect();
        truth.responded.clear();
        for reply in &replies {
            let text = |key: &str| reply["server"][key].as_str().unwrap_or_default().to_owned();
            let key = (text("domain"), text("name"));
            // A server outside the meta group may have the same name as a peer, so it must not overwrite the
            // peer's entry.
            if reply["data"]["meta_cluster"].is_object() {
                truth.responded.insert(key.clone());
                truth.clusters.insert(key, text("cluster"));
            } else {
                truth.clusters.entry(key).or_insert_with(|| text("cluster"));
            }
        }
        if !replies.is_empty() {
            if let Some(last) = last_heard.filter(|last| opened - last > 3 * interval) {
                truth.blind.push((last, opened));
            }
            last_heard = Some(opened);
        }
        truths.push((opened, truth.clone()));
    }
    truths
}

/// Returns the poll interval stored in a recording. If none is stored, returns the median time between
/// epochs.
fn interval_ns(epochs: &[Value]) -> i64 {
    if let Some(millis) = epochs.iter().find_map(|epoch| epoch["interval_ms"].as_i64()) {
        return millis * 1_000_000;
    }
    let opened: Vec<i64> =
        epochs.iter().filter_map(|epoch| parse_wall_ns(epoch["opened"].as_str()?)).collect();
    let mut spacings: Vec<i64> = opened.windows(2).map(|pair| pair[1] - pair[0]).collect();
    spacings.sort_unstable();
    spacings.get(spacings.len() / 2).copied().unwrap_or(0).max(1_000_000_000)
}

/// Returns the true state in the epoch in which an event was published.
fn truth_at<'a>(truths: &'a [(i64, Truth)], event: &Event) -> Option<&'a Truth> {
    let at = parse_wall_ns(&event.timestamp)?;
    truths.iter().rfind(|(opened, _)| *opened <= at).map(|(_, truth)| truth)
}
