//! Tests with a network that drops packets, so that links stall and deliver their backlog when the partition
//! heals. An outage must page once from each side of the partition and never after it is over, and every page
//! must resolve.

use std::time::Duration;

use super::forwarders::PAGERS;
use super::node::Pending;
use super::story::Story;
use super::{SERVERS, promises, seeds};
use crate::simulation::model::{PeerRow, ReplyMode, World};

/// How long a follower keeps reporting a leader that it no longer hears from.
const ELECTION_TIMEOUT: i64 = 6_000;

/// A partition that isolates one host with its server and watcher. It is never the meta leader's host.
#[derive(Clone, Copy)]
pub(super) struct Partition {
    host: usize,
    since: i64,
}

impl Partition {
    /// Returns the servers as the watcher `who` sees them during this partition. Those on the other side are
    /// silent, but their routes stay open.
    pub(super) fn seen_by(self, who: usize, mut world: World, now: i64) -> World {
        let (group, lasted) = (&mut world.groups[0], now - self.since);
        for (host, server) in group.servers.iter_mut().enumerate() {
            if (host == self.host) != (who == self.host) {
                server.reply_mode = ReplyMode::Silent;
            } else if host == self.host && lasted > ELECTION_TIMEOUT {
                server.follows = Some(None);
            }
        }
        let away = PeerRow { active_ms: lasted, current: lasted < 10_000, ..PeerRow::HEALTHY };
        group.edit_row("s0", &format!("s{}", self.host), |listing| *listing = away);
        world
    }
}

impl Story {
    /// Delivers the buffered messages of the links between watchers that have recovered.
    pub(super) fn resume_links(&mut self) {
        for (from, to, wake) in std::mem::take(&mut self.stalled) {
            match self.route(from, to) {
                Some(lag) => self.schedule(to, lag, Pending::Wake(wake)),
                None => self.stalled.push((from, to, wake)),
            }
        }
    }

    fn partition_host(&mut self, host: usize) {
        (self.partition, self.nodes[host].side) = (Some(Partition { host, since: self.now }), 1);
    }

    fn heal(&mut self) {
        self.partition = None;
        self.nodes.iter_mut().for_each(|node| node.side = 0);
    }

    fn report(&self) -> String {
        let events = self
            .arrived
            .iter()
            .map(|(at, who, it)| format!("{at} ms w{who}: {} {}\n", it.event.id, it.event.summary));
        format!(
            "seed {}: {:#?}\n{}{}",
            self.seed,
            self.pagers.pages,
            events.collect::<String>(),
            self.roles()
        )
    }

    /// Returns the summaries of the pages since the last call, and asserts that each receiver got the same
    /// number.
    #[track_caller]
    fn take_pages(&mut self) -> Vec<String> {
        let pages = std::mem::take(&mut self.pagers.pages);
        let at =
            |pager| pages.iter().filter(move |page| page.pager == pager).map(|page| page.summary.clone());
        assert!(
            (0..PAGERS.len()).all(|pager| at(pager).count() == at(0).count()),
            "seed {}: {pages:#?}",
            self.seed
        );
        at(0).collect()
    }
}

/// Returns a healthy simulation with forwarders on these hosts, in which partitioned links buffer their
/// messages.
fn healthy_story(seed: u64, watchers: usize, forwarders: &[usize]) -> Story {
    healthy_story_with_flap_window(seed, watchers, forwarders, Duration::from_secs(120))
}

fn healthy_story_with_flap_window(
    seed: u64,
    watchers: usize,
    forwarders: &[usize],
    flap_window: Duration,
) -> Story {
    let mut story = Story::with_flap_window(seed, watchers, flap_window);
    (story.partitions, story.links_stall, story.io_faults) = (true, true, false);
    for (host, node) in story.nodes.iter_mut().enumerate() {
        node.server = Some(format!("s{}", host % SERVERS));
    }
    forwarders.iter().for_each(|host| story.start_forwarder(*host, None));
    story.run_for(8_000);
    story
}

