//! Saves and shares the runs of the servers, so that a watcher that restarts with its server sees that restart.

use super::{Annex, Daemon, Phase};
use crate::stamp::Stamp;
use crate::view::SavedRuns;

impl Daemon {
    /// Call this before an epoch opens.
    pub(super) fn recall_runs(&mut self, now: Stamp) {
        if let Some(saved) = self.take_annex(Annex::Runs) {
            self.pipeline.history().recall_runs(saved, now);
        }
    }

    pub(super) fn keep_runs(&mut self, now: Stamp) {
        let is_stopped = matches!(self.phase, Phase::Leaving(_));
        // Without a reply, nothing is newer than the last copy.
        let runs = if self.current(now).is_some_and(|step| step.view.epoch.informative) {
            self.pipeline.history().save_runs(is_stopped, now)
        } else {
            self.kept_runs.clone().filter(|_| is_stopped).map(SavedRuns::of_a_stopped_watcher)
        };
        if let Some(runs) =
            runs.filter(|runs| self.kept_runs.as_ref().is_none_or(|last| runs.is_news_after(last)))
        {
            self.keep_annex(Annex::Runs, &runs);
            self.kept_runs = Some(runs);
        }
    }
}
