//! The rules about who is paged: no missed loss, no missed outage and no false page.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{ELECTION_MAX, Finding, GONE, IMPAIRED, OFFLINE, Rule, SHORTLY, api_of, family};
use crate::table::record::Effect::*;
use crate::table::record::{API, Effect, Page, Record, Span, stream_of};
use crate::table::system::FORWARDER;

const RECEIVERS: [&str; 2] = ["pagerduty", "alertmanager"];
/// The alerts that say that a whole group is in trouble, or that nobody can tell.
const ABOUT_GROUP: [&str; 6] = ["META_002", "META_006", "META_101", "META_105", "META_108", "MetawatchQuiet"];
/// The watcher lists every stream this often, for its health checks, with a margin for the request.
const LISTED_EVERY: f64 = 23.0;
const OUTAGE_MAX: f64 = 90.0;
const OFFLINE_MAX: f64 = 60.0;
const LOST_QUORUM_MAX: f64 = 15.0;
/// The margin for the delivery of a page.
const DELIVERY_MAX: f64 = 5.0;
/// A disk may be frozen for this long, as for a snapshot, without a page.
const SNAPSHOT_MAX: f64 = 25.0;
/// A dead route is only a warning for this long.
const DEAD_ROUTE_MIN: f64 = 60.0;
/// How many streams an event names at most.
const NAMED_MAX: usize = 5;

impl Record {
    /// Returns the critical events that a page stands for.
    fn events_of(&self, page: &Page) -> impl Iterator<Item = &Value> {
        let span = Span(page.span.0 - SHORTLY, page.span.1);
        let events =
            self.events.iter().filter(move |(at, _)| span.covers(Span(*at, *at))).map(|(_, event)| event);
        events
            .filter(|it| it["check"] == page.check && it["severity"] == "critical" && it["state"] == "firing")
    }

    fn page_names(&self, page: &Page, asset: &str) -> bool {
        let is_full =
            |names: &BTreeSet<&str>| names.iter().filter(|it| !it.contains('/')).count() >= NAMED_MAX;
        let mut lists = self.events_of(page).map(|event| self.named_in(event));
        lists.any(|names| names.contains(stream_of(asset)) || is_full(&names))
    }

    /// Returns the first receiver that had no fitting page open at any time in the span.
    fn unpaged(&self, span: Span, fits: impl Fn(&Page) -> bool) -> Option<&'static str> {
        let has_page = |receiver| {
            self.pages.iter().any(|it| it.receiver == receiver && it.span.overlaps(span) && fits(it))
        };
        RECEIVERS.into_iter().find(|receiver| !has_page(*receiver))
    }
}

pub(super) fn missed_losses(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for loss in record.losses.iter().filter(|loss| !record.assets[&loss.stream].in_memory) {
        let fits = |page: &Page| {
            page.check == "META_105" || (page.check == "META_109" && record.page_names(page, &loss.stream))
        };
        if loss.span.0 - loss.acked >= LISTED_EVERY
            && let Some(receiver) = record.unpaged(Span(loss.span.0, record.end), fits)
        {
            let details = format!(
                "{} lost {} messages, and no page at {receiver} names it",
                loss.stream, loss.messages
            );
            findings.push(Rule::MissedLoss.broken(family(&loss.stream), loss.span.1, details));
        }
    }
    findings
}

pub(super) fn missed_outages(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut require = |about: &str, what: String, span: Span, fits: &dyn Fn(&Page) -> bool| {
        let unpaged = record.unpaged(span, |page| ABOUT_GROUP.contains(&&*page.check) || fits(page));
        let details = unpaged.map(|receiver| format!("{what}, with no page at {receiver}"));
        findings.extend(details.map(|details| Rule::MissedOutage.broken(about, span.0, details)));
    };
    for name in record.assets.keys() {
        for (client, failure) in record.failures(name).filter(|(_, it)| it.length() >= OUTAGE_MAX) {
            let (holders, due) = (record.holders(name, failure), failure.0 + OUTAGE_MAX);
            // A page about an unrelated server doesn't count, and neither does one for a passing stop.
            // The client's own server counts even if it fails later, because it then prolongs the failure.
            let explains =
                |peer: &str| if peer == client { failure } else { Span(failure.0, failure.0 + SHORTLY) };
            let is_lasting = |peer: &str, it: &Span| it.overlaps(explains(peer)) && it.length() > 30.0;
            let is_involved = |it: &str| it == client || name.starts_with(API) || holders.contains(it);
            let fits = |Page { check, peer, .. }: &Page| {
                check != "META_001"
                    || (is_involved(peer)
                        && record.periods(peer, &IMPAIRED).iter().any(|it| is_lasting(peer, it)))
            };
            let fits =
                |page: &Page| fits(page) && (page.check != "META_109" || record.page_names(page, name));
            if !record.was_throughout(stream_of(name), &[Edited], Span(failure.0 + 10.0, due)) {
                let what = format!("{name} failed on {client} for {:.0} s", failure.length());
                // A page rightly resolves when the servers are back, although an election may follow.
                let open_from = due.min(failure.1 - ELECTION_MAX);
                // If a second fault follows the repair of the first at once, its page has as much time.
                let faults =
                    record.touches.iter().filter(|it| IMPAIRED.contains(&it.effect) && it.effect != Stopped);
                let second =
                    faults.map(|it| it.span.0).filter(|at| (failure.0 + DELIVERY_MAX..due).contains(at));
                let was_paged = |at: &f64| record.unpaged(Span(at - ELECTION_MAX, *at), fits).is_none();
                let due = second.filter(was_paged).map(|at| at + OUTAGE_MAX).fold(due, f64::max);
                require(family(name), what, Span(open_from, due + DELIVERY_MAX), &fits);
            }
        }
    }
    for server in record.servers.keys() {
        for period in record.periods(server, &OFFLINE).into_iter().filter(|it| it.length() > OFFLINE_MAX) {
            // The page must stay open, unless the server is removed.
            let moments = [period.0 + OFFLINE_MAX, period.1.min(record.end) - 1.0].into_iter();
            for at in moments.filter(|at| !record.was(server, &[Removed], Span(period.0, *at))) {
                require("server", format!("{server} was offline"), Span(at, at), &|it| it.peer == *server);
            }
        }
    }
    for domain in record.domains() {
        for Span(from, until) in lost_quorums(record, domain) {
            let (what, due) = (format!("{domain} had no quorum"), Span(from, until + DELIVERY_MAX));
            require("quorum", what, due, &|page| page.check == "META_001" && page.span.1 > until);
        }
    }
    findings
}

