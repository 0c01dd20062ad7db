//! Hand-written outage scenarios. Several run a second time with sabotaged watchers, to prove that the checks
//! in `promises` can fail.

use super::{GRACE, SERVERS, Trial};
use crate::observe::inventory::Inventories;
use crate::simulation::model::ReplyMode;
use crate::watcher::daemon::AuxState;

impl Trial {
    fn kill_active(&mut self) {
        let active = self.story.active()[0];
        self.story.nodes[active].running = false;
    }

    fn delete(&mut self, aux_state: AuxState) {
        for node in &mut self.story.nodes {
            node.files.contents.insert(aux_state, None);
        }
    }

    fn set_grace(&mut self, millis: i64) {
        let grace = Some(std::time::Duration::from_millis(millis as u64));
        self.blackout(|trial| {
            trial.story.nodes.iter_mut().for_each(|node| node.node_options.planned_grace = grace)
        });
        self.pass(4_000);
    }

    #[track_caller]
    fn assert_breaks(&mut self, promise: &str) {
        self.settle();
        assert!(self.broken().iter().any(|broken| broken.starts_with(promise)), "{}", self.report());
    }
}

/// Runs a scenario twice. It must pass unchanged, and must fail the check named `promise` when `harm`
/// sabotages the watchers.
#[track_caller]
fn assert_only_harm_breaks(promise: &str, harm: fn(&mut Trial), story: impl Fn(fn(&mut Trial)) -> Trial) {
    story(|_| ()).assert_promises_kept();
    story(harm).assert_breaks(promise);
}

#[test]
fn planned_stop_does_not_page_after_takeover() {
    assert_only_harm_breaks(
        "pages",
        |trial| trial.set_grace(5_000),
        |harm| {
            let mut trial = Trial::new(1, 2);
            harm(&mut trial);
            trial.down("s1", true);
            trial.pass(5_000);
            trial.kill_active();
            trial.pass(10_000);
            trial.up();
            trial
        },
    );
}

#[test]
fn takeover_does_not_extend_planned_grace() {
    assert_only_harm_breaks(
        "pages",
        |trial| trial.set_grace(GRACE + 20_000),
        |harm| {
            let mut trial = Trial::new(2, 2);
            harm(&mut trial);
            trial.down("s1", true);
            trial.pass(20_000);
            trial.kill_active();
            trial.pass(GRACE + 5_000);
            trial.up();
            trial
        },
    );
}

#[test]
fn impact_is_restored_from_inventory_file() {
    assert_only_harm_breaks(
        "impact",
        |trial| trial.delete(AuxState::Inventory),
        |harm| {
            let mut trial = Trial::new(3, 1);
            trial.blackout(|trial| {
                trial.down("s1", false);
                harm(trial);
            });
            trial.pass(12_000);
            trial.up();
            trial
        },
    );
}

/// The servers keep their IDs across a reload, so only the saved inventory tells a restarted watcher that they may
/// have lost their meta log. A standby or a reserve can be the first to see that, before it takes over.
#[test]
fn disabled_jetstream_is_saved_by_every_watcher() {
    for (watchers, takes_over) in [(1, false), (5, false), (2, true), (5, true)] {
        let mut trial = Trial::new(3, watchers);
        trial.pass(10_000);
        if takes_over {
            trial.kill_active();
        }
        trial.story.world.groups[0].servers.iter_mut().for_each(|it| it.reply_mode = ReplyMode::Disabled);
        trial.pass(12_000);
        for node in trial.story.nodes.iter().filter(|node| node.running) {
            let file = node.files.contents[&AuxState::Inventory].as_ref().unwrap();
            let saved: Inventories = serde_json::from_str(file.get()).unwrap();
            let hosts = saved.values().flat_map(|inventory| inventory.hosts.values());
            let have_left: Vec<bool> = hosts.map(|host| host.run.is_none()).collect();
            assert_eq!(have_left, [true; SERVERS], "{} of {watchers}, takeover: {takes_over}", node.name);
        }
    }
}

