//! Tests in which a restarted watcher gets no reply from a meta group that is in its saved state. For
//! example, a site that stays down after a power cut must page, although the new watcher process has never
//! seen it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::model::{Group, ReplyMode, Server, server};
use super::player::{BEGIN_NS, Script, play};
use crate::base::stamp::Stamp;
use crate::message::{Severity, State};
use crate::observe::view::HistoryTimes;
use crate::pipeline::Pipeline;
use crate::support::pipeline;

fn new_watcher() -> Pipeline {
    pipeline(Duration::from_secs(1))
}

fn at(second: u64) -> Stamp {
    Stamp::new(0, BEGIN_NS).plus(Duration::from_secs(second))
}

/// Plays 20 epochs, and returns whether any event is critical.
fn pages(script: &mut Script, watcher: &mut Pipeline, from: u64) -> bool {
    let mut events = Vec::new();
    for second in from..from + 20 {
        script.world.epoch = second;
        events.extend(play(script, watcher, second, at(second)).0.events);
    }
    events.iter().any(|it| it.event.severity == Severity::Critical)
}

/// Changes the servers of the group `edge` while the watcher is down, and returns whether the restarted
/// watcher pages. `outsider` is a server in no group, which responds throughout.
fn pages_after_a_restart(outsider: Option<Server>, change: fn(&mut Server)) -> bool {
    let (mut script, mut before, mut after) = (Script::default(), new_watcher(), new_watcher());
    assert!(script.header("group h1 h2 h3 leader h1 version 2.15 domain hub cluster hub"));
    assert!(script.header("group e1 e2 e3 leader e1 version 2.15 domain edge cluster edge"));
    let mut outside = Group::default();
    outside.servers.extend(outsider);
    script.world.groups.push(outside);
    assert!(!pages(&mut script, &mut before, 1));
    let saved = serde_json::to_string(&before.history().save_runs(true, at(21))).unwrap();
    script.world.groups[1].servers.iter_mut().for_each(change);
    after.restore_runs(serde_json::from_str(&saved).unwrap(), at(60));
    pages(&mut script, &mut after, 60)
}

#[test]
fn disabling_jetstream_on_all_peers_opens_page() {
    assert!(pages_after_a_restart(None, |it| (it.reply_mode, it.run) = (ReplyMode::Disabled, 9)));
    assert!(pages_after_a_restart(None, |it| (it.reply_mode, it.run, it.domain) =
        (ReplyMode::Disabled, 9, String::new())));
}

#[test]
fn healthy_group_in_new_domain_does_not_page() {
    assert!(!pages_after_a_restart(None, |it| (it.run, it.domain) = (9, "eu".to_owned())));
}

#[test]
fn same_named_server_not_mistaken_for_peer() {
    for cluster in ["edge", "shop"] {
        let namesake = Server { reply_mode: ReplyMode::Disabled, run: 7, ..server("e1", cluster, "", 15) };
        assert!(!pages_after_a_restart(Some(namesake), |it| it.reply_mode = ReplyMode::Silent), "{cluster}");
    }
}

const HUB: &str = "group h1 h2 h3 leader h1 version 2.15 domain hub cluster hub";
const EDGE: &str = "group e1 e2 e3 leader e1 version 2.15 domain edge cluster edge";
const EDGE_WITHOUT_DOMAIN: &str = "group e1 e2 e3 leader e1 version 2.15 cluster edge";
const EDGE_IS_LOST: &str = "all 3 servers in cluster edge are unreachable";
const DAY: u64 = 86_400;

/// Clusters with separate meta groups, and a watcher that has seen them healthy.
struct Sites {
    script: Script,
    watcher: Pipeline,
    second: u64,
    /// The summaries of the open pages, by incident ID.
    pages: BTreeMap<String, String>,
}

impl Sites {
    fn new<const N: usize>(headers: [&str; N]) -> Self {
        let mut script = Script::default();
        assert!(headers.iter().all(|header| script.header(header)));
        let mut sites = Self { script, watcher: new_watcher(), second: 0, pages: BTreeMap::new() };
        sites.expect_pages(&[]);
        sites
    }

    fn change(&mut self, site: usize, change: impl Fn(&mut Server)) {
        self.script.world.groups[site].servers.iter_mut().for_each(change);
    }

    fn lose(&mut self, site: usize) {
        self.change(site, |it| it.reply_mode = ReplyMode::Silent);
    }

    fn start(&mut self, site: usize) {
        self.change(site, |it| (it.reply_mode, it.run) = (server("", "", "", 15).reply_mode, it.run + 100));
    }

    fn restart_watcher(&mut self, downtime: u64) {
        let runs = serde_json::to_string(&self.watcher.history().save_runs(true, at(self.second))).unwrap();
        let state = self.watcher.replicated_state(std::iter::empty());
        self.second += downtime;
        self.watcher = new_watcher();
        self.watcher.adopt(state, at(self.second));
        self.watcher.restore_runs(serde_json::from_str(&runs).unwrap(), at(self.second));
    }

