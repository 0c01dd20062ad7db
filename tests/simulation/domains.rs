//! Rolling restarts that change the domain of a group, in random orders.

use std::collections::BTreeSet;
use std::path::Path;

use super::digest::Digest;
use crate::message::{Reason, State};
use crate::simulation::player::played;
use crate::support::Random;

/// Returns a scenario in which each server stops or crashes once and comes back with the new domain. At the
/// end, a follower crashes.
fn roll(size: usize, old: &str, new: &str, random: &mut Random) -> String {
    let mut names: Vec<String> = (1..=size).map(|number| format!("s{number}")).collect();
    let version = ["2.10", "2.15"][random.below(2)];
    let mut script =
        format!("group {} leader s1 version {version} {old}\n0s all well\n+1s×2\n", names.join(" "));
    random.shuffle(&mut names);
    let mut leader = "s1";
    for (index, name) in names.iter().enumerate() {
        let announces = if random.one_in(2) { format!("{name} announces SHUTDOWN;") } else { String::new() };
        script += &format!("…×5 {announces} {name} crashed\n");
        if name == leader {
            leader = &names[(index + 1 + random.below(size - 1)) % size];
            script += &format!("… nobody leads\n… {leader} leads; {leader} says {name} never\n");
        }
        script += &format!("…×4 {name} well; {name} restarted; {name} {new}\n");
    }
    script + &format!("…×15\n…×5 {} crashed\n", names.iter().find(|name| *name != leader).unwrap())
}

#[test]
fn domain_rename_opens_one_incident_per_server_stop() {
    let changes = [
        ("", "domain hub", "hub"),
        ("domain hub", "domain eu", "eu"),
        ("domain hub", "has no domain", "default"),
    ];
    for seed in super::seeds(4, 36).map(|seed| seed as usize) {
        let ((old, new, key), size) = (changes[seed % 3], [3, 5][seed % 2]);
        let script = roll(size, old, new, &mut Random::new(seed as u64));
        let played = played(Path::new("a roll"), &script);
        Digest::new("domains", seed as u64).add_events(&played.events);
        let (events, story) = (|| played.events.iter().map(|outgoing| &outgoing.event), &played.written);
        let incidents: BTreeSet<_> = events().map(|event| &event.incident).collect();
        let recovered = events().filter(|event| event.reason == Reason::Recovered).count();
        assert_eq!((incidents.len(), recovered), (size + 1, size), "{story}");
        assert!(events().all(|event| event.epoch.expected == size as u64), "{story}");
        let last = events().next_back().unwrap();
        assert_eq!((last.group.name.as_str(), last.state), (key, State::Firing), "{story}");
    }
}
