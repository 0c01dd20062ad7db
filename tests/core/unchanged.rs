//! Replies that have not changed since the last epoch are not parsed again. These tests check that this
//! *reply cache* never changes the view, the check results or the events.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use metawatch::alert::AlertRules;
use metawatch::check::CHECKS;
use metawatch::epoch::{Epoch, EpochData, EpochInput, LastReplies, Plan};
use metawatch::pipeline::{Pipeline, Step};
use metawatch::report::CheckReport;
use metawatch::rules::Rules;
use metawatch::stamp::Stamp;
use metawatch::view::healthy_group;
use serde_json::{Value, json};

use crate::core::recordings::{self, Line, Recording};
use crate::simulation::model::{Group, ReplyMode, World, announcement, server};
use crate::support::{Random, pipeline_with};

/// Two pipelines that watch the same system, one with the reply cache and one without.
struct PipelinePair {
    uncached: Pipeline,
    cached: Pipeline,
    last_replies: LastReplies,
    last: Option<Step>,
    number: u64,
    /// How many replies were found unchanged in the reply cache.
    unchanged: usize,
}

/// Returns a pipeline that evaluates all checks.
fn pipeline(interval: Duration) -> Pipeline {
    let checks = CHECKS.iter().map(|check| check.code);
    let checks = Some(checks.collect());
    pipeline_with(Rules { interval, checks, ..Rules::default() }, AlertRules::default())
}

/// A function that feeds an epoch its inputs, given the epoch's number.
type Feed<'a> = &'a dyn Fn(&mut Epoch, u64);

impl PipelinePair {
    fn new(interval: Duration) -> Self {
        Self {
            uncached: pipeline(interval),
            cached: pipeline(interval),
            last_replies: LastReplies::new(),
            last: None,
            number: 0,
            unchanged: 0,
        }
    }

    /// Plays one poll through both pipelines, and asserts that the results with and without the reply cache
    /// are equal.
    #[track_caller]
    fn epoch(&mut self, what: &str, opened: Stamp, closed: Stamp, statsz: bool, receive: Feed<'_>) {
        self.number += 1;
        let plan = |pipeline: &Pipeline| {
            let plan = pipeline.plan(self.number, opened, Duration::from_secs(5));
            Plan { ask_statsz: statsz || plan.ask_statsz, ..plan }
        };
        let (plan, other) = (plan(&self.uncached), plan(&self.cached));
        assert_eq!(plan, other, "{what}: the plan of epoch {}", self.number);
        let (uncached, _) = gather(plan, opened, closed, LastReplies::default(), receive);
        let last_replies = std::mem::take(&mut self.last_replies);
        let (cached, last_replies) = gather(other, opened, closed, last_replies, receive);
        self.last_replies = last_replies;
        let place = format!("{what}: epoch {}", self.number);
        check_same(&place, &without_cache_flags(&uncached), &without_cache_flags(&cached));
        self.unchanged += cached.respondents.iter().filter(|heard| heard.unchanged).count();
        let step = self.uncached.step(&uncached);
        let again = self.cached.step_after(&cached, self.last.take());
        check_same(&place, &step, &again);
        self.last = Some(again);
    }

    /// Simulates a restart of both pipelines from the state that they would have saved.
    fn restart(&mut self, now: Stamp) {
        let saved = self.uncached.replicated_state(std::iter::empty());
        self.uncached.adopt(saved.clone(), now);
        self.cached.adopt(saved, now);
    }
}

fn gather(
    plan: Plan,
    opened: Stamp,
    closed: Stamp,
    last: LastReplies,
    receive: Feed<'_>,
) -> (EpochData, LastReplies) {
    let number = plan.number;
    let mut epoch = Epoch::open_after(plan, opened, last);
    receive(&mut epoch, number);
    let ended = epoch.ended(closed.plus(Duration::from_secs(60))).expect("an end");
    epoch.close_with_replies(closed, ended)
}

/// Returns a poll's data without the flags that the reply cache sets, so that cached and uncached polls can
/// be compared.
fn without_cache_flags(gathered: &EpochData) -> EpochData {
    let mut gathered = gathered.clone();
    gathered.respondents.iter_mut().for_each(|respondent| respondent.unchanged = false);
    gathered.new_loads = false;
    gathered
}

#[track_caller]
fn check_same<T: Debug>(place: &str, uncached: &T, cached: &T) {
    if format!("{uncached:?}") != format!("{cached:?}") {
        let (uncached, cached) = (&format!("{uncached:#?}"), &format!("{cached:#?}"));
        let differs = uncached.lines().zip(cached.lines()).position(|(one, other)| one != other);
        let line = differs.unwrap_or(0);
        let around = |text: &str| -> Vec<String> {
            text.lines().skip(line.saturating_sub(12)).take(16).map(str::to_owned).collect()
        };
        panic!("{place}, line {line}:\n{:#?}\nbecame\n{:#?}", around(uncached), around(cached));
    }
}

