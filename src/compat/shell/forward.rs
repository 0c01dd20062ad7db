//! The backward-compatible entry points for forwarding alerts to Alertmanager and plain webhooks.

use crate::shell::failure::Failure;
use crate::shell::forward::{ForwardConfig, ForwardOptions, run, test};
use crate::shell::nats::config::{ConnectConfig, Env};
use crate::tools::forward::answer::Answer;

/// Forwards until `shutdown` is ready. Waits for a connection without a time limit.
///
/// # Errors
///
/// Fails if there is no receiver or an invalid one, if the named state file cannot be used, or if the user
/// may not subscribe to alerts.
pub async fn forward(
    config: &ConnectConfig,
    options: ForwardOptions,
    env: &Env,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    run(config, &ForwardConfig::new(options), env, shutdown).await
}

/// Posts a test alert to every receiver. Returns the name of each, with its response.
///
/// # Errors
///
/// Fails if there is no receiver or an invalid one.
pub async fn test_receivers(options: &ForwardOptions, env: &Env) -> Result<Vec<(String, Answer)>, Failure> {
    Ok(test(&ForwardConfig::new(options.clone()), env)
        .await?
        .into_iter()
        .map(|(name, answer, _)| (name, answer))
        .collect())
}
