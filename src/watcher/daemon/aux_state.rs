//! Reads, updates and schedules writes of the *auxiliary states*: the stream inventory, the incident history
//! and the server restart records. Each is a JSON document with its own file, apart from the main state file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{AuxState, Daemon, Effect, Line, Phase, SHUTDOWN_MAX};
use crate::base::name::parser_error;
use crate::base::stamp::Stamp;
use crate::watcher::election::AUX_STATE_BYTES_MAX;

/// The content of each auxiliary file (inventory, incident history, restart records) at startup; `None` if
/// the file was missing or unreadable.
pub(crate) type AuxStateContents = BTreeMap<AuxState, Option<Arc<RawValue>>>;

/// The write status of each auxiliary state that has a file.
pub(super) type AuxStateWrites = BTreeMap<AuxState, Write>;

/// How long to wait before retrying a failed write of an auxiliary state's file.
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Write {
    is_running: bool,
    /// When the last write failed. A successful write clears this.
    failed: Option<Stamp>,
}

impl Write {
    /// Whether a write of the auxiliary state's file may start now. A shutdown skips the backoff after a
    /// failure, to allow one last attempt.
    fn may_start(self, phase: Phase, now: Stamp) -> bool {
        let precedes_shutdown =
            |at| matches!(phase, Phase::ShuttingDown(until) if until.since(at) > SHUTDOWN_MAX);
        !self.is_running && self.failed.is_none_or(|at| now.since(at) >= BACKOFF || precedes_shutdown(at))
    }
}

impl Daemon {
    pub(super) fn restore_aux_states(&mut self, contents: AuxStateContents) {
        for (aux_state, content) in contents {
            self.aux_state_writes.insert(aux_state, Write::default());
            match content {
                Some(content) => self.coordinator.aux_states().restore(aux_state, content),
                None => self.coordinator.aux_states().has_lost_file = true,
            }
        }
    }

    /// Stores `document` as the new inventory, incident history or restart records, as selected by
    /// `aux_state`. It will be written to its file and, if this watcher is active, sent to the other
    /// watchers.
    pub(super) fn keep_aux_state(&mut self, aux_state: AuxState, document: &impl Serialize) {
        if let Some(content) = self.encode(aux_state, document) {
            self.coordinator.keep_aux_state(aux_state, content);
        }
    }

    /// Like [`Self::keep_aux_state`], but only writes the file.
    pub(super) fn save_aux_state(&mut self, aux_state: AuxState, document: &impl Serialize) {
        if let Some(content) = self.encode(aux_state, document) {
            self.coordinator.aux_states().refresh(aux_state, content);
        }
    }

    fn encode(&mut self, aux_state: AuxState, document: &impl Serialize) -> Option<Arc<RawValue>> {
        let why = match serde_json::value::to_raw_value(document) {
            Ok(content) if content.get().len() <= AUX_STATE_BYTES_MAX => return Some(content.into()),
            Ok(content) => {
                format!("{} bytes exceeds the limit of {AUX_STATE_BYTES_MAX}", content.get().len())
            }
            Err(error) => error.to_string(),
        };
        self.lines.push(Line::warn(format!("cannot save or share the {}: {why}", aux_state.name())));
        None
    }

    /// Parses the inventory, incident history or restart records, if a new copy has been loaded from disk or
    /// received from another watcher since the last call.
    pub(super) fn take_aux_state<T: DeserializeOwned>(&mut self, aux_state: AuxState) -> Option<T> {
        let content = self.coordinator.aux_states().take_unread(aux_state)?;
        let read = serde_json::from_str(content.get());
        if let Err(error) = &read {
            let (name, why) = (aux_state.name(), parser_error(error));
            self.lines.push(Line::warn(format!("cannot read the saved or shared {name}: {why}")));
        }
        read.ok()
    }

    pub(super) fn save_aux_states(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        for (aux_state, write) in
            self.aux_state_writes.iter_mut().filter(|(_, write)| write.may_start(self.phase, now))
        {
            if let Some(content) = self.coordinator.aux_states().take_unsaved(*aux_state) {
                write.is_running = true;
                effects.push(Effect::SaveAuxState(*aux_state, content));
            }
        }
    }

    pub(super) fn aux_state_saved(&mut self, aux_state: AuxState, result: Result<(), String>, now: Stamp) {
        let write = Write { is_running: false, failed: result.is_err().then_some(now) };
        let before = self.aux_state_writes.insert(aux_state, write).unwrap_or_default();
        if let Err(why) = result {
            self.coordinator.aux_states().mark_unsaved(aux_state);
            if before.failed.is_none() {
                self.lines.push(Line::warn(format!("cannot save the {}: {why}", aux_state.name())));
            }
        }
    }

    /// Whether no write of the inventory, incident history or restart records is running or due.
    pub(super) fn has_saved_aux_states(&mut self, now: Stamp) -> bool {
        let aux_states = self.coordinator.aux_states();
        self.aux_state_writes.iter().all(|(aux_state, write)| {
            !(write.is_running || (write.may_start(self.phase, now) && aux_states.is_unsaved(*aux_state)))
        })
    }
}
