//! The documents that are saved and shared beside the state: typed access, and when their files are written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{Annex, Daemon, GOODBYE_MAX, Line, Output, Phase};
use crate::base::name::parser_error;
use crate::base::stamp::Stamp;
use crate::watcher::election::ANNEX_BYTES_MAX;

/// The annexes that have a file, and what each holds at the start.
pub(crate) type AnnexContents = BTreeMap<Annex, Option<Arc<RawValue>>>;

/// The annexes that have a file, and how far each is written.
pub(super) type AnnexWrites = BTreeMap<Annex, Write>;

/// The pause after a failed write.
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Write {
    is_running: bool,
    /// When the last write failed, unless one has succeeded since.
    failed: Option<Stamp>,
}

impl Write {
    /// A shutdown ends the backoff, for one last attempt.
    fn may_start(self, phase: Phase, now: Stamp) -> bool {
        let precedes_shutdown = |at| matches!(phase, Phase::Leaving(until) if until.since(at) > GOODBYE_MAX);
        !self.is_running && self.failed.is_none_or(|at| now.since(at) >= BACKOFF || precedes_shutdown(at))
    }
}

impl Daemon {
    pub(super) fn restore_annexes(&mut self, contents: AnnexContents) {
        for (annex, content) in contents {
            self.annex_writes.insert(annex, Write::default());
            match content {
                Some(content) => self.coordinator.annexes().restore(annex, content),
                None => self.coordinator.annexes().has_lost_file = true,
            }
        }
    }

    /// Has a document saved and, if this watcher is active, sent to the others.
    pub(super) fn keep_annex(&mut self, annex: Annex, document: &impl Serialize) {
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
    pub(super) fn take_annex<T: DeserializeOwned>(&mut self, annex: Annex) -> Option<T> {
        let content = self.coordinator.annexes().take_unread(annex)?;
        let read = serde_json::from_str(content.get());
        if let Err(error) = &read {
            let (name, why) = (annex.name(), parser_error(error));
            self.lines.push(Line::warn(format!("cannot read the saved or shared {name}: {why}")));
        }
        read.ok()
    }

    pub(super) fn save_annexes(&mut self, now: Stamp, outputs: &mut Vec<Output>) {
        for (annex, write) in
            self.annex_writes.iter_mut().filter(|(_, write)| write.may_start(self.phase, now))
        {
            if let Some(content) = self.coordinator.annexes().take_unsaved(*annex) {
                write.is_running = true;
                outputs.push(Output::SaveAnnex(*annex, content));
            }
        }
    }

    pub(super) fn annex_saved(&mut self, annex: Annex, result: Result<(), String>, now: Stamp) {
        let write = Write { is_running: false, failed: result.is_err().then_some(now) };
        let before = self.annex_writes.insert(annex, write).unwrap_or_default();
        if let Err(why) = result {
            self.coordinator.annexes().mark_unsaved(annex);
            if before.failed.is_none() {
                self.lines.push(Line::warn(format!("cannot save the {}: {why}", annex.name())));
            }
        }
    }

    /// Whether no write is running or due.
    pub(super) fn has_saved_annexes(&mut self, now: Stamp) -> bool {
        let annexes = self.coordinator.annexes();
        self.annex_writes.iter().all(|(annex, write)| {
            !(write.is_running || (write.may_start(self.phase, now) && annexes.is_unsaved(*annex)))
        })
    }
}
