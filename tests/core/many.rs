//! Tests with many servers. Any client with permission to reply can invent servers, so an epoch must not wait
//! for unknown servers. With many real servers, the output is truncated, but the verdicts must still use all
//! the evidence.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::core::{check_report, without_assets};
use crate::decide::alert::AlertTable;
use crate::message::{Event, Heartbeat, State, Status};
use crate::observe::epoch::{Ended, Epoch, EpochInput, Plan};
use crate::pipeline::{Pipeline, Step};
use crate::present::assessment;
use crate::present::assessment::Assessment;
use crate::present::report::{nagios, selection};
use crate::present::table::{self, Shown};
use crate::present::text::style::Style;
use crate::simulation::model::{Group, ReplyMode, World, server};
use crate::support::pipeline;

const INTERVAL: Duration = Duration::from_secs(1);

/// A watcher and the current time.
struct Watch {
    pipeline: Pipeline,
    now: Stamp,
    number: u64,
}

/// The result of an epoch.
struct Polled {
    took: Duration,
    ended: Ended,
    heartbeat: Heartbeat,
    step: Step,
}

impl Watch {
    fn new() -> Self {
        Self { pipeline: pipeline(INTERVAL), now: Stamp::new(0, 1_795_380_222_000_000_000), number: 0 }
    }

    /// Plays an epoch with both JSZ and STATSZ replies, and returns its events.
    fn epoch_with_routes(&mut self, jsz: &[String], statsz: &[String]) -> Vec<Event> {
        self.number += 1;
        let plan = self.pipeline.plan(self.number, self.now, Duration::from_secs(5));
        let mut epoch = Epoch::open(Plan { ask_statsz: true, ..plan }, self.now);
        for reply in jsz {
            epoch.receive(self.now, EpochInput::Jsz { epoch: self.number, payload: reply.as_bytes() });
        }
        for reply in statsz {
            epoch.receive(self.now, EpochInput::Statsz { epoch: self.number, payload: reply.as_bytes() });
        }
        let step = self.pipeline.step(&epoch.close(self.now, Ended::AllHeard));
        self.now = self.now.plus(INTERVAL);
        step.events.into_iter().map(|outgoing| outgoing.event).collect()
    }

    /// Plays an epoch in which each reply arrives the given number of milliseconds after the poll starts.
    fn epoch<'a>(&mut self, replies: impl Iterator<Item = (&'a String, u64)>) -> Polled {
        self.number += 1;
        let opened = self.now;
        let mut epoch = Epoch::open(self.pipeline.plan(self.number, opened, Duration::from_secs(5)), opened);
        let mut ended = None;
        for (reply, millis) in replies {
            let at = opened.plus(Duration::from_millis(millis));
            if let Some(before) = epoch.ended(at) {
                ended = Some((epoch.wake_at(), before));
                break;
            }
            epoch.receive(at, EpochInput::Jsz { epoch: self.number, payload: reply.as_bytes() });
        }
        let (at, ended) = ended.unwrap_or_else(|| {
            let at = epoch.wake_at();
            (at, epoch.ended(at).expect("an end"))
        });
        let step = self.pipeline.step(&epoch.close(at, ended));
        self.now = opened.plus(INTERVAL);
        Polled { took: at.since(opened), ended, heartbeat: step.heartbeat.clone(), step }
    }
}

fn three() -> World {
    let servers: Vec<_> = ["s1", "s2", "s3"].map(|name| server(name, "c1", "", 14)).into();
    let peers = servers.iter().map(|server| server.name.clone()).collect();
    let leader = Some("s1".to_owned());
    World {
        groups: vec![Group { servers, peers, leader, listing: BTreeMap::new(), rescue: false, quorum: None }],
        ..World::default()
    }
}

/// Returns replies of unknown servers.
fn unknown_servers(names: impl Iterator<Item = String>, reply_mode: ReplyMode) -> Vec<String> {
    let mut group = Group::default();
    for name in names {
        let mut stranger = server(&name, "elsewhere", "", 14);
        stranger.reply_mode = reply_mode;
        group.peers.insert(name.clone());
        group.servers.push(stranger);
    }
    World { groups: vec![group], ..World::default() }.jsz()
}

