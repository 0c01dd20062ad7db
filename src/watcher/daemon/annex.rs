//! Typed access to the documents that are saved and shared beside the state.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Annex, Daemon, Line};
use crate::election::{ANNEX_BYTES_MAX, Annexes};

impl Daemon {
    /// Has a document saved and, if this watcher is active, sent to the others.
    pub(crate) fn keep_annex(&mut self, annex: Annex, document: &impl Serialize) {
        let why = match serde_json::value::to_raw_value(document) {
            Ok(content) if content.get().len() <= ANNEX_BYTES_MAX => {
                return self.coordinator.keep_annex(annex, content.into());
            }
            Ok(content) => format!("{} bytes are more than {ANNEX_BYTES_MAX}", content.get().len()),
            Err(error) => error.to_string(),
        };
        self.lines.push(Line::warn(format!("cannot save or share the {}: {why}", annex.name())));
    }

    /// Returns, once, a document that came from its file or from the active watcher.
    pub(crate) fn take_annex<T: DeserializeOwned>(&mut self, annex: Annex) -> Option<T> {
        let content = self.annexes().take_unread(annex)?;
        let read = serde_json::from_str(content.get());
        if let Err(error) = &read {
            self.lines.push(Line::warn(format!("cannot read the saved or shared {}: {error}", annex.name())));
        }
        read.ok()
    }

    pub(crate) fn annexes(&mut self) -> &mut Annexes {
        self.coordinator.annexes()
    }
}
