//! The state file, from which a watcher or forwarder resumes after a restart.
//!
//! It holds one [`ReplicatedState`], or the state of [`crate::forward`], after a header line with the kind of
//! file and a checksum. The file is replaced atomically, so a crash during a write leaves either the old or
//! the new content. An unrecognized or damaged file is moved aside, never overwritten. **Invariant:** disk
//! problems neither delay nor stop a running watcher, and delay its start by a few seconds at most.

mod inherit;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::failure::{Failure, FailureKind, reason};
use crate::base::name::base62;
use crate::base::text::{parser_error, printable};
use crate::forward::SavedForward;
use crate::publish::replicated_state::ReplicatedState;
use crate::shell::atomic_file::{file_at, open_regular, remove_leftovers, replace};
use crate::shell::disk;
use crate::shell::nats::config::{ConnectConfig, Env, urls};

/// The version of the file format.
const VERSION: u32 = 1;
/// The size limit for reading a state file. metawatch never writes a larger one.
const BYTES_MAX: u64 = 256 << 20;
/// How many times to retry locking the file, because [`usable`] also locks it briefly.
const LOCK_RETRIES: u32 = 5;
/// The pause between attempts to lock the file.
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Where the state of a watcher or forwarder is saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StateLocation {
    /// Only in memory.
    Nowhere,
    /// In this file, if possible. It is the default location, so a failure is only a warning.
    IfPossible(PathBuf),
    /// In this file. If the path is wrong, the watcher does not start.
    In(PathBuf),
}

impl StateLocation {
    /// Returns the default location: a file in the directory that systemd provides (`$STATE_DIRECTORY`), or
    /// else under `$XDG_STATE_HOME` or `~/.local/state`. The file name depends on the servers and the subject
    /// prefix, so that the state of one system is never mistaken for that of another. It also depends on the
    /// names of a forwarder's `receivers`.
    pub(crate) fn usual<T: Persistent>(
        env: &Env,
        config: &ConnectConfig,
        prefix: &str,
        receivers: &[&str],
    ) -> Self {
        let given = env.variable("STATE_DIRECTORY").and_then(|list| list.split(':').next());
        let own = || {
            let named = env.variable("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
            let home = named.or_else(|| Some(env.home()?.join(".local/state")))?;
            Some(home.join("metawatch"))
        };
        let Some(dir) = given.map(PathBuf::from).or_else(own) else {
            let hint = "pass --state FILE, or --state none";
            tracing::warn!(hint, "there is no state file because HOME is not set, so {}", T::WITHOUT);
            return Self::Nowhere;
        };
        let which = file_stem(&urls(&config.servers), config, prefix, receivers);
        Self::IfPossible(dir.join(format!("{which}.{}", T::OF.unwrap_or("state"))))
    }

    /// Returns the location that the user chose: a file, or `none`.
    pub(crate) fn named(path: &Path) -> Self {
        if path.as_os_str() == "none" { Self::Nowhere } else { Self::In(path.to_owned()) }
    }
}

/// Returns the stem of the default state file's name: a hash of the servers, prefix, connection name, context
/// and receivers.
fn file_stem(servers: &[String], config: &ConnectConfig, prefix: &str, receivers: &[&str]) -> String {
    let parts = [prefix, &config.name, config.context.as_deref().unwrap_or_default()];
    let mut hash = Sha256::new();
    for part in servers.iter().map(String::as_str).chain(parts).chain(receivers.iter().copied()) {
        hash.update(part);
        hash.update([0]);
    }
    base62(&hash.finalize()).take(8).map(char::from).collect()
}

/// The content of a state file.
pub(crate) trait Persistent: Serialize + DeserializeOwned + Send + 'static {
    /// The command that the file belongs to, which is also the extension of the default file; `None` for a watcher.
    const OF: Option<&'static str>;
    /// The end of the log message about running without a state file. It follows the word "so", and explains
    /// the consequence.
    const WITHOUT: &'static str;
    /// The consequence of moving a damaged file aside, for the log message.
    const SET_ASIDE: &'static str;
}

impl Persistent for ReplicatedState {
    const OF: Option<&'static str> = None;
    const WITHOUT: &'static str = "open incidents are kept only in memory and will not survive a restart";
    const SET_ASIDE: &'static str = "the watcher starts without it. Open incidents fire again if the fault \
        persists, but no resolution is sent for those that have already ended";
}

impl Persistent for SavedForward {
    const OF: Option<&'static str> = Some("forward");
    const WITHOUT: &'static str = "undelivered alerts are kept only in memory and will not survive a restart";
    const SET_ASIDE: &'static str =
        "its undelivered events will not be posted to webhooks. Open alerts will be posted again";
}

