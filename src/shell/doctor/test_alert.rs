//! Publishes a test alert and its resolution, on the same connection and subjects as real alerts.

use std::time::Duration;

use super::probe::Probe;
use crate::base::failure::Failure;
use crate::doctor::test_alert::TestAlert;
use crate::doctor::{Item, Outcome};
use crate::shell::clock::Clock;
use crate::shell::daemon::RunConfig;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Retry, connect};

/// How long the test alert fires. It must be under 10 s, after which subscribers would resolve the alert
/// themselves, because no watcher's heartbeat lists it.
const FIRING_DURATION: Duration = Duration::from_secs(5);

/// Fires the test alert, and resolves it after [`FIRING_DURATION`] or when `stop` completes.
pub(crate) async fn send(
    config: &ConnectConfig,
    watcher: &RunConfig,
    system: Option<String>,
    stop: impl Future<Output = ()>,
    emit: &mut dyn FnMut(Item),
) -> Result<(), Failure> {
    let clock = Clock::new();
    let connection = connect(watcher.alerts.as_ref().unwrap_or(config), Retry::Once).await?;
    let mut probe = Probe::new(connection, clock).await;
    let alert = TestAlert { settings: &watcher.settings, system, since: clock.now() };
    let item = |subject: &str, sent: &Result<(), String>| match sent {
        Ok(()) => Item::new("test", Outcome::Ok, format!("published {subject}")),
        Err(why) => Item::new("test", Outcome::Failed, format!("{subject}: {why}")),
    };
    let firing = async {
        for outgoing in alert.firing() {
            emit(item(&outgoing.subject, &probe.publish(&outgoing).await));
        }
        let text = format!(
            "the test alert resolves in {} s. Alertmanager drops it if group_wait is longer",
            FIRING_DURATION.as_secs()
        );
        emit(Item::new("test", Outcome::Note, text));
        tokio::time::sleep(FIRING_DURATION).await;
    };
    // Poll `stop` first to install the signal handler, so that an interrupted test still sends the
    // resolution.
    tokio::select! {
        biased;
        () = stop => {}
        () = firing => {}
    }
    for outgoing in alert.resolved(clock.now()) {
        emit(item(&outgoing.subject, &probe.publish(&outgoing).await));
    }
    Ok(())
}
