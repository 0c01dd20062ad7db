//! Input that servers never send, but an attacker might: arbitrary bytes, mutated replies, hostile names, and
//! far too much data.

use std::time::Duration;

use serde_json::{Value, json};

use crate::base::stamp::Stamp;
use crate::input::recording::items;
use crate::observe::epoch::{Epoch, EpochInput};
use crate::pipeline::{Pipeline, Step};
use crate::publish::event::Outgoing;
use crate::simulation::model::{World, server};
use crate::support::{Random, files, pipeline};

const HOSTILE: &[&str] = &[
    "",
    " ",
    "a.b.>",
    "*",
    ">",
    "..",
    "\u{1b}[31mred",
    "n\r\nPUB x 0\r\n",
    "\u{202e}evil",
    "s3'; reboot #",
    "--force",
    "Server name unknown at this time (peerID: 3ahZoO2Q)",
    "\u{0}",
    "größe",
    "💥💥💥",
];

/// Plays one epoch that receives these replies.
fn play(pipeline: &mut Pipeline, number: u64, jsz: &[String], statsz: &[String]) -> Step {
    let opened =
        Stamp::new(number as i64 * 1_000_000_000, 1_795_380_222_000_000_000 + number as i64 * 1_000_000_000);
    let closed = opened.plus(Duration::from_millis(5));
    let mut plan = pipeline.plan(number, opened, Duration::from_secs(5));
    plan.ask_statsz = true;
    let mut epoch = Epoch::open(plan, opened);
    for payload in jsz {
        epoch.receive(closed, EpochInput::Jsz { epoch: number, payload: payload.as_bytes() });
    }
    for payload in statsz {
        epoch.receive(closed, EpochInput::Statsz { epoch: number, payload: payload.as_bytes() });
    }
    for (subject, payload) in [("$SYS.SERVER.x.SHUTDOWN", jsz), ("$SYS.SERVER.x.LAMEDUCK", statsz)] {
        if let Some(payload) = payload.first() {
            epoch.receive(closed, EpochInput::Event { at: opened, subject, payload: payload.as_bytes() });
        }
    }
    let ended = epoch.ended(closed.plus(Duration::from_secs(60))).expect("an end");
    pipeline.step(&epoch.close(closed, ended))
}

/// Returns a random value that no server sends.
fn odd(random: &mut Random) -> Value {
    match random.below(14) {
        0 => Value::Null,
        1 => json!(-1),
        2 => json!(i64::MIN),
        3 => json!(u64::MAX),
        4 => json!(i64::MAX),
        5 => json!(1e300),
        6 => json!(true),
        7 => json!([]),
        8 => json!({}),
        9 => json!(0),
        10 => json!("x".repeat(10_000)),
        11 => json!("fqA4S4SK"),
        _ => json!(HOSTILE[random.below(HOSTILE.len())]),
    }
}

/// Changes one field somewhere in a reply: gives it a different value, removes it, or duplicates an entry of
/// its list.
fn mutate(value: &mut Value, random: &mut Random) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            let at = random.below(fields.len());
            let key = fields.keys().nth(at).cloned().unwrap_or_default();
            if random.one_in(6) {
                fields.remove(&key);
            } else if random.one_in(3) {
                fields.insert(key, odd(random));
            } else if let Some(field) = fields.get_mut(&key) {
                mutate(field, random);
            }
        }
        Value::Array(entries) if !entries.is_empty() => {
            let at = random.below(entries.len());
            if random.one_in(4) {
                let again = entries[at].clone();
                entries.push(again);
            }
            mutate(&mut entries[at], random);
        }
        Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => *value = odd(random),
    }
}