#[test]
fn partition_pages_once_from_each_side() {
    for seed in seeds(1, 6) {
        // Use a short flap window, so that the partitions below count as separate incidents.
        let mut story = healthy_story_with_flap_window(seed, 3, &[0, 1], Duration::from_secs(20));
        for _ in 0..3 {
            let (host, reaches_pagers) = (1 + story.random.below(2), story.random.one_in(2));
            story.forwarders[1].reaches_pagers = reaches_pagers || host != 1;
            story.partition_host(host);
            let began = story.now;
            let lasts = 24_000 + story.random.below(10_000) as i64;
            story.run_for(lasts);
            // Let the forwarder reach the receivers before the routes recover. A new HTTP connection succeeds
            // at once, whereas TCP may wait long before it retransmits on a stalled route.
            story.forwarders[1].reaches_pagers = true;
            let backoff = story.random.below(12_000) as i64;
            story.run_for(backoff);
            let mut wanted =
                vec![format!("c1: s{host} is offline (frozen or partitioned). 4 of 5 peers online.")];
            // The isolated side pages as soon as it reaches the receivers, even if the partition is about to
            // heal.
            if host == 1 && (reaches_pagers || story.pagers.pages.len() > PAGERS.len()) {
                wanted.push(
                    "c1: quorum lost, JetStream API down. s0, s2, s3, s4 unreachable from s1.".to_owned(),
                );
            }
            let first = story.pagers.pages.first().filter(|page| page.summary == wanted[0]);
            assert!(
                first.is_some_and(|page| page.at - began <= 8_000),
                "cut at {began} ms: {}",
                story.report()
            );
            assert_eq!(story.take_pages(), wanted, "seed {seed}");
            story.heal();
            story.run_for(32_000);
            assert!(story.pagers.pages.is_empty(), "a page after the heal: {}", story.report());
            assert_eq!(promises::pages_resolve(&story), Ok(()), "seed {seed}");
        }
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn flapping_link_pages_twice_from_each_side() {
    for seed in seeds(1, 2) {
        let mut story = healthy_story(seed, 3, &[0, 1]);
        for _ in 0..5 {
            story.partition_host(1);
            story.run_for(14_000);
            assert!(!story.pagers.open.is_empty(), "{}", story.report());
            story.heal();
            story.run_for(10_000);
        }
        story.run_for(35_000);
        assert_eq!(promises::pages_resolve(&story), Ok(()), "seed {seed}");
        let (report, pages) = (story.report(), story.take_pages());
        let count = |words| pages.iter().filter(|page| page.contains(words)).count();
        assert_eq!((count("s1 is offline"), count("quorum lost"), pages.len()), (2, 2, 4), "{report}");
    }
}

#[test]
fn delayed_heartbeats_do_not_page_again() {
    for seed in seeds(1, 4) {
        let mut story = healthy_story(seed, 3, &[]);
        let behind = (story.active()[0] + 1) % 3;
        story.start_forwarder(behind, None);
        story.set_down("s4", true);
        story.run_for(8_000);
        story.unrouted = Some([story.active()[0], behind]);
        story.run_for(14_000);
        story.set_down("s4", false);
        story.run_for(18_000);
        story.unrouted = None;
        story.run_for(20_000);
        assert_eq!(story.take_pages().len(), 1, "seed {seed}");
        assert_eq!(promises::pages_resolve(&story), Ok(()), "seed {seed}");
    }
}

#[test]
fn page_resolves_despite_reused_event_id() {
    for has_state in [true, false] {
        let mut story = healthy_story(3, 1, &[0]);
        story.set_down("s4", true);
        story.run_for(8_000);
        let saved = story.save_forwarder(0);
        story.nodes[0].disk_hangs_until = i64::MAX / 2;
        for is_down in [false, true] {
            story.set_down("s4", is_down);
            story.run_for(10_000);
        }
        assert_eq!(story.take_pages().len(), 2);
        story.forwarders.clear();
        story.start_forwarder(0, has_state.then_some(saved));
        story.restart_watcher(0);
        story.run_for(10_000);
        story.set_down("s4", false);
        story.run_for(15_000);
        assert_eq!(promises::pages_resolve(&story), Ok(()));
    }
}

/// A server that crashed before the quorum was lost keeps its page. A server that is still offline after the
/// quorum returns gets a new page.
#[test]
fn peer_down_before_or_after_quorum_loss_gets_own_page() {
    let mut story = healthy_story(1, 1, &[0]);
    let mut pages_after = |changes: &[(&str, bool)], millis| {
        changes.iter().for_each(|(server, is_down)| story.set_down(server, *is_down));
        story.run_for(millis);
        (story.take_pages(), story.pagers.open.len() / PAGERS.len())
    };
    let one = |summary: &str, open| (vec![format!("c1: {summary}")], open);
    assert_eq!(pages_after(&[("s4", true)], 6_000), one("s4 is offline (stopped). 4 of 5 peers online.", 1));
    let lost = "quorum lost, JetStream API down. s1, s2, s3, s4 down.";
    assert_eq!(pages_after(&[("s1", true), ("s2", true), ("s3", true)], 20_000), one(lost, 2));
    // s3 is slow to start, and pages only if it stays offline. Until then, the page for the lost quorum stays
    // open.
    assert_eq!(pages_after(&[("s1", false), ("s2", false)], 8_000), (Vec::new(), 2));
    assert_eq!(pages_after(&[], 8_000), one("s3 is offline (stopped). 3 of 5 peers online.", 2));
    assert_eq!(pages_after(&[("s3", false), ("s4", false)], 8_000), (Vec::new(), 0));
}