    fn poll(&mut self) {
        self.second += 1;
        self.script.world.epoch = self.second;
        let step = play(&self.script, &mut self.watcher, self.second, at(self.second)).0;
        // Ignore META_108 (total outage), which a site also raises when all its servers return with new IDs.
        for event in step.events.iter().map(|it| &it.event).filter(|it| it.check != "META_108") {
            if event.state == State::Firing && event.severity == Severity::Critical {
                self.pages.insert(event.incident.clone(), event.summary.clone());
            } else {
                self.pages.remove(&event.incident);
            }
        }
    }

    /// Polls for 40 s, and then asserts that there is one open page for each summary fragment in `expected`,
    /// and no other.
    #[track_caller]
    fn expect_pages(&mut self, expected: &[&str]) {
        (0..40).for_each(|_| self.poll());
        let are_expected = self.pages.values().zip(expected).all(|(summary, part)| summary.contains(part));
        assert!(self.pages.len() == expected.len() && are_expected, "{:?}", self.pages);
    }
}

#[test]
fn site_still_down_after_power_cut_opens_page() {
    let same_names = "group e1 e2 e3 leader e1 version 2.15 domain north cluster edge";
    let no_domain = "group h1 h2 h3 leader h1 version 2.10 cluster hub";
    for headers in [[HUB, EDGE], [same_names, EDGE], [no_domain, EDGE], [no_domain, EDGE_WITHOUT_DOMAIN]] {
        for downtime in [60, 3 * DAY] {
            let mut sites = Sites::new(headers);
            sites.lose(1);
            sites.start(0);
            for _ in 0..2 {
                sites.restart_watcher(downtime);
                sites.expect_pages(&[EDGE_IS_LOST]);
            }
            sites.start(1);
            sites.expect_pages(&[]);
        }
    }
}

#[test]
fn losing_sole_jetstream_site_opens_page() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.change(0, |it| (it.reply_mode, it.domain) = (ReplyMode::Disabled, String::new()));
    sites.watcher = new_watcher();
    sites.expect_pages(&[]);
    sites.lose(1);
    sites.restart_watcher(60);
    sites.expect_pages(&[EDGE_IS_LOST]);
}

#[test]
fn cluster_unseen_for_over_a_week_does_not_page() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.lose(1);
    sites.restart_watcher(8 * DAY);
    sites.expect_pages(&[]);
}

/// The site returns under another domain, either before or after the watcher's second restart.
#[test]
fn page_resolves_when_site_returns_in_new_domain() {
    for (edge, restarts_again) in
        [(EDGE, false), (EDGE, true), (EDGE_WITHOUT_DOMAIN, false), (EDGE_WITHOUT_DOMAIN, true)]
    {
        let mut sites = Sites::new([HUB, edge]);
        sites.lose(1);
        sites.restart_watcher(60);
        sites.expect_pages(&[EDGE_IS_LOST]);
        if restarts_again {
            sites.restart_watcher(60);
            // Poll once with no server responding, as a sidecar does if it starts before its own server.
            sites.lose(0);
            sites.poll();
            sites.start(0);
        }
        sites.change(1, |it| it.domain = "eu".to_owned());
        sites.start(1);
        sites.expect_pages(&[]);
    }
}

#[test]
fn outage_after_domain_rename_pages_only_once() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.restart_watcher(60);
    sites.change(1, |it| it.domain = "eu".to_owned());
    sites.start(1);
    sites.expect_pages(&[]);
    sites.lose(1);
    sites.expect_pages(&[EDGE_IS_LOST]);
}

/// Up to 0.8.0, a saved META_101 without a severity is a warning. So the critical alert must state its
/// severity for older watchers, and their warning must be followed by a critical event.
#[test]
fn lost_site_warning_from_older_watcher_pages() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.lose(1);
    sites.expect_pages(&[EDGE_IS_LOST]);
    let critical = serde_json::to_string(&sites.watcher.replicated_state(std::iter::empty())).unwrap();
    let warning = critical.replace(r#","severity":"critical""#, "");
    assert_ne!(warning, critical);

    let runs = sites.watcher.history().save_runs(true, at(sites.second));
    (sites.watcher, sites.pages) = (new_watcher(), BTreeMap::new());
    sites.watcher.adopt(serde_json::from_str(&warning).unwrap(), at(sites.second));
    sites.watcher.restore_runs(runs.unwrap(), at(sites.second));
    sites.expect_pages(&[EDGE_IS_LOST]);
}

const BLUE: &str = "group b1 b2 b3 leader b1 version 2.15 cluster blue";
const GREEN: &str = "group g1 g2 g3 leader g1 version 2.15 cluster green";

