//! Runs the servers' own health checks for `metawatch check`.

use std::time::Duration;

use crate::inspect::health::HealthChecks;
use crate::observe::asset_snapshot::TargetServer;
use crate::shell::clock::Clock;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::health;

/// How long a server may take for each reply of its health check.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Requests a health check from each target. `left` is the time remaining until `--deadline`.
pub(super) async fn request(
    handle: &FailoverHandle,
    targets: Vec<TargetServer>,
    left: Option<Duration>,
) -> HealthChecks {
    if targets.is_empty() {
        return HealthChecks::default();
    }
    let checks = async {
        let responses = health::list_and_check(handle, &targets, Clock::new(), TIMEOUT).await;
        responses.into_iter().map(|response| response.check).collect()
    };
    let checks = tokio::time::timeout(left.unwrap_or(Duration::MAX), checks).await;
    let checks = checks.unwrap_or_else(|_| {
        vec![Err("the health check did not finish before --deadline".to_owned()); targets.len()]
    });
    HealthChecks(targets.into_iter().zip(checks).collect())
}