fn real_replies() -> Vec<Value> {
    let mut replies = Vec::new();
    for file in files("wire", ".json") {
        let capture: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        replies.extend(capture["replies"].as_array().unwrap().iter().cloned());
    }
    replies
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn mutated_replies_do_not_panic() {
    let seed = 7;
    let mut random = Random::new(seed);
    let real = real_replies();
    let mut pipeline = pipeline(Duration::from_secs(1));
    let mut reported: Vec<Outgoing> = Vec::new();
    for number in 1..=700 {
        let few = 1 + random.below(6);
        let replies: Vec<String> = (0..few)
            .map(|_| {
                let mut reply = real[random.below(real.len())].clone();
                for _ in 0..random.below(4) {
                    mutate(&mut reply, &mut random);
                }
                reply.to_string()
            })
            .collect();
        let step = play(&mut pipeline, number, &replies, &replies);
        let shown = serde_json::to_string(&step.heartbeat).expect("a heartbeat");
        assert!(shown.len() < 64 << 10, "seed {seed}, epoch {number}: a heartbeat of {} bytes", shown.len());
        reported.extend(step.events);
    }
    for outgoing in &reported {
        crate::core::contract::check_subject(&outgoing.subject);
        let fine = outgoing.headers.iter().all(|(_, value)| !value.chars().any(char::is_control));
        assert!(fine, "seed {seed}: {:?}", outgoing.headers);
    }
}

#[test]
fn random_bytes_do_not_panic() {
    let mut random = Random::new(11);
    let real = real_replies();
    for number in 1..=1_000_u64 {
        let mut bytes = real[random.below(real.len())].to_string().into_bytes();
        for _ in 0..=random.below(8) {
            let at = random.below(bytes.len());
            match random.below(3) {
                0 => bytes[at] = random.next() as u8,
                1 => bytes.truncate(at.max(1)),
                _ => bytes.insert(at, random.next() as u8),
            }
        }
        let now = Stamp::new(0, 0);
        let mut pipeline = pipeline(Duration::from_secs(1));
        let plan = pipeline.plan(number, now, Duration::from_secs(5));
        let mut epoch = Epoch::open(plan, now);
        epoch.receive(now, EpochInput::Jsz { epoch: number, payload: &bytes });
        epoch.receive(now, EpochInput::Jsz { epoch: number.wrapping_sub(1), payload: &bytes });
        epoch.receive(now, EpochInput::Statsz { epoch: number, payload: &bytes });
        epoch.receive(now, EpochInput::Event { at: now, subject: "$SYS.SERVER.N.SHUTDOWN", payload: &bytes });
        let ended = epoch.ended(now.plus(Duration::from_secs(60))).expect("an end");
        pipeline.step(&epoch.close(now, ended));
        // The recording parser must also terminate on these bytes.
        assert!(items(&bytes, 1).count() <= bytes.len());
    }
}

#[test]
fn names_cannot_inject_subjects_or_headers() {
    for name in HOSTILE.iter().filter(|name| !name.is_empty()) {
        let mut world = World::default();
        let mut group = crate::simulation::model::Group::default();
        for each in ["a", name] {
            group.servers.push(server(each, name, name, 14));
            group.peers.insert(each.to_owned());
        }
        group.leader = Some("a".into());
        group.edit_row("a", name, |listing| listing.offline = true);
        world.groups.push(group);
        let mut pipeline = pipeline(Duration::from_secs(1));
        let mut reported = Vec::new();
        for number in 1..5 {
            reported.extend(play(&mut pipeline, number, &world.jsz(), &world.statsz()).events);
        }
        assert!(!reported.is_empty(), "{name:?}");
        crate::core::contract::check_events(&reported);
    }
}

/// Returns replies of servers that appear only once. Every fourth follows a leader called evil.
fn invented(count: usize, random: &mut Random) -> Vec<String> {
    let one = |index: usize, random: &mut Random| {
        let name = format!("x{:x}", random.next());
        let leader = match index % 4 {
            0 => name.clone(),
            1 => "evil".to_owned(),
            2 => format!("y{}", random.below(100)),
            _ => format!("z{:x}", random.next()),
        };
        let domain = if index.is_multiple_of(3) { format!("d{}", random.below(50)) } else { String::new() };
        let row = json!({"name": format!("w{:x}", random.next()), "offline": true, "active": 0});
        let meta = json!({"leader": leader, "cluster_size": 3, "replicas": [row]});
        let server =
            json!({"name": name, "id": name, "cluster": format!("c{:x}", random.next()), "domain": domain});
        json!({"server": server, "data": {"meta_cluster": meta}}).to_string()
    };
    (0..count).map(|index| one(index, random)).collect()
}

/// Returns a leader's reply that lists random peers. The length of the list never matches the reported
/// cluster size.
fn evil_leader(rows: usize, random: &mut Random) -> String {
    let rows: Vec<Value> =
        (0..rows).map(|_| json!({"name": format!("r{:x}", random.next()), "offline": true})).collect();
    let meta = json!({"leader": "evil", "cluster_size": 3, "replicas": rows});
    json!({"server": {"name": "evil", "id": "NEVIL"}, "data": {"meta_cluster": meta}}).to_string()
}

/// Returns how many peers and clusters the pipeline remembers after a poll.
fn known(step: &Step) -> (usize, usize) {
    let peers = step.view.groups.iter().map(|group| group.peers.len()).sum();
    (peers, step.view.groups.iter().map(|group| group.clusters.len()).sum())
}

#[track_caller]
fn check_does_not_grow(epochs: u64, flood: impl Fn(&mut Random) -> Vec<String>) {
    let mut random = Random::new(3);
    let mut pipeline = pipeline(Duration::from_secs(1));
    let sizes: Vec<_> =
        (1..=epochs).map(|number| known(&play(&mut pipeline, number, &flood(&mut random), &[]))).collect();
    let (half, whole) = (sizes[sizes.len() / 2], sizes[sizes.len() - 1]);
    let grows = |half: usize, whole: usize| whole > half + half / 4;
    assert!(!grows(half.0, whole.0) && !grows(half.1, whole.1), "it grows and grows: {sizes:?}");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn fake_server_flood_has_bounded_memory() {
    check_does_not_grow(5, |random| invented(3_000, random));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn fake_peer_lists_have_bounded_memory() {
    check_does_not_grow(20, |random| {
        let follower = |index| {
            let name = format!("f{index}x{:x}", random.next());
            let meta = json!({"leader": "evil", "cluster_size": 3});
            json!({"server": {"name": name, "cluster": name}, "data": {"meta_cluster": meta}}).to_string()
        };
        let mut replies: Vec<String> = (0..300).map(follower).collect();
        replies.push(evil_leader(2_000, random));
        replies
    });
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn crash_is_reported_during_flood_of_fake_servers() {
    let mut random = Random::new(5);
    let mut pipeline = pipeline(Duration::from_secs(1));
    let mut script = crate::core::scenarios::Script::default();
    assert!(script.header("group s1 s2 s3 leader s1 version 2.14"));
    let mut reported = Vec::new();
    for number in 1..=8 {
        if number == 3 {
            script.apply("s3 crashed").expect("a clause");
        }
        let mut replies = script.world.jsz();
        replies.extend(invented(500, &mut random));
        let step = play(&mut pipeline, number, &replies, &script.world.statsz());
        reported.extend(step.events.into_iter().map(|outgoing| outgoing.event.summary));
    }
    assert!(reported.iter().any(|summary| summary.contains(": s3 crashed. ")), "{}", reported.len());
}

/// Only the first few unreadable replies are kept as examples, but every sender still counts as responding.
#[test]
fn unreadable_reply_counts_as_response_during_flood() {
    let mut script = crate::core::scenarios::Script::default();
    assert!(script.header("group s1 s2 s3 leader s1 version 2.14"));
    let mut pipeline = pipeline(Duration::from_secs(1));
    for number in 1..=10 {
        let mut replies = Vec::new();
        if number > 2 {
            let bad = |index| json!({"server": {"name": format!("bad{index}")}, "data": {"meta_cluster": 1}});
            replies.extend((0..300).map(|index| bad(index).to_string()));
            script.apply("s3 unreadable").expect("a clause");
        }
        replies.extend(script.world.jsz());
        let events = play(&mut pipeline, number, &replies, &[]).events;
        // Only look for alerts about silence, because `play` also adds shutdown announcements to every epoch.
        let reported: Vec<&String> = events.iter().map(|outgoing| &outgoing.event.summary).collect();
        for silent in ["not responding", "unreachable from metawatch"] {
            assert!(!reported.iter().any(|summary| summary.contains(silent)), "{reported:?}");
        }
    }
}