impl Sites {
    fn replace_servers(&mut self, header: &str) {
        self.script = Script::default();
        assert!(self.script.header(header));
    }

    /// Restarts the watcher with `--retired`. It polls as a standby before it becomes active.
    fn restart_with_retired(&mut self, groups: &[&str]) {
        self.restart_watcher(1);
        self.watcher
            .history_mut()
            .retire(groups.iter().map(|name| (*name).into()).collect(), at(self.second));
        self.poll_as_standby();
    }

    fn poll_as_standby(&mut self) {
        self.watcher.set_active(false);
        (0..3).for_each(|_| self.poll());
        self.watcher.set_active(true);
    }

    fn apply(&mut self, clauses: &str) {
        clauses.split_terminator(';').for_each(|clause| self.script.apply(clause).unwrap());
        (0..40).for_each(|_| self.poll());
    }
}

#[test]
fn restart_with_the_addresses_of_another_system_leaves_no_page() {
    let same_names = "group b1 b2 b3 leader b1 version 2.15 cluster green";
    let same_cluster = "group g1 g2 g3 leader g1 version 2.10 cluster blue";
    for new in [GREEN, HUB, same_names, same_cluster] {
        for faults in
            ["", "b3 crashed", "b3 crashed;b2 crashed;b1 names nobody", "e1 silent;e2 silent;e3 silent"]
        {
            let mut sites = Sites::new([BLUE, EDGE]);
            sites.apply(faults);
            assert_eq!(sites.pages.is_empty(), faults.is_empty(), "{faults}");
            sites.replace_servers(new);
            for has_new_addresses in [true, false] {
                sites.restart_watcher(1);
                if has_new_addresses {
                    sites.watcher.history_mut().expect_replacement();
                }
                sites.poll_as_standby();
                // A hub that keeps its cluster name is still our system, so its leaf site is missed.
                sites.expect_pages(if new == same_cluster { &[EDGE_IS_LOST] } else { &[] });
            }
        }
    }
}

#[test]
fn restart_on_a_cluster_that_took_over_the_address_pages_until_the_old_one_is_retired() {
    for (new, faults) in [(GREEN, ""), (HUB, ""), (GREEN, "b3 crashed")] {
        for is_planned in [false, true] {
            let mut sites = Sites::new([BLUE]);
            sites.apply(faults);
            let open = sites.pages.clone();
            sites.replace_servers(new);
            for _ in (0..2).filter(|_| !is_planned) {
                sites.restart_with_retired(&[]);
                sites.apply("");
                assert!(
                    sites.pages.values().any(|it| it.contains("cluster blue are unreachable")),
                    "{:?}",
                    sites.pages
                );
                assert!(open.keys().all(|incident| sites.pages.contains_key(incident)), "{:?}", sites.pages);
            }
            for retired in [&["default"][..], &[]] {
                sites.restart_with_retired(retired);
                sites.expect_pages(&[]);
            }
        }
    }
}

/// After a power failure in the hub, the first server to respond is a replacement with a new name.
#[test]
fn new_hub_server_keeps_page_of_lost_site_open() {
    for (version, alone_for) in [("2.10", 3), ("2.15", 3), ("2.14", 45)] {
        for (domain, edge) in [
            ("domain hub ", EDGE),
            ("", EDGE),
            ("", EDGE_WITHOUT_DOMAIN),
            ("", "group a b c leader a version 2.15 cluster edge"),
            ("", "group s1 s2 s3 leader s1 version 2.15 cluster edge"),
        ] {
            let hub = |third| format!("group h1 h2 {third} leader h1 version {version} {domain}cluster hub");
            let mut sites = Sites::new([&hub("h3"), edge]);
            sites.lose(1);
            sites.expect_pages(&[EDGE_IS_LOST]);
            let incident = sites.pages.keys().next().unwrap().clone();
            sites.replace_servers(&hub("h4"));
            sites.restart_watcher(60);
            for clause in ["h1 crashed", "h2 crashed", "h4 names nobody"] {
                sites.script.apply(clause).unwrap();
            }
            for second in 0..60 {
                if second == alone_for {
                    sites.replace_servers(&hub("h4"));
                }
                sites.poll();
                assert!(sites.pages.contains_key(&incident), "{}, {edge}: {second} s", hub("h4"));
            }
            sites.restart_watcher(60);
            sites.expect_pages(&[EDGE_IS_LOST]);
            assert!(sites.script.header(edge));
            sites.expect_pages(&[]);
        }
    }
}

#[test]
fn retired_site_stays_forgotten_without_the_setting() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.lose(1);
    sites.restart_with_retired(&["hub", "edg", "e1", "default"]);
    sites.expect_pages(&[EDGE_IS_LOST]);
    for retired in [&["edge"][..], &[]] {
        sites.restart_with_retired(retired);
        sites.expect_pages(&[]);
    }
}

