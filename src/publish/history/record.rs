//! One incident in the history. An incident has several *outages* if its fault keeps returning. The incident
//! and each outage get a *description*: the severity, cause and summary of their most informative event.

mod causes;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::base::code;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::Alert;
use crate::decide::check::{ProbableCause, by_code};
use crate::message::{ActiveAlert, AssetImpact, CauseKind, Event, LIST_MAX, Severity, State};
use crate::publish::event::Outgoing;
use causes::CauseHistory;

/// An incident. Its times are RFC 3339, UTC. Its `severity`, `fired`, `cause`, `rule`, `summary` and
/// `impact` describe it at its worst.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct IncidentRecord {
    /// The ID of the incident.
    pub(crate) incident: String,
    /// The code of the check.
    pub(crate) check: String,
    /// The name of the meta group.
    pub(crate) group: String,
    /// The peer's ID; absent for a whole group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
    /// The name of the peer; `_` for a whole group.
    pub(crate) name: String,
    /// When the incident began.
    pub(crate) since: String,
    /// When the incident ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<String>,
    /// How long the incident lasted, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) duration_ms: Option<u64>,
    /// Whether the incident's end wasn't observed, because the watchers lost their state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) end_unknown: bool,
    /// The incident's last 16 outages, such as the individual crashes of a crash loop. An alert that fires
    /// again within `--flap-window` is added to the same incident as another period.
    pub(crate) periods: Vec<OutagePeriod>,
    /// How often the incident has reopened or paged again.
    pub(crate) flaps: u32,
    /// The IDs under which other watchers or earlier pages reported the incident.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) merged: BTreeSet<String>,

    /// The `seq` of the incident's latest event.
    pub(crate) seq: u64,
    /// The time of the incident's latest event.
    pub(crate) updated: String,
    /// The `state` of the incident's latest event.
    pub(crate) state: State,
    /// The `reason` of the incident's latest event.
    pub(crate) reason: String,
    /// Whether the peer was part of a lost quorum and didn't restart, so that it may only have been
    /// unreachable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    kept_running: bool,

    #[serde(flatten)]
    pub(crate) worst: Description,
    /// The causes reported during a peer's current outage. When the outage ends, one is chosen to describe
    /// it.
    #[serde(default, skip_serializing_if = "CauseHistory::is_empty")]
    causes: CauseHistory,

    /// The incident's largest impact on streams and consumers, as counts without names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) impact: Option<AssetImpact>,
    /// The incident's last event and the events that best describe its fault, keyed by `seq`. Present only
    /// if the request set `events`. See `metawatch schema event` for their fields.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<u64, serde_json::Value>")]
    pub(crate) events: BTreeMap<u64, Arc<RawValue>>,
}

/// The severity, cause and summary from the most informative event of an incident or outage.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Description {
    /// The `seq` of the event that this description was taken from; 0 if that event doesn't describe the
    /// fault, as with a resolution.
    pub(super) described_by: u64,
    /// Set if this description was chosen as the longest-lasting cause of a finished outage: the incident's
    /// `seq` at that time. Events with a lower `seq` can't override the choice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    chosen_at: Option<u64>,
    /// The severity of the alert.
    pub(crate) severity: Severity,
    /// Whether the alert fired, rather than only being suspected.
    pub(crate) fired: bool,
    /// The probable cause, as in an event's `cause.kind`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// The row of the check's rule table that gave the verdict, as in `crashed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rule: Option<String>,
    /// What happened, on one line.
    pub(crate) summary: String,
    /// For a lost quorum, how many peers responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    answering: Option<u64>,
}

impl Description {
    fn shows_a_fault(&self) -> bool {
        self.described_by > 0 && self.cause.is_some()
    }

    /// Ranks descriptions, to pick the one that the history shows for an incident. The latest wins unless it
    /// is less serious. A clean shutdown therefore never hides an earlier crash, and the election after a
    /// lost quorum doesn't hide the loss.
    fn weight(&self) -> impl Ord + use<> {
        (self.seriousness(), self.chosen_at.unwrap_or(self.described_by), self.described_by)
    }

