//! The faults that can be injected, and a generator of outages in which two or three of them overlap.

use std::collections::BTreeSet;

use super::receivers::Receiver;
use crate::support::Random;

/// The end time of a fault that never heals.
pub(super) const NEVER: i64 = i64::MAX;

/// Whether a watcher or forwarder finds its state file when it starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateFile {
    Kept,
    Lost,
}

/// A fault to inject. Hosts are numbered from 0, so host 0 has the server s1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    ServerCrashes(usize),
    ServerFreezes(usize),
    /// The host's server, watcher and forwarder can't write to disk. The repair restarts the server.
    DiskBreaks(usize),
    HostFreezes(usize),
    /// The host loses power, so its connections are not closed.
    HostDies(usize, StateFile),
    WatcherDies(usize, StateFile),
    ForwarderDies(usize, StateFile),
    /// All packets between two hosts are dropped.
    Partition(usize, usize),
    /// All packets between a host and the receivers are dropped.
    PartitionFromReceivers(usize),
    /// The receiver refuses all TCP connections.
    ReceiverIsDown(Receiver),
    /// All packets to the receiver are dropped.
    ReceiverIsUnreachable(Receiver),
    /// The receiver fails each forwarder's next post, with this HTTP status or else by closing the
    /// connection.
    ReceiverFailsOnce(Receiver, Option<u16>),
    /// Alertmanager is down, and comes back without its alerts.
    AlertmanagerRestarts,
    /// The server restarts with a configuration that has no JetStream. The repair restarts it again.
    JetStreamDisabled(usize),
    /// The watcher's user has no permissions for `$SYS.>`, but can still publish alerts and heartbeats.
    WatcherDenied(usize),
    /// No server of this leaf cluster responds.
    LeafIsUnreachable(usize),
    /// PagerDuty is in a maintenance window, so it accepts trigger events but opens no page for them.
    MaintenanceWindow,
    /// A person, or the forwarder of another system with the same name, resolves all open pages.
    PagerDutyResolvesAll,
}

/// A fault with its time, in milliseconds since the beginning of the outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedFault {
    pub(super) fault: Fault,
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Fault {
    pub(super) fn during(self, from: i64, to: i64) -> TimedFault {
        TimedFault { fault: self, from, to }
    }

    pub(super) fn at(self, time: i64) -> TimedFault {
        self.during(time, time)
    }

    pub(super) fn stops_watcher(self, host: usize) -> bool {
        matches!(self, Self::HostFreezes(it) | Self::HostDies(it, _) | Self::WatcherDies(it, _) if it == host)
    }

    /// Whether this fault may be made permanent. Receiver faults may not, because nothing can be guaranteed
    /// at a receiver that never recovers.
    pub(super) fn may_last(self) -> bool {
        match self {
            Self::ServerCrashes(_)
            | Self::ServerFreezes(_)
            | Self::JetStreamDisabled(_)
            | Self::DiskBreaks(_)
            | Self::HostFreezes(_)
            | Self::HostDies(..)
            | Self::WatcherDies(..)
            | Self::WatcherDenied(_)
            | Self::ForwarderDies(..)
            | Self::Partition(..)
            | Self::LeafIsUnreachable(_) => true,
            Self::PartitionFromReceivers(_)
            | Self::ReceiverIsDown(_)
            | Self::ReceiverIsUnreachable(_)
            | Self::ReceiverFailsOnce(..)
            | Self::AlertmanagerRestarts
            | Self::MaintenanceWindow
            | Self::PagerDutyResolvesAll => false,
        }
    }
}

impl TimedFault {
    pub(super) fn last_change(&self) -> i64 {
        if self.to == NEVER { self.from } else { self.to }
    }
}

