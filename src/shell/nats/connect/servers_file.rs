//! Saves the advertised servers in a file next to the state file, so that they survive a restart.
//!
//! After a reboot, the local server often starts last. A process that knew only that server would report that
//! no server is reachable, although all the others are running.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::ServerAddr;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::credential_source::CredentialSource;
use super::greeting::KnownSystem;
use super::servers::LEARNED_MAX;
use crate::base::failure::reason;
use crate::base::stamp::{Stamp, between, parse_wall_ns};
use crate::doctor::Connection;
use crate::shell::atomic_file::{open_regular, remove_leftovers, replace};
use crate::shell::clock::Clock;
use crate::shell::disk;
use crate::shell::nats::config::{ConnectConfig, urls};
use crate::shell::text_file::in_background;

/// The size limit for reading the file. metawatch never writes a larger one.
const BYTES_MAX: u64 = 1 << 20;
/// A file older than this is ignored, because its addresses may have been reassigned.
const VALID_FOR: Duration = Duration::from_hours(168);
/// How often a running process rewrites the file to keep it from expiring.
const RENEWED_EVERY: Duration = Duration::from_hours(24);

/// The content of the servers file. Files written by release 0.4.0 don't have the optional fields.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Content {
    /// The configured servers. If they have changed, the saved addresses may belong to another system, which
    /// must not receive our credentials.
    given: Vec<String>,
    advertised: Vec<String>,
    /// The name of the cluster that advertised the addresses.
    cluster: Option<String>,
    /// The [`CredentialSource::checksum`] of the credentials. It detects that the host has moved to another
    /// system even though the address of its local server is unchanged.
    login: Option<String>,
    saved_at: Option<String>,
}

/// The servers that the previous process saved, and a channel to the task that saves the current ones.
#[derive(Debug)]
pub(super) struct ServersFile {
    pub(super) remembered: KnownSystem,
    /// The cluster and its advertised addresses; `None` before the first connection.
    latest: watch::Sender<Option<(Option<String>, Vec<String>)>>,
}

impl ServersFile {
    /// Reads the server addresses that an earlier process saved for this connection. Returns `None` if no
    /// state file is configured. An unusable servers file counts as empty, and is replaced once servers are
    /// known.
    pub(super) async fn open(config: &ConnectConfig, credentials: &CredentialSource) -> Option<Self> {
        let path = path_of(config.state_file.as_deref()?, config.role);
        let given = urls(&config.servers);
        let content = timeout(disk::OPEN_TIMEOUT, in_background(read, &path)).await;
        let remembered = match content.unwrap_or_else(|_| Err(io::Error::other(disk::NOT_RESPONDING))) {
            Ok(content) => content
                .usable(&given, &credentials.checksum().await, Clock::new().now())
                .map_err(str::to_owned),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(KnownSystem::default()),
            Err(error) => Err(format!("it cannot be read ({})", reason(&error))),
        };
        let ignored =
            |why: &String| tracing::info!("ignoring the saved server list {}, because {why}", path.display());
        let remembered = remembered.inspect_err(ignored).unwrap_or_default();
        let (latest, changes) = watch::channel(None);
        tokio::spawn(write_changes(path, given, credentials.clone(), changes));
        Some(Self { remembered, latest })
    }

    /// Saves these servers in the background, unless they are unchanged since the last call.
    pub(super) fn save(&self, cluster: Option<String>, advertised: &[ServerAddr]) {
        // Sort before comparing, because servers advertise their addresses in random order.
        let mut advertised = urls(advertised);
        advertised.sort();
        self.latest.send_if_modified(|latest| latest.replace((cluster, advertised)) != *latest);
    }
}

impl Content {
    /// Returns the saved cluster and addresses, or the reason why they can't be trusted.
    fn usable(self, given: &[String], checksum: &str, now: Stamp) -> Result<KnownSystem, &'static str> {
        let is_old = |time: &str| parse_wall_ns(time).is_none_or(|ns| between(ns, now.wall_ns()) > VALID_FOR);
        if self.given != given {
            Err("the configured servers changed")
        } else if self.login.is_some_and(|saved| saved != checksum) {
            Err("the credentials changed")
        } else if self.saved_at.as_deref().is_some_and(is_old) {
            Err("it is more than a week old")
        } else {
            let addresses = self.advertised.iter().filter_map(|url| url.parse().ok()).take(LEARNED_MAX);
            Ok(KnownSystem {
                cluster: self.cluster,
                addresses: addresses.collect(),
                ..KnownSystem::default()
            })
        }
    }
}

