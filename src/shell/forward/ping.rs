//! Calls `--ping-url` when [`PingSchedule`] says so, in a task of its own so that no notification waits for
//! it.

use tokio::task::JoinSet;

use super::args::ForwardArgs;
use super::receiver::{Endpoint, describe_error, read_beginning, tls_config};
use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::forward::Forward;
use crate::forward::ping::{PingSchedule, outcome};
use crate::shell::daemon::log;
use crate::shell::nats::config::Env;

/// Returns the dead man's switch at `--ping-url`, if that is set: an external service that pages when the forwarder
/// stops calling it.
pub(super) fn service(args: &ForwardArgs, env: &Env) -> Result<Option<Endpoint>, Failure> {
    let Some(given) = &args.ping_url else { return Ok(None) };
    let tls = tls_config(args.receiver_tlsca.as_deref())?;
    let credentials_hint = "use a URL that has its token in the path or the query, such as ?apiKey=KEY";
    Endpoint::parse("--ping-url", "ping service", given, credentials_hint, &tls, env).map(Some)
}

/// Sends one ping. It is a GET, because older versions of Uptime Kuma accept nothing else.
/// healthchecks.io, Dead Man's Snitch, Opsgenie and Grafana IRM accept GET too.
pub(super) async fn send(service: Endpoint) -> Result<(), String> {
    let response = service.client.get(service.url).send().await.map_err(describe_error)?;
    outcome(response.status().as_u16(), &read_beginning(response).await)
}

/// Calls the dead man's switch periodically while the forwarder runs.
pub(super) struct Pinger {
    service: Endpoint,
    schedule: PingSchedule,
    in_flight: JoinSet<Result<(), String>>,
}

impl Pinger {
    pub(super) fn new(service: Endpoint, now: Stamp) -> Self {
        tracing::info!("calling {} once a minute", service.name);
        Self { schedule: PingSchedule::new(service.name.clone(), now), service, in_flight: JoinSet::new() }
    }

    /// Starts a ping if one is due. Returns the time of the next ping.
    pub(super) fn poll(&mut self, forward: &Forward, now: Stamp) -> Option<Stamp> {
        let (is_due, line) = self.schedule.poll(forward, now);
        line.iter().for_each(log);
        if is_due {
            self.in_flight.spawn(send(self.service.clone()));
        }
        self.schedule.next_wake(now)
    }

    /// Waits for the ping in flight, and handles its outcome. Returns `None` at once if there is none.
    pub(super) async fn join(&mut self) -> Option<()> {
        let outcome = self.in_flight.join_next().await?.ok()?;
        self.schedule.handle_outcome(&outcome).iter().for_each(log);
        Some(())
    }
}
