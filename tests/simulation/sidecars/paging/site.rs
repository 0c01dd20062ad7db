//! A simulated deployment with its hosts and receivers, and the loop that runs and checks one outage.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::node::{NodeOptions, stamp};
use super::super::story::Story;
use super::counts::Counts;
use super::faults::{Fault, NEVER, StateFile, TimedFault};
use super::forwarders::Forwarder;
use super::judge::{Judge, PAGE_CLOSES_WITHIN, PAGED_WITHIN};
use super::network::{HostView, Message};
use super::receivers::{Page, Receiver, Receivers};
use super::servers::Servers;
use super::watchers::Watcher;
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::observe::view::LOOP_WINDOW;
use crate::simulation::virtual_system::system;
use crate::simulation::virtual_system::trial::{Block, Change, FaultKind};
use crate::watcher::daemon::Mode;

/// One step of the simulated time, in milliseconds.
pub(super) const TICK: i64 = system::TICK as i64;
/// The time that the watchers need to elect an active watcher and list the streams.
const WARM_UP: i64 = 8_000;
/// An outage is over when the system has been healthy, with no open page, for this long. A later page counts
/// towards the next outage.
const SETTLED_AFTER: i64 = 12_000;

/// The parameters of a simulated deployment. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) hosts: usize,
    /// The minor version of the servers.
    pub(super) minor: u32,
    /// The number of leaf clusters.
    pub(super) leaves: usize,
    /// The watchers' `--remind`.
    pub(super) remind: i64,
    /// The forwarders' `--keep`.
    pub(super) keep: i64,
}

impl Setup {
    pub(super) const fn new(seed: u64, hosts: usize, minor: u32) -> Self {
        Self { seed, hosts, minor, leaves: 0, remind: 900_000, keep: 3_600_000 }
    }

    /// Makes the watchers republish open alerts every two minutes. That is too slow to hide a forwarder's
    /// failure to re-trigger its pages every minute.
    pub(super) fn with_quick_reminders(self) -> Self {
        Self { remind: 120_000, ..self }
    }
}

pub(super) struct Site {
    pub(super) setup: Setup,
    /// The simulated watchers, their files and the clock.
    pub(super) story: Story,
    pub(super) servers: Servers,
    pub(super) watchers: Vec<Watcher>,
    pub(super) forwarders: Vec<Forwarder>,
    pub(super) receivers: Receivers,
    /// The faults that are currently in effect.
    pub(super) faults: Vec<Fault>,
    /// The posts that will fail next, by host and receiver: with an HTTP status, or with a closed connection
    /// for `None`.
    pub(super) pending_failures: BTreeMap<(usize, Receiver), Option<u16>>,
    pub(super) judge: Judge,
    /// How many crashes and disk failures have hit a server while it was the meta leader.
    leader_crashes: usize,
    /// A log of the faults, events and posts, which is printed on failure.
    log: Vec<String>,
}

impl Site {
    /// Returns a healthy system that has finished starting up.
    pub(super) fn new(setup: Setup) -> Self {
        let Setup { seed, hosts, remind, .. } = setup;
        let (interval, flap_window) = (Duration::from_secs(2), Duration::from_secs(120));
        let node_options = |usual| NodeOptions {
            mode: Mode::Core,
            shared: true,
            interval,
            flap_window,
            remind: Duration::from_millis(remind as u64),
            has_inventory: true,
            ..usual
        };
        let mut story = Story::with_options(seed, hosts, node_options);
        story.io_faults = false;
        story.nodes.iter_mut().for_each(|node| node.running = false);
        let mut site = Self {
            setup,
            story,
            servers: Servers::new(setup),
            watchers: (0..hosts).map(|_| Watcher::starting()).collect(),
            forwarders: (0..hosts).map(|_| Forwarder::default()).collect(),
            receivers: Receivers::default(),
            faults: Vec::new(),
            pending_failures: BTreeMap::new(),
            judge: Judge::default(),
            leader_crashes: 0,
            log: vec![format!("{setup:?}")],
        };
        (0..hosts).for_each(|host| site.start_forwarder(host));
        (0..WARM_UP / TICK).for_each(|_| site.tick());
        assert!(site.receivers.opened.is_empty(), "{}", site.report("a healthy system pages"));
        site
    }

