//! The released way to call the doctor.

use crate::shell::daemon::RunOptions;
use crate::shell::doctor::examine_users;
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::tools::doctor::Item;

/// Checks everything that `metawatch run` would use with these options. Reports each finding as soon as it is
/// known.
///
/// Fails if the watching connection cannot be made. Everything else is a finding.
pub async fn examine(
    config: &ConnectConfig,
    options: &RunOptions,
    tell: &mut dyn FnMut(Item),
) -> Result<(), Failure> {
    examine_users(config, options, tell).await.map(drop)
}
