//! The checks for simulated outages. Each compares what the watchers published with what really happened, and
//! returns the first difference.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::node::stamp;
use super::outages::{GRACE, Outage, Trial};
use super::story::Story;
use crate::base::stamp::parse_wall_ns;
use crate::message::{ImpactCounts, Severity, State};
use crate::publish::event::Outgoing;
use crate::publish::history::HistoryQuery;

/// The clocks of two watchers differ by up to this much.
const SKEW: i64 = 4_000;
/// The longest time without an active watcher: all watchers are down, and then hold an election.
const GAP: i64 = 8_000;
/// The time from when a server goes silent until a poll confirms that it is offline.
const DETECTION: i64 = 4_000;
/// A new stream appears in the inventory within this time, even across a takeover.
const LISTED_WITHIN: i64 = 20_000;
/// Writing an auxiliary state file takes less than this on a healthy disk.
const WRITTEN_WITHIN: i64 = 200;

type Verdict = Result<(), String>;

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise()) }
}

/// Returns the META_001 events of an outage in order, each with the time of its first arrival.
fn events_of<'a>(trial: &'a Trial, outage: &Outage) -> Vec<(i64, &'a Outgoing)> {
    let mut starts = trial.outages.iter().map(|other| other.time.start);
    let time = outage.time.start..starts.find(|start| *start > outage.time.start).unwrap_or(i64::MAX);
    let mut seen = BTreeSet::new();
    let first = trial.story.arrived.iter().filter(|(_, _, outgoing)| seen.insert(&outgoing.event.id));
    let own = first.filter(|(at, _, Outgoing { event, .. })| {
        let name = event.peer.as_ref().and_then(|peer| peer.name.as_ref());
        time.contains(at) && event.check == "META_001" && name == Some(&outage.server)
    });
    own.map(|(at, _, outgoing)| (*at, outgoing)).collect()
}

fn is_unwatched(trial: &Trial, time: &Range<i64>) -> bool {
    trial.blackouts.iter().any(|blackout| blackout.start <= time.start && time.end <= blackout.end)
}

/// Checks that each outage pages at the right time. A crash pages immediately, and a planned stop only after
/// its grace period. A server's third stop also pages immediately, unless the watchers missed one of the
/// earlier stops.
pub(super) fn pages(trial: &Trial) -> Verdict {
    for outage in trial.outages.iter().filter(|outage| !is_unwatched(trial, &outage.time)) {
        let (mut pages, mut is_paging, mut has_fired) = (Vec::new(), false, false);
        for (at, Outgoing { event, .. }) in events_of(trial, outage) {
            let is_critical = event.state == State::Firing && event.severity == Severity::Critical;
            pages.extend((is_critical && !is_paging).then_some(at - outage.time.start));
            is_paging = is_critical;
            has_fired |= event.state == State::Firing;
        }
        let lasted = outage.time.end - outage.time.start;
        let is_earlier_stop = |other: &&Outage| {
            other.is_announced && other.server == outage.server && other.time.start < outage.time.start
        };
        let is_repeated = trial.outages.iter().filter(is_earlier_stop).count() >= 2;
        let is_right = match (outage.is_announced, &pages[..]) {
            (true, [after]) if is_repeated && *after <= GAP + 2 * DETECTION => true,
            (true, _) if is_repeated && !trial.has_watcher_faults && trial.blackouts.is_empty() => false,
            (true, []) => lasted < GRACE && (has_fired || lasted <= GAP + DETECTION),
            (true, [after]) => lasted >= GRACE && (GRACE - SKEW..=GRACE + SKEW + GAP).contains(after),
            (false, [after]) => *after <= GAP + 2 * DETECTION,
            _ => false,
        };
        ensure(is_right, || format!("pages: {outage:?} paged after {pages:?} ms"))?;
    }
    Ok(())
}

/// Checks that every page has been resolved, even at a receiver that deduplicates by idempotency key.
pub(super) fn pages_resolve(story: &Story) -> Verdict {
    let open = story.pagers.open.first();
    open.map_or(Ok(()), |(pager, id)| {
        Err(format!("pages end: {id} is open at pager {pager}\n{}", story.history_of(id)))
    })
}

/// Returns the true number of streams that an outage affects, and whether all of those streams are old enough
/// to be in the watchers' inventory.
fn true_impact(trial: &Trial, outage: &Outage) -> (ImpactCounts, bool) {
    let streams = trial.story.streams.iter();
    let held = streams.filter(|it| it.peers.contains(&outage.server) && it.created <= outage.time.start);
    let count =
        |sizes: Range<usize>| held.clone().filter(|it| sizes.contains(&it.peers.len())).count() as u64;
    let is_listed = held.clone().all(|it| it.created == 0 || it.created + LISTED_WITHIN < outage.time.start);
    (ImpactCounts { unavailable: count(1..3), no_margin: count(3..4) }, is_listed)
}

/// Checks the numbers of affected streams in firing events. An impact that is marked as complete must be
/// correct, and one is required once the watchers have had time to list all affected streams.
pub(super) fn impact(trial: &Trial) -> Verdict {
    for outage in &trial.outages {
        let (truth, is_listed) = true_impact(trial, outage);
        let mut events = events_of(trial, outage);
        events.retain(|(at, outgoing)| outage.time.contains(at) && outgoing.event.state == State::Firing);
        for (at, outgoing) in events {
            let published =
                outgoing.event.impact.clone().filter(|impact| impact.complete).map(|impact| impact.streams);
            let is_right = published.map_or(!is_listed, |published| published == truth);
            ensure(is_right, || format!("impact: {published:?} at {at} ms, but it is {truth:?}"))?;
        }
    }
    Ok(())
}