/// The first line of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    metawatch_state: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    of: Option<String>,
    sha256: String,
}

/// Why a state file can't be read, worded to follow "the state file" in a message.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    /// The file belongs to this other metawatch command, so it must not be moved aside.
    #[error("belongs to metawatch {}", printable(.0))]
    OfCommand(String),
    #[error("{0}")]
    Invalid(String),
}

impl Unreadable {
    fn failure(&self, path: &Path) -> Failure {
        let hint = match self {
            Self::OfCommand(_) => "give each command its own --state FILE",
            Self::Invalid(_) => {
                "check what wrote the file. `metawatch run` would move it aside and start without it"
            }
        };
        Failure::new(FailureKind::Io, format!("the state file {} {self}", path.display()), hint)
    }
}

/// An open state file, locked against other watchers.
#[derive(Debug)]
pub(crate) struct StateFile {
    pub(crate) path: PathBuf,
    /// Dropping it releases the lock. `None` if the disk was failing, in which case each write tries to take it.
    lock: Option<File>,
    /// Whether the disk failed to read the file, which must then be kept instead of overwritten.
    is_unread: bool,
}

/// The handle of the thread that writes the state file.
#[derive(Debug)]
pub(crate) struct StateWriter<T> {
    states: SyncSender<T>,
    unsynced: Arc<AtomicU64>,
}

impl StateFile {
    /// Opens the file and reads the saved state, if any. Returns `None` if the state is kept only in memory.
    /// A damaged file is moved aside, which is not an error, and neither is a failing disk. Fails if an explicitly
    /// chosen path is wrong, or is used by another process or command.
    pub(crate) fn open<T: Persistent>(
        location: &StateLocation,
    ) -> Result<Option<(Self, Option<T>)>, Failure> {
        let (path, is_required) = match location {
            StateLocation::Nowhere => return Ok(None),
            StateLocation::IfPossible(path) => (path, false),
            StateLocation::In(path) => (path, true),
        };
        let own = path.clone();
        let claimed = disk::within(disk::OPEN_TIMEOUT, move || claim(&own));
        let failure = match claimed.unwrap_or_else(|| Err(ClaimError::Disk(disk::NOT_RESPONDING.to_owned())))
        {
            Ok((lock, held)) => {
                return Ok(Some((Self { path: path.clone(), lock: Some(lock), is_unread: false }, held)));
            }
            Err(ClaimError::Mistake(failure)) if is_required => return Err(failure),
            Err(ClaimError::Mistake(failure)) => failure,
            Err(ClaimError::Disk(why)) => {
                // A container with a read-only file system never has a file at the default path.
                let opened = Self::read_only(path);
                if is_required || opened.0.is_unread || opened.1.is_some() {
                    let hint = "repair the disk. The file is written again as soon as that works";
                    tracing::warn!(
                        hint,
                        "cannot write the state file {}: {why}, so {}",
                        path.display(),
                        T::WITHOUT
                    );
                    return Ok(Some(opened));
                }
                cannot_use(path, &why)
            }
        };
        tracing::warn!(hint = failure.hint(), "{failure}, so {}", T::WITHOUT);
        Ok(None)
    }

    /// Opens `FILE.name`, if that is possible.
    pub(crate) fn open_companion<T: Persistent>(&self, name: &str) -> Option<(Self, Option<T>)> {
        let path = self.path.with_added_extension(name);
        if self.lock.is_some() {
            Self::open(&StateLocation::IfPossible(path)).ok()?
        } else if self.is_unread {
            // Each attempt on a hung disk would delay the start further.
            Some((Self { path, lock: None, is_unread: true }, None))
        } else {
            Some(Self::read_only(&path))
        }
    }

    /// Reads what it can from a disk that doesn't accept writes.
    fn read_only<T: Persistent>(path: &Path) -> (Self, Option<T>) {
        let own = path.to_owned();
        let held = disk::within(disk::OPEN_TIMEOUT, move || read(&own).ok()).flatten();
        (Self { path: path.to_owned(), lock: None, is_unread: held.is_none() }, held.flatten())
    }

