//! Servers at their storage limits, with consumers. Three servers have so few states that all are tried.

use serde_json::Value;

use super::cases::{stop, system};
use super::driver::ok_to_stop;
use super::system::{CALLED_AT, Consumer, Failure, Server, Stream, System, name};
use crate::decide::stop_gate::StopRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Healthy,
    FilesFull,
    MemoryFull,
    /// The server has just restarted with a higher limit, so its memory replicas are empty.
    Restarted,
}

/// A stream or its consumer.
#[derive(Clone, Copy, Debug)]
struct Asset {
    in_memory: bool,
    behind: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    servers: [State; 3],
    stream: Asset,
    consumer: Asset,
}

impl Case {
    fn all() -> impl Iterator<Item = Self> {
        const STATES: [State; 4] = [State::Healthy, State::FilesFull, State::MemoryFull, State::Restarted];
        let servers = (0..64).map(|number| [1, 4, 16].map(|unit| STATES[number / unit % 4]));
        let storages = [[false, false], [false, true], [true, true]];
        // s3 leads whenever there is a leader, so it is never behind.
        let lags = [[None, None], [Some(0), None], [Some(1), None], [None, Some(0)], [None, Some(1)]];
        let cases = servers.flat_map(move |servers| {
            storages.into_iter().flat_map(move |in_memory| {
                lags.map(|behind| {
                    let [stream, consumer] =
                        [0, 1].map(|at| Asset { in_memory: in_memory[at], behind: behind[at] });
                    Self { servers, stream, consumer }
                })
            })
        });
        cases.filter(|case| case.servers[2] != State::Restarted)
    }

    fn system(self) -> System {
        let mut system = system(1);
        let domain = &mut system.domains[0];
        domain.servers = Vec::from(self.servers.map(|state| Server {
            is_full: state == State::FilesFull,
            is_memory_full: state == State::MemoryFull,
            failure: (state == State::Restarted).then_some((Failure::Restart, CALLED_AT - 1_000)),
            ..Server::default()
        }));
        let (stream, Asset { in_memory, behind }) = (&mut domain.streams[0], self.consumer);
        (stream.in_memory, stream.behind) = (self.stream.in_memory, self.stream.behind);
        stream.consumer = Some(Consumer { in_memory: in_memory && !stream.in_memory, behind });
        system
    }

    fn may_stop(self, server: usize) -> bool {
        ok_to_stop(&mut self.system(), &stop(&name(server)))["code"] == 0
    }

    fn is_full(self, asset: Asset, server: usize) -> bool {
        self.servers[server] == if asset.in_memory { State::MemoryFull } else { State::FilesFull }
    }

    fn has_everything(self, asset: Asset, server: usize) -> bool {
        asset.behind != Some(server) && !(asset.in_memory && self.servers[server] == State::Restarted)
    }

    /// A stop is harmless if the other two replicas work, or if the stopped one did nothing for the quorum. In
    /// memory, it returns empty and votes for anyone. Unless both others have everything, one must then be
    /// able to refill it, and the other must be too full to campaign.
    fn is_harmless(self, asset: Asset, stopped: usize) -> bool {
        let others = || (0..3).filter(move |server| *server != stopped);
        let are_complete = others().all(|it| self.has_everything(asset, it));
        if self.is_full(asset, stopped) {
            let candidates: Vec<usize> = others().filter(|it| !self.is_full(asset, *it)).collect();
            let is_refilled =
                !candidates.is_empty() && candidates.iter().all(|it| self.has_everything(asset, *it));
            are_complete || is_refilled || !asset.in_memory
        } else {
            are_complete && !others().any(|it| self.is_full(asset, it))
        }
    }
}

#[test]
fn stop_at_a_storage_limit_loses_no_quorum_message_or_position() {
    let mut allowed = 0;
    for case in crate::support::one_in(23, Case::all()) {
        for server in (0..3).filter(|server| case.may_stop(*server)) {
            let is_harmless = [case.stream, case.consumer].iter().all(|it| case.is_harmless(*it, server));
            assert!(is_harmless, "{} may stop in {case:?}", name(server));
            allowed += 1;
        }
    }
    assert!(allowed > 0);
}

/// The servers restart one at a time with a higher limit. The first one may be behind, and cannot catch up alone.
#[test]
fn all_servers_at_their_file_limit_may_restart_in_turn() {
    use State::{FilesFull, Healthy};
    for behind in [None, Some(0)] {
        let file = Asset { in_memory: false, behind };
        for consumer in [file, Asset { in_memory: true, behind: None }] {
            let case = |servers| Case { servers, stream: file, consumer };
            assert!((0..3).all(|server| case([FilesFull; 3]).may_stop(server)), "{consumer:?}");
            let second = case([Healthy, FilesFull, FilesFull]);
            assert_eq!([0, 1, 2].map(|server| second.may_stop(server)), [false, true, true], "{second:?}");
        }
    }
}

