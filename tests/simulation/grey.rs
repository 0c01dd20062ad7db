//! Grey (partial) failures with random sizes, versions, victims and timing. Each has a similar control
//! scenario that must get a different result.
//!
//! The replies are modelled on the recording in `tests/data/cases` that each test names. `SEEDS=200` tries
//! more systems. In the scenario clauses, `@` stands for a server's name.

use std::ops::RangeInclusive;
use std::path::Path;

use super::digest::Digest;
use crate::message::{Event, Severity};
use crate::simulation::player::{describe_event, played};
use crate::support::{Random, texts};

/// One seed for each group size from 3 to 9.
const SEEDS: u64 = 7;
const VERSIONS: &[&str] = &["2.10", "2.15", "2.12", "2.14"];
/// The server versions in which an emptied or deleted store can block an election. On 2.10 it does not.
const SINCE_2_12: &[&str] = &["2.12", "2.15", "2.14"];
const FILLED: &str = "@ has streams 3; @ has storage 9MB";
const EMPTY: &str = "@ has streams 0; @ has storage 0";

/// A builder for a scenario script, which starts with a healthy group that has streams.
#[derive(Clone)]
struct Story {
    /// The peers in random order. metawatch is connected to the first one.
    names: Vec<&'static str>,
    leader: &'static str,
    seed: u64,
    script: String,
}

impl Story {
    fn new(seed: usize, version: &str) -> Self {
        let mut random = Random::new(seed as u64);
        let mut names = ["s1", "s2", "s3", "s4", "s5", "s6", "s7", "s8", "s9"][..3 + seed % 7].to_vec();
        random.shuffle(&mut names);
        let leader = names[random.below(names.len())];
        let script = format!(
            "# seed {seed}\ngroup {} leader {leader} version {version}\n+1s×{} connected to {}; {}\n",
            names.join(" "),
            2 + random.below(3),
            names[0],
            each(&names, FILLED),
        );
        Self { names, leader, seed: random.next(), script }
    }

    fn pick(&mut self, range: RangeInclusive<usize>) -> usize {
        let mut random = Random::new(self.seed);
        self.seed = random.next();
        range.start() + random.below(range.end() - range.start() + 1)
    }

    fn all_but(&self, name: &str) -> Vec<&'static str> {
        self.names.iter().copied().filter(|other| *other != name).collect()
    }

    /// Appends a script line that applies these clauses, and then polls for a random number of seconds.
    fn lasts(&mut self, seconds: RangeInclusive<usize>, clauses: &str) {
        let seconds = self.pick(seconds);
        self.script += &format!("+1s×{seconds} {clauses}\n");
    }

    /// Returns the script clauses for a group without a leader. On 2.15, each peer then lists itself as
    /// current.
    fn leaderless(&self) -> String {
        format!("nobody leads; {}", each(&self.names, "@ says @ current 400ms"))
    }

    fn play(&self) -> Outcome {
        let played = played(Path::new("a grey failure"), &self.script);
        Digest::new("grey", self.seed).add_events(&played.events);
        let events: Vec<Event> =
            played.events.iter().map(|outgoing| crate::support::with_full_summary(&outgoing.event)).collect();
        let line = |event: &Event| format!("{}: {}\n", describe_event(event), texts(event).join(" | "));
        Outcome { text: events.iter().map(line).collect(), events, written: played.written }
    }
}

struct Outcome {
    events: Vec<Event>,
    /// One line for each event, with all its texts.
    text: String,
    written: String,
}

impl Outcome {
    #[track_caller]
    fn assert(&self, holds: bool, what: &str) {
        assert!(holds, "expected: {what}\n{}{}", self.written, self.text);
    }

    #[track_caller]
    fn ends_with(&self, check: &str, words: &str) {
        let last = self.text.lines().rfind(|line| line.starts_with(check));
        self.assert(last.is_some_and(|line| line.contains(words)), &format!("{check} ends with {words}"));
    }

    #[track_caller]
    fn contains_once(&self, words: &str) {
        self.assert(
            self.text.lines().filter(|line| line.contains(words)).count() == 1,
            &format!("once {words}"),
        );
    }

    #[track_caller]
    fn never_contains(&self, wrong: &[&str]) {
        for words in wrong {
            self.assert(!self.text.contains(words), &format!("never {words}"));
        }
    }
}

