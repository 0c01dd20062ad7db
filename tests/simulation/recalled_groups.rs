//! A watcher restarts, and a group that it knew shows in no reply.

use std::time::Duration;

use metawatch::check::Severity;
use metawatch::pipeline::Pipeline;
use metawatch::stamp::Stamp;

use super::model::{Answers, Group, Server, server};
use super::player::{BEGIN_NS, Script, play};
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

/// Changes the servers of the group `edge` while the watcher is down. `outsider` answers all the time.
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
    after.history().recall_runs(serde_json::from_str(&saved).unwrap(), at(60));
    pages(&mut script, &mut after, 60)
}

#[test]
fn members_that_answer_without_jetstream_page_with_their_domain_and_without_it() {
    assert!(pages_after_a_restart(None, |it| (it.answers, it.run) = (Answers::Disabled, 9)));
    assert!(pages_after_a_restart(None, |it| (it.answers, it.run, it.domain) =
        (Answers::Disabled, 9, String::new())));
}

#[test]
fn a_group_that_is_well_under_another_domain_pages_nobody() {
    assert!(!pages_after_a_restart(None, |it| (it.run, it.domain) = (9, "eu".to_owned())));
}

#[test]
fn a_server_that_only_has_the_name_of_a_silent_member_pages_nobody() {
    for cluster in ["edge", "shop"] {
        let namesake = Server { answers: Answers::Disabled, run: 7, ..server("e1", cluster, "", 15) };
        assert!(!pages_after_a_restart(Some(namesake), |it| it.answers = Answers::Not), "{cluster}");
    }
}