#[test]
fn polls_wait_at_most_once_for_transient_server() {
    let own = three().jsz();
    let once = unknown_servers(["once".to_owned()].into_iter(), ReplyMode::Standalone);
    let mut watch = Watch::new();
    for number in 1..=40 {
        let guests = once.iter().filter(|_| number == 10 || number == 1);
        let epoch = watch.epoch(guests.chain(&own).map(|reply| (reply, 3)));
        let waited = epoch.took > Duration::from_millis(20);
        // Only the first two polls may be slow: the first discovers which servers exist, and the second waits
        // for all that responded to the first.
        assert!(!waited || number <= 2, "epoch {number} took {:?}", epoch.took);
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn fake_servers_do_not_prolong_polls() {
    let own = three().jsz();
    for (many, reply_mode, millis) in
        [(20_000, ReplyMode::Standalone, 3), (300, ReplyMode::Peer, 3), (300, ReplyMode::Standalone, 400)]
    {
        let mut watch = Watch::new();
        let mut took = Vec::new();
        for number in 0..8 {
            let names = (0..many).map(|stranger| format!("x{number}-{stranger}"));
            let invented = if number < 2 { Vec::new() } else { unknown_servers(names, reply_mode) };
            // Put the fake replies ahead of equally fast real ones, because the poll ends as soon as all
            // known servers have replied.
            let guests = invented.iter().map(|reply| (reply, millis));
            let mut replies: Vec<_> = guests.chain(own.iter().map(|reply| (reply, 3))).collect();
            replies.sort_by_key(|(_, millis)| *millis);
            let epoch = watch.epoch(replies.into_iter());
            if number >= 2 {
                assert!(
                    epoch.took < Duration::from_millis(50),
                    "{many}: epoch {number} took {:?}",
                    epoch.took
                );
                assert_eq!(epoch.ended, Ended::AllHeard);
                took.push(epoch.took);
            }
        }
        assert_eq!(took.len(), 6);
    }
}

#[test]
fn polls_wait_for_new_server_that_keeps_responding() {
    let own = three().jsz();
    let newcomer = unknown_servers(["new".to_owned()].into_iter(), ReplyMode::Standalone);
    let mut watch = Watch::new();
    for _ in 0..3 {
        watch.epoch(own.iter().map(|reply| (reply, 3)));
    }
    for _ in 0..3 {
        watch.epoch(newcomer.iter().chain(&own).map(|reply| (reply, 3)));
    }
    let slow = own.iter().map(|reply| (reply, 3)).chain(newcomer.iter().map(|reply| (reply, 200)));
    let epoch = watch.epoch(slow);
    assert_eq!((epoch.took, epoch.heartbeat.epoch.heard), (Duration::from_millis(200), 4));
}

#[test]
fn truncated_heartbeat_lists_quorum_loss_first() {
    let names: Vec<String> = (1..=40).map(|number| format!("s{number:02}")).collect();
    let servers = names.iter().map(|name| server(name, "c1", "", 14)).collect();
    let peers = names.iter().cloned().collect();
    let leader = Some("s01".to_owned());
    let mut group = Group { servers, peers, leader, listing: BTreeMap::new(), rescue: false, quorum: None };
    let mut watch = Watch::new();
    watch.epoch(
        World { groups: vec![group.clone()], ..World::default() }.jsz().iter().map(|reply| (reply, 3)),
    );
    for name in &names[1..26] {
        group.edit_row("s01", name, |listing| {
            (listing.offline, listing.current, listing.active_ms) = (true, false, 200_000)
        });
        group.server(name).expect("a server").reply_mode = ReplyMode::Silent;
    }
    let replies = World { groups: vec![group.clone()], ..World::default() }.jsz();
    let mut last = None;
    for _ in 0..4 {
        last = Some(watch.epoch(replies.iter().map(|reply| (reply, 3))));
    }
    let Polled { heartbeat, step, .. } = last.expect("an epoch");
    assert_eq!((heartbeat.status, heartbeat.incidents), (Status::Alerting, 26));
    assert_eq!(heartbeat.active.len(), 16);
    assert_eq!(heartbeat.active[0].check, "META_006");
    let left_out = BTreeMap::from([("active".to_owned(), 10), ("missing".to_owned(), 9)]);
    assert_eq!(heartbeat.left_out, left_out);
    let json = serde_json::to_string(&heartbeat).expect("JSON");
    assert!(json.len() < 6_000, "{} bytes", json.len());
    let report = check_report(&step, 5, watch.pipeline.alert_table());
    assert_eq!(report.findings[0].check, "META_006");
    let line = nagios::render(without_assets(&report)).lines().next().expect("a line").to_owned();
    let start = "CRITICAL metawatch meta group default has lost its quorum, so the JetStream API is down (25 peers missing) | ";
    assert!(line.starts_with(start), "{line}");
    assert!(report.findings[1].summary.starts_with("s02 is offline"), "{line}");

    // Without a leader, there is no new evidence about the offline peers. All alerts stay open, including
    // those that don't fit into the heartbeat.
    group.leader = None;
    let replies = World { groups: vec![group], ..World::default() }.jsz();
    let step = watch.epoch(replies.iter().map(|reply| (reply, 3))).step;
    let report = check_report(&step, 6, watch.pipeline.alert_table());
    let held = report.findings.iter().filter(|finding| finding.held == Some(State::Firing)).count();
    assert_eq!(held, 25);
    // Too few peers respond to elect a leader, so this poll confirms the 26th alert.
    let quorum = &report.findings[0];
    assert_eq!((quorum.check, quorum.verdict.is_bad(), quorum.held), ("META_006", true, None));
    assert!(!quorum.advice.is_empty());
}

/// Of a hundred servers, only the last still has a route to the silent server. That one route proves that the
/// silent server has not crashed.
#[test]
#[ignore = "slow: tests/run runs it"]
fn single_remaining_route_rules_out_crash() {
    let names: Vec<String> = (1..=100).map(|number| format!("s{number:03}")).collect();
    let servers = names.iter().map(|name| server(name, "c1", "", 14)).collect();
    let (peers, leader) = (names.iter().cloned().collect(), Some("s001".to_owned()));
    let mut group = Group { servers, peers, leader, listing: BTreeMap::new(), rescue: false, quorum: None };
    for holder in [None, Some("s100")] {
        let mut watch = Watch::new();
        group.server("s050").expect("a server").reply_mode = ReplyMode::Peer;
        watch.epoch(
            World { groups: vec![group.clone()], ..World::default() }.jsz().iter().map(|reply| (reply, 3)),
        );
        group.server("s050").expect("a server").reply_mode = ReplyMode::Silent;
        let world = World { groups: vec![group.clone()], ..World::default() };
        let route = serde_json::json!({"name": "s050"});
        let statsz = world.statsz().into_iter().map(|reply| {
            let mut reply: serde_json::Value = serde_json::from_str(&reply).expect("JSON");
            let holds = reply["server"]["name"].as_str() == holder;
            let routes = reply["statsz"]["routes"].as_array_mut().expect("routes");
            routes.retain(|row| holds || *row != route);
            reply.to_string()
        });
        let statsz: Vec<String> = statsz.collect();
        let mut reported = Vec::new();
        for _ in 0..6 {
            reported.extend(watch.epoch_with_routes(&world.jsz(), &statsz));
        }
        let fired: Vec<_> = reported.iter().filter(|event| event.state == State::Firing).collect();
        assert_eq!(fired.is_empty(), holder.is_some(), "{holder:?}: {reported:?}");
        for event in &fired {
            let reported = event.evidence.as_ref().expect("evidence").routes.len() as u64;
            assert_eq!(
                reported + event.left_out.get("routes").copied().unwrap_or_default(),
                99,
                "none is cut unsaid"
            );
        }
    }
}

/// Returns this many groups of nine servers, each with its own domain.
fn fleet(groups: usize) -> World {
    let group = |number: usize| {
        let domain = format!("d{number}");
        let names: Vec<String> = (1..=9).map(|peer| format!("{domain}s{peer}")).collect();
        let servers = names.iter().map(|name| server(name, &format!("c{number}"), &domain, 14)).collect();
        let (peers, leader) = (names.iter().cloned().collect(), Some(names[0].clone()));
        Group { servers, peers, leader, listing: BTreeMap::new(), rescue: false, quorum: None }
    };
    World { groups: (0..groups).map(group).collect(), ..World::default() }
}

/// Runs two healthy polls and then six in which the servers in `dead` are silent. Returns the last poll's
/// result.
fn fleet_without(groups: usize, dead: &[&str]) -> Step {
    let mut world = fleet(groups);
    let mut watch = Watch::new();
    for _ in 0..2 {
        watch.epoch(world.jsz().iter().map(|reply| (reply, 3)));
    }
    for name in dead {
        for group in &mut world.groups {
            let leader = group.leader.clone().expect("a leader");
            if group.peers.contains(*name) {
                group.edit_row(&leader, name, |listing| {
                    (listing.offline, listing.current, listing.active_ms) = (true, false, 200_000);
                });
                group.server(name).expect("a server").reply_mode = ReplyMode::Silent;
            }
        }
    }
    let mut last = None;
    for _ in 0..6 {
        last = Some(watch.epoch(world.jsz().iter().map(|reply| (reply, 3))).step);
    }
    last.expect("an epoch")
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn many_groups_summarized_worst_first() {
    let lost = ["d7s2", "d7s3", "d7s4", "d7s5", "d7s6"];
    let dead: Vec<&str> = lost.into_iter().chain(["d3s2", "d5s2", "d5s3", "d9s9", "d11s4"]).collect();
    let step = fleet_without(120, &dead);
    let report = check_report(&step, 8, &AlertTable::default());
    let line = nagios::render(without_assets(&report)).lines().next().expect("a line").to_owned();
    assert!(line.len() <= 1_024, "{} bytes: {line}", line.len());
    let start = "CRITICAL metawatch meta group d7 has lost its quorum";
    assert!(line.starts_with(start), "{line}");
    for part in [
        "(and 5 more problems); 120 groups, 1,070 of 1,080 servers responded",
        "groups=120 groups_bad=5 peers=1080 online=1070;;;0;1080",
    ] {
        assert!(line.contains(part), "{part} in {line}");
    }
    assert!(step.heartbeat.summary.len() <= 600, "{}", step.heartbeat.summary);
    assert!(step.heartbeat.summary.contains("; d7: "), "{}", step.heartbeat.summary);
    assert_eq!(step.heartbeat.groups[0].name, "d7", "what is cut is well");

    let alerts = AlertTable::default();
    let assessment = Assessment::new(&step, &alerts);
    let overview =
        table::render(&assessment, &table::problems(&assessment), Shown::All, Style::new(false), None);
    assert!(overview.lines().count() < 130, "one line a group: {overview}");
    let first = overview.lines().nth(4).expect("a row");
    assert!(first.trim_start().starts_with("d7 "), "{first}");

    let mut one = step.clone();
    selection::select_known_groups(&mut one, &["d5".to_owned()], None).expect("a group");
    let report = check_report(&one, 8, &AlertTable::default());
    assert_eq!(
        (report.groups.len(), report.status, report.bad().count()),
        (1, assessment::Status::Critical, 2)
    );
    let unknown =
        selection::select_known_groups(&mut step.clone(), &["d1200".to_owned()], None).expect_err("no group");
    assert!(unknown.hint().contains("d120") || unknown.hint().contains("d12"), "{unknown:?}");

    assert_eq!(table::problems(&assessment).only_problems().groups.len(), 5);
}

#[test]
fn nagios_omits_per_group_perfdata_when_too_long() {
    for (groups, named, summed) in [(2, true, false), (5, true, true), (16, true, true), (40, false, true)] {
        let page = nagios::render(without_assets(&check_report(
            &fleet_without(groups, &[]),
            8,
            &AlertTable::default(),
        )));
        let labels = (0..groups).filter(|group| page.contains(&format!(" d{group}.online=9;;;0;9 ")));
        assert_eq!(labels.count(), if named { groups } else { 0 }, "{page}");
        assert_eq!(page.contains(&format!(" groups={groups} ")), summed, "{page}");
        assert!(page.len() < 4_096, "{page}");
    }
}
