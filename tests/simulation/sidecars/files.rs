//! One watcher's auxiliary state files (its stream inventory, incident history and server restarts), on a
//! disk that is sometimes slow or full. A crash loses the writes in progress.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::node::Pending;
use super::story::Story;
use crate::watcher::daemon::{AuxState, AuxStateContents, Wake};

#[derive(Clone)]
pub(super) struct AuxStateFiles {
    pub(super) contents: AuxStateContents,
    /// Until this time the disk is full, so writes fail.
    pub(super) full_until: i64,
    /// Writes don't complete until this time.
    pub(super) hangs_until: i64,
}

impl Default for AuxStateFiles {
    fn default() -> Self {
        Self {
            contents: AuxState::ALL.map(|aux_state| (aux_state, None)).into(),
            full_until: 0,
            hangs_until: 0,
        }
    }
}

impl Story {
    pub(super) fn start_aux_state_write(&mut self, who: usize, aux_state: AuxState, content: Arc<RawValue>) {
        let node = &self.nodes[who];
        let is_same =
            |task: &Pending| matches!(task, Pending::WriteAuxState(other, _) if *other == aux_state);
        assert!(
            !node.tasks.values().any(is_same),
            "seed {}: two writes of the {aux_state:?} at once",
            self.seed
        );
        let hangs = node.files.hangs_until.max(node.disk_hangs_until) - self.now;
        let after = hangs.max(self.delays.below(80) as i64);
        self.schedule(who, after, Pending::WriteAuxState(aux_state, content));
    }

    pub(super) fn end_aux_state_write(&mut self, who: usize, aux_state: AuxState, content: Arc<RawValue>) {
        let files = &mut self.nodes[who].files;
        let result = if self.now < files.full_until {
            Err("the disk is full".to_owned())
        } else {
            files.contents.insert(aux_state, Some(content));
            Ok(())
        };
        self.wake(who, Wake::AuxStateSaved(aux_state, result));
    }

    /// Makes the auxiliary state writes of one watcher fail or hang for some seconds.
    pub(super) fn inject_file_fault(&mut self) {
        let (who, until) = (self.random.below(self.nodes.len()), self.now + self.random.below(8_000) as i64);
        let files = &mut self.nodes[who].files;
        let end = if self.random.one_in(3) { &mut files.hangs_until } else { &mut files.full_until };
        *end = until.max(*end);
    }
}
