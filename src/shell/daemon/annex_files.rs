//! Saves each annex in a file of its own beside the state file, so that damage to one costs nothing else.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::watch;

use crate::daemon::{Annex, Daemon};
use crate::shell::state_file::{Persistent, StateFile, StateLocation, StateWriter};

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Content(Arc<RawValue>);

impl Persistent for Content {
    const OF: Option<&'static str> = Some("run (beside its state file)");
    const WITHOUT: &'static str = "its content is kept in memory and does not survive a restart";
    const SET_ASIDE: &'static str = "watching starts without the history, inventory or runs that it held. Open incidents are not affected";
}

/// The threads that write the files.
pub(super) struct AnnexFiles {
    writers: BTreeMap<Annex, StateWriter<Content>>,
    /// Each thread holds a receiver until it ends.
    running: watch::Sender<()>,
}

impl AnnexFiles {
    /// Opens the files beside this state file, and gives their contents to the daemon.
    pub(super) fn open(state: Option<&Path>, daemon: &mut Daemon) -> Self {
        let running = watch::Sender::new(());
        let open = |annex: Annex| {
            let mut path = state?.as_os_str().to_owned();
            path.push(format!(".{}", annex.name()));
            let (file, held) = StateFile::open(&StateLocation::IfPossible(path.into())).ok()??;
            if let Some(Content(content)) = held {
                daemon.annexes().restore(annex, content);
            }
            let warn = move |why: String| tracing::warn!("cannot save the {}: {why}", annex.name());
            let alive = running.subscribe();
            let writer = file.into_writer(move |saved| {
                let _until_the_thread_ends = &alive;
                saved.unwrap_or_else(warn);
            });
            Some((annex, writer.map_err(|error| warn(error.to_string())).ok()?))
        };
        Self { writers: Annex::ALL.into_iter().filter_map(open).collect(), running }
    }

    /// Starts to write what has changed. What a busy thread does not take waits for the next call.
    pub(super) fn save(&self, daemon: &mut Daemon) {
        let save =
            |annex, content| self.writers.get(&annex).is_none_or(|writer| writer.save(Content(content)));
        daemon.annexes().save_with(save);
    }

    /// Waits for the last writes, but not for a disk that hangs.
    pub(super) async fn close(self) {
        drop(self.writers);
        tokio::time::timeout(super::CLOSE_MAX, self.running.closed()).await.ok();
    }
}
