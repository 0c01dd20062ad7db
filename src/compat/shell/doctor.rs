//! The backward-compatible entry point for `doctor`.

use crate::shell::daemon::RunOptions;
use crate::shell::doctor::examine_users;
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::tools::doctor::Item;

/// Checks everything that `metawatch run` would use with these options. Passes each finding to `report` as
/// soon as it is known.
///
/// Fails only if the connection for polling cannot be opened. Every other problem is reported as a finding.
pub async fn examine(
    config: &ConnectConfig,
    options: &RunOptions,
    report: &mut dyn FnMut(Item),
) -> Result<(), Failure> {
    examine_users(config, options, report).await.map(drop)
}