    fn seriousness(&self) -> impl Ord + use<> {
        let mild = [CauseKind::Stopping, CauseKind::ElectionUnderWay];
        let is_serious = self.cause.as_ref().map(|cause| mild.iter().all(|mild| *cause != mild.to_string()));
        let fewest = Reverse(self.answering.unwrap_or(u64::MAX));
        (self.severity, self.fired, self.described_by > 0, is_serious, fewest)
    }
}

/// One outage within an incident. In a crash loop, the alert stays open between outages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OutagePeriod {
    /// How many times the incident had reopened when this outage began.
    flap: u32,
    /// The `seq` of the outage's first event.
    #[serde(default)]
    first_seq: u64,
    /// The `seq` of the event that reported the server as running again while the alert stayed open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    returned_seq: Option<u64>,
    /// When the outage began.
    pub(crate) since: String,
    /// When the peer last responded. All outages in a crash loop share the alert's `since`, so the later
    /// outages use this as their start time. Set only in a record made from a single event.
    #[serde(skip)]
    silent_since: Option<String>,
    /// When the outage ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<String>,
    /// This outage's description. Absent if it is the only outage, which uses the incident's description.
    #[serde(flatten)]
    worst: Option<Description>,
    /// This outage's largest impact, without asset names. Absent if it is the incident's only outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    impact: Option<AssetImpact>,
    /// For a message loss alert (META_109), the lost data and its sequence numbers. Once the alert has
    /// resolved, they are recorded nowhere else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<String>,
}

impl OutagePeriod {
    fn has_returned_before(&self, next: &Self) -> bool {
        self.returned_seq.is_some_and(|seq| seq < next.first_seq)
    }

    pub(crate) fn duration_ms(&self) -> Option<u64> {
        duration_ms(&self.since, self.ended.as_deref())
    }
}

impl IncidentRecord {
    /// Creates a record from a single event.
    pub(super) fn of(outgoing: &Outgoing) -> Self {
        let event = &outgoing.event;
        let ActiveAlert { check, group, peer, name, state, severity, incident, seq, since, .. } =
            ActiveAlert::reported_by(event);
        // Ignore the impact in a `resolved` event: if any streams are still affected, another fault is the
        // cause.
        let impact = event.impact.clone().filter(|_| state != State::Resolved);
        let ended = (state == State::Resolved).then(|| {
            event.well_since.as_ref().or(event.recovered_at.as_ref()).unwrap_or(&event.timestamp).clone()
        });
        let cause = event.cause.as_ref().map(|cause| cause.kind);
        let runs_again = check == code::META_001 && cause == Some(CauseKind::Restarted);
        let answering = event.group.answering.filter(|_| check == code::META_006);
        let last_heard = event.peer.as_ref().and_then(|peer| peer.last_heard.clone());
        let worst = Description {
            // A resolution or a restart doesn't describe the fault, so use 0, which ranks it below the events
            // that do.
            described_by: if state == State::Resolved || runs_again { 0 } else { seq },
            chosen_at: None,
            severity,
            fired: state == State::Firing || severity == Severity::Critical,
            cause: (cause.filter(|cause| *cause != CauseKind::Unknown).map(|cause| cause.to_string()))
                .or_else(|| event.rule.clone().filter(|rule| rule == ProbableCause::CANNOT_WRITE)),
            rule: event.rule.clone(),
            summary: event.summary.clone(),
            answering,
        };
        let causes = (check == code::META_001 && worst.shows_a_fault())
            .then(|| CauseHistory::one(event.timestamp.clone(), worst.clone()));
        Self {
            incident,
            check,
            group,
            peer,
            name,
            duration_ms: duration_ms(&since, ended.as_deref()),
            periods: vec![OutagePeriod {
                flap: event.flaps,
                first_seq: seq,
                returned_seq: runs_again.then_some(seq),
                since: since.clone(),
                silent_since: last_heard.or_else(|| Some(event.timestamp.clone())),
                ended: ended.clone().or_else(|| runs_again.then(|| event.timestamp.clone())),
                worst: None,
                impact: None,
                lost: lost_data(event),
            }],
            since,
            ended,
            end_unknown: false,
            flaps: event.flaps,
            merged: event.merged.iter().cloned().collect(),
            seq,
            updated: event.timestamp.clone(),
            state,
            reason: event.reason.to_string(),
            kept_running: event.kept_running,
            worst,
            causes: causes.unwrap_or_default(),
            impact: impact.map(|impact| AssetImpact { worst: Vec::new(), ..impact }),
            events: to_raw_value(&outgoing.event).map(|raw| (seq, raw.into())).into_iter().collect(),
        }
    }

