//! Reads, updates and schedules writes of the *auxiliary states*: the stream inventory, the incident history
//! and the server restart records. Each is a JSON document with its own file, apart from the main state file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{AuxState, Effect, Phase, SHUTDOWN_MAX};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::base::text::parser_error;
use crate::watcher::election::{AUX_STATE_BYTES_MAX, AuxStates, Election};

/// The content of each auxiliary file (inventory, incident history, restart records) at startup; `None` if
/// the file was missing or unreadable.
pub(crate) type AuxStateContents = BTreeMap<AuxState, Option<Arc<RawValue>>>;

/// The write status of each auxiliary state that has a file.
#[derive(Clone, Debug)]
pub(super) struct AuxStateWrites(BTreeMap<AuxState, Write>);

/// How long to wait before retrying a failed write of an auxiliary state's file.
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
struct Write {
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

/// Converts the auxiliary states from and to JSON, and logs what cannot be converted.
pub(super) struct AuxDocuments<'a> {
    pub(super) election: &'a mut Election,
    pub(super) lines: &'a mut Vec<Line>,
}

impl AuxDocuments<'_> {
    /// Stores `document` as the new inventory, incident history or restart records, as selected by
    /// `aux_state`. It will be written to its file and, if this watcher is active, sent to the other
    /// watchers.
    pub(super) fn keep(&mut self, aux_state: AuxState, document: &impl Serialize) {
        if let Some(content) = self.encode(aux_state, document) {
            self.election.keep_aux_state(aux_state, content);
        }
    }

    /// Like [`Self::keep`], but only writes the file.
    pub(super) fn save(&mut self, aux_state: AuxState, document: &impl Serialize) {
        if let Some(content) = self.encode(aux_state, document) {
            self.election.aux_states().refresh(aux_state, content);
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
    pub(super) fn take<T: DeserializeOwned>(&mut self, aux_state: AuxState) -> Option<T> {
        let content = self.election.aux_states().take_unread(aux_state)?;
        self.decode(aux_state, &content)
    }

    /// Parses the inventory of the watchers that this one has displaced, once.
    pub(super) fn take_displaced_inventory<T: DeserializeOwned>(&mut self) -> Option<T> {
        let content = self.election.aux_states().displaced_inventory.take()?;
        self.decode(AuxState::Inventory, &content)
    }

    fn decode<T: DeserializeOwned>(&mut self, aux_state: AuxState, content: &RawValue) -> Option<T> {
        let read = serde_json::from_str(content.get());
        if let Err(error) = &read {
            let (name, why) = (aux_state.name(), parser_error(error));
            self.lines.push(Line::warn(format!("cannot read the saved or shared {name}: {why}")));
        }
        read.ok()
    }
}

impl AuxStateWrites {
    /// Puts the contents of the files into `states`.
    pub(super) fn restore(contents: AuxStateContents, states: &mut AuxStates) -> Self {
        let writes = Self(contents.keys().map(|aux_state| (*aux_state, Write::default())).collect());
        for (aux_state, content) in contents {
            match content {
                Some(content) => states.restore(aux_state, content),
                None => states.has_lost_file = true,
            }
        }
        writes
    }

    /// Starts the writes that are due.
    pub(super) fn start(
        &mut self,
        states: &mut AuxStates,
        phase: Phase,
        now: Stamp,
        effects: &mut Vec<Effect>,
    ) {
        for (aux_state, write) in self.0.iter_mut().filter(|(_, write)| write.may_start(phase, now)) {
            if let Some(content) = states.take_unsaved(*aux_state) {
                write.is_running = true;
                effects.push(Effect::SaveAuxState(*aux_state, content));
            }
        }
    }

    /// Records the result of a write. Returns a warning for the first failure in a row.
    pub(super) fn ended(
        &mut self,
        states: &mut AuxStates,
        aux_state: AuxState,
        result: Result<(), String>,
        now: Stamp,
    ) -> Option<Line> {
        let write = Write { is_running: false, failed: result.is_err().then_some(now) };
        let before = self.0.insert(aux_state, write).unwrap_or_default();
        let why = result.err()?;
        states.mark_unsaved(aux_state);
        before.failed.is_none().then(|| Line::warn(format!("cannot save the {}: {why}", aux_state.name())))
    }

    /// Whether no write is running or due.
    pub(super) fn are_done(&self, states: &AuxStates, phase: Phase, now: Stamp) -> bool {
        self.0.iter().all(|(aux_state, write)| {
            !(write.is_running || (write.may_start(phase, now) && states.is_unsaved(*aux_state)))
        })
    }
}