fn play(both: &mut PipelinePair, what: &str, line: &Line) {
    let opened = Stamp::new(line.opened_ns, line.opened_ns);
    let closed = opened.plus(line.elapsed);
    both.epoch(what, opened, closed, line.statsz.is_some(), &|epoch, number| {
        for (at, subject, payload) in &line.events {
            epoch.receive(closed, EpochInput::Event { at: Stamp::new(*at, *at), subject, payload });
        }
        for payload in &line.replies {
            epoch.receive(closed, EpochInput::Jsz { epoch: number, payload });
        }
        for payload in line.statsz.iter().flatten() {
            epoch.receive(closed, EpochInput::Statsz { epoch: number, payload });
        }
    });
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn same_alerts_without_reply_cache_in_recorded_outages() {
    let mut unchanged = 0;
    for Recording { name, lines, .. } in recordings::all() {
        // Play the recording as it is, and again without STATSZ, whose replies keep changing even while the
        // cluster is healthy.
        for asks in [true, false] {
            let mut both = PipelinePair::new(Duration::from_secs(1));
            for line in lines {
                let line = Line { statsz: line.statsz.clone().filter(|_| asks), ..line.clone() };
                play(&mut both, name, &line);
            }
            unchanged += both.unchanged;
        }
    }
    assert!(unchanged > 1_000, "hardly anything was unchanged: {unchanged}");
}

/// Returns a system with several meta groups, some of which have the same domain or the same server names.
fn world(random: &mut Random) -> World {
    let mut world = World::default();
    for (number, domain) in ["", "d1", "d2", "d2"].into_iter().enumerate() {
        let mut group = Group::default();
        for index in 0..2 + random.below(3) {
            // Servers without a domain have the same names as those in d1 and d2.
            let name = if number == 3 { format!("t{index}") } else { format!("s{index}") };
            let minor = [10, 12, 14, 15][random.below(4)];
            group.servers.push(server(&name, &format!("c{number}"), domain, minor));
            group.peers.insert(name);
        }
        group.leader = group.peers.first().cloned();
        world.groups.push(group);
    }
    // One server is in no group.
    world.groups.push(Group { servers: vec![server("x", "c9", "", 14)], ..Group::default() });
    world.groups[4].servers[0].reply_mode = ReplyMode::Disabled;
    world
}

/// Makes one random change to the simulated servers. If it is a shutdown or election announcement, returns
/// the subject and payload.
fn change(world: &mut World, random: &mut Random) -> Option<(String, String)> {
    let count = world.groups.len();
    let other = random.below(count);
    let other = world.groups[other].servers[0].clone();
    let group = &mut world.groups[random.below(count)];
    let place = random.below(group.servers.len());
    let names: Vec<String> = group.servers.iter().map(|server| server.name.clone()).collect();
    let name = names[random.below(names.len())].clone();
    let reporter = group.leader.clone().unwrap_or_else(|| names[0].clone());
    let server = &mut group.servers[place];
    match random.below(22) {
        0 => server.reply_mode = ReplyMode::Silent,
        1 => server.reply_mode = ReplyMode::Disabled,
        2 => server.reply_mode = ReplyMode::Standalone,
        3 => server.reply_mode = ReplyMode::Unreadable,
        4 => server.reply_mode = ReplyMode::Error,
        5..=8 => server.reply_mode = ReplyMode::Peer,
        9 => server.run += 1,
        10 => server.forged = !server.forged,
        11 => server.size = if server.size.is_some() { None } else { Some(random.below(6) as i64) },
        12 => server.also_lists = if server.also_lists.is_empty() { vec![other.name] } else { Vec::new() },
        13 => server.domain = other.domain,
        14 => server.follows = if server.follows.is_some() { None } else { Some(Some(name)) },
        15 => group.leader = if random.one_in(4) { None } else { Some(name) },
        16 => {
            if !group.peers.remove(&name) {
                group.peers.insert(name);
            }
        }
        17 => group.edit_row(&reporter, &name, |listing| listing.offline = !listing.offline),
        18 => group.edit_row(&reporter, &name, |listing| listing.current = !listing.current),
        19 => group.edit_row(&reporter, &name, |listing| listing.active_ms = 15_000 - listing.active_ms),
        20 => group.edit_row(&reporter, &name, |listing| listing.lag = 7 - listing.lag),
        _ => {
            let kind = ["SHUTDOWN", "LAMEDUCK", "ELECTED"][random.below(3)];
            return Some(announcement(server, kind));
        }
    }
    None
}

/// Restores all groups to health.
fn repair(world: &mut World) {
    for (number, group) in world.groups.iter_mut().enumerate().take(4) {
        group.listing.clear();
        group.peers = group.servers.iter().map(|server| server.name.clone()).collect();
        group.leader = group.peers.first().cloned();
        for server in &mut group.servers {
            let domain = ["", "d1", "d2", "d2"][number];
            *server = crate::simulation::model::Server {
                run: server.run,
                ..self::server(&server.name, &server.cluster, domain, server.minor)
            };
        }
    }
}

/// Sets the load of a server: mostly the same, sometimes slightly different, and rarely near its limits.
fn load(data: &mut Value, number: u64, random: &mut Random) {
    let stored = match random.below(200) {
        0 => 990 + random.next() % 30,
        1 => random.next() % 1_000,
        2 => u64::MAX,
        _ => 10 + number / 9,
    };
    data["config"] = json!({"max_storage": if random.one_in(200) { -1 } else { 1_000 }});
    data["storage"] = stored.into();
    data["reserved_storage"] = 800.into();
    data["streams"] = (number / 20 % 7).into();
    data["consumers"] = 3.into();
    if data["meta_cluster"].is_object() {
        data["meta_cluster"]["pending"] = if random.one_in(200) { 900 } else { 0 }.into();
        if random.one_in(200) {
            data["meta_cluster"]["snapshot"] = json!({"last_duration": 6_000_000_000_u64});
        }
    }
}

/// Serializes a reply in a real server's field order, and varies the values that change between polls, such
/// as `seq`, `time` and `active`.
fn wire_format(reply: &str, number: u64, random: &mut Random) -> String {
    let mut reply: Value = serde_json::from_str(reply).expect("JSON");
    reply["server"]["seq"] = (number * 10).into();
    reply["server"]["time"] = format!("2026-11-26T14:00:{:02}.{number}Z", number % 60).into();
    if reply["data"].is_object() {
        reply["data"]["messages"] = (random.next() % 1_000).into();
        load(&mut reply["data"], number, random);
        for row in reply["data"]["meta_cluster"]["replicas"].as_array_mut().into_iter().flatten() {
            let active = row["active"].as_i64().filter(|active| *active > 0);
            if let Some(active) = active {
                row["active"] = (active + (random.next() % 100_000_000) as i64).into();
            }
        }
    }
    let part = |name: &str| {
        let value = reply.get(name).filter(|value| !value.is_null())?;
        Some(format!("\"{name}\":{value}"))
    };
    let parts: Vec<String> = ["server", "data", "error"].into_iter().filter_map(part).collect();
    format!("{{{}}}", parts.join(","))
}

#[track_caller]
fn check_history(seed: u64) -> usize {
    let mut random = Random::new(seed);
    let (mut world, interval) = (world(&mut random), Duration::from_secs(1));
    let mut both = PipelinePair::new(interval);
    let mut opened = Stamp::new(0, 1_795_380_222_000_000_000);
    for number in 0..220_u64 {
        let announced = if number > 6 && random.one_in(6) { change(&mut world, &mut random) } else { None };
        if random.one_in(30) {
            repair(&mut world);
        }
        let mut replies: Vec<String> =
            world.jsz().iter().map(|reply| wire_format(reply, number, &mut random)).collect();
        random.shuffle(&mut replies);
        match random.below(40) {
            0 => replies.truncate(replies.len() / 2),
            1 => replies.clear(),
            2 => replies.extend(replies.first().cloned()),
            3 => replies.extend(replies.first().map(|reply| reply.replace("\"seq\":", "\"seq\":9"))),
            4 => replies.extend(replies.first().map(|reply| format!("{reply}}}"))),
            5 => replies.push(replies[0].replacen("\"id\":\"N", "\"id\":\"NN", 1)),
            _ => {}
        }
        let elapsed = Duration::from_millis(5 + random.next() % 20);
        let (closed, dropped) = (opened.plus(elapsed), random.one_in(50));
        let statsz = random.one_in(10);
        // The STATSZ request goes to all servers, or to one domain.
        let asked = ["", "\"d1\"", "\"d2\""][random.below(3)];
        let what = format!("seed {seed}, step {number}");
        both.epoch(&what, opened, closed, statsz, &|epoch, number| {
            if let Some((subject, payload)) = &announced {
                epoch.receive(closed, EpochInput::Event { at: opened, subject, payload: payload.as_bytes() });
            }
            for payload in &replies {
                epoch.receive(closed, EpochInput::Jsz { epoch: number, payload: payload.as_bytes() });
            }
            for payload in world.statsz().iter().filter(|payload| statsz && payload.contains(asked)) {
                epoch.receive(closed, EpochInput::Statsz { epoch: number, payload: payload.as_bytes() });
            }
            if dropped {
                epoch.receive(closed, EpochInput::Dropped);
            }
        });
        match random.below(60) {
            // Occasionally skip a poll number, suspend the watcher for 20 s, or restart it.
            0 => both.number += 1,
            1 => opened = opened.plus(Duration::from_secs(20)),
            2 => both.restart(closed),
            _ => {}
        }
        opened = opened.plus(interval);
    }
    both.unchanged
}

/// Plays random sequences of faults with and without the reply cache, and compares every poll's result. Set
/// `SEEDS=2000` to test more sequences.
#[test]
#[ignore = "slow: tests/run runs it"]
fn same_alerts_without_reply_cache_under_random_faults() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    let seeds = seeds.unwrap_or(crate::support::tries(2, 8));
    let mut unchanged = 0;
    for seed in 0..seeds {
        unchanged += check_history(seed);
    }
    assert!(unchanged as u64 > 125 * seeds.min(8), "hardly anything was unchanged: {unchanged}");
}

