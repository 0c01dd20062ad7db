//! The history of incidents, which watchers save, share and serve on request.
//!
//! Different watchers' copies of the history can be merged in any order and any number of times, and still
//! list each incident once. The events of open and recent incidents are kept in full, for subscribers that
//! have missed them.

mod record;
mod situation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::duration::parse_duration;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::AlertTable;
use crate::message::Severity;
use crate::publish::event::Outgoing;
pub(crate) use record::{Description, IncidentRecord};
pub(crate) use situation::{Situation, StreamList};

/// The maximum number of incidents in the history.
const RECORDS_MAX: usize = 1_000;
/// How long an incident is kept after its last event.
const KEPT_FOR: Duration = Duration::from_hours(720);
/// Full events are kept for this many open incidents, and for as many resolved ones.
const WITH_EVENTS_MAX: usize = 64;
/// How long the full events of a resolved incident are kept.
pub(crate) const EVENTS_KEPT_FOR: Duration = Duration::from_hours(168);
/// The number of bytes reserved for the fields of a [`HistoryReply`] other than its incidents.
const ENVELOPE_BYTES: usize = 256;

/// The open and closed incidents, by their IDs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct IncidentLog {
    incidents: BTreeMap<String, IncidentRecord>,
}

/// A request to a watcher for its incident history.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct HistoryQuery {
    /// Omit incidents that resolved before this time: an RFC 3339 time, or a duration such as `24h`.
    pub(crate) since: Option<String>,
    /// Include the full events, and omit incidents whose events were not kept.
    pub(crate) events: bool,
    /// Include what `metawatch explain --plan` needs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub(crate) situations: bool,
}

/// Open and resolved incidents.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HistoryReply {
    /// The version of this format.
    pub(crate) v: u32,
    /// The current time on the watcher's clock.
    pub(crate) timestamp: String,
    /// The ID of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) system: Option<String>,
    /// How often the watcher polls, and so how long the next heartbeat can take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) interval_ms: Option<u64>,
    /// The matching incidents, oldest first.
    pub(crate) incidents: Vec<IncidentRecord>,
    /// How many incidents were omitted to make the reply fit. The least severe are omitted first.
    pub(crate) left_out: usize,
    /// Absent unless the request asked for them, and the watcher is release 2.1.0 or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) situations: Option<Vec<Situation>>,
}

impl HistoryReply {
    /// Whether the watcher reports a lost quorum, and so may be on the minority side of a partition.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.incidents.iter().any(|record| record.check == crate::base::code::META_006 && record.is_open())
    }
}

/// The text is neither a timestamp nor a duration.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected a duration like 24h, or a time like 2026-01-31T22:00:00Z")]
pub(crate) struct InvalidTime;

/// Parses [`HistoryQuery::since`] into nanoseconds since 1970.
pub(crate) fn since_ns(text: &str, now: Stamp) -> Result<i64, InvalidTime> {
    let ago = || parse_duration(text).ok().map(|duration| ago_ns(duration, now));
    parse_wall_ns(text).or_else(ago).ok_or(InvalidTime)
}

/// Returns the moment this long before `now`, in nanoseconds since 1970.
pub(crate) fn ago_ns(duration: Duration, now: Stamp) -> i64 {
    now.wall_ns().saturating_sub(duration.as_nanos().try_into().unwrap_or(i64::MAX))
}

impl IncidentLog {
    /// Adds an event. Returns whether it was new.
    pub(crate) fn record(&mut self, outgoing: &Outgoing) -> bool {
        let known = self.incidents.get(&outgoing.event.incident);
        let is_new = known.is_none_or(|known| known.seq < outgoing.event.seq);
        if is_new {
            self.add(IncidentRecord::of(outgoing));
        }
        is_new
    }

    /// Merges in a history from another watcher or from the saved file.
    pub(crate) fn merge(&mut self, other: Self) {
        other.incidents.into_values().for_each(|record| self.add(record));
    }

    fn add(&mut self, record: IncidentRecord) {
        let record = match self.incidents.remove(&record.incident) {
            Some(known) => known.joined(record),
            None => record,
        };
        self.incidents.insert(record.incident.clone(), record);
    }

