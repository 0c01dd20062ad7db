//! The async runtime of a command, and the signals that end it.

#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

use crate::base::failure::{Failure, FailureKind};

/// Runs a future on this thread.
pub(super) fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(
            FailureKind::Io,
            format!("cannot start: {error}"),
            "check how many files this process may open (ulimit -n)",
        )
    })?;
    let result = runtime.block_on(future);
    // Don't wait for blocking tasks, which may be stuck on a disk or a DNS lookup.
    runtime.shutdown_background();
    result
}

/// Waits for SIGINT or SIGTERM.
#[cfg(unix)]
pub(super) async fn stop_signal() {
    first_of(&[SignalKind::interrupt(), SignalKind::terminate()]).await;
}

/// Waits for any signal after which the terminal must be restored: SIGINT, SIGTERM, SIGHUP or SIGQUIT.
#[cfg(unix)]
pub(super) async fn leave_signal() {
    first_of(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()])
        .await;
}

/// Waits for the first of these signals.
#[cfg(unix)]
async fn first_of(kinds: &[SignalKind]) {
    let signals: Result<Vec<_>, _> = kinds.iter().map(|kind| signal(*kind)).collect();
    // If the handlers can't be installed, the signals' default action still terminates the process.
    let Ok(mut signals) = signals else { return std::future::pending().await };
    futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

/// Waits for Ctrl-C, which stands for all of those signals on other systems.
#[cfg(not(unix))]
pub(super) async fn stop_signal() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(not(unix))]
pub(super) use stop_signal as leave_signal;
