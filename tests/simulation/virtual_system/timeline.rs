//! Injects and repairs a trial's faults on schedule, and shows each step to the test oracle (`Judge`).

use super::judge::Judge;
use super::system::{Ms, System};
use super::trial::{Change, FaultKind, Trial};

/// After the last fault, a simulated operator checks this often for dead peers to remove.
const CLEANUP_EVERY: Ms = 15_000;

pub(super) struct Timeline {
    pub(super) system: System,
    pub(super) judge: Judge,
    /// The remaining starts and ends of faults, in reverse order.
    agenda: Vec<(Ms, Change, FaultKind)>,
    /// Which servers are slow to respond, and by how much.
    slow: Vec<(Option<usize>, Ms)>,
    pub(super) watcher_blind: bool,
    pub(super) watcher_paused: bool,
    pub(super) watcher_restarts: bool,
    /// The next time at which the simulated operator tries to remove dead peers. It is retried, because a
    /// removal fails without a leader.
    cleanup_at: Ms,
}

impl Timeline {
    pub(super) fn new(trial: &Trial) -> Self {
        let of = |fault: &super::trial::Fault| {
            let begins = (fault.at, Change::Begins, fault.what.clone());
            [begins, (fault.at + fault.lasts, Change::Ends, fault.what.clone())]
        };
        let mut agenda: Vec<_> = trial.faults.iter().flat_map(of).collect();
        agenda.sort_by_key(|(at, change, _)| (*at, *change == Change::Ends));
        agenda.reverse();
        Self {
            system: System::new(trial),
            judge: Judge::new(trial),
            agenda,
            slow: Vec::new(),
            watcher_blind: false,
            watcher_paused: false,
            watcher_restarts: false,
            cleanup_at: trial.calm_from() + CLEANUP_EVERY,
        }
    }

    pub(super) fn tick(&mut self, watched_from: Option<usize>) {
        while let Some((_, change, what)) = self.agenda.pop_if(|(at, ..)| *at <= self.system.now) {
            self.apply(&what, change);
        }
        self.system.tick();
        if self.system.now >= self.cleanup_at {
            self.cleanup_at += CLEANUP_EVERY;
            self.remove_dead_peers();
        }
        let watched_from = watched_from.filter(|_| !self.watcher_paused);
        self.judge.tick(&self.system, watched_from);
    }

    /// Returns the longest time that a server takes to respond.
    pub(super) fn slowest(&self, who: usize) -> Ms {
        let of = |(slow, _): &&(Option<usize>, Ms)| slow.is_none_or(|slow| slow == who);
        self.slow.iter().filter(of).map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    fn apply(&mut self, what: &FaultKind, change: Change) {
        let begins = change == Change::Begins;
        match what {
            FaultKind::WatcherBlind => self.watcher_blind = begins,
            FaultKind::WatcherPaused => self.watcher_paused = begins,
            FaultKind::WatcherRestarts => self.watcher_restarts |= begins,
            FaultKind::SlowResponses(who, ms) if begins => self.slow.push((*who, *ms)),
            FaultKind::SlowResponses(who, ms) => self.slow.retain(|slow| slow != &(*who, *ms)),
            FaultKind::Stops(_)
            | FaultKind::LameDuck(_)
            | FaultKind::Crashes(_)
            | FaultKind::Freezes(_)
            | FaultKind::JetStreamOff(_)
            | FaultKind::DiskFull(_)
            | FaultKind::WriteFails(_)
            | FaultKind::Partition(..)
            | FaultKind::LinkLost(..)
            | FaultKind::Removed(_)
            | FaultKind::Renamed(_)
            | FaultKind::Added(_)
            | FaultKind::StepsDown => self.system.apply(what, change),
        }
    }

    /// Removes the peers that renamed servers have left behind.
    fn remove_dead_peers(&mut self) {
        for who in 0..self.system.servers.len() {
            if self.system.servers[who].process == super::system::Process::Gone {
                self.system.propose_removal(who);
            }
        }
    }
}
