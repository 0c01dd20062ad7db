//! Finds the previous state file after the servers or receivers have changed. The default file name depends
//! on both, so adding a server to `--server` would otherwise lose the open incidents.
//! A watcher recognizes its previous file only if it has a system name.
//!
//! The file is moved while both paths are locked, so two processes never use the same state.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{Persistent, StateLocation, file_stem, open_lock, read, try_lock};
use crate::base::failure::reason;
use crate::forward::SavedForward;
use crate::publish::replicated_state::ReplicatedState;
use crate::shell::atomic_file::{open_regular, replace};
use crate::shell::nats::config::{ConnectConfig, urls};
use crate::watcher::daemon::AuxState;

/// The required fields of `FILE.servers`, the file next to the state file that holds the configured and
/// advertised server URLs.
#[derive(Serialize, Deserialize)]
struct SavedServers {
    given: Vec<String>,
    advertised: Vec<String>,
}

impl StateLocation {
    /// If the default state file doesn't exist, adopts the file of a stopped watcher that had the same system
    /// name but a different list of servers, and returns that list.
    pub(crate) fn inherit(&self, config: &ConnectConfig, prefix: &str, system: &str) -> Option<Vec<String>> {
        self.adopt_newest(config, |path, servers, saved: &ReplicatedState| {
            saved.system.as_deref() == Some(system)
                && has_stem(path, &file_stem(servers, config, prefix, &[]))
        })
    }

    /// Returns the `--server` addresses with which this state file was last used.
    pub(crate) fn given_servers(&self) -> Option<Vec<String>> {
        match self {
            Self::Nowhere => None,
            Self::IfPossible(path) | Self::In(path) => given_servers(path),
        }
    }

    /// Like [`Self::inherit`], for a forwarder. The previous forwarder must have had at least one of the same
    /// receivers, and the same `system` name or, without a name, at least one of the same servers. The first
    /// `alertmanagers` entries of `receivers` are Alertmanagers.
    pub(crate) fn inherit_for_forwarder(
        &self,
        config: &ConnectConfig,
        prefix: &str,
        system: Option<&str>,
        receivers: &[&str],
        alertmanagers: usize,
    ) {
        let own = urls(&config.servers);
        self.adopt_newest(config, |path, servers, saved: &SavedForward| {
            let by_name = system.and_then(|system| saved.knows_system(system));
            let is_same_system =
                own == servers || by_name.unwrap_or_else(|| servers.iter().any(|it| own.contains(it)));
            let lists = saved.possible_receivers(&receivers[..alertmanagers]);
            let before = lists.iter().find(|list| has_stem(path, &file_stem(servers, config, prefix, list)));
            let Some(before) = before.filter(|_| is_same_system) else { return false };
            let shares_a_receiver = before.iter().any(|name| receivers.contains(name));
            if !shares_a_receiver {
                let hint =
                    "run `metawatch forward` with those receivers to deliver its queued events, or delete the file";
                tracing::warn!(
                    hint,
                    "ignoring the state file {}, which was written for other receivers ({})",
                    path.display(),
                    before.join(", ")
                );
            }
            shares_a_receiver
        });
    }

    /// Moves the newest matching state file to this location. `is_ours` is called for each unlocked file,
    /// with the servers for which it was written. Returns those of the file that was moved.
    fn adopt_newest<T: Persistent>(
        &self,
        config: &ConnectConfig,
        is_ours: impl Fn(&Path, &[String], &T) -> bool,
    ) -> Option<Vec<String>> {
        let Self::IfPossible(own) = self else { return None };
        let _own_lock = lock(own).filter(|_| own.symlink_metadata().is_err())?;
        let dir = own.parent().and_then(|dir| fs::read_dir(dir).ok());
        let mut others: Vec<_> = dir.into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        others.retain(|other| other.extension() == own.extension());
        others.sort_by_cached_key(|other| other.metadata().and_then(|found| found.modified()).ok());
        for other in others.iter().rev() {
            let Some(_lock) = lock(other) else { continue };
            let Ok(Some(saved)) = read::<T>(other) else { continue };
            let servers = given_servers(other).unwrap_or_else(|| urls(&config.servers));
            if !is_ours(other, &servers, &saved) {
                continue;
            }
            let (from, to) = (other.display(), own.display());
            match move_files(other, own, urls(&config.servers)) {
                Ok(()) => tracing::info!("the state file {from} was renamed to {to}"),
                Err(error) => tracing::warn!("cannot move the state file {from} to {to}: {}", reason(&error)),
            }
            return Some(servers);
        }
        None
    }
}

fn has_stem(path: &Path, stem: &str) -> bool {
    path.file_stem().is_some_and(|found| found == stem)
}

fn lock(path: &Path) -> Option<File> {
    open_lock(path).ok().filter(|lock| try_lock(lock).is_ok())
}

fn given_servers(path: &Path) -> Option<Vec<String>> {
    let file = open_regular(&path.with_added_extension("servers"), File::options().read(true)).ok()?;
    serde_json::from_reader(BufReader::new(file)).ok().map(|saved: SavedServers| saved.given)
}

/// Moves a state file and its auxiliary files. The state file goes last, so that the next start can complete
/// a move that a crash interrupted.
fn move_files(from: &Path, to: &Path, given: Vec<String>) -> io::Result<()> {
    // Save the new server list now instead of after connecting. With a mistyped address we would never
    // connect, and without a saved list the next start couldn't find this state file.
    let servers = serde_json::to_vec(&SavedServers { given, advertised: Vec::new() })?;
    replace(&to.with_added_extension("servers"), &servers, 0o600)?.sync_all()?;
    for name in AuxState::ALL.map(AuxState::name) {
        if from.with_added_extension(name).exists() {
            fs::rename(from.with_added_extension(name), to.with_added_extension(name))?;
        }
    }
    fs::rename(from, to)
}
