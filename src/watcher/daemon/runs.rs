//! Saves and shares the runs of the servers, so that a watcher that restarts with its server sees that restart.

use std::time::Duration;

use super::{AuxState, Daemon, Phase};
use crate::base::stamp::Stamp;
use crate::observe::view::SavedRuns;
use crate::watcher::election::Role;

/// How often the file records that the servers still answer. If the watcher dies with all of them, this is how
/// exactly it can tell when.
const CONFIRMED_EVERY: Duration = Duration::from_secs(5);

/// What was last saved.
#[derive(Clone, Debug, Default)]
pub(super) struct KeptRuns {
    shared: Option<SavedRuns>,
    /// As of the last epoch in which a server answered.
    newest: Option<SavedRuns>,
    confirmed: Option<Stamp>,
}

impl Daemon {
    /// Call this before an epoch opens.
    pub(super) fn restore_runs(&mut self, now: Stamp) {
        if let Some(saved) = self.take_aux_state(AuxState::Runs) {
            self.pipeline.history().restore_runs(saved, now);
            // The active watcher's copy has replaced our file, and may lack a crash that only we have seen.
            self.kept_runs.confirmed = None;
        }
    }

    pub(super) fn keep_runs(&mut self, now: Stamp) {
        let is_stopped = matches!(self.phase, Phase::ShuttingDown(_));
        // Without a reply, nothing is newer than the last copy.
        let runs = if self.current(now).is_some_and(|step| step.view.epoch.informative) {
            self.kept_runs.newest = self.pipeline.history().save_runs(is_stopped, now);
            self.kept_runs.newest.clone()
        } else {
            self.kept_runs.newest.clone().filter(|_| is_stopped).map(SavedRuns::of_a_stopped_watcher)
        };
        let Some(runs) = runs else { return };
        if self.kept_runs.shared.as_ref().is_none_or(|last| runs.should_save_after(last)) {
            self.keep_aux_state(AuxState::Runs, &runs);
            (self.kept_runs.shared, self.kept_runs.confirmed) = (Some(runs), Some(now));
        } else if self.is_confirmation_due(now) && !is_stopped {
            self.confirm_runs(&runs, now);
        }
    }

    /// A reserve polls no server. While it hears an active watcher that sees them, that one's copy is current.
    pub(super) fn confirm_shared_runs(&mut self, now: Stamp) {
        if self.role() != Role::Reserve {
            return;
        }
        self.kept_runs.newest = None;
        if self.is_confirmation_due(now) && self.coordinator.active_sees_servers(now) {
            let held = self.coordinator.aux_states().held(AuxState::Runs);
            if let Some(runs) = held.and_then(|held| serde_json::from_str::<SavedRuns>(held.get()).ok()) {
                self.confirm_runs(&runs.confirmed(now), now);
            }
        }
    }

    fn is_confirmation_due(&self, now: Stamp) -> bool {
        self.kept_runs.confirmed.is_none_or(|at| now.since(at) >= CONFIRMED_EVERY)
    }

    fn confirm_runs(&mut self, runs: &SavedRuns, now: Stamp) {
        self.kept_runs.confirmed = Some(now);
        if let Ok(content) = serde_json::value::to_raw_value(runs) {
            self.coordinator.aux_states().refresh(AuxState::Runs, content.into());
        }
    }
}
