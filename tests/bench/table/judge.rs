//! Compares what metawatch said with what the script did and the application experienced. It shares no code
//! with metawatch, and reads only JSON fields and the names in them, so any text can be reworded.

mod pages;
mod stops;
mod words;

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use super::record::Effect::*;
use super::record::{API, Effect, Record, Span, Stop};

/// The effects under which a server has no process.
const GONE: [Effect; 3] = [Stopped, Crashed, Dead];
/// The effects that take a server out of the meta group at once.
const OFFLINE: [Effect; 6] = [Stopped, Crashed, Dead, Frozen, Partitioned, WrongPassword];
/// The effects that can keep a server from taking part.
const IMPAIRED: [Effect; 10] =
    [Stopped, Crashed, Dead, Frozen, Partitioned, WrongPassword, RouteDead, WritesFail, DiskHung, Removed];
/// How long after a fault's end metawatch may still report it. TCP backs off during a partition, and an election
/// or a catch-up can follow.
const SHORTLY: f64 = 45.0;
/// How long an asset may be down after a stop before that counts as a lost quorum. Elections take less.
const ELECTION_MAX: f64 = 20.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    MissedLoss,
    MissedOutage,
    FalsePage,
    FalseWords,
    FalseResolution,
    FalseOk,
    NeedlessRefusal,
    /// The application does not recover, or lost messages that the faults had left intact. The manual's repair
    /// or the server is to blame.
    FailedRepair,
}

pub(super) struct Finding {
    pub(super) rule: Rule,
    /// One word that tells this rule's findings apart in `known.txt`, such as a check or a cause.
    pub(super) about: String,
    at: f64,
    details: String,
}

impl Rule {
    fn broken(self, about: &str, at: f64, details: String) -> Finding {
        Finding { rule: self, about: about.to_owned(), at, details }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} {} at {:.0} s ({})", self.rule, self.about, self.at, self.details)
    }
}

pub(super) fn judge(record: &Record) -> Vec<Finding> {
    let rules = [
        pages::missed_losses,
        pages::missed_outages,
        pages::false_pages,
        words::false_causes,
        words::false_impacts,
        words::omitted_impacts,
        words::false_reasons,
        words::false_resolutions,
        words::stuck_alerts,
        stops::false_oks,
        stops::needless_refusals,
        stops::failed_repairs,
    ];
    rules.iter().flat_map(|rule| rule(record)).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the `STREAM` or `STREAM/consumer` of an entry in one of metawatch's lists.
fn asset_name(entry: &Value) -> String {
    Vec::from_iter(["stream", "consumer"].iter().filter_map(|part| entry[part].as_str())).join("/")
}

/// Returns the kind of an asset. `known.txt` lists kinds, because a fault hits other assets in each run.
fn family(asset: &str) -> &'static str {
    match asset.split('_').next() {
        _ if asset.contains('/') => "consumer",
        Some("BUSY" | "IDLE") => "R1",
        _ => "replicated",
    }
}

impl Record {
    /// Whether the effects, one after another, held for the whole span.
    fn was_throughout(&self, subject: &str, effects: &[Effect], span: Span) -> bool {
        self.periods(subject, effects).iter().any(|period| period.covers(span))
    }

    /// Returns the periods in which any of the effects held.
    fn periods(&self, subject: &str, effects: &[Effect]) -> Vec<Span> {
        let mut periods: Vec<Span> = Vec::new();
        for touch in self.touches(subject, effects) {
            match periods.last_mut().filter(|last| last.1 >= touch.span.0) {
                Some(last) => last.1 = last.1.max(touch.span.1),
                None => periods.push(touch.span),
            }
        }
        periods
    }

    fn peers(&self, domain: &str, at: f64) -> impl Iterator<Item = &String> {
        let is_peer = move |name: &&String| !self.was(name, &[Absent], Span(at, at));
        self.servers.iter().filter(move |(_, own)| *own == domain).map(|(name, _)| name).filter(is_peer)
    }

    /// Whether the predicate holds for so many of a domain's peers that the rest have no quorum.
    fn for_most(&self, domain: &str, at: f64, predicate: impl Fn(&str) -> bool) -> bool {
        2 * self.peers(domain, at).filter(|peer| predicate(peer)).count() >= self.peers(domain, at).count()
    }

    /// Returns the assets that still fail at the end of a row that was not aborted.
    fn unrepaired(&self) -> impl Iterator<Item = &String> {
        self.assets
            .keys()
            .filter(|it| self.aborted.is_none() && self.has_failed(it, Span(self.end - 5.0, self.end), 60.0))
    }

    fn was_refused(&self, stop: &Stop) -> bool {
        self.answers[stop.answer].json["code"] != 0
    }

    fn domains(&self) -> BTreeSet<&str> {
        self.servers.values().map(String::as_str).collect()
    }

    /// Returns an asset's failures, without those of clients whose server was removed.
    fn failures(&self, asset: &str) -> impl Iterator<Item = (&String, Span)> {
        let clients = self.assets.get(asset).into_iter().flat_map(|asset| &asset.failures);
        let all = clients.flat_map(|(client, spans)| spans.iter().map(move |span| (client, *span)));
        all.filter(|(client, span)| !self.was(client, &[Absent, Removed], *span))
    }

    /// Whether an asset served no client during the whole span.
    fn was_down(&self, asset: &str, span: Span) -> bool {
        let clients = self.assets.get(asset).into_iter().flat_map(|asset| &asset.failures);
        let mut clients = clients.filter(|(client, _)| !self.was(client, &[Absent, Removed], span));
        clients.all(|(_, failures)| failures.iter().any(|failure| failure.covers(span)))
    }

    /// Whether an asset failed for so many seconds around this span, and not just because a client's own server
    /// was away.
    fn has_failed(&self, asset: &str, span: Span, seconds: f64) -> bool {
        self.failures(asset).filter(|(_, it)| it.overlaps(span) && it.length() >= seconds).any(
            |(client, it)| {
                let middle = Span(it.0.midpoint(it.1), it.0.midpoint(it.1));
                !self.was(client, &[Stopped, Crashed, Dead, Frozen], middle) || self.was_down(asset, middle)
            },
        )
    }

    /// Whether a server with a replica of the asset was under one of the effects.
    fn had_replica_on(&self, asset: &str, effects: &[Effect], span: Span) -> bool {
        self.holders(asset, span).iter().any(|server| self.was(server, effects, span))
    }

    /// Returns the streams and consumers that an event names, in any field.
    fn named_in(&self, event: &Value) -> BTreeSet<&str> {
        let json = event.to_string();
        let words = BTreeSet::from_iter(json.split(|it: char| !it.is_alphanumeric() && it != '_'));
        let is_named = |name: &&String| name.split('/').all(|part| words.contains(part));
        self.assets.keys().filter(is_named).map(String::as_str).collect()
    }
}

fn api_of(domain: &str) -> String {
    format!("{API}{domain}")
}
