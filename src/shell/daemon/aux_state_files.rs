//! Saves the watcher's auxiliary states: the stream inventory, the incident history and the record of server
//! restarts. Each has its own file beside the state file, so that a corrupt file doesn't affect the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::value::RawValue;
use tokio::sync::mpsc;

use crate::shell::files::state_file::{Persistent, StateFile, StateWriter};
use crate::watcher::daemon::{AuxState, AuxStateContents, Wake};

impl Persistent for Arc<RawValue> {
    const OF: Option<&'static str> = Some("run (beside its state file)");
    const WITHOUT: &'static str = "its content is kept in memory and does not survive a restart";
    const SET_ASIDE: &'static str = "the watcher starts without the history, inventory or restart records \
        in that file. Open incidents are not affected";
}

/// The threads that save the stream inventory, the incident history and the record of server restarts.
pub(super) struct AuxStateFiles {
    writers: BTreeMap<AuxState, StateWriter<Arc<RawValue>>>,
    /// The result of each write. The channel is closed if there are no files.
    pub(super) results: mpsc::Receiver<Wake>,
}

impl AuxStateFiles {
    /// Opens the auxiliary files next to the state file `state`. Returns their writers and their saved
    /// contents.
    pub(super) fn open(state: Option<&StateFile>) -> (Self, AuxStateContents) {
        // The channel for write results needs only one slot per file, because each file has at most one write
        // in progress.
        let (report, results) = mpsc::channel(AuxState::ALL.len());
        let open = |aux_state: AuxState| {
            let (file, held) = state?.open_companion(aux_state.name())?;
            let report = report.clone();
            let writer =
                file.into_writer(move |saved| drop(report.try_send(Wake::AuxStateSaved(aux_state, saved))));
            let writer =
                writer.inspect_err(|why| tracing::warn!("cannot save the {}: {why}", aux_state.name()));
            Some(((aux_state, writer.ok()?), (aux_state, held)))
        };
        let (writers, contents) = AuxState::ALL.into_iter().filter_map(open).unzip();
        (Self { writers, results }, contents)
    }

    /// Starts a background write and returns `None`. If the write can't be started, returns the failure as an
    /// input for the daemon.
    pub(super) fn save(&self, aux_state: AuxState, content: Arc<RawValue>) -> Option<Wake> {
        let started = self.writers.get(&aux_state).is_some_and(|writer| writer.save(content));
        (!started).then(|| Wake::AuxStateSaved(aux_state, Err("the writer thread has stopped".to_owned())))
    }
}
