//! The annex files of a watcher, on a disk that is sometimes slow or full. A crash loses the running writes.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::node::Pending;
use super::story::Story;
use crate::watcher::daemon::{Annex, AnnexContents, Input};

#[derive(Clone)]
pub(super) struct AnnexFiles {
    pub(super) contents: AnnexContents,
    /// Writes fail before this time ...
    pub(super) full_until: i64,
    /// ... and do not end before this one.
    pub(super) hangs_until: i64,
}

impl Default for AnnexFiles {
    fn default() -> Self {
        Self { contents: Annex::ALL.map(|annex| (annex, None)).into(), full_until: 0, hangs_until: 0 }
    }
}

impl Story {
    pub(super) fn start_annex_write(&mut self, who: usize, annex: Annex, content: Arc<RawValue>) {
        let node = &self.nodes[who];
        let is_same = |task: &Pending| matches!(task, Pending::WriteAnnex(other, _) if *other == annex);
        assert!(!node.tasks.values().any(is_same), "seed {}: two writes of the {annex:?} at once", self.seed);
        let hangs = node.files.hangs_until.max(node.disk_hangs_until) - self.now;
        let after = hangs.max(self.delays.below(80) as i64);
        self.later(who, after, Pending::WriteAnnex(annex, content));
    }

    pub(super) fn end_annex_write(&mut self, who: usize, annex: Annex, content: Arc<RawValue>) {
        let files = &mut self.nodes[who].files;
        let result = if self.now < files.full_until {
            Err("the disk is full".to_owned())
        } else {
            files.contents.insert(annex, Some(content));
            Ok(())
        };
        self.process(who, Input::AnnexSaved(annex, result));
    }

    /// Makes the annex writes of one watcher fail or hang for some seconds.
    pub(super) fn trouble_files(&mut self) {
        let (who, until) = (self.random.below(self.nodes.len()), self.now + self.random.below(8_000) as i64);
        let files = &mut self.nodes[who].files;
        let end = if self.random.one_in(3) { &mut files.hangs_until } else { &mut files.full_until };
        *end = until.max(*end);
    }
}
