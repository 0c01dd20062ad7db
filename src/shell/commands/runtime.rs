//! The async runtime of a command, and the signals that end it.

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
pub(super) async fn stop_signal() {
    cfg_select! {
        unix => {
            use tokio::signal::unix::SignalKind;
            first_of(&[SignalKind::interrupt(), SignalKind::terminate()]).await;
        }
        _ => interrupted().await,
    }
}

/// Waits for any signal after which the terminal must be restored: SIGINT, SIGTERM, SIGHUP or SIGQUIT.
pub(super) async fn leave_signal() {
    cfg_select! {
        unix => {
            use tokio::signal::unix::SignalKind;
            let kinds =
                [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
            first_of(&kinds).await;
        }
        _ => interrupted().await,
    }
}

/// Waits for the first of these signals.
#[cfg(unix)]
async fn first_of(kinds: &[tokio::signal::unix::SignalKind]) {
    let signals: Result<Vec<_>, _> = kinds.iter().map(|kind| tokio::signal::unix::signal(*kind)).collect();
    // If the handlers can't be installed, the signals' default action still terminates the process.
    let Ok(mut signals) = signals else { return std::future::pending().await };
    futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

#[cfg(not(unix))]
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