    /// Starts the thread that writes the file. The thread calls `saved` with the result of each write. A hung
    /// disk blocks only that thread.
    pub(crate) fn into_writer<T: Persistent>(
        self,
        saved: impl Fn(Result<(), String>) + Send + 'static,
    ) -> io::Result<StateWriter<T>> {
        let (states, waiting) = sync_channel::<T>(1);
        let (woken, wakes) = sync_channel::<()>(1);
        let newest = Arc::new(Mutex::new(None));
        let unsynced = Arc::new(AtomicU64::new(0));
        let Self { path, mut lock, is_unread } = self;
        // This thread syncs the latest state file to disk, in case the host crashes. It is separate so that
        // writes never wait for `fsync`.
        let (file, failed) = (newest.clone(), unsynced.clone());
        thread::Builder::new().name("state-sync".to_owned()).spawn(move || {
            for () in wakes {
                let file: Option<File> = file.lock().unwrap_or_else(PoisonError::into_inner).take();
                if file.is_some_and(|file| file.sync_all().is_err()) {
                    failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        })?;
        let write = move || {
            for state in waiting {
                if lock.is_none() {
                    match claim_late::<T>(&path, is_unread) {
                        Ok(claimed) => lock = Some(claimed),
                        Err(error) => {
                            saved(Err(error.to_string()));
                            continue;
                        }
                    }
                }
                let written = encode(&state)
                    .map_err(|error| error.to_string())
                    .and_then(|bytes| replace(&path, &bytes, 0o600).map_err(|error| reason(&error)));
                saved(written.map(|file| {
                    *newest.lock().unwrap_or_else(PoisonError::into_inner) = Some(file);
                    // A full channel is fine: the sync thread is already due to wake up, and will sync the
                    // newest file.
                    woken.try_send(()).ok();
                }));
            }
            drop(lock);
        };
        thread::Builder::new().name("state-file".to_owned()).spawn(write)?;
        Ok(StateWriter { states, unsynced })
    }
}

/// Explains an error of [`StateFile::into_writer`].
pub(crate) fn writer_failure(error: io::Error) -> Failure {
    let message = format!("cannot start the thread that writes the state file: {error}");
    Failure::new(FailureKind::Io, message, "check how many threads this process may start (ulimit -u)")
}

/// Why a state file can't be used.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    /// The path or its permissions are wrong, which only the operator can change.
    #[error("{0}")]
    Mistake(Failure),
    #[error("{0}")]
    Disk(String),
}

/// Locks the file and reads the saved state, if any.
fn claim<T: Persistent>(path: &Path) -> Result<(File, Option<T>), ClaimError> {
    let failed = |error: io::Error| match disk::is_disk_failure(&error) {
        true => ClaimError::Disk(reason(&error)),
        false => ClaimError::Mistake(cannot_use(path, &reason(&error))),
    };
    check_kind(path).map_err(ClaimError::Mistake)?;
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        fs::create_dir_all(dir).map_err(failed)?;
    }
    let lock = open_lock(path).map_err(failed)?;
    match try_lock(&lock) {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let message = format!("another metawatch process is using the state file {}", path.display());
            let hint = "give each watcher its own --state FILE, or --state none";
            return Err(ClaimError::Mistake(Failure::new(FailureKind::Io, message, hint)));
        }
        Err(TryLockError::Error(error)) => {
            return Err(ClaimError::Disk(format!("it cannot be locked ({})", reason(&error))));
        }
    }
    let held = match read(path) {
        Ok(held) => held,
        Err(why @ Unreadable::OfCommand(_)) => return Err(ClaimError::Mistake(why.failure(path))),
        Err(Unreadable::Invalid(why)) => {
            set_aside::<T>(path, &why).map_err(failed)?;
            None
        }
    };
    remove_leftovers(path).map_err(failed)?;
    Ok((lock, held))
}

/// Locks the file once its disk has recovered. If the process had to start without the saved state, keeps a copy.
fn claim_late<T: Persistent>(path: &Path, is_unread: bool) -> Result<File, ClaimError> {
    let (lock, held) = claim::<T>(path)?;
    if is_unread && held.is_some() {
        set_aside::<T>(path, "couldn't be read at startup")
            .map_err(|error| ClaimError::Disk(reason(&error)))?;
    }
    Ok(lock)
}

impl<T> StateWriter<T> {
    /// Queues `state` to be written to the state file. Returns false, without queuing it, if an earlier state
    /// is still waiting.
    pub(crate) fn save(&self, state: T) -> bool {
        self.states.try_send(state).is_ok()
    }

    /// Returns how many writes of the state file could not be synced to the disk. They may not survive a
    /// power failure.
    pub(crate) fn unsynced(&self) -> u64 {
        self.unsynced.load(Ordering::Relaxed)
    }
}