#[test]
fn history_survives_restart_of_all_watchers() {
    assert_only_harm_breaks(
        "history",
        |trial| trial.delete(AuxState::Incidents),
        |harm| {
            let mut trial = Trial::new(4, 2);
            trial.outage("s1", true, 4_000);
            trial.pass(5_000);
            trial.blackout(harm);
            trial
        },
    );
}

#[test]
fn restarted_standby_syncs_outdated_history() {
    let mut trial = Trial::new(4, 2);
    let standby = 1 - trial.story.active()[0];
    trial.story.nodes[standby].files.full_until = i64::MAX;
    trial.outage("s3", true, 4_000);
    trial.pass(20_000);
    trial.story.restart_watcher(standby);
    trial.pass(3_000);
    trial.kill_active();
    trial.pass(8_000);
    trial.assert_promises_kept();
}

#[test]
fn outdated_state_file_does_not_lower_crash_count() {
    let mut trial = Trial::new(4, 2);
    trial.story.nodes[1].running = false;
    trial.pass(4_000);
    trial.outage("s3", false, 16_000);
    trial.pass(16_000);
    trial.down("s3", true);
    trial.pass(4_000);
    trial.story.nodes[0].frozen = true;
    trial.story.restart_watcher(1);
    trial.pass(6_000);
    trial.story.nodes[0].frozen = false;
    trial.pass(6_000);
    trial.up();
    trial.story.nodes[1].running = false;
    for _ in 0..2 {
        trial.pass(16_000);
        trial.outage("s3", false, 16_000);
    }
    trial.settle();
    assert_eq!(super::promises::crash_loop(&trial), Ok(()), "{}", trial.report());
}

#[test]
fn watcher_crashing_with_server_detects_crash_loop() {
    assert_only_harm_breaks(
        "crash loop",
        |trial| trial.delete(AuxState::Runs),
        |harm| {
            let mut trial = Trial::new(5, 1);
            for _ in 0..3 {
                trial.blackout(|trial| {
                    trial.outage("s1", false, 2_000);
                    harm(trial);
                });
                trial.pass(6_000);
            }
            trial
        },
    );
}

/// In the sabotaged run the watcher is killed instead of stopped. It misses the server's shutdown event, and
/// so counts the stop as a crash.
#[test]
fn watcher_stopping_with_server_reports_no_crash_loop() {
    let kill = |trial: &mut Trial| trial.kill_active();
    assert_only_harm_breaks("crash loop", kill, |harm| {
        let mut trial = Trial::new(6, 1);
        for _ in 0..3 {
            harm(&mut trial);
            trial.story.wake(0, crate::watcher::daemon::Wake::Shutdown);
            trial.pass(1_600);
            trial.blackout(|trial| trial.outage("s1", true, 2_000));
            trial.pass(6_000);
        }
        trial
    });
}

#[test]
fn stops_seen_by_other_watchers_are_not_crashes() {
    let mut trial = Trial::new(8, 3);
    for _ in 0..3 {
        trial.story.nodes[0].running = false;
        trial.pass(4_000);
        trial.outage("s1", true, 4_000);
        trial.story.restart_watcher(0);
        trial.pass(6_000);
    }
    trial.story.nodes[1..].iter_mut().for_each(|node| node.running = false);
    trial.pass(8_000);
    trial.assert_promises_kept();
}

#[test]
fn failed_write_of_incident_history_is_retried() {
    for is_stopped in [false, true] {
        let mut trial = Trial::new(7, 1);
        trial.story.nodes[0].files.full_until = trial.story.now + 12_000;
        trial.outage("s1", true, 4_000);
        trial.pass(8_000);
        if is_stopped {
            trial.story.wake(0, crate::watcher::daemon::Wake::Shutdown);
        }
        trial.pass(if is_stopped { 500 } else { 6_000 });
        trial.blackout(|_| ());
        trial.assert_promises_kept();
        let warnings =
            trial.story.lines.iter().filter(|(_, line)| line.contains("cannot save the incidents"));
        assert_eq!(warnings.count(), 1);
    }
}