/// Returns the start of each time in which most peers were down, or the API served no client, for long enough.
fn lost_quorums(record: &Record, domain: &str) -> Vec<Span> {
    let api = api_of(domain);
    let starts =
        record.touches.iter().map(|it| it.span.0).chain(record.failures(&api).map(|it| it.1.0 + 1.0));
    let is_lost = |span: &Span| {
        // A leader that waits for its disk still has its quorum, so the time for other outages applies.
        let is_hung = record.servers.keys().any(|server| record.was(server, &[DiskHung], *span));
        let is_most_gone = record.for_most(domain, span.0, |peer| record.was_throughout(peer, &GONE, *span));
        // The only forwarder begins its wait for a heartbeat again after each start.
        let is_forwarded = !record.was(FORWARDER, &[ForwarderDown], *span);
        is_forwarded && (is_most_gone || (record.was_down(&api, *span) && !is_hung))
    };
    starts.map(|start| Span(start, start + LOST_QUORUM_MAX)).filter(is_lost).collect()
}

pub(super) fn false_pages(record: &Record) -> Vec<Finding> {
    let is_false = |page: &&Page| !is_justified(record, page);
    let finding =
        |page: &Page| Rule::FalsePage.broken(&page.check, page.span.0, format!("about {}", page.peer));
    record.pages.iter().filter(is_false).map(finding).collect()
}

fn is_justified(record: &Record, page: &Page) -> bool {
    let (at, domains) = (page.span.0, record.domains());
    let last = |seconds| Span(at - seconds, at);
    let touches = |effects: &'static [Effect], span: Span| {
        record.touches.iter().filter(move |it| effects.contains(&it.effect) && it.span.overlaps(span))
    };
    let any = |effects| touches(effects, last(SHORTLY)).next().is_some();
    let most = |effects: &[Effect], span| {
        domains.iter().any(|it| record.for_most(it, at, |peer| record.was(peer, effects, span)))
    };
    // Stops one after another never cost a quorum, so the faults must have held at the same moment.
    let most_at_once =
        |effects, span| touches(effects, span).any(|it| most(effects, Span(it.span.0, it.span.0)));
    let all_gone =
        |span: Span| domains.iter().any(|it| record.peers(it, span.0).all(|it| record.was(it, &GONE, span)));
    let has_no_leader = |domain: &&str| {
        let api = api_of(domain);
        let mut failures = record.failures(&api).filter(|(_, it)| it.overlaps(last(SHORTLY)));
        failures.any(|(_, it)| record.was_down(&api, Span(it.0, it.0 + 8.0)))
    };
    let is_broken = |asset| {
        let has_failed = record.has_failed(asset, last(SHORTLY), 10.0);
        record.had_replica_on(asset, &[WritesFail, DiskHung, Removed], last(SHORTLY))
            || (has_failed && !record.was(stream_of(asset), &[Edited], last(SHORTLY)))
    };
    let has_lost = |asset| {
        record.losses.iter().any(|loss| loss.stream == stream_of(asset) && loss.span.0 < at)
            || record.had_replica_on(asset, &[DataLost], last(4.0 * SHORTLY))
    };
    let mut named = record.events_of(page).flat_map(|event| record.named_in(event)).peekable();
    match &*page.check {
        "META_001" => record.touches(&page.peer, &IMPAIRED).any(|it| {
            it.span.overlaps(last(SHORTLY)) && (it.effect != DiskHung || it.span.length() > SNAPSHOT_MAX)
        }),
        // A watcher or forwarder on the minority's side of a partition sees no quorum either.
        "META_002" | "META_006" | "META_101" | "MetawatchQuiet" => {
            let is_split = any(&[Partitioned, WrongPassword]);
            is_split || most_at_once(&IMPAIRED, last(SHORTLY)) || domains.iter().any(has_no_leader)
        }
        "META_103" => touches(&[Crashed, Dead], last(300.0)).count() >= 3,
        "META_104" => {
            // Alertmanager keeps a page open for a while after its resolution, so ask the other receiver.
            let is_open =
                |it: &&Page| it.receiver == "pagerduty" && it.span.covers(Span(at - DELIVERY_MAX, at));
            let is_same_outage =
                |it: &Page| it.check == "META_001" && record.was(&it.peer, &[RouteDead], last(0.0));
            touches(&[RouteDead], last(DELIVERY_MAX)).any(|it| at - it.span.0 >= DEAD_ROUTE_MIN)
                && !record.pages.iter().filter(is_open).any(is_same_outage)
        }
        "META_105" => most(&[DataLost], Span(0.0, at)),
        // The write error can be in the job's stream, which the application doesn't follow.
        "META_107" => (named.peek().is_none() && any(&[WritesFail])) || named.any(is_broken),
        "META_108" => touches(&GONE, last(2.0 * SHORTLY)).any(|it| all_gone(Span(it.span.0, it.span.0))),
        "META_109" => named.any(has_lost),
        _ => false,
    }
}
