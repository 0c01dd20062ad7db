//! Servers at their storage limits, with consumers. Three servers have so few states that all are tried.

use super::cases::{stop, system};
use super::driver::ok_to_stop;
use super::system::{CALLED_AT, Consumer, Failure, Server, System, name};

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
