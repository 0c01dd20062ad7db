//! Sends a test alert and its end, on the connection and the subjects of real alerts.

use std::future::Future;
use std::time::Duration;

use super::probe::Probe;
use crate::shell::clock::Clock;
use crate::shell::daemon::RunOptions;
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Retry, connect};
use crate::tools::doctor::test_alert::TestAlert;
use crate::tools::doctor::{Item, Outcome};

/// How long the alert fires. After 10 s, subscribers would learn from the heartbeats that it is not open.
const FIRING_DURATION: Duration = Duration::from_secs(5);

/// Lets the alert fire for [`FIRING_DURATION`], or until `stop` is ready.
pub(crate) async fn send(
    config: &ConnectConfig,
    options: &RunOptions,
    system: Option<String>,
    stop: impl Future<Output = ()>,
    emit: &mut dyn FnMut(Item),
) -> Result<(), Failure> {
    let clock = Clock::new();
    let connection = connect(options.alerts.as_ref().unwrap_or(config), Retry::Once).await?;
    let mut probe = Probe::new(connection, clock).await;
    let alert = TestAlert { settings: &options.settings, system, since: clock.now() };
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
    // The signal is watched before anything is sent, so that an interruption still sends the end.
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
