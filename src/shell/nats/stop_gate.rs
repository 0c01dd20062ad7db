//! Repeats `ok-to-stop` for `--wait`.

use std::time::Duration;

use tokio::time::{sleep, timeout_at};

use super::config::ConnectConfig;
use super::connections::Connections;
use super::gate_reports;
use crate::base::failure::{Failure, FailureKind};
use crate::decide::stop_gate::{self, GateDecision, KnownGaps, SNAPSHOT_INTERVAL, Safety, StopRequest};
use crate::shell::clock::Clock;

/// With `--wait`, the pause before checking again whether the servers can be stopped.
const PAUSE: Duration = Duration::from_millis(500);

/// Checks whether the servers in `stop` can be stopped, and repeats until that is safe or `wait` has elapsed.
/// `progress` receives the intermediate decisions. The critical alerts of a running watcher with the subject
/// `prefix` are taken into account.
pub(crate) async fn evaluate(
    config: &ConnectConfig,
    stop: &StopRequest,
    prefix: &str,
    wait: Duration,
    mut progress: impl FnMut(&GateDecision),
) -> Result<GateDecision, Failure> {
    let clock = Clock::new();
    let until = clock.now().plus(wait);
    let (mut servers, mut gaps) = (connections(config, prefix, clock), KnownGaps::default());
    let mut attempt = async || {
        let evidence = stop_gate::collect(&mut servers, vec![stop.clone()], gaps.clone()).await;
        // The next attempt opens a new connection for lists, in case the poller has moved to another server.
        servers.lister = None;
        let evidence = evidence?;
        gaps = evidence.gaps().unwrap_or_else(|| gaps.clone());
        if stop.any {
            gate_reports::send(&servers.link().await?.client, prefix, &evidence.reports(stop)).await;
        }
        Ok(evidence.decision(stop).decided_at(clock.now()))
    };
    let mut last = attempt().await;
    while !clock.now().has_reached(until) {
        match &last {
            Ok(decision) if decision.safety() == Safety::Safe => break,
            Ok(decision) => progress(decision),
            Err(failure) if is_transient(failure) => {
                progress(&GateDecision::cannot_tell(failure.to_string()))
            }
            Err(_) => break,
        }
        let next = async {
            sleep(PAUSE).await;
            attempt().await
        };
        let Ok(next) = timeout_at(clock.instant(until), next).await else { break };
        last = next;
    }
    last
}

/// Returns connections that notice a frozen server soon enough for `ok-to-stop`.
pub(crate) fn connections<'a>(config: &ConnectConfig, prefix: &'a str, clock: Clock) -> Connections<'a> {
    Connections::new(&config.watching_every(SNAPSHOT_INTERVAL), prefix, clock)
}

/// Whether a restarting server could have caused the failure, so that a retry may succeed.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind(), FailureKind::Unreachable | FailureKind::Disconnected | FailureKind::NoReply)
}