    /// Creates a history record from an open alert, for when the history file with the alert's events was
    /// lost.
    pub(super) fn of_alert(alert: &Alert, cause: Option<CauseKind>, now: Stamp) -> Self {
        let ActiveAlert { check, group, peer, name, state, severity, incident, seq, since, .. } =
            ActiveAlert::of(alert);
        let title = by_code(&check).map_or("", |check| check.title);
        Self {
            incident,
            check,
            group,
            peer,
            name,
            periods: vec![OutagePeriod {
                flap: alert.flaps,
                first_seq: seq,
                since: since.clone(),
                ..OutagePeriod::default()
            }],
            since,
            ended: None,
            duration_ms: None,
            end_unknown: false,
            flaps: alert.flaps,
            merged: alert.merged.iter().cloned().collect(),
            seq,
            updated: now.to_string(),
            state,
            reason: "reminder".to_owned(),
            kept_running: false,
            worst: Description {
                described_by: 0,
                chosen_at: None,
                severity,
                fired: alert.fired,
                cause: cause.map(|cause| cause.to_string()),
                rule: None,
                summary: format!("{title} (no details, because the history was lost)"),
                answering: None,
            },
            causes: CauseHistory::default(),
            impact: None,
            events: BTreeMap::new(),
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
        newer.impact = larger(newer.impact, older.impact);
        newer.merged = newer.merged.union(&older.merged).take(LIST_MAX).cloned().collect();
        // Take the end time from the newer record, because a watcher that missed the resolution may have kept
        // the incident open.
        if let Some(last) = newer.periods.last_mut().filter(|last| last.returned_seq.is_none()) {
            last.ended.clone_from(&newer.ended);
        }
        newer.choose_cause(older.causes);
        newer.events.extend(older.events);
        newer.events.retain(|seq, _| {
            [newer.worst.described_by, newer.seq].contains(seq) || newer.causes.has_event(*seq)
        });
        newer
    }

    /// Merges in the causes from another copy of the record. If the last outage is over, chooses the cause
    /// that describes it.
    fn choose_cause(&mut self, others: CauseHistory) {
        let Some(last) = self.periods.last_mut() else { return };
        self.causes.join(others, last.first_seq);
        let Some(ended) = &last.ended else { return };
        let Some(longest) = std::mem::take(&mut self.causes).longest(ended) else { return };
        let chosen = Description { chosen_at: Some(self.seq), ..longest };
        for worst in [&mut self.worst].into_iter().chain(&mut last.worst) {
            if worst.chosen_at < Some(last.first_seq) && chosen.weight() > worst.weight() {
                worst.clone_from(&chosen);
            }
        }
    }

    /// Returns a copy for history replies, without the candidate causes of the current outage (`causes`) and
    /// the events that reported them.
    pub(super) fn published(&self) -> Self {
        let mut record = Self { causes: CauseHistory::default(), ..self.clone() };
        record.events.retain(|seq, _| [self.worst.described_by, self.seq].contains(seq));
        record
    }

    /// Returns the incident's outages, each with its description.
    pub(crate) fn described_periods(&self) -> impl Iterator<Item = (&OutagePeriod, &Description)> {
        self.periods.iter().map(|period| (period, period.worst.as_ref().unwrap_or(&self.worst)))
    }

    /// Returns the largest impact during one outage.
    pub(crate) fn impact_of<'a>(&'a self, period: &'a OutagePeriod) -> Option<&'a AssetImpact> {
        if period.worst.is_some() { period.impact.as_ref() } else { self.impact.as_ref() }
    }

    /// Returns the number of outages, which is a lower bound if the oldest were dropped.
    pub(crate) fn outages(&self) -> u64 {
        let further = self.periods.windows(2).filter(|pair| pair[0].flap == pair[1].flap).count();
        // When META_107 pages again, it counts a flap although the fault has lasted.
        let repeated_pages = if self.check == code::META_107 { self.merged.len() as u64 } else { 0 };
        u64::from(self.flaps).saturating_sub(repeated_pages) + 1 + further as u64
    }

    /// Whether nothing shows that the peer had an outage of its own. A watcher on the minority side of a partition
    /// raises such an alert for every healthy server, and the incident of its lost quorum names them all.
    pub(super) fn was_only_unreachable(&self) -> bool {
        self.kept_running && self.outages() == 1
    }

    pub(crate) fn is_open(&self) -> bool {
        self.ended.is_none() && !self.end_unknown
    }

    /// Whether the incident is open, or had an event at or after `wall_ns` (nanoseconds since 1970).
    pub(crate) fn lasted_until(&self, wall_ns: i64) -> bool {
        self.is_open() || parse_wall_ns(&self.updated).is_some_and(|updated| updated >= wall_ns)
    }
}

fn lost_data(event: &Event) -> Vec<String> {
    let cause =
        event.cause.as_ref().filter(|_| event.check == code::META_109 && event.state == State::Firing);
    cause.map(|cause| cause.because.clone()).unwrap_or_default()
}

fn joined_periods(one: &IncidentRecord, other: &IncidentRecord) -> Vec<OutagePeriod> {
    let with_impact = |record: &IncidentRecord, period: &OutagePeriod| OutagePeriod {
        impact: record.impact_of(period).cloned(),
        ..period.clone()
    };
    let all = [one, other].into_iter().flat_map(|record| {
        record.described_periods().map(move |(period, worst)| (with_impact(record, period), worst))
    });
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(period, _)| (period.flap, period.first_seq));
    let mut joined: Vec<(OutagePeriod, &Description)> = Vec::new();
    for (mut period, worst) in all {
        let silent_since = period.silent_since.take();
        match joined.last_mut().filter(|(last, _)| last.flap == period.flap) {
            Some((last, _)) if worst.shows_a_fault() && last.has_returned_before(&period) => {
                period.since = silent_since.max(last.ended.clone()).unwrap_or_default().max(period.since);
                joined.push((period, worst));
            }
            Some((last, known)) => {
                if last.returned_seq.is_none() && (last.ended.is_none() || period.returned_seq.is_some()) {
                    (last.ended, last.returned_seq) = (period.ended, period.returned_seq);
                }
                period.lost.retain(|loss| !last.lost.contains(loss));
                last.lost.append(&mut period.lost);
                last.lost.truncate(LIST_MAX);
                last.impact = larger(period.impact, last.impact.take());
                *known = std::cmp::max_by_key(*known, worst, |worst| worst.weight());
            }
            None => joined.push((period, worst)),
        }
    }
    let count = joined.len();
    let last = joined.into_iter().skip(count.saturating_sub(LIST_MAX));
    last.map(|(period, worst)| match count {
        1 => OutagePeriod { worst: None, impact: None, ..period },
        _ => OutagePeriod { worst: Some(worst.clone()), ..period },
    })
    .collect()
}

fn larger(one: Option<AssetImpact>, other: Option<AssetImpact>) -> Option<AssetImpact> {
    one.into_iter().chain(other).max_by_key(|impact| {
        let AssetImpact { streams, consumers, complete, age_ms, .. } = *impact;
        (streams.unavailable, consumers.unavailable, streams.no_margin, consumers.no_margin, complete, age_ms)
    })
}

fn duration_ms(since: &str, ended: Option<&str>) -> Option<u64> {
    let lasted_ns = parse_wall_ns(ended?)?.saturating_sub(parse_wall_ns(since)?);
    Some(u64::try_from(lasted_ns / 1_000_000).unwrap_or(0))
}
