//! Saves and shares the *restart records*: each server's run (its current server ID) and recent restarts.
//!
//! A sidecar watcher restarts together with its server. Without these records, it would never notice that the
//! server is in a crash loop.

use std::time::Duration;

use super::{AuxState, Daemon, Phase};
use crate::base::stamp::Stamp;
use crate::observe::view::SavedRuns;
use crate::watcher::election::Role;

/// How often we save the time at which the servers last responded. If the watcher dies together with all
/// servers, the outage's start time is known only to this precision.
const CONFIRMED_EVERY: Duration = Duration::from_secs(5);

/// The restart records that were last saved and shared.
#[derive(Clone, Debug, Default)]
pub(super) struct KeptRuns {
    shared: Option<SavedRuns>,
    /// Each server's ID and recent restarts, as of the last epoch in which a server responded.
    newest: Option<SavedRuns>,
    confirmed: Option<Stamp>,
}

impl Daemon {
    /// Loads the server restart records from their file or the active watcher. Call this before an epoch
    /// opens.
    pub(super) fn restore_runs(&mut self, now: Stamp) {
        if let Some(saved) = self.take_aux_state(AuxState::Runs) {
            // If this copy has a group that we have forgotten, replace it with ours. Otherwise we would pass it
            // on after a takeover, and a retired group would return once the setting is removed.
            self.kept_runs.shared.take_if(|own| !own.has_same_groups(&saved));
            self.pipeline.history().restore_runs(saved, now);
            // Write our restart records to disk again. The active watcher's copy has overwritten the file,
            // and may be missing a crash that only we saw.
            self.kept_runs.confirmed = None;
        }
    }

    pub(super) fn keep_runs(&mut self, now: Stamp) {
        let is_stopped = matches!(self.phase, Phase::ShuttingDown(_));
        // Update the restart records only if servers replied to the last poll. Otherwise keep the previous
        // records, and save them again only at shutdown.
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

    /// Refreshes the timestamp in a reserve's restart records. A reserve doesn't poll, but its copy is
    /// current as long as the active watcher reports that it sees the servers.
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
        self.save_aux_state(AuxState::Runs, runs);
    }
}
