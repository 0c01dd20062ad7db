//! Sends the results ("reports") of `ok-to-stop --any` to all watchers, which raise a warning if the command
//! keeps refusing.

use std::time::Duration;

use async_nats::{Client, Subscriber};
use futures_util::StreamExt;
use tokio::time::timeout;

use crate::observe::gate_reports::GateReport;

/// The size limit for a message with an `ok-to-stop` result. Larger messages are ignored.
const BYTES_MAX: usize = 32 << 10;
/// The longest time that `ok-to-stop` spends sending its result to the watchers.
const FLUSH_MAX: Duration = Duration::from_millis(250);

/// Returns the subject on which `ok-to-stop` sends its results to the watchers. The permissions for
/// `<prefix>.watcher.*` already cover it, and the election ignores it because its last token starts with
/// `inventory`.
fn subject(prefix: &str) -> String {
    format!("{prefix}.watcher.inventory-gate")
}

/// Sends the results of `ok-to-stop --any` to the watchers on a best-effort basis. A failure doesn't affect
/// the command's outcome.
pub(super) async fn send(client: &Client, prefix: &str, reports: &[GateReport]) {
    let sending = async {
        for report in reports {
            client.publish(subject(prefix), serde_json::to_vec(report).ok()?.into()).await.ok()?;
        }
        client.flush().await.ok()
    };
    if !matches!(timeout(FLUSH_MAX, sending).await, Ok(Some(()))) {
        tracing::debug!("cannot report the result to the watchers");
    }
}

/// A watcher's subscription to the results of `ok-to-stop --any`.
pub(crate) struct GateReports(Option<Subscriber>);

impl GateReports {
    pub(crate) async fn subscribe(client: &Client, prefix: &str) -> Self {
        Self(client.subscribe(subject(prefix)).await.ok())
    }

    /// Returns the next `ok-to-stop` result, or `None` if the subscription has failed or ended. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<GateReport> {
        loop {
            let payload = self.0.as_mut()?.next().await?.payload;
            let read = (payload.len() <= BYTES_MAX).then(|| serde_json::from_slice(&payload).ok());
            match read.flatten() {
                Some(report) => return Some(report),
                None => tokio::task::yield_now().await,
            }
        }
    }
}