    /// Adds open incidents that are missing because the history file was lost. Returns whether there were
    /// any.
    pub(crate) fn add_missing_open(&mut self, alerts: &AlertTable, now: Stamp) -> bool {
        let mut changed = false;
        for alert in alerts.active() {
            let known = self.incidents.get(&alert.incident);
            // If the history is full, the incident may have been evicted, so don't add it back.
            let is_missing = known.map_or(self.incidents.len() < RECORDS_MAX, |known| {
                known.ended.is_some() && known.seq < alert.open_sequence()
            });
            if is_missing {
                self.add(IncidentRecord::of_alert(alert, alerts.announced_cause(&alert.identity), now));
                changed = true;
            }
        }
        changed
    }

    /// Sets `end_unknown` on incidents that are neither resolved nor in `open`, which happens when the
    /// watchers' state is lost. Returns whether any record changed.
    pub(crate) fn mark_untracked(&mut self, open: &BTreeSet<&str>) -> bool {
        let mut changed = false;
        for record in self.incidents.values_mut().filter(|record| record.ended.is_none()) {
            let is_lost = !open.contains(record.incident.as_str());
            changed |= std::mem::replace(&mut record.end_unknown, is_lost) != is_lost;
        }
        changed
    }

    /// Drops incidents that were merged into another one, and the incidents and events that exceed the
    /// history's age or size limits.
    pub(crate) fn prune(&mut self, now: Stamp) {
        let parents = self.worst_first().into_iter().filter(|record| !record.merged.is_empty());
        let mut parts = BTreeSet::new();
        for parent in parents {
            // Two incidents may each list the other as merged. Drop only the less important one, rather than
            // both.
            if !parts.contains(&parent.incident) {
                parts.extend(parent.merged.iter().filter(|part| **part != parent.incident).cloned());
            }
        }
        self.incidents.retain(|id, record| !parts.contains(id) && record.lasted_until(ago_ns(KEPT_FOR, now)));
        let mut records: Vec<IncidentRecord> = std::mem::take(&mut self.incidents).into_values().collect();
        records.sort_by_cached_key(|record| Reverse(importance(record)));
        records.truncate(RECORDS_MAX);
        let (mut open, mut closed) = (0, 0);
        for mut record in records {
            let count = if record.is_open() { &mut open } else { &mut closed };
            let matters =
                (record.is_open() || record.worst.fired) && record.lasted_until(ago_ns(EVENTS_KEPT_FOR, now));
            *count += usize::from(matters);
            if !matters || *count > WITH_EVENTS_MAX {
                record.events.clear();
            }
            self.incidents.insert(record.incident.clone(), record);
        }
    }

    fn worst_first(&self) -> Vec<&IncidentRecord> {
        let mut records: Vec<&IncidentRecord> = self.incidents.values().collect();
        records.sort_by_cached_key(|record| Reverse(importance(record)));
        records
    }

    /// Returns the incidents that a query asks for, as many as fit into `limit` bytes of JSON.
    pub(crate) fn reply_to(
        &self,
        query: &HistoryQuery,
        limit: usize,
        system: Option<&str>,
        now: Stamp,
    ) -> Result<HistoryReply, InvalidTime> {
        let since = query.since.as_deref().map_or(Ok(i64::MIN), |since| since_ns(since, now))?;
        let mut wanted = self.worst_first();
        // A subscriber that has missed events needs the resolution of every alert.
        let is_shown = |record: &IncidentRecord| match query.events {
            true => !record.events.is_empty(),
            false => !record.was_only_unreachable(),
        };
        wanted.retain(|record| record.lasted_until(since) && is_shown(record));
        let (mut incidents, mut bytes) = (Vec::new(), ENVELOPE_BYTES);
        for record in &wanted {
            let mut record = record.published();
            record.events.retain(|_, _| query.events);
            bytes += serde_json::to_vec(&record).map_or(0, |json| json.len() + 1);
            if bytes > limit {
                break;
            }
            incidents.push(record);
        }
        incidents.sort_by(|one, other| one.since.cmp(&other.since));
        let left_out = wanted.len() - incidents.len();
        Ok(HistoryReply {
            v: 1,
            timestamp: now.to_string(),
            system: system.map(str::to_owned),
            interval_ms: None,
            incidents,
            left_out,
            situations: None,
        })
    }
}

/// Ranks incidents by importance. The lowest are dropped first when the history or a history reply is full.
fn importance(record: &IncidentRecord) -> (Severity, bool, bool, Option<i64>) {
    (record.worst.severity, record.is_open(), record.worst.fired, parse_wall_ns(&record.updated))
}

#[cfg(test)]
mod tests;