/// Checks whether a watcher could use this file, without keeping a lock or leaving any change behind. Returns
/// what was found, worded to follow the path.
pub(crate) fn usable(path: &Path) -> Result<&'static str, Failure> {
    check_kind(path)?;
    if let Ok(lock) = open_regular(&path.with_added_extension("lock"), OpenOptions::new().read(true))
        && let Err(TryLockError::WouldBlock) = lock.try_lock_shared()
    {
        return Ok("is in use by a running metawatch");
    }
    let mut dirs =
        path.ancestors().skip(1).map(|dir| if dir == Path::new("") { Path::new(".") } else { dir });
    let there = dirs.find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let trial = tempfile::Builder::new().prefix(".metawatch-").tempfile_in(there);
    drop(trial.map_err(|error| cannot_use(path, &format!("{}: {}", there.display(), reason(&error))))?);
    let held = read::<ReplicatedState>(path).map_err(|why| why.failure(path))?;
    Ok(if held.is_some() { "exists and is writable" } else { "is writable" })
}

fn try_lock(lock: &File) -> Result<(), TryLockError> {
    for _ in 0..LOCK_RETRIES {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
            locked => return locked,
        }
    }
    lock.try_lock()
}

fn cannot_use(path: &Path, why: &str) -> Failure {
    let message = format!("cannot use the state file {}: {why}", path.display());
    let hint = "choose a --state FILE in a directory that this user can write to, or --state none";
    Failure::new(FailureKind::Io, message, hint)
}

/// Fails if the path exists and is not a regular file.
fn check_kind(path: &Path) -> Result<(), Failure> {
    let file = if path.is_symlink() { Err("it is a symbolic link") } else { file_at(path) };
    file.map(drop).map_err(|why| cannot_use(path, why))
}

/// Opens or creates the lock file of the state file `path`, without locking it.
fn open_lock(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).write(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    open_regular(&path.with_added_extension("lock"), &mut options)
}

fn encode<T: Persistent>(state: &T) -> serde_json::Result<Vec<u8>> {
    let body = serde_json::to_vec(state)?;
    let mut bytes = serde_json::to_vec(&Header {
        metawatch_state: VERSION,
        of: T::OF.map(str::to_owned),
        sha256: checksum(&body),
    })?;
    bytes.push(b'\n');
    bytes.extend(body);
    bytes.push(b'\n');
    Ok(bytes)
}

fn checksum(body: &[u8]) -> String {
    Sha256::digest(body).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads the saved state, or returns `None` if the file doesn't exist.
fn read<T: Persistent>(path: &Path) -> Result<Option<T>, Unreadable> {
    let mut bytes = Vec::new();
    let file = open_regular(path, OpenOptions::new().read(true));
    match file.and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(_) => decode(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Unreadable::Invalid(format!("cannot be read ({})", reason(&error)))),
    }
}

fn decode<T: Persistent>(bytes: &[u8]) -> Result<T, Unreadable> {
    let foreign = || Unreadable::Invalid("was not written by metawatch".to_owned());
    let at = bytes.iter().position(|byte| *byte == b'\n').ok_or_else(foreign)?;
    let (line, body) = (&bytes[..at], bytes[at + 1..].trim_ascii_end());
    let header: Header = serde_json::from_slice(line).map_err(|_| foreign())?;
    if header.metawatch_state != VERSION {
        let version = header.metawatch_state;
        let why = format!("has version {version}, but this metawatch supports only version {VERSION}");
        return Err(Unreadable::Invalid(why));
    }
    if header.of.as_deref() != T::OF {
        return Err(Unreadable::OfCommand(header.of.unwrap_or_else(|| "run".to_owned())));
    }
    if header.sha256 != checksum(body) {
        return Err(Unreadable::Invalid("is damaged (its checksum does not match)".to_owned()));
    }
    serde_json::from_slice(body)
        .map_err(|error| Unreadable::Invalid(format!("cannot be parsed ({})", parser_error(error))))
}

/// Renames the file to the first unused `FILE.set-aside-N`, and logs `why`, which follows "the state file".
fn set_aside<T: Persistent>(path: &Path, why: &str) -> io::Result<()> {
    for number in 1..=100 {
        let aside = path.with_added_extension(format!("set-aside-{number}"));
        if !aside.exists() {
            fs::rename(path, &aside)?;
            tracing::error!(
                file = %path.display(),
                kept_as = %aside.display(),
                "the state file {why}. It has been moved aside, and {}",
                T::SET_ASIDE
            );
            return Ok(());
        }
    }
    Err(io::Error::other("there are already 100 *.set-aside-* files next to it, which must be removed first"))
}

#[cfg(test)]
mod tests;