#[test]
fn consumer_is_full_only_at_the_limit_for_its_own_log() {
    let [file, memory] = [false, true].map(|in_memory| Asset { in_memory, behind: None });
    for (full, stream, consumer, others_may_stop) in [
        (State::FilesFull, memory, memory, true),
        (State::MemoryFull, file, file, true),
        (State::MemoryFull, file, memory, false),
    ] {
        let case = Case { servers: [full, State::Healthy, State::Healthy], stream, consumer };
        assert_eq!([0, 1].map(|server| case.may_stop(server)), [true, others_may_stop], "{case:?}");
    }
}

/// Returns a system with one R3 stream on s1 to s3. `full` says which servers are at the limit for its storage.
fn with_full_servers(full: &[bool], change: impl FnOnce(&mut Stream)) -> System {
    let mut system = system(1);
    let domain = &mut system.domains[0];
    change(&mut domain.streams[0]);
    let in_memory = domain.streams[0].in_memory;
    let server = |full: &bool| Server {
        is_full: *full && !in_memory,
        is_memory_full: *full && in_memory,
        ..Server::default()
    };
    domain.servers = full.iter().map(server).collect();
    system
}

fn answer(system: &System, server: usize) -> Value {
    ok_to_stop(&mut system.clone(), &stop(&name(server)))
}

/// s1 is the incomplete replica, whichever servers are full.
#[test]
fn complete_replica_may_not_stop_beside_one_that_could_replace_it() {
    let flaws: [fn(&mut Stream); 4] = [
        |stream| stream.empty = Some(0),
        |stream| (stream.behind, stream.elected) = (Some(0), Some(0)),
        |stream| stream.gap = Some((0, 50)),
        |stream| (stream.gap, stream.elected) = (Some((0, 50)), Some(0)),
    ];
    for (flaw, in_memory) in flaws.into_iter().flat_map(|flaw| [(flaw, false), (flaw, true)]) {
        for full in [[false, true, true], [false, true, false], [false, false, true]] {
            let system = with_full_servers(&full, |stream| {
                stream.in_memory = in_memory;
                flaw(stream);
            });
            assert_eq!([1, 2].map(|server| answer(&system, server)["code"] == 0), [false; 2], "{system:#?}");
        }
    }
}

/// There, its Raft log can be complete, so it wins the next election even if it doesn't lead at the moment.
#[test]
fn replica_that_is_behind_is_not_excused_before_2_12() {
    let allowed = |version, behind| {
        let system = with_full_servers(&[false, true, true], |stream| stream.behind = behind);
        answer(&System { version, ..system }, 1)["code"] == 0
    };
    assert_eq!([allowed("2.10.25", None), allowed("2.12.8", Some(0))], [true; 2]);
    assert_eq!([allowed("2.10.25", Some(0)), allowed("2.11.11", Some(0))], [false; 2]);
}

#[test]
fn gap_beside_a_full_follower_is_not_also_called_a_difference() {
    let result = answer(&with_full_servers(&[false, true, false], |stream| stream.gap = Some((0, 50))), 1);
    assert!(
        result["blocking"].to_string().contains("s1 is missing 50") && result["differing"][0].is_null(),
        "{result:#}"
    );
}

#[test]
fn stream_at_the_limit_blocks_only_other_servers_that_are_not_full() {
    let allowed = |change: fn(&mut Stream)| {
        let system = with_full_servers(&[false, true, true, true, false], change);
        [3, 4].map(|server| answer(&system, server)["code"] == 0)
    };
    assert_eq!(allowed(|_| {}), [true, false]);
    assert_eq!(allowed(|stream| stream.behind = Some(0)), [true, false]);
    assert_eq!(allowed(|stream| stream.gap = Some((0, 50))), [false, false]);
    // With only one full replica, the one that is behind can catch up.
    let catching_up = with_full_servers(&[false, true, false, true, false], |stream| stream.behind = Some(0));
    assert_eq!(answer(&catching_up, 3)["code"], 2);
}

/// The counts are the same if both other replicas really lack messages, so the full one must keep its copy.
#[test]
fn purge_that_a_full_follower_ignored_is_only_a_difference() {
    let purged = |in_memory| {
        with_full_servers(&[true, false, false], |it| (it.in_memory, it.unpurged) = (in_memory, Some(0)))
    };
    let restart = answer(&purged(false), 0);
    assert!(restart["code"] == 0 && restart["differing"][0]["stream"] == "ORDERS", "{restart:#}");
    assert_eq!(ok_to_stop(&mut purged(false), &StopRequest { strict: true, ..stop("s1") })["code"], 3);
    assert_eq!(answer(&purged(false), 1)["code"], 2);
    let in_memory = answer(&purged(true), 0);
    assert!(in_memory["code"] == 3 && in_memory["changing"][0]["may_have_holes"] == true, "{in_memory:#}");
}