fn path_of(state_file: &Path, role: Connection) -> PathBuf {
    let mut path = state_file.as_os_str().to_owned();
    path.push(match role {
        Connection::Watching => ".servers",
        Connection::Alerts => ".alert-servers",
    });
    path.into()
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

async fn write_changes(
    path: PathBuf,
    given: Vec<String>,
    credentials: CredentialSource,
    mut changes: watch::Receiver<Option<(Option<String>, Vec<String>)>>,
) {
    while !matches!(timeout(RENEWED_EVERY, changes.changed()).await, Ok(Err(_))) {
        let Some((cluster, advertised)) = changes.borrow_and_update().clone() else { continue };
        let (login, saved_at) = (Some(credentials.checksum().await), Some(Clock::new().now().to_string()));
        let (file, content) =
            (path.clone(), Content { given: given.clone(), advertised, cluster, login, saved_at });
        if let Ok(Err(error)) = spawn_blocking(move || write(&file, &content)).await {
            tracing::warn!(
                reason = reason(&error),
                hint = "check the disk, or list all servers in --server",
                "cannot write {}, so discovered servers will be forgotten after a restart",
                path.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::config::{Auth, ConnectFlags, Env, SecretSource};

    fn with_token(token: &str) -> CredentialSource {
        CredentialSource { auth: Auth::Token(SecretSource::Text(token.to_owned().into())), token: None }
    }

    #[tokio::test]
    async fn outdated_or_corrupt_server_list_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        let remembered = async |given: &str, token: &str| {
            let flags = ConnectFlags { server: Some(given.into()), ..ConnectFlags::default() };
            let config =
                ConnectConfig::resolve(&flags, &Env::default()).unwrap().with_state_file(Some(&state));
            urls(&ServersFile::open(&config, &with_token(token)).await.unwrap().remembered.addresses)
        };
        assert!(remembered("a", "old").await.is_empty());
        let (path, now) = (path_of(&state, Connection::Watching), Clock::new().now());
        let days_ago =
            |days: i64| Some(Stamp::at_wall(now.wall_ns() - days * 86_400_000_000_000, now).to_string());
        let content = Content {
            given: vec!["nats://a:4222".to_owned()],
            advertised: ["tls://b:4222", "http://no server"].map(str::to_owned).to_vec(),
            cluster: Some("c".to_owned()),
            login: Some(with_token("old").checksum().await),
            saved_at: days_ago(6),
        };
        write(&path, &content).unwrap();
        assert_eq!(remembered("nats://a:4222", "old").await, ["tls://b:4222"]);
        assert!(remembered("nats://other:4222", "old").await.is_empty());
        assert!(remembered("nats://a:4222", "new").await.is_empty());
        write(&path, &Content { saved_at: days_ago(8), ..content }).unwrap();
        assert!(remembered("nats://a:4222", "old").await.is_empty());
        std::fs::write(&path, "{\"given\":").unwrap();
        assert!(remembered("nats://a:4222", "old").await.is_empty());
    }

    #[test]
    fn reads_old_file_without_optional_fields() {
        let content = read(&crate::support::path("releases/4849147/run.state.servers")).unwrap();
        let (given, advertised) = (content.given.clone(), content.advertised.clone());
        assert!(!advertised.is_empty());
        assert_eq!(urls(&content.usable(&given, "any", Clock::new().now()).unwrap().addresses), advertised);
    }

    #[tokio::test]
    async fn reads_files_of_earlier_releases() {
        // The releases before these saved no user and no date.
        for release in &crate::support::RELEASES[5..] {
            let content =
                || read(&crate::support::path(&format!("releases/{release}/run.state.servers"))).unwrap();
            let Content { given, advertised, saved_at, .. } = content();
            let saved_at = Stamp::new(0, parse_wall_ns(&saved_at.unwrap()).unwrap());
            let auth = Auth::Password { user: "admin".into(), password: "admin".into() };
            let admin = CredentialSource { auth, token: None }.checksum().await;
            let known = content().usable(&given, &admin, saved_at.plus(RENEWED_EVERY)).unwrap();
            assert_eq!((known.cluster.as_deref(), known.addresses.len()), (Some("c1"), 2));
            assert_eq!(urls(&known.addresses), advertised);
            assert!(content().usable(&given, &with_token("other").checksum().await, saved_at).is_err());
            assert!(content().usable(&given, &admin, saved_at.plus(2 * VALID_FOR)).is_err());
        }
    }
}
