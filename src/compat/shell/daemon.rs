//! The backward-compatible entry point for running a watcher.

use crate::shell::daemon::{RunConfig, RunOptions, watch};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

/// Runs a watcher until `shutdown` completes. Fails if a required resource, such as a file, is unusable at
/// startup, or if a required task exits early.
///
/// If NATS is unreachable, the watcher waits indefinitely for a connection.
pub async fn run(
    config: &ConnectConfig,
    options: RunOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    watch(config, RunConfig::new(options), shutdown).await
}
