//! Adds faults that make paging harder to a random outage: an unreachable leaf cluster, blind watchers, pages
//! that PagerDuty discards, and faults that never heal.
//!
//! They use a separate random generator, so that adding one doesn't change what [`super::faults::Plan`]
//! generates for a seed.

use super::faults::{Fault, NEVER, StateFile, TimedFault};
use super::site::Setup;
use crate::support::Random;

pub(super) struct Complications {
    random: Random,
    pub(super) setup: Setup,
}

impl Complications {
    pub(super) fn new(plain: Setup) -> Self {
        let mut random = Random::new(plain.seed ^ 0x1eaf);
        let setup = Setup { leaves: usize::from(random.one_in(2)), ..plain.with_quick_reminders() };
        Self { random, setup }
    }

    /// Adds random extra faults to one outage. Only a simulation's last outage may leave a host broken,
    /// because every outage must begin with healthy hosts.
    pub(super) fn add_to(&mut self, faults: &mut Vec<TimedFault>, is_last: bool) {
        let (first, hosts) = (faults[0], 0..self.setup.hosts);
        let from = if self.random.one_in(2) { 0 } else { self.below(first.to) };
        let to = from + 5_000 + self.below(30_000);
        match self.random.below(10) {
            0 | 1 => faults.push(Fault::MaintenanceWindow.during(from, to)),
            2 => faults.push(Fault::PagerDutyResolvesAll.at(to)),
            3 => faults.push(Fault::WatcherDenied(self.random.below(hosts.end)).during(from, to)),
            4 => {
                let to = to + self.below(90_000);
                faults.extend(hosts.map(|host| Fault::WatcherDenied(host).during(from, to)));
            }
            5 => {
                let free = hosts.filter(|host| !faults.iter().any(|it| it.fault.stops_watcher(*host)));
                let stops = free.map(|host| Fault::WatcherDies(host, StateFile::Kept).during(from, to));
                faults.extend(Vec::from_iter(stops));
            }
            _ => {}
        }
        if self.setup.leaves > 0 && self.random.one_in(2) {
            let to = if self.random.one_in(2) { NEVER } else { to + self.below(40_000) };
            faults.push(Fault::LeafIsUnreachable(0).during(self.below(from), to));
        }
        if is_last {
            self.leave_broken(faults);
        }
    }

    fn leave_broken(&mut self, faults: &mut Vec<TimedFault>) {
        if self.random.one_in(4) {
            let from = faults.iter().map(TimedFault::last_change).max().unwrap() + 1_000;
            return faults.extend(return_without_jetstream(self.setup.hosts, from, NEVER));
        }
        // Make all faults with the chosen start time permanent, so that an isolated host loses all its links
        // for good and not just one.
        let from = faults[self.random.below(faults.len())].from;
        faults.iter_mut().filter(|it| it.from == from && it.fault.may_last()).for_each(|it| it.to = NEVER);
    }

    fn below(&mut self, most: i64) -> i64 {
        self.random.below(most as usize / 100) as i64 * 100
    }
}

/// Returns the faults of an outage in which all servers and watchers are down for 25 s, and then the servers
/// run without JetStream until `to`.
pub(super) fn return_without_jetstream(hosts: usize, from: i64, to: i64) -> impl Iterator<Item = TimedFault> {
    let back = from + 25_000;
    (0..hosts).flat_map(move |host| {
        [
            Fault::ServerCrashes(host).during(from, back),
            Fault::WatcherDies(host, StateFile::Kept).during(from, back),
            Fault::JetStreamDisabled(host).during(back, to),
        ]
    })
}
