//! Runs a trial step by step, while the judge observes it.

use super::judge::Judge;
use super::system::{Ms, System};
use super::trial::{Change, Trial, What};

/// After everything has calmed down, an operator checks this often whether a peer must be removed.
const TIDIES_EVERY: Ms = 15_000;

pub(super) struct Timeline {
    pub(super) system: System,
    pub(super) judge: Judge,
    /// The remaining happenings, the last one first.
    agenda: Vec<(Ms, Change, What)>,
    /// Which servers are slow to answer, and by how much.
    slow: Vec<(Option<usize>, Ms)>,
    pub(super) watcher_blind: bool,
    pub(super) watcher_paused: bool,
    pub(super) watcher_restarts: bool,
    /// When the operator next removes servers that stopped for good. This needs a leader that can do it.
    tidies_at: Ms,
}

impl Timeline {
    pub(super) fn new(trial: &Trial) -> Self {
        let of = |happening: &super::trial::Happening| {
            let begins = (happening.at, Change::Begins, happening.what.clone());
            [begins, (happening.at + happening.lasts, Change::Ends, happening.what.clone())]
        };
        let mut agenda: Vec<_> = trial.happenings.iter().flat_map(of).collect();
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
            tidies_at: trial.calm_from() + TIDIES_EVERY,
        }
    }

    pub(super) fn tick(&mut self, watched_from: Option<usize>) {
        while let Some((_, change, what)) = self.agenda.pop_if(|(at, ..)| *at <= self.system.now) {
            self.apply(&what, change);
        }
        self.system.tick();
        if self.system.now >= self.tidies_at {
            self.tidies_at += TIDIES_EVERY;
            self.remove_ghosts();
        }
        let watched_from = watched_from.filter(|_| !self.watcher_paused);
        self.judge.tick(&self.system, watched_from);
    }

    /// Returns the longest time that a server takes to answer.
    pub(super) fn slowest(&self, who: usize) -> Ms {
        let of = |(slow, _): &&(Option<usize>, Ms)| slow.is_none_or(|slow| slow == who);
        self.slow.iter().filter(of).map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    fn apply(&mut self, what: &What, change: Change) {
        let begins = change == Change::Begins;
        match what {
            What::WatcherBlind => self.watcher_blind = begins,
            What::WatcherPaused => self.watcher_paused = begins,
            What::WatcherRestarts => self.watcher_restarts |= begins,
            What::SlowAnswers(who, ms) if begins => self.slow.push((*who, *ms)),
            What::SlowAnswers(who, ms) => self.slow.retain(|slow| slow != &(*who, *ms)),
            What::Stops(_)
            | What::LameDuck(_)
            | What::Crashes(_)
            | What::Freezes(_)
            | What::JetStreamOff(_)
            | What::DiskFull(_)
            | What::WriteFails(_)
            | What::Apart(..)
            | What::LinkLost(..)
            | What::Removed(_)
            | What::Renamed(_)
            | What::Added(_)
            | What::StepsDown => self.system.apply(what, change),
        }
    }

    /// Removes the peers whose servers have another name now.
    fn remove_ghosts(&mut self) {
        for who in 0..self.system.servers.len() {
            if self.system.servers[who].process == super::system::Process::Gone {
                self.system.propose_removal(who);
            }
        }
    }
}