/// Returns the faults that partition a host from all others.
pub(super) fn isolate(host: usize, hosts: usize) -> impl Iterator<Item = Fault> {
    (0..hosts).filter(move |other| *other != host).map(move |other| Fault::Partition(host, other))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Program {
    Server,
    Watcher,
    Forwarder,
}

/// Generates the outages of one simulation. The regression seeds depend on this exact sequence of random
/// numbers, so add new kinds of faults to [`super::complications`] instead.
pub(super) struct Plan {
    random: Random,
    /// How often each server has restarted. The limit is two, because a third restart would raise a crash
    /// loop alert that stays open for minutes.
    restarts: Vec<u32>,
    /// The processes that already have a fault in this outage, by host. Each gets only one, because repairing
    /// a second fault would also repair the first.
    reserved: BTreeSet<(usize, Program)>,
}

impl Plan {
    pub(super) fn new(random: Random, hosts: usize) -> Self {
        Self { random, restarts: vec![0; hosts], reserved: BTreeSet::new() }
    }

    /// Generates the faults of the next outage. The first fault hits a server or its network, and the others
    /// begin while it lasts.
    pub(super) fn next_outage(&mut self) -> Vec<TimedFault> {
        self.reserved.clear();
        let (mut faults, lasts) = (Vec::new(), self.between(8_000, 50_000));
        let start = self.between(0, 2_000);
        for number in 0..2 + self.random.below(2) {
            let (mut from, mut to) = (start, start + lasts);
            if number > 0 {
                from += if self.random.one_in(3) { 0 } else { self.between(0, lasts) };
                to = from + self.between(1_000, 40_000);
            }
            let before = faults.len();
            while faults.len() == before {
                let hits_a_server = number == 0 || self.random.one_in(3);
                faults.extend(if hits_a_server {
                    self.server_fault(from, to)
                } else {
                    self.paging_fault(from, to)
                });
            }
        }
        faults
    }

    fn between(&mut self, least: i64, most: i64) -> i64 {
        least + self.random.below((most - least) as usize / 100) as i64 * 100
    }

    fn host(&mut self) -> usize {
        self.random.below(self.restarts.len())
    }

    fn state_file(&mut self) -> StateFile {
        if self.random.one_in(2) { StateFile::Kept } else { StateFile::Lost }
    }

    /// Reserves these processes for a fault. Returns false if any of them already has one.
    fn reserve(&mut self, host: usize, programs: &[Program]) -> bool {
        let are_free = programs.iter().all(|program| !self.reserved.contains(&(host, *program)));
        self.reserved.extend(programs.iter().filter(|_| are_free).map(|program| (host, *program)));
        are_free
    }

    /// Generates a fault of a server, its host or its network. Returns an empty list if the chosen fault is
    /// not possible now.
    fn server_fault(&mut self, from: i64, to: i64) -> Vec<TimedFault> {
        let (host, all) = (self.host(), [Program::Server, Program::Watcher, Program::Forwarder]);
        let (fault, programs, restarts) = match self.random.below(10) {
            0 | 1 => (Fault::ServerCrashes(host), &all[..1], 1),
            2 => (Fault::ServerFreezes(host), &all[..1], 0),
            3 => (Fault::DiskBreaks(host), &all[..1], 1),
            4 => (Fault::HostFreezes(host), &all[..], 0),
            5 | 6 => (Fault::HostDies(host, self.state_file()), &all[..], 1),
            _ => return self.partition(host, from, to),
        };
        if self.restarts[host] + restarts > 2 || !self.reserve(host, programs) {
            return Vec::new();
        }
        self.restarts[host] += restarts;
        vec![fault.during(from, to)]
    }

    /// Partitions a host once or several times. Its links may recover at different times, as TCP connections
    /// do.
    fn partition(&mut self, host: usize, mut from: i64, mut to: i64) -> Vec<TimedFault> {
        let (mut faults, hosts) = (Vec::new(), self.restarts.len());
        let (is_uneven, loses_receivers) = (self.random.one_in(2), self.random.one_in(2));
        for _ in 0..[1, 1, 2, 3][self.random.below(4)] {
            faults.extend(loses_receivers.then(|| Fault::PartitionFromReceivers(host).during(from, to)));
            let mut healed = to;
            for partition in isolate(host, hosts) {
                let end = to + if is_uneven { self.between(0, 12_000) } else { 0 };
                faults.push(partition.during(from, end));
                healed = healed.max(end);
            }
            from = healed + self.between(1_000, 10_000);
            to = from + self.between(5_000, 25_000);
        }
        faults
    }

    /// Generates a fault of a watcher, a forwarder or a receiver. Returns an empty list if the chosen fault
    /// is not possible now.
    fn paging_fault(&mut self, from: i64, to: i64) -> Vec<TimedFault> {
        let (host, receiver) = (self.host(), Receiver::ALL[self.random.below(Receiver::ALL.len())]);
        let fault = match self.random.below(9) {
            0 | 1 => {
                self.reserve(host, &[Program::Watcher]).then(|| Fault::WatcherDies(host, self.state_file()))
            }
            2 | 3 => self
                .reserve(host, &[Program::Forwarder])
                .then(|| Fault::ForwarderDies(host, self.state_file())),
            4 => Some(Fault::PartitionFromReceivers(host)),
            5 => Some(Fault::ReceiverIsDown(receiver)),
            6 => Some(Fault::ReceiverIsUnreachable(receiver)),
            7 => Some(Fault::ReceiverFailsOnce(receiver, self.random.one_in(2).then_some(503))),
            _ => Some(Fault::AlertmanagerRestarts),
        };
        fault.into_iter().map(|fault| fault.during(from, to)).collect()
    }
}
