//! The log of a watcher or forwarder. It passes through a bounded queue, so that a log collector that stops reading
//! costs log lines instead of pages.

use std::io::{self, Write};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use super::disk::within;

/// How many lines may wait for stderr. Further lines are dropped.
const LINES_MAX: usize = 4_096;
/// How long an exiting process waits for stderr.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
static WORKER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Makes [`stderr`] write through the queue from now on.
pub(crate) fn start() {
    QUEUE.get_or_init(|| {
        let builder = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).thread_name("log");
        let (queue, worker) = builder.finish(Stderr { reported: 0 });
        *WORKER.lock().unwrap_or_else(PoisonError::into_inner) = Some(worker);
        queue
    });
}

/// Returns the queue, or stderr itself for a one-off command, which must print everything.
pub(crate) fn stderr() -> Box<dyn Write> {
    match QUEUE.get() {
        Some(queue) => Box::new(queue.clone()),
        None => Box::new(io::stderr()),
    }
}

pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.error_counter().dropped_lines() as u64)
}

/// Writes the remaining lines before the process exits.
pub(crate) fn finish() {
    let worker = WORKER.lock().unwrap_or_else(PoisonError::into_inner).take();
    // If the queue is full, the guard says so on stdout, which may be the same blocked pipe.
    worker.and_then(|worker| within(FLUSH_TIMEOUT, move || drop(worker)));
}

struct Stderr {
    /// How many dropped lines the log has mentioned.
    reported: u64,
}

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stderr().write(bytes)
    }

    /// The worker flushes whenever it has emptied the queue, so this warning is not dropped too.
    fn flush(&mut self) -> io::Result<()> {
        let total = dropped_lines();
        let more = total - std::mem::replace(&mut self.reported, total);
        if more > 0 {
            tracing::warn!(
                hint = "check the log collector",
                "dropped {more} log lines, because stderr was blocked"
            );
        }
        Ok(())
    }
}
