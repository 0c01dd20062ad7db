//! Saves and shares the *restart records*: each server's run (its current server ID) and recent restarts.
//!
//! A sidecar watcher restarts together with its server. Without these records, it would never notice that the
//! server is in a crash loop.

use std::time::Duration;

use super::AuxState;
use super::aux_state::AuxDocuments;
use crate::base::stamp::Stamp;
use crate::observe::view::{History, SavedRuns};
use crate::pipeline::Pipeline;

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

impl KeptRuns {
    /// Loads the server restart records from their file or the active watcher. Call this before an epoch
    /// opens.
    pub(super) fn restore(&mut self, pipeline: &mut Pipeline, documents: &mut AuxDocuments<'_>, now: Stamp) {
        if let Some(saved) = documents.take(AuxState::Runs) {
            // If this copy has a group that we have forgotten, replace it with ours. Otherwise we would pass it
            // on after a takeover, and a retired group would return once the setting is removed.
            self.shared.take_if(|own| !own.has_same_groups(&saved));
            pipeline.restore_runs(saved, now);
            // Write our restart records to disk again. The active watcher's copy has overwritten the file,
            // and may be missing a crash that only we saw.
            self.confirmed = None;
        }
    }

    /// `has_replies` says whether servers replied to the last poll, and `is_stopped` whether the watcher is
    /// shutting down.
    pub(super) fn keep(
        &mut self,
        history: &History,
        has_replies: bool,
        is_stopped: bool,
        documents: &mut AuxDocuments<'_>,
        now: Stamp,
    ) {
        // Update the restart records only if servers replied to the last poll. Otherwise keep the previous
        // records, and save them again only at shutdown.
        let runs = if has_replies {
            self.newest = history.save_runs(is_stopped, now);
            self.newest.clone()
        } else {
            self.newest.clone().filter(|_| is_stopped).map(SavedRuns::of_a_stopped_watcher)
        };
        let Some(runs) = runs else { return };
        if self.shared.as_ref().is_none_or(|last| runs.should_save_after(last)) {
            documents.keep(AuxState::Runs, &runs);
            (self.shared, self.confirmed) = (Some(runs), Some(now));
        } else if self.is_confirmation_due(now) && !is_stopped {
            self.confirm(&runs, documents, now);
        }
    }

    /// Refreshes the timestamp in a reserve's restart records. A reserve doesn't poll, but its copy is
    /// current as long as the active watcher reports that it sees the servers.
    pub(super) fn confirm_shared(&mut self, documents: &mut AuxDocuments<'_>, now: Stamp) {
        self.newest = None;
        if self.is_confirmation_due(now) && documents.election.active_sees_servers(now) {
            let held = documents.election.aux_states().held(AuxState::Runs);
            if let Some(runs) = held.and_then(|held| serde_json::from_str::<SavedRuns>(held.get()).ok()) {
                self.confirm(&runs.confirmed(now), documents, now);
            }
        }
    }

    fn is_confirmation_due(&self, now: Stamp) -> bool {
        self.confirmed.is_none_or(|at| now.since(at) >= CONFIRMED_EVERY)
    }

    fn confirm(&mut self, runs: &SavedRuns, documents: &mut AuxDocuments<'_>, now: Stamp) {
        self.confirmed = Some(now);
        documents.save(AuxState::Runs, runs);
    }
}
