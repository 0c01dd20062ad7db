//! Backward-compatible shell functions that take or return a public [`Step`].

use std::sync::Arc;

use super::remarks::warnings_of;
use crate::compat::pipeline::check_result::check_results_of;
use crate::decide::alert::AlertTable;
use crate::decide::impact::AssetReports;
use crate::decide::watcher_explanations::WatcherExplanations;
use crate::pipeline::{EpochResult, Step};
use crate::shell::nats::service::{Request, Requests};
use crate::shell::one_shot::{FullObservation, Observation};

/// Reconstructs an epoch result from its public `Step`, as far as possible.
fn result_of(step: &Step) -> EpochResult {
    let check_results = Arc::new(check_results_of(&step.findings, Some(&step.view)));
    let (remarks, assets) = (warnings_of(&step.view), AssetReports::new());
    EpochResult {
        step: step.clone(),
        check_results,
        remarks,
        assets,
        explanations: WatcherExplanations::default(),
        system_name: None,
        planned_grace: None,
        keeps_inventory: false,
    }
}

impl Requests {
    /// Responds to a client's request to the watcher, using `last`, the result of the last epoch if that is
    /// still current. Returns true if the request needs a new epoch, in which case it waits in a bounded
    /// queue until that epoch ends.
    pub fn take(&mut self, asked: Request, last: Option<&Step>, epochs: u64, alerts: &AlertTable) -> bool {
        self.receive(asked, last.map(result_of).as_ref(), epochs, alerts)
    }

    /// Responds to the client requests that were waiting for the poll that has just ended.
    pub fn epoch_ended(&mut self, step: &Step, epochs: u64, alerts: &AlertTable) {
        self.answer_waiting(&result_of(step), epochs, alerts);
    }
}

impl FullObservation {
    pub(crate) fn into_observation(self) -> Observation {
        Observation { step: self.result.step, alerts: self.alerts, epochs: self.epochs }
    }
}

/// Runs everything in `path` through the pipeline. Unreadable input is reported to `complain`.
#[cfg(feature = "cli")]
pub fn observe_file(
    path: &std::path::Path,
    settings: crate::pipeline::Settings,
    complain: &mut dyn FnMut(&str),
) -> Result<Observation, crate::shell::failure::Failure> {
    crate::shell::files::offline::read(path, settings, complain).map(FullObservation::into_observation)
}
