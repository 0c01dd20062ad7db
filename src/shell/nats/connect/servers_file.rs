//! Remembers the advertised servers across a restart, in a file beside the state file.
//!
//! After a reboot the local server often starts last. A process that knew only that one would report that no
//! server can be reached, while all others run.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use async_nats::ServerAddr;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::servers::LEARNED_MAX;
use crate::shell::atomic_file::{open_regular, remove_leftovers, replace};
use crate::shell::nats::config::{ConnectConfig, ConnectionRole, reason};
use crate::shell::text_file::in_background;

/// A longer file is not ours.
const BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
struct Content {
    /// The configured servers. With other ones, the file may be about another system, which must not get our
    /// login.
    given: Vec<String>,
    advertised: Vec<String>,
}

/// The servers of the last run, and the task that saves those of this run.
#[derive(Debug)]
pub(super) struct ServersFile {
    pub(super) remembered: Vec<ServerAddr>,
    latest: watch::Sender<Vec<ServerAddr>>,
}

impl ServersFile {
    /// Reads the file of this connection; `None` if it has no state file. A file that cannot be read counts as
    /// empty, and is replaced once servers are known.
    pub(super) async fn open(config: &ConnectConfig) -> Option<Self> {
        let path = path_of(config.state_file.as_deref()?, config.role);
        let given = urls(&config.servers);
        let content = in_background(read, &path).await;
        let content = content.inspect_err(|error| tracing::debug!(%error, "no servers are remembered"));
        let remembered = content.map(|content| content.advertised_to(&given)).unwrap_or_default();
        let (latest, changes) = watch::channel(remembered.clone());
        tokio::spawn(write_changes(path, given, changes));
        Some(Self { remembered, latest })
    }

    /// Saves these servers in the background, unless the file has them already.
    pub(super) fn save(&self, mut advertised: Vec<ServerAddr>) {
        // Servers shuffle their lists.
        advertised.sort_by(|one, other| one.as_url_str().cmp(other.as_url_str()));
        self.latest.send_if_modified(|latest| std::mem::replace(latest, advertised) != *latest);
    }
}

impl Content {
    fn advertised_to(&self, given: &[String]) -> Vec<ServerAddr> {
        let advertised = self.advertised.iter().filter(|_| self.given == given);
        advertised.filter_map(|url| url.parse().ok()).take(LEARNED_MAX).collect()
    }
}

fn path_of(state_file: &Path, role: ConnectionRole) -> PathBuf {
    let mut path = state_file.as_os_str().to_owned();
    path.push(match role {
        ConnectionRole::Watching => ".servers",
        ConnectionRole::Alerts => ".alert-servers",
    });
    path.into()
}

fn urls(servers: &[ServerAddr]) -> Vec<String> {
    servers.iter().map(|server| server.as_url_str().to_owned()).collect()
}

fn read(path: &Path) -> io::Result<Content> {
    let mut bytes = Vec::new();
    open_regular(path, OpenOptions::new().read(true))?.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

fn write(path: &Path, content: &Content) -> io::Result<()> {
    remove_leftovers(path)?;
    replace(path, &serde_json::to_vec(content)?, 0o600)?.sync_all()
}

async fn write_changes(path: PathBuf, given: Vec<String>, mut changes: watch::Receiver<Vec<ServerAddr>>) {
    while changes.changed().await.is_ok() {
        let content = Content { given: given.clone(), advertised: urls(&changes.borrow_and_update()) };
        let file = path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || write(&file, &content)).await {
            tracing::warn!(
                reason = reason(&error),
                hint = "check the disk, or name all servers in --server",
                "cannot write {}: the advertised servers are forgotten at a restart",
                path.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::config::{ConnectFlags, Env};

    #[tokio::test]
    async fn servers_are_remembered_only_for_the_same_given_ones_and_damage_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        let remembered = async |given: &str| {
            let flags = ConnectFlags { server: Some(given.into()), ..ConnectFlags::default() };
            let config = ConnectConfig::resolve(&flags, &Env::default()).unwrap().beside_state(Some(&state));
            urls(&ServersFile::open(&config).await.unwrap().remembered)
        };
        assert!(remembered("a").await.is_empty());
        let path = path_of(&state, ConnectionRole::Watching);
        let advertised = ["tls://b:4222", "http://no server"].map(str::to_owned).to_vec();
        write(&path, &Content { given: vec!["nats://a:4222".to_owned()], advertised }).unwrap();
        assert_eq!(remembered("nats://a:4222").await, ["tls://b:4222"]);
        assert!(remembered("nats://other:4222").await.is_empty());
        std::fs::write(&path, "{\"given\":").unwrap();
        assert!(remembered("nats://a:4222").await.is_empty());
    }

    #[test]
    fn the_released_addresses_open_whole() {
        let content = read(&crate::support::path("releases/4849147/run.state.servers")).unwrap();
        assert!(!content.advertised.is_empty());
        assert_eq!(urls(&content.advertised_to(&content.given)), content.advertised);
    }
}