#[test]
fn lost_state_files_are_restored_from_other_watcher() {
    for who in 0..2 {
        let mut trial = Trial::new(9, 2);
        trial.outage("s2", true, 4_000);
        trial.pass(5_000);
        trial.blackout(|trial| {
            trial.story.nodes[who].files = Default::default();
            trial.down("s1", false);
        });
        trial.pass(12_000);
        trial.up();
        trial.assert_promises_kept();
    }
}

#[test]
fn late_report_of_planned_stop_does_not_count_as_crash() {
    for crashes_before in [0, 2] {
        let mut trial = Trial::new(8, 2);
        let crash = |trial: &mut Trial| {
            trial.outage("s1", false, 5_000);
            trial.pass(4_000);
        };
        (0..crashes_before).for_each(|_| crash(&mut trial));
        trial.story.nodes[0].running = false;
        trial.pass(4_000);
        trial.outage("s1", true, 4_000);
        trial.pass(3_000);
        // Restart both watchers. Watcher 0 then polls first, and only learns of the planned stop later, once
        // watcher 1 is active.
        trial.blackout(|_| ());
        trial.pass(6_000);
        (crashes_before..2).for_each(|_| crash(&mut trial));
        trial.story.nodes[1].running = false;
        trial.pass(6_000);
        trial.assert_promises_kept();
    }
}

/// The standby last heard from the process that crashed, and misses the announcement of its successor.
#[test]
fn planned_stop_does_not_erase_an_earlier_crash() {
    for blind_for in [500, 1_500] {
        let mut trial = Trial::new(8, 2);
        let standby = 1 - trial.story.active()[0];
        trial.outage("s1", false, 5_000);
        trial.pass(4_000);
        trial.story.nodes[standby].blind = true;
        trial.outage("s1", false, 5_000);
        trial.pass(12_000);
        trial.down("s1", true);
        trial.pass(blind_for);
        trial.story.nodes[standby].blind = false;
        trial.pass(6_000);
        trial.kill_active();
        trial.pass(8_000);
        trial.up();
        trial.pass(4_000);
        trial.blackout(|_| ());
        trial.pass(9_000);
        trial.outage("s1", false, 5_000);
        trial.assert_promises_kept();
    }
}

/// With seed 11, the outgoing active watcher has missed a server's shutdown event, and hands over
/// last-response times that are a few seconds old. Its successor must not infer an extra restart.
#[test]
fn takeover_does_not_invent_server_restart() {
    super::random_trial(11).assert_promises_kept();
}

/// All watchers die just as a crashed server returns. Each crash must still be counted, so that the third completes
/// a crash loop.
#[test]
#[ignore = "slow: tests/run runs it"]
fn server_crash_count_survives_restart_of_all_watchers() {
    for watchers in [2, 3, 5] {
        let mut trial = Trial::new(34, watchers);
        for _ in 0..3 {
            trial.down("s2", false);
            trial.pass(5_000);
            trial.blackout(Trial::up);
            trial.pass(8_000);
        }
        assert!(trial.third_crash().is_some());
        trial.assert_promises_kept();
    }
}

#[test]
fn server_crash_count_survives_restart_of_sole_watcher() {
    for is_stopped in [false, true] {
        let mut trial = Trial::new(10, 1);
        for _ in 0..3 {
            trial.down("s2", false);
            trial.pass(5_000);
            if is_stopped {
                trial.story.wake(0, crate::watcher::daemon::Wake::Shutdown);
                trial.pass(1_600);
            }
            trial.blackout(Trial::up);
            trial.pass(4_000);
        }
        trial.assert_promises_kept();
    }
}