/// Returns 25 healthy groups, each in its own domain and all with the same server names.
fn many_domains(random: &mut Random) -> World {
    let names = ["s0", "s1", "s2"];
    let group = |number| {
        let domain = if number == 0 { String::new() } else { format!("d{number}") };
        let minor = [10, 12, 14, 15][random.below(4)];
        let servers = names.map(|name| server(name, &format!("c{number}"), &domain, minor)).into();
        let leader = Some(names[random.below(3)].to_owned());
        Group { servers, peers: names.map(String::from).into(), leader, ..Group::default() }
    };
    World { groups: (0..25).map(group).collect(), ..World::default() }
}

/// Injects the fault that `kind` selects: a follower is silent, has JetStream disabled or is flagged offline,
/// or the group has no leader.
fn damage(group: &mut Group, kind: u64) {
    let leader = group.leader.clone().expect("a leader");
    let follower = group.peers.iter().find(|name| **name != leader).cloned().expect("a follower");
    match kind {
        0 => group.server(&follower).expect("a server").reply_mode = ReplyMode::Silent,
        1 => group.server(&follower).expect("a server").reply_mode = ReplyMode::Disabled,
        2 => group
            .edit_row(&leader, &follower, |announced| (announced.offline, announced.current) = (true, false)),
        _ => group.leader = None,
    }
}