    /// Returns the current time on a host's clock, including its skew.
    pub(super) fn stamp(&self, host: usize) -> Stamp {
        stamp(self.story.now, self.story.nodes[host].skew)
    }

    pub(super) fn view(&self, host: usize) -> HostView<'_> {
        HostView { host, servers: &self.servers, faults: &self.faults }
    }

    pub(super) fn drops_packets(&self, host: usize, receiver: Receiver) -> bool {
        self.faults.contains(&Fault::PartitionFromReceivers(host))
            || self.faults.contains(&Fault::ReceiverIsUnreachable(receiver))
    }

    pub(super) fn is_down(&self, receiver: Receiver) -> bool {
        self.faults.contains(&Fault::ReceiverIsDown(receiver))
            || (receiver == Receiver::Alertmanager && self.faults.contains(&Fault::AlertmanagerRestarts))
    }

    pub(super) fn note(&mut self, line: String) {
        self.log.push(format!("{:>7} ms {line}", self.story.now));
    }

    fn report(&self, broken: &str) -> String {
        let Story { seed, now, .. } = self.story;
        format!("seed {seed}, {now} ms: {broken}\n{}\n{}\n", self.log.join("\n"), self.story.roles())
    }

    /// Injects these faults, and runs until their pages have resolved. Returns a report if a delivery
    /// guarantee is violated.
    pub(super) fn outage(&mut self, faults: &[TimedFault], counts: &mut Counts) -> Result<(), String> {
        counts.outages += 1;
        (self.judge.justified, self.receivers.opened) = (0, BTreeMap::new());
        self.note("an outage begins".to_owned());
        let last = faults.iter().map(TimedFault::last_change).max().unwrap_or(0);
        let heals = faults.iter().all(|it| it.to != NEVER || matches!(it.fault, Fault::LeafIsUnreachable(_)));
        let (began, mut unhealthy_at, mut paged_at) = (self.story.now, self.story.now, self.story.now);
        let judged_for = if heals { 0 } else { PAGED_WITHIN };
        while self.story.now < (unhealthy_at + judged_for).max(paged_at) + SETTLED_AFTER {
            let elapsed = self.story.now - began;
            faults.iter().filter(|it| it.from == elapsed).for_each(|it| self.apply(it.fault, Change::Begins));
            faults.iter().filter(|it| it.to == elapsed).for_each(|it| self.apply(it.fault, Change::Ends));
            self.tick();
            let now = self.story.now;
            if let Err(broken) = self.judge.pages_are_open(&self.receivers, now) {
                counts.with_a_lost_page += 1;
                return Err(self.report(&format!("promise 1: {broken}")));
            }
            if let Err(broken) =
                self.judge.pages_are_current(&std::mem::take(&mut self.receivers.changes), now)
            {
                counts.with_a_stale_page += 1;
                return Err(self.report(&format!("promise 3: {broken}")));
            }
            let is_healthy = self.servers.agree_on_a_leader()
                && !self.servers.all().any(|who| self.servers.is_offline(who));
            if elapsed <= last || (heals && !is_healthy) {
                unhealthy_at = now;
            }
            if elapsed > last + 600_000 {
                return Err(self.report("the outage does not settle"));
            }
            if self.judge.awaits_a_repetition(&self.receivers) {
                paged_at = now;
            }
            if self.receivers.open.values().any(|page| self.judge.last_true(page) < now) {
                paged_at = now;
                self.judge_open_pages(unhealthy_at, counts)?;
            }
        }
        if std::mem::take(&mut self.receivers.was_over_rate_limit) {
            counts.over_the_rate_limit += 1;
            if self.forwarders.len() <= 3 {
                return Err(self.report("three forwarders have reached PagerDuty's rate limit"));
            }
        }
        self.receivers.forgotten.clear();
        let most = self.receivers.opened.values().copied().max().unwrap_or(0);
        counts.with_a_page += u64::from(most > 0);
        counts.with_a_surplus_page += u64::from(most > self.judge.justified);
        counts.with_a_racing_resolution += u64::from(std::mem::take(&mut self.judge.has_racing_resolution));
        Ok(())
    }

    /// Whether a page should have resolved by now. Three leader crashes are a crash loop, whose page may stay
    /// open for another `LOOP_WINDOW`.
    fn is_overdue(&self, page: &Page, unhealthy_at: i64) -> bool {
        let is_crash_loop = self.leader_crashes >= 3 && page.check == code::META_103;
        let lasts = if is_crash_loop { LOOP_WINDOW.as_millis() as i64 } else { 0 };
        self.story.now > self.judge.last_true(page).max(unhealthy_at + lasts) + PAGE_CLOSES_WITHIN
    }

    /// Checks promise 2: every page is eventually resolved. If no running forwarder remembers a page, a webhook
    /// keeps it and Alertmanager expires it, so the test counts it as an orphan and closes it instead of failing.
    fn judge_open_pages(&mut self, unhealthy_at: i64, counts: &mut Counts) -> Result<(), String> {
        let overdue = self.receivers.open.iter().filter(|(_, page)| self.is_overdue(page, unhealthy_at));
        let (orphans, endless): (Vec<_>, Vec<_>) = overdue.partition(|((receiver, _), page)| {
            *receiver != Receiver::PagerDuty && !page.known_to.iter().any(|host| self.forwarder_runs(*host))
        });
        if endless.is_empty() {
            let keys: Vec<_> = orphans.into_iter().map(|(key, _)| key.clone()).collect();
            counts.with_an_orphan += u64::from(!keys.is_empty());
            self.receivers.open.retain(|key, _| !keys.contains(key));
            return Ok(());
        }
        counts.with_an_endless_page += 1;
        let pages: Vec<_> =
            endless.iter().map(|((at, key), page)| format!("{key} at {at:?} ({})", page.summary)).collect();
        Err(self.report(&format!("promise 2: still open: {}", pages.join(", "))))
    }

    fn tick(&mut self) {
        self.story.now += TICK;
        self.servers.tick();
        let now = self.story.now;
        let is_watched = self.servers.all().any(|host| self.watcher_sees(host));
        let is_leaf_unreachable =
            self.faults.iter().any(|fault| matches!(fault, Fault::LeafIsUnreachable(_)));
        self.judge.observe_servers(&self.servers, is_watched, is_leaf_unreachable, now);
        let misses_leaf = |via| self.servers.system.runs(via) && self.leaf_servers(via).next().is_none();
        let is_leaf_hidden =
            self.setup.leaves > 0 && !is_leaf_unreachable && self.servers.all().any(misses_leaf);
        self.judge.observe_leaf_partition(is_leaf_hidden, now);
        if self.receivers.is_in_maintenance {
            self.judge.pagerduty_forgets();
        }
        for host in self.servers.all() {
            let reached = Receiver::ALL.map(|it| !self.drops_packets(host, it) && !self.is_down(it));
            self.judge.observe_forwarder(host, self.forwarder_runs(host).then_some(reached), now);
        }
        for it in std::mem::take(&mut self.servers.system.announced) {
            self.note(format!("s{} announces {}", it.from + 1, it.subject));
            self.publish(it.from, it.from, Message::Announcement(it.subject, it.payload));
        }
        self.servers.all().for_each(|host| self.run_watcher(host));
        self.servers.all().for_each(|host| self.run_forwarder(host));
        for labels in self.receivers.expire(now) {
            self.note(format!("the Alertmanager ENDS {labels}, which has expired"));
        }
    }

    fn apply(&mut self, fault: Fault, change: Change) {
        self.note(format!("{change:?}: {fault:?}"));
        let begins = change == Change::Begins;
        if begins {
            self.faults.push(fault);
        } else if let Some(at) = self.faults.iter().position(|it| *it == fault) {
            self.faults.remove(at);
        }
        let system = &mut self.servers.system;
        if let Fault::ServerCrashes(host) | Fault::DiskBreaks(host) | Fault::HostDies(host, _) = fault {
            self.leader_crashes += usize::from(begins && system.leader_of(host) == Some(host));
        }
        match fault {
            Fault::ServerCrashes(host) => system.apply(&FaultKind::Crashes(host), change),
            Fault::ServerFreezes(host) => system.apply(&FaultKind::Freezes(host), change),
            Fault::DiskBreaks(host) => {
                system.apply(&FaultKind::WriteFails(host), change);
                self.story.nodes[host].files.full_until = if begins { i64::MAX } else { 0 };
            }
            Fault::HostFreezes(host) => {
                system.apply(&FaultKind::Freezes(host), change);
                self.story.nodes[host].frozen = begins;
            }
            Fault::HostDies(host, state_file) => {
                // To the other servers, a host without power looks frozen until it has started again.
                system.apply(
                    &if begins { FaultKind::Freezes(host) } else { FaultKind::Crashes(host) },
                    Change::Begins,
                );
                if !begins {
                    system.apply(&FaultKind::Crashes(host), Change::Ends);
                }
                self.switch_watcher(host, state_file, change);
                self.switch_forwarder(host, state_file, change);
            }
            Fault::WatcherDies(host, state_file) => self.switch_watcher(host, state_file, change),
            Fault::ForwarderDies(host, state_file) => self.switch_forwarder(host, state_file, change),
            Fault::Partition(one, other) => {
                // Partitions may overlap, and the link works again only when the last one has healed.
                let cuts = [Fault::Partition(one, other), Fault::Partition(other, one)];
                if self.faults.iter().filter(|it| cuts.contains(it)).count() == usize::from(begins) {
                    system.apply(&FaultKind::LinkLost(one, other, Block::Stalled), change);
                }
            }
            Fault::ReceiverFailsOnce(receiver, status) if begins => {
                self.pending_failures.extend(self.servers.all().map(|host| ((host, receiver), status)));
            }
            Fault::ReceiverFailsOnce(receiver, _) => {
                self.pending_failures.retain(|(_, at), _| *at != receiver)
            }
            Fault::AlertmanagerRestarts => self.receivers.restart_alertmanager(),
            Fault::JetStreamDisabled(host) => {
                system.apply(&FaultKind::Crashes(host), Change::Begins);
                system.apply(&FaultKind::Crashes(host), Change::Ends);
                system.servers[host].jetstream = !begins;
            }
            Fault::MaintenanceWindow => self.receivers.is_in_maintenance = begins,
            Fault::PagerDutyResolvesAll => {
                self.receivers.resolve_all_at_pagerduty();
                self.judge.pagerduty_forgets();
            }
            Fault::WatcherDenied(_)
            | Fault::LeafIsUnreachable(_)
            | Fault::PartitionFromReceivers(_)
            | Fault::ReceiverIsDown(_)
            | Fault::ReceiverIsUnreachable(_) => {}
        }
    }

    fn switch_watcher(&mut self, host: usize, state_file: StateFile, change: Change) {
        let node = &mut self.story.nodes[host];
        node.running = false;
        if state_file == StateFile::Lost {
            node.disk = Default::default();
            node.files.contents.values_mut().for_each(|content| *content = None);
        }
        self.watchers[host] = if change == Change::Begins { Watcher::default() } else { Watcher::starting() };
    }

    fn switch_forwarder(&mut self, host: usize, state_file: StateFile, change: Change) {
        if change == Change::Ends {
            return self.start_forwarder(host);
        }
        self.forwarders[host].process = None;
        if state_file == StateFile::Lost {
            self.forwarders[host].state_file = None;
        }
        if state_file == StateFile::Lost || self.faults.contains(&Fault::DiskBreaks(host)) {
            self.receivers.forget_host(host);
        }
    }
}
