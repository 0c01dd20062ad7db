//! Compares each outage with what a pager would show, which is one incident per Alertmanager alert group.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use super::site::{Outage, Setup};
use super::stories::Crash;
use crate::figures::progress;
use crate::pager::Page;
use crate::prometheus::Sources;

const PAGE_WITHIN: Duration = Duration::from_secs(10);

/// One incident at the pager: the times at which an Alertmanager group fired and then resolved.
struct Firing {
    at: Instant,
    resolved: Option<Instant>,
}

/// Returns the incidents that opened between this crash and the server's next crash. It considers every
/// Alertmanager group that ever contained `alertname` for this server.
fn firings(notified: &[Page], outage: &Outage, alertname: &str, server_label: &str) -> Vec<Firing> {
    let is_alert =
        |page: &&Page| page.labels["alertname"] == alertname && page.labels[server_label] == outage.server;
    let groups: BTreeSet<&String> = notified.iter().filter(is_alert).map(|page| &page.group).collect();
    let resolution_of = |page: &Page| {
        notified
            .iter()
            .find(|end| end.group == page.group && end.at > page.at && !end.is_group_firing)
            .map(|end| end.at)
    };
    let mut firings: Vec<Firing> = notified
        .iter()
        .filter(|page| page.is_firing && groups.contains(&page.group))
        .filter(|page| page.at >= outage.crashed && outage.next_crash.is_none_or(|next| page.at < next))
        .map(|page| Firing { at: page.at, resolved: resolution_of(page) })
        .collect();
    // Repeated notifications for an open incident don't page again, so count the incident once.
    firings.dedup_by_key(|firing| firing.resolved);
    firings
}

/// Returns the first problem with the pages from the forwarders or from the Prometheus rules.
fn mistake(outage: &Outage, setup: &Setup, pages: &[Firing], by_rules: &[Firing]) -> Option<&'static str> {
    let Some(first) = pages.first() else { return Some("no page") };
    // The manual documents two exceptions to one prompt page per crash: a late page if a silence suppressed
    // the previous resolution, and a second page when a clustered Alertmanager restarts.
    let may_be_late = outage.crash == Crash::AfterSilencedResolution;
    let may_page_again = outage.crash == Crash::AlertmanagerRestarts && setup.instances > 1;
    let due = if may_be_late { outage.returned } else { outage.crashed + PAGE_WITHIN };
    let rules_page = setup.sources == Sources::ForwardersAndRules;
    [
        (first.at > due, "a late page"),
        (first.resolved.is_some_and(|resolved| resolved < outage.returned), "an early end"),
        (pages.iter().any(|page| page.resolved.is_none()), "no end"),
        (pages.len() > 1 && !may_page_again, "a second page"),
        (!rules_page && !by_rules.is_empty(), "a page from the rules"),
        (rules_page && outage.crash == Crash::First && by_rules.is_empty(), "no page from the rules"),
    ]
    .into_iter()
    .find_map(|(is_wrong, what)| is_wrong.then_some(what))
}

/// The results for one kind of crash in one Alertmanager setup.
#[derive(Default)]
pub(super) struct Tally {
    crashes: usize,
    latest_page: Duration,
    latest_resolution: Duration,
    paged_again: usize,
    paged_by_rules: usize,
    pub(super) wrong: usize,
}

impl Tally {
    pub(super) fn add(&mut self, outage: &Outage, setup: &Setup, notified: &[Page]) {
        let pages = firings(notified, outage, "META_001", "peer");
        let by_rules = firings(notified, outage, "MetawatchPeerOffline", "name");
        let page_after = pages.first().map(|page| page.at - outage.crashed);
        let resolved_after =
            pages.last().and_then(|page| page.resolved).map(|resolved| resolved - outage.returned);
        self.crashes += 1;
        self.latest_page = self.latest_page.max(page_after.unwrap_or_default());
        self.latest_resolution = self.latest_resolution.max(resolved_after.unwrap_or_default());
        self.paged_again += usize::from(pages.len() > 1);
        self.paged_by_rules += usize::from(!by_rules.is_empty());
        if let Some(what) = mistake(outage, setup, &pages, &by_rules) {
            self.wrong += 1;
            let Outage { server, crash, crashed, returned, .. } = outage;
            let times: Vec<_> = pages
                .iter()
                .map(|page| (page.at - *crashed, page.resolved.map(|at| at - *crashed)))
                .collect();
            let (name, down) = (setup.name, *returned - *crashed);
            progress(&format!(
                "WRONG behind {name}: {what} for {server} ({crash}), down for {down:.0?}: {times:.1?}"
            ));
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { crashes, paged_again, paged_by_rules, wrong, .. } = self;
        let [page, end] = [self.latest_page, self.latest_resolution].map(|time| time.as_secs_f64());
        write!(out, "{crashes} | {page:.1} s | {end:.0} s | {paged_again} | {paged_by_rules} | {wrong}")
    }
}
