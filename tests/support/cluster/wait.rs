//! How long tests wait.

use std::time::Duration;

/// The timeout of every wait: long enough for a slow and noisy machine.
pub const LONG: Duration = Duration::from_secs(90);

/// Awaits `future`, and panics with a message that names `what` if it takes longer than [`LONG`].
pub async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, future).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}