/// Checks that a crash loop is reported if and only if one server crashed three times. A plain count is
/// enough, because trials are shorter than the crash loop window and their meta leader never fails.
pub(super) fn crash_loop(trial: &Trial) -> Verdict {
    let third = trial.third_crash().map(|outage| outage.time.end);
    let published = trial.story.arrived.iter().find(|(.., outgoing)| outgoing.event.check == "META_103");
    let published = published.map(|(at, ..)| *at);
    let is_right = published.zip(third).map_or(published == third, |(published, third)| published >= third);
    ensure(is_right, || format!("crash loop: told at {published:?}, and the third crash ended at {third:?}"))
}

/// Checks that each outage that fired appears in the incident history once, with the right start, end, cause
/// and worst impact. No stream loses messages in these trials, so the last event must not report a loss.
pub(super) fn postmortem(trial: &Trial) -> Verdict {
    let Some(node) = trial.story.nodes.iter().find(|node| node.running) else { return Ok(()) };
    let now = stamp(trial.story.now, node.skew);
    let history = node.daemon.history(&HistoryQuery::default(), usize::MAX, now).unwrap();
    let millis = |text: &str| (parse_wall_ns(text).unwrap() - stamp(0, 0).wall_ns()) / 1_000_000;
    let is_near =
        |text: &str, truth: i64| (truth - SKEW..=truth + SKEW + GAP + DETECTION).contains(&millis(text));
    let nearest = |text: &str| {
        trial.outages.iter().map(|it| it.time.start).min_by_key(|start| start.abs_diff(millis(text)))
    };
    for outage in &trial.outages {
        let events = events_of(trial, outage);
        let has_fired =
            |(at, it): &(i64, &Outgoing)| outage.time.contains(at) && it.event.state == State::Firing;
        let is_interrupted =
            |it: &Range<i64>| it.start <= outage.time.end + DETECTION && outage.time.start <= it.end + GAP;
        if !events.iter().any(has_fired) || trial.blackouts.iter().any(is_interrupted) {
            continue;
        }
        let records =
            history.incidents.iter().filter(|it| it.check == "META_001" && it.name == outage.server);
        let periods =
            records.flat_map(|it| it.described_periods().map(move |(period, worst)| (it, period, worst)));
        let own: Vec<_> =
            periods.filter(|(_, period, _)| nearest(&period.since) == Some(outage.time.start)).collect();
        let [(record, period, worst)] = own[..] else {
            return Err(format!("postmortem: {outage:?} is in the history {} times", own.len()));
        };
        let (truth, is_listed) = true_impact(trial, outage);
        let impact = record.impact_of(period).filter(|it| it.complete).map(|it| it.streams);
        let catch_up = events.last().and_then(|(_, last)| last.event.catch_up.clone());
        let facts = [
            ("start", is_near(&period.since, outage.time.start)),
            ("end", period.ended.as_ref().is_some_and(|ended| is_near(ended, outage.time.end))),
            (
                "cause",
                (worst.cause.as_deref() == Some("stopping")) == outage.is_announced && worst.cause.is_some(),
            ),
            ("impact", impact.map_or(!is_listed, |impact| impact == truth)),
            ("loss", catch_up.is_none_or(|it| !it.lost_messages)),
        ];
        for (fact, is_true) in facts {
            ensure(is_true, || {
                format!("postmortem: the {fact} of {outage:?} is wrong in {period:?} {worst:?}")
            })?;
        }
    }
    Ok(())
}

/// Checks that every watcher's history lists each incident once, up to its last event. An event may only be
/// missing if all watchers died while it was being written to the history file.
pub(super) fn history(story: &Story, blackouts: &[Range<i64>]) -> Verdict {
    let (mut last, mut merged) = (BTreeMap::new(), BTreeSet::new());
    for (at, _, Outgoing { event, .. }) in &story.arrived {
        let known = last.entry(event.incident.as_str()).or_insert((0, *at));
        if event.seq > known.0 {
            *known = (event.seq, *at);
        }
        merged.extend(event.merged.iter().map(String::as_str));
    }
    for node in story.nodes.iter().filter(|node| node.running) {
        let listed =
            node.daemon.history(&HistoryQuery::default(), usize::MAX, stamp(story.now, node.skew)).unwrap();
        for (id, (seq, at)) in &last {
            let listed: Vec<u64> =
                listed.incidents.iter().filter(|it| it.incident == *id).map(|it| it.seq).collect();
            let was_cut_short =
                blackouts.iter().any(|time| (*at..=at + WRITTEN_WITHIN).contains(&time.start));
            let is_right = listed == [*seq] || (listed.len() <= 1 && (was_cut_short || merged.contains(id)));
            ensure(is_right, || {
                format!("history: {} has {listed:?} of the {seq} events of {id}", node.name)
            })?;
        }
        let unknown = listed.incidents.iter().find(|it| !last.contains_key(it.incident.as_str()));
        ensure(unknown.is_none(), || {
            format!("history: {} lists what nobody was told: {unknown:?}", node.name)
        })?;
    }
    Ok(())
}
