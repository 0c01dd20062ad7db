//! Writes the forwarder's state file in the background.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::forward::{Forward, ReceiverKind, SavedForward};
use crate::shell::clock::Clock;
use crate::shell::disk;
use crate::shell::files::state_file::{StateFile, StateLocation, StateWriter, writer_failure};
use crate::shell::nats::config::{ConnectConfig, Env};

/// The shortest pause between two saves. The first change is saved at once.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause between saves is at least this multiple of the time that it took to copy the forwarder's state,
/// because the copy blocks forwarding.
const PAUSE_FACTOR: u32 = 20;
/// The shortest pause between saves after a failed write.
const PAUSE_FAILED: Duration = Duration::from_secs(10);
/// How often a shutdown checks whether the final state has been written.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Saves the forwarder's open alerts and undelivered notifications. Does nothing without a state file.
#[derive(Debug, Default)]
pub(super) struct Saver {
    file: Option<(StateWriter<SavedForward>, Arc<SaveResult>)>,
    pub(super) path: Option<PathBuf>,
    /// How many saves have been queued for the writer thread. A shutdown waits until that many have finished.
    submitted: u64,
    /// The forwarder's change counter at the last save, for detecting unsaved changes.
    revision: u64,
    next_save_at: Option<Stamp>,
}

/// The progress of the writer thread: how many writes have finished, and whether the last one failed.
#[derive(Debug, Default)]
struct SaveResult {
    done: AtomicU64,
    failing: AtomicBool,
}

impl Saver {
    /// Opens the forwarder's state file, and also returns what the previous process saved there.
    pub(super) fn open(location: &StateLocation) -> Result<(Self, Option<SavedForward>), Failure> {
        let Some((file, restored)) = StateFile::open(location)? else { return Ok((Self::default(), None)) };
        let path = file.path.clone();
        tracing::debug!(file = %path.display(), "saving undelivered alerts to the state file");
        let save_result = Arc::new(SaveResult::default());
        let (shared, of_thread) = (save_result.clone(), path.display().to_string());
        let saved = move |result: Result<(), String>| {
            let failing = shared.failing.swap(result.is_err(), Ordering::SeqCst);
            shared.done.fetch_add(1, Ordering::SeqCst);
            match result {
                Err(why) if !failing => tracing::error!(
                    hint = "check the disk and the directory. Until this is fixed, a restart loses undelivered \
                         alerts",
                    "the state file {of_thread} cannot be written: {why}"
                ),
                Ok(()) if failing => tracing::warn!("the state file {of_thread} can be written again"),
                _ => {}
            }
        };
        let writer = file.into_writer(saved).map_err(writer_failure)?;
        Ok((Self { file: Some((writer, save_result)), path: Some(path), ..Self::default() }, restored))
    }

    /// Returns the time of the next save, or `None` if there is nothing to save.
    pub(super) fn next_at(&self, forward: &Forward, now: Stamp) -> Option<Stamp> {
        let (_, result) = self.file.as_ref()?;
        let due = forward.revision() != self.revision || result.failing.load(Ordering::SeqCst);
        due.then(|| self.next_save_at.filter(|at| !now.has_reached(*at)).unwrap_or(now))
    }

    /// Saves the forwarder's state if it has unsaved changes and the pause since the last save has elapsed.
    pub(super) fn save(&mut self, forward: &Forward, clock: &Clock) {
        let now = clock.now();
        if self.next_at(forward, now).is_some_and(|at| now.has_reached(at)) {
            self.save_now(forward, clock);
        }
    }

    /// Passes a copy of the forwarder's state to the writer thread. Returns false if the thread can't accept
    /// it now.
    fn save_now(&mut self, forward: &Forward, clock: &Clock) -> bool {
        let Some((writer, result)) = &self.file else { return true };
        let began = clock.now();
        let submitted = writer.save(forward.save());
        if submitted {
            (self.submitted, self.revision) = (self.submitted + 1, forward.revision());
        }
        let took = clock.now().since(began).saturating_mul(PAUSE_FACTOR);
        let failing = result.failing.load(Ordering::SeqCst);
        let pause = if failing { PAUSE_FAILED } else { PAUSE_MIN }.max(took);
        self.next_save_at = Some(clock.now().plus(pause));
        submitted
    }

    /// Saves the final state, and waits until it is written.
    pub(super) async fn finish(&mut self, forward: &Forward, clock: &Clock) {
        while !self.save_now(forward, clock) {
            sleep(POLL_INTERVAL).await;
        }
        let Some((_, result)) = &self.file else { return };
        while result.done.load(Ordering::SeqCst) < self.submitted {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the default location of the state file, which depends on the servers and receivers. If no file
/// exists there, the file from this forwarder's previous configuration is moved there.
pub(super) fn default_location(
    env: &Env,
    connection: &ConnectConfig,
    prefix: &str,
    receivers: &[(ReceiverKind, String)],
) -> StateLocation {
    let names: Vec<&str> = receivers.iter().map(|(_, name)| name.as_str()).collect();
    let alertmanagers = receivers.iter().take_while(|(kind, _)| *kind == ReceiverKind::Alertmanager).count();
    let location = StateLocation::usual::<SavedForward>(env, connection, prefix, &names);
    // `forward` has no `--system` flag, but the packaged systemd units give it the watcher's environment,
    // which includes the system name.
    let (system, own) = (env.variable("METAWATCH_SYSTEM").map(str::to_owned), location.clone());
    let (connection, prefix, receivers) = (connection.clone(), prefix.to_owned(), receivers.to_vec());
    disk::within(disk::OPEN_TIMEOUT, move || {
        let names: Vec<&str> = receivers.iter().map(|(_, name)| name.as_str()).collect();
        own.inherit_for_forwarder(&connection, &prefix, system.as_deref(), &names, alertmanagers);
    });
    location
}
