//! One incident in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::alert::State;
use crate::check::{CauseKind, Severity};
use crate::decide::impact::AssetImpact;
use crate::event::heartbeat::ActiveIncident;
use crate::event::{LIST_MAX, Outgoing};
use crate::stamp::parse_wall_ns;

/// An incident. Its times are RFC 3339, UTC.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) incident: String,
    pub(crate) check: String,
    pub(crate) group: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
    /// The name of the peer; `_` for a whole group.
    pub(crate) name: String,
    pub(crate) since: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) duration_ms: Option<u64>,
    /// No watcher follows it any more, and none has seen its end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) end_unknown: bool,
    /// The last times in which it was open.
    pub(crate) periods: Vec<Period>,
    pub(crate) flaps: u32,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) merged: BTreeSet<String>,

    // From its last event.
    pub(crate) seq: u64,
    pub(crate) updated: String,
    pub(crate) state: State,
    pub(crate) reason: String,

    #[serde(flatten)]
    pub(crate) worst: Description,

    /// The largest impact, without names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) impact: Option<AssetImpact>,
    /// These two events as they were published, by their seq.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) events: BTreeMap<u64, Arc<RawValue>>,
}

/// What the event says that tells most about an incident, or about one of its periods.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The seq of that event.
    described_by: u64,
    pub(crate) severity: Severity,
    /// Whether it was more than a suspicion.
    pub(crate) fired: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rule: Option<String>,
    pub(crate) summary: String,
}

impl Description {
    /// The latest event tells most, unless it is milder. So a stop never hides a crash before it.
    fn weight(&self) -> (Severity, bool, Option<bool>, u64) {
        let is_unplanned = self.cause.as_ref().map(|cause| *cause != CauseKind::Stopping.to_string());
        (self.severity, self.fired, is_unplanned, self.described_by)
    }
}

/// A time in which an incident was open.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Period {
    /// How many there were before it.
    flap: u32,
    pub(crate) since: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<String>,
    /// Absent in the only period of an incident.
    #[serde(flatten)]
    worst: Option<Description>,
}

impl Period {
    pub(crate) fn duration_ms(&self) -> Option<u64> {
        duration_ms(&self.since, self.ended.as_deref())
    }
}

impl Record {
    /// Returns what one event tells of its incident.
    pub(super) fn of(outgoing: &Outgoing) -> Self {
        let event = &outgoing.event;
        let ActiveIncident { check, group, peer, name, state, severity, incident, seq, since } =
            ActiveIncident::reported_by(event);
        let json = serde_json::to_value(outgoing.document()).unwrap_or_default();
        // The impact in an end is what other faults leave.
        let impact = outgoing.details().impact.filter(|_| state != State::Resolved);
        let word = |value: &Value| value.as_str().map(str::to_owned);
        let ended = (state == State::Resolved).then(|| event.timestamp.clone());
        Self {
            incident,
            check,
            group,
            peer,
            name,
            duration_ms: duration_ms(&since, ended.as_deref()),
            periods: vec![Period {
                flap: event.flaps,
                since: since.clone(),
                ended: ended.clone(),
                worst: None,
            }],
            since,
            ended,
            end_unknown: false,
            flaps: event.flaps,
            merged: event.merged.iter().cloned().collect(),
            seq,
            updated: event.timestamp.clone(),
            state,
            reason: word(&json["reason"]).unwrap_or_default(),
            worst: Description {
                // An end describes an incident only if nothing else does.
                described_by: if state == State::Resolved { 0 } else { seq },
                severity,
                fired: state == State::Firing || severity == Severity::Critical,
                cause: word(&json["cause"]["kind"]).filter(|cause| cause != "unknown"),
                rule: word(&json["rule"]),
                summary: event.summary.clone(),
            },
            impact: impact.map(|impact| AssetImpact { worst: Vec::new(), ..impact }),
            events: to_raw_value(&outgoing.document()).map(|raw| (seq, raw.into())).into_iter().collect(),
        }
    }

    /// Joins two records of the same incident.
    pub(super) fn joined(self, other: Self) -> Self {
        let (older, mut newer) = if self.seq > other.seq { (other, self) } else { (self, other) };
        newer.periods = joined_periods(&newer, &older);
        if older.worst.weight() > newer.worst.weight() {
            newer.worst = older.worst;
        }
        newer.since = newer.since.min(older.since);
        newer.duration_ms = duration_ms(&newer.since, newer.ended.as_deref());
        newer.impact = newer.impact.into_iter().chain(older.impact).max_by_key(|impact| {
            let AssetImpact { streams, consumers, complete, age_ms, .. } = *impact;
            (
                streams.unavailable,
                consumers.unavailable,
                streams.no_margin,
                consumers.no_margin,
                complete,
                age_ms,
            )
        });
        newer.merged = newer.merged.union(&older.merged).take(LIST_MAX).cloned().collect();
        newer.events.extend(older.events);
        newer.events.retain(|seq, _| [newer.worst.described_by, newer.seq].contains(seq));
        // A watcher that did not hear of its end may have continued it.
        if let Some(last) = newer.periods.last_mut() {
            last.ended.clone_from(&newer.ended);
        }
        newer
    }

    /// Returns its periods, each with its own description.
    pub(crate) fn described_periods(&self) -> impl Iterator<Item = (&Period, &Description)> {
        self.periods.iter().map(|period| (period, period.worst.as_ref().unwrap_or(&self.worst)))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.ended.is_none() && !self.end_unknown
    }

    /// Whether it is open, or had an event at this time or later, in nanoseconds since 1970.
    pub(crate) fn lasted_until(&self, wall_ns: i64) -> bool {
        self.is_open() || parse_wall_ns(&self.updated).is_some_and(|updated| updated >= wall_ns)
    }
}

fn joined_periods(one: &Record, other: &Record) -> Vec<Period> {
    let mut by_flap: BTreeMap<u32, (&Period, &Description)> = BTreeMap::new();
    for (period, worst) in one.described_periods().chain(other.described_periods()) {
        let known = by_flap.entry(period.flap).or_insert((period, worst));
        known.0 = if known.0.ended.is_some() || period.ended.is_none() { known.0 } else { period };
        known.1 = std::cmp::max_by_key(known.1, worst, |worst| worst.weight());
    }
    let last = by_flap.values().skip(by_flap.len().saturating_sub(LIST_MAX));
    last.map(|&(period, worst)| Period {
        worst: (by_flap.len() > 1).then(|| worst.clone()),
        ..period.clone()
    })
    .collect()
}

fn duration_ms(since: &str, ended: Option<&str>) -> Option<u64> {
    let lasted_ns = parse_wall_ns(ended?)?.saturating_sub(parse_wall_ns(since)?);
    Some(u64::try_from(lasted_ns / 1_000_000).unwrap_or(0))
}