/// `healthy_group` must return every simulated meta group except the damaged one, and
/// `CheckReport::of_healthy` must return a report only if none is damaged.
#[test]
#[expect(deprecated, reason = "it must keep working")]
fn fast_path_never_reports_faulty_group_as_healthy() {
    let now = Stamp::new(0, 0);
    for seed in 0..16 {
        let mut random = Random::new(seed);
        let mut world = many_domains(&mut random);
        let damaged = (seed % 2 == 1).then(|| random.below(world.groups.len()));
        damaged.into_iter().for_each(|number| damage(&mut world.groups[number], seed / 2 % 4));
        let pipeline = pipeline(Duration::from_secs(1));
        let plan = pipeline.plan(1, now, Duration::from_secs(5));
        let (gathered, _) = gather(plan, now, now, LastReplies::default(), &|epoch, number| {
            for payload in world.jsz() {
                epoch.receive(now, EpochInput::Jsz { epoch: number, payload: payload.as_bytes() });
            }
        });
        let healthy = world.groups.iter().enumerate().filter(|(number, _)| Some(*number) != damaged);
        let expected: BTreeSet<_> =
            healthy.map(|(_, group)| (group.servers[0].domain.clone(), group.leader.clone(), 3)).collect();

        let domains = gathered.replies.chunk_by(|one, other| one.server.domain == other.server.domain);
        let groups =
            domains.filter_map(|replies| healthy_group(replies, &gathered, &pipeline.settings().rules));
        let groups = groups.map(|group| {
            let leader = group.authority.map(|leader| leader.name.to_string());
            (group.domain.to_string(), leader, group.peers.iter().filter(|peer| peer.online).count() as u64)
        });
        assert_eq!(groups.collect::<BTreeSet<_>>(), expected, "seed {seed}");

        let report = CheckReport::of_healthy(&gathered, pipeline.settings());
        assert_eq!(report.is_some(), damaged.is_none(), "seed {seed}");
        let Some(report) = report else { continue };
        assert_eq!((report.code, report.findings.len()), (0, 0), "seed {seed}");
        let groups = report.groups.into_iter().map(|group| group.numbers);
        let groups = groups.map(|group| (group.domain, group.leader, group.online.unwrap_or(0)));
        assert_eq!(groups.collect::<BTreeSet<_>>(), expected, "seed {seed}");
    }
}
