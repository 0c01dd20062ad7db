//! The released way to run a watcher.

use crate::shell::daemon::{RunConfig, RunOptions, watch};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

/// Watches until `shutdown` is ready. Fails when something that it needs cannot be used at the start (such as
/// a file), or when a task that it needs ends early.
///
/// Without a connection it waits for one, without a time limit.
pub async fn run(
    config: &ConnectConfig,
    options: RunOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    watch(config, RunConfig::new(options), shutdown).await
}
