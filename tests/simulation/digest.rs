//! Hashes of the messages that each seed produces, which show that a refactoring has changed none of them.
//!
//! With `DIGESTS=FILE`, each run of a simulation appends a line to that file. Sort two such files to compare
//! them.

use std::io::Write;
use std::path::PathBuf;
use std::sync::LazyLock;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::forward::Post;
use crate::publish::event::Outgoing;
use crate::watcher::daemon::{Effect, Order};

static FILE: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("DIGESTS").map(PathBuf::from));

/// The hash of one run's messages, which is written when the run is dropped.
pub(crate) struct Digest {
    run: String,
    messages: u64,
    hash: Sha256,
}

impl Digest {
    pub(crate) fn new(simulation: &str, seed: u64) -> Self {
        Self { run: format!("{simulation} {seed}"), messages: 0, hash: Sha256::new() }
    }

    /// Adds a message, which is serialized only if the hashes are wanted.
    pub(crate) fn add(&mut self, message: impl FnOnce() -> Value) {
        if FILE.is_some() {
            self.messages += 1;
            self.hash.update(message().to_string());
        }
    }

    pub(crate) fn add_events(&mut self, events: &[Outgoing]) {
        events.iter().for_each(|outgoing| self.add(|| event(outgoing)));
    }

    pub(crate) fn add_post(&mut self, now: i64, post: &Post) {
        self.add(|| json!([now, post.receiver, post.key, post.body]));
    }

    /// Adds everything that a watcher publishes, saves, logs or sends to the other watchers.
    pub(crate) fn add_outputs(&mut self, now: i64, outputs: &[Effect]) {
        outputs.iter().for_each(|output| self.add(|| json!([now, message(output)])));
    }
}

impl Drop for Digest {
    fn drop(&mut self) {
        let Some(path) = FILE.as_ref() else { return };
        let hash: String = self.hash.finalize_reset()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        let mut file = std::fs::File::options().create(true).append(true).open(path).unwrap();
        file.write_all(format!("{} {} {hash}\n", self.run, self.messages).as_bytes()).unwrap();
    }
}

/// Returns a message's payload as text, because a `Value` would hide the order of its keys.
pub(crate) fn payload(message: &impl serde::Serialize) -> Value {
    serde_json::to_string(message).unwrap().into()
}

fn event(outgoing: &Outgoing) -> Value {
    json!([outgoing.subject, outgoing.header_pairs().collect::<Vec<_>>(), payload(&outgoing.event)])
}

fn message(output: &Effect) -> Value {
    match output {
        Effect::Save(state) => payload(state),
        Effect::SaveAuxState(_, content) => payload(content),
        Effect::SendLatestToPeers(message) => payload(message),
        Effect::SendToPeers(messages) => payload(messages),
        Effect::Deliver(Order::Publish { batch, .. }) => {
            batch.iter().map(|dispatched| event(&dispatched.outgoing)).collect()
        }
        Effect::Deliver(Order::Store { event: stored, .. }) => event(&stored.outgoing),
        Effect::Deliver(Order::Heartbeat(heartbeat)) => payload(heartbeat),
        Effect::Log(line) => json!(line.text),
        // For the rest, only the time and the order count.
        Effect::OpenEpoch(_)
        | Effect::SubscribeToAllPeers(_)
        | Effect::Deliver(Order::Confirm { .. })
        | Effect::Ask(_)
        | Effect::Announce(_)
        | Effect::Stop
        | Effect::RefreshAssets(_)
        | Effect::CheckHealth(_)
        | Effect::ServeInventories(_) => Value::Null,
    }
}