/// Repeats the script clauses once for each server, with its name in place of `@`.
fn each(names: &[&str], clauses: &str) -> String {
    names.iter().map(|name| clauses.replace('@', name)).collect::<Vec<_>>().join("; ")
}

/// Runs `trial` with every seed, even after a failure, because the failing seeds show which sizes and
/// versions are affected.
fn for_each_seed(versions: &[&str], trial: fn(Story)) {
    let seeds = super::seeds(2, SEEDS).map(|seed| seed as usize);
    let fails = |seed: &usize| {
        std::panic::catch_unwind(|| trial(Story::new(*seed, versions[seed % versions.len()]))).is_err()
    };
    let failed: Vec<usize> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

/// Modelled on the recording `grey-02-restarted-without-routes`. In the control scenario, the routes come up
/// after a moment.
#[test]
fn watcher_on_isolated_server_reports_no_peer_offline() {
    for_each_seed(VERSIONS, |mut story| {
        let (own, others) = (story.names[0], story.names[1..].to_vec());
        if story.pick(0..=1) == 0 {
            story.lasts(1..=1, &format!("{own} announces SHUTDOWN; connection lost"));
        }
        story.lasts(1..=3, "connection lost");
        let unknown = each(&others, &format!("@ silent; {own} says @ nameless; {own} says @ offline"));
        story.lasts(1..=2, &format!("{own} restarted; {own} cut; {}; {unknown}", story.leaderless()));

        let mut control = story.clone();
        let back = each(&control.names, &format!("@ well; {FILLED}"));
        control.lasts(15..=15, &format!("{back}; {} leads", others[0]));
        control.play().never_contains(&["no routes", "META_006 the group firing"]);

        story.lasts(20..=30, "");
        let outcome = story.play();
        outcome.ends_with("META_006", "metawatch's server, which may itself be partitioned");
        outcome.ends_with("META_006", &format!("{own} has no routes"));
        outcome.never_contains(&["crashed", "so the JetStream API is down", "cluster rescue"]);
        for other in others {
            outcome.never_contains(&[&format!("META_001 {other} firing")]);
        }
    });
}

/// Modelled on the recording `emptied-all-volumes`. In the control scenario, the servers keep their stores.
#[test]
fn emptied_volumes_page_once() {
    fn restart_all(mut story: Story, store: &str) -> Outcome {
        let names = story.names.clone();
        story.lasts(1..=1, &each(&names, "@ announces SHUTDOWN; @ crashed"));
        story.lasts(1..=3, &format!("connection lost; {}", story.leaderless()));
        for together in names.chunks(story.pick(1..=names.len())) {
            story.lasts(1..=2, &each(together, &format!("@ restarted; {store}")));
        }
        story.lasts(12..=14, &format!("{} leads", names[1]));
        story.play()
    }
    for_each_seed(VERSIONS, |story| {
        restart_all(story.clone(), FILLED).never_contains(&["META_105", "without their streams"]);

        let outcome = restart_all(story, EMPTY);
        outcome.contains_once("META_105 the group");
        outcome.ends_with("META_105 the group firing", "came back without their streams");
        let pages = |event: &Event| event.check == "META_105" && event.severity == Severity::Critical;
        outcome.assert(outcome.events.iter().any(pages), "a page");
    });
}

/// Modelled on the recording `grey-06-overloaded-leader`. In the control scenario, the leader has the same
/// traffic, but is only briefly silent.
#[test]
fn overloaded_leader_is_diagnosed() {
    fn flood(mut story: Story, silent_for: usize) -> Outcome {
        let (leader, followers) = (story.leader, story.all_but(story.leader));
        story.script.insert_str(0, "with checks default,META_008\n");
        story.lasts(1..=1, &format!("connected to {}", followers[0]));
        let mut sent = 0;
        for second in 0..story.pick(14..=20) {
            sent += story.pick(1_000..=15_000);
            let state = if second < silent_for { "@ silent".to_owned() } else { format!("@ well; {FILLED}") };
            let received = each(&followers, &format!("@ received {sent} from {leader}"));
            story.lasts(1..=1, &format!("{}; {received}", each(&[leader], &state)));
        }
        story.play()
    }
    for_each_seed(VERSIONS, |story| {
        let control = flood(story.clone(), 2);
        control.assert(control.events.is_empty(), "no event");

        let leader = story.leader;
        let outcome = flood(story, usize::MAX);
        outcome.contains_once(" firing ");
        outcome.ends_with("META_008 the group firing", "probably overloaded");
        outcome.ends_with(&format!("META_001 {leader} suspected"), "check the leader's load");
        outcome.never_contains(&["gateway", "frozen", "crashed"]);
    });
}

/// Modelled on the recording `emptied-while-another-is-down`. In the control scenario, the servers keep their
/// stores and elect a leader.
#[test]
fn alert_for_stuck_election_names_server_to_start() {
    for_each_seed(SINCE_2_12, |mut story| {
        let names = story.names.clone();
        // The servers that keep running are one short of a quorum.
        let (running, stopped) = names.split_at(names.len() / 2);
        let (missing, returning) = (stopped[0], &stopped[1..]);
        let flags = each(running, &format!("@ says {missing} offline; @ says {missing} never"));
        let stops = each(stopped, "@ announces SHUTDOWN; @ crashed");
        story.lasts(1..=4, &format!("{stops}; {}; {flags}", story.leaderless()));

        let mut control = story.clone();
        control.lasts(1..=3, &each(returning, "@ restarted"));
        control.lasts(15..=15, &format!("{} leads; {flags}", running[0]));
        control.play().never_contains(&["old store", "logs and disks", "META_105"]);

        // With an empty store, a server of 2.15 lists only itself.
        let forgets = |name: &&str| each(&story.all_but(name), &format!("{name} says @ nothing"));
        let forgotten = returning.iter().map(forgets).collect::<Vec<_>>().join("; ");
        story.lasts(20..=26, &format!("{}; {forgotten}", each(returning, &format!("@ restarted; {EMPTY}"))));
        let outcome = story.play();
        outcome.ends_with("META_006", &format!("start {missing} with the old store"));
        outcome.never_contains(&["observer", "group is new", "META_105"]);
    });
}

/// Modelled on the recording `store-deleted`. The control scenario is an ordinary election.
#[test]
fn alert_for_deleted_stores_advises_disk_check() {
    for_each_seed(SINCE_2_12, |mut story| {
        let (leader, followers) = (story.leader, story.all_but(story.leader));
        let late = &followers[..story.pick(0..=followers.len() / 2)];
        story.lasts(1..=6, &format!("{}; {}", story.leaderless(), each(late, &format!("@ names {leader}"))));

        let mut control = story.clone();
        control
            .lasts(15..=15, &format!("{} leads; {}", followers[0], each(late, &format!("@ well; {FILLED}"))));
        let control = control.play();
        control.assert(control.events.is_empty(), "no event");

        story.lasts(20..=26, &each(late, "@ names nobody"));
        let outcome = story.play();
        outcome.ends_with("META_006", "look at the logs and disks");
        outcome.contains_once("META_006 the group firing");
        outcome.never_contains(&["observer", "group is new", "old store", "META_001"]);
    });
}

/// Modelled on the recording `grey-catch-up`. In the control scenario, the server never responds again, so
/// its alert must keep firing.
#[test]
fn slow_replies_after_restart_raise_no_extra_alert() {
    for_each_seed(VERSIONS, |mut story| {
        let (leader, followers) = (story.leader, story.all_but(story.leader));
        let (own, victim, everybody) = (followers[0], followers[1], story.names.join(" "));
        story.lasts(1..=1, &format!("connected to {own}"));
        for second in 1..=story.pick(3..=8) {
            story.lasts(1..=1, &format!("{victim} crashed; {leader} says {victim} current {second}s"));
        }
        let responds = |name| each(&[name], &format!("@ well; {FILLED}"));
        let is_late = |name| format!("{name} silent; {name} heard by {everybody}");
        story.lasts(1..=2, &format!("{victim} restarted; {victim} names nobody; {}", is_late(leader)));
        story.lasts(1..=4, &is_late(victim));
        story.lasts(3..=8, &format!("{}; {leader} says {victim} current 2s", responds(leader)));

        let mut control = story.clone();
        control.lasts(15..=15, &format!("{victim} heard by nobody; {leader} says {victim} lost 12s"));
        control.play().ends_with("META_001", &format!("META_001 {victim} firing"));

        story.lasts(8..=13, &format!("{}; {}", responds(victim), is_late(leader)));
        story.lasts(5..=5, &responds(leader));
        let outcome = story.play();
        outcome.contains_once(&format!("META_001 {victim} firing observed (crashed)"));
        outcome.ends_with("META_001", &format!("META_001 {victim} resolved recovered"));
        outcome.assert(outcome.events.len() == 2, "no other event");
    });
}
