//! Keeps a broken or hung disk from stopping a watcher or forwarder before it has started.

use std::io::{self, ErrorKind};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// How long a disk may take to open and read a file at startup.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const NOT_RESPONDING: &str = "the disk is not responding";

/// Runs `work` on another thread, and abandons it after `limit`, because a blocked system call can't be cancelled.
pub(crate) fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = sync_channel(1);
    std::thread::spawn(move || done.send(work()).ok());
    result.recv_timeout(limit).ok()
}

/// Whether the operating system blames the disk, rather than a path or a permission that the operator got wrong.
pub(crate) fn is_disk_failure(error: &io::Error) -> bool {
    use ErrorKind::{
        AlreadyExists, InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound, PermissionDenied,
    };
    let mistakes = [
        AlreadyExists,
        InvalidFilename,
        InvalidInput,
        IsADirectory,
        NotADirectory,
        NotFound,
        PermissionDenied,
    ];
    error.raw_os_error().is_some() && !mistakes.contains(&error.kind())
}