#[test]
fn retired_site_is_kept_while_no_server_responds() {
    let mut sites = Sites::new([HUB, EDGE]);
    sites.lose(1);
    sites.expect_pages(&[EDGE_IS_LOST]);
    sites.lose(0);
    sites.restart_with_retired(&["edge"]);
    sites.expect_pages(&[EDGE_IS_LOST]);
}

#[test]
fn only_group_is_retired_after_shrinking_to_standalone_server() {
    let mut sites = Sites::new([BLUE]);
    sites.change(0, |it| it.cluster.clear());
    sites.apply("b3 crashed;b2 crashed;b1 restarted;b1 standalone");
    assert!(!sites.pages.is_empty());
    for retired in [&["default"][..], &[]] {
        sites.restart_with_retired(retired);
        sites.expect_pages(&[]);
    }
}

/// A reserve doesn't poll, so only the active watcher's history shows that the site has responded.
#[test]
fn listed_site_that_responded_pages_after_reserve_takes_over() {
    let (mut sites, mut reserve) = (Sites::new([HUB, EDGE]), new_watcher());
    reserve.history_mut().retire(["edge".into()].into(), at(sites.second));
    sites.restart_with_retired(&["edge"]);
    sites.lose(1);
    sites.expect_pages(&[EDGE_IS_LOST]);
    let now = at(sites.second);
    reserve.adopt(sites.watcher.replicated_state(std::iter::empty()), now);
    reserve.inherit(sites.watcher.saved_history(now), HistoryTimes { received: now, confirmed: now, now });
    sites.watcher = reserve;
    sites.expect_pages(&[EDGE_IS_LOST]);
}

/// A watcher that saw the rebuild calls the group `default-blue`, whereas a new one would call it `default`.
#[test]
fn alert_in_rebuilt_cluster_continues_on_next_watcher() {
    for is_standby in [false, true] {
        let (mut sites, mut next) = (Sites::new([BLUE]), new_watcher());
        sites.replace_servers("group g1 g2 g3 leader g1 version 2.15 cluster blue");
        sites.expect_pages(&[]);
        if is_standby {
            play(&sites.script, &mut next, sites.second, at(sites.second));
        }
        sites.apply("g3 crashed");
        let (pages, now) = (sites.pages.clone(), at(sites.second));
        next.adopt(sites.watcher.replicated_state(std::iter::empty()), now);
        next.restore_runs(sites.watcher.history().save_runs(true, now).unwrap(), now);
        sites.watcher = next;
        sites.expect_pages(&["g3"]);
        assert!(sites.pages.keys().eq(pages.keys()), "{:?}", sites.pages);
    }
}

/// No watcher is active when the new servers first respond, because none had a connection.
#[test]
fn alerts_resolve_if_cluster_is_rebuilt_before_takeover() {
    for first_poll in ["", "nobody leads"] {
        for merges_state in [false, true] {
            let mut sites = Sites::new([BLUE]);
            sites.apply("b3 crashed");
            sites.replace_servers("group g1 g2 g3 leader g1 version 2.14 cluster blue");
            sites.watcher.set_active(false);
            sites.apply(first_poll);
            sites.apply("g1 leads");
            if merges_state {
                let state = sites.watcher.replicated_state(std::iter::empty());
                sites.watcher.merge(state, at(sites.second));
            }
            sites.watcher.set_active(true);
            sites.apply("");
            assert!(sites.pages.is_empty(), "{first_poll}, {merges_state}: {:?}", sites.pages);
        }
    }
}

#[test]
fn old_saved_alert_does_not_revive_retired_site() {
    let (mut sites, mut late) = (Sites::new([HUB, EDGE]), new_watcher());
    sites.lose(1);
    sites.expect_pages(&[EDGE_IS_LOST]);
    let old_state = sites.watcher.replicated_state(std::iter::empty());
    sites.restart_with_retired(&["edge"]);
    sites.expect_pages(&[]);
    late.adopt(old_state, at(sites.second));
    late.adopt(sites.watcher.replicated_state(std::iter::empty()), at(sites.second));
    sites.watcher = late;
    sites.expect_pages(&[]);
}

/// A watcher that starts while JetStream is disabled everywhere knows the group only from its alerts, which name
/// no cluster. Forgetting the group would discard the inventory that shows which streams the servers delete.
#[test]
fn group_survives_two_watcher_restarts_around_disabled_jetstream() {
    let mut sites = Sites::new([BLUE]);
    sites.apply("b1 disabled;b2 disabled;b3 disabled");
    sites.restart_watcher(5);
    (0..40).for_each(|_| sites.poll());
    sites.start(0);
    sites.restart_watcher(5);
    sites.poll();
    assert!(sites.watcher.history().newly_replaced().is_empty());
    sites.expect_pages(&[]);
}
