//! The I/O of `metawatch forward`: subscribes to alerts and heartbeats, and sends each HTTP post in its own
//! task. [`crate::forward`] decides what to post.

mod args;
mod format;
mod ping;
mod receiver;
mod runbook_url;
mod saver;
mod setup;
mod subscriptions;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::failure::Failure;
use crate::base::log::Level;
use crate::base::stamp::Stamp;
use crate::base::text::join_some;
use crate::doctor::forwarders;
use crate::forward::response::{HttpResponse, Meaning};
use crate::forward::{ConnectionStatus, Forward, ForwardRules, Receiver, ReceiverKind};
use crate::present::runbook::RunbookUrl;
use crate::shell::clock::Clock;
use crate::shell::daemon::log;
use crate::shell::files::state_file::StateLocation;
use crate::shell::nats::config::{ConnectConfig, Env};
use crate::shell::nats::connect::{FailoverHandle, Retry, connect_subscriber};
use crate::shell::nats::listen::wait_until;
use crate::shell::service_manager::StatusLine;
pub(crate) use args::ForwardArgs;
use ping::Pinger;
use receiver::{HttpReceiver, PostResult};
use saver::Saver;
use setup::receivers;
use subscriptions::Subscriptions;

/// How long a shutdown waits for queued notifications to be delivered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shutdown waits for the state file to be written.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Forwards alerts until `shutdown` completes. If no server is reachable, keeps trying to connect
/// indefinitely.
pub(crate) async fn run(
    connection: &ConnectConfig,
    args: &ForwardArgs,
    env: &Env,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::pin!(shutdown);
    let receivers = receivers(args, env)?;
    let ping_service = ping::service(args, env)?;
    let runbook_url = runbook_url::parse(args.runbook_url.as_ref())?;
    let clock = Clock::new();
    let usual = || saver::default_location(env, connection, &args.prefix, &names(&receivers));
    let (saver, restored) = Saver::open(&args.state.as_deref().map_or_else(usual, StateLocation::named))?;
    let connection = &connection.with_state_file(saver.path.as_deref());
    let status = StatusLine::of(env);
    let mut forward = forwarder(&receivers, args, runbook_url, clock.now());
    if let Some(restored) = restored {
        forward.restore(restored, clock.now()).iter().for_each(log);
        forward.hold_restored_pages(clock.now());
    }
    forward.set_connection_status(ConnectionStatus::NeverConnected, clock.now());
    let receivers = receivers.into_iter().map(Arc::new).collect();
    let pinger = ping_service.map(|service| Pinger::new(service, clock.now()));
    let mut driver = Driver { forward, receivers, clock, saver, posts: JoinSet::new(), pinger };
    let (connection_status, status_updates) = watch::channel(ConnectionStatus::NeverConnected);
    let show = |failure: &Failure| {
        status.show_failure(failure);
        connection_status.send_replace(
            failure.rejection.map_or(ConnectionStatus::NeverConnected, ConnectionStatus::Rejected),
        );
    };
    // Run the forwarder while connecting, so that it can alert on missing heartbeats even if NATS is
    // unreachable.
    let link = tokio::select! {
        biased;
        () = &mut shutdown => {
            driver.shut_down().await;
            return Ok(());
        }
        link = connect_subscriber(connection, Retry::Forever, &args.prefix, show) => link?,
        never = driver.run_while_connecting(status_updates) => match never {},
    };
    let (alerts_on, _) = subscriptions::subjects(&args.prefix);
    let server = link.client.server_info().server_name;
    link.spawn(warn_outside_system_account);
    let mut subscriptions = Subscriptions::open(link, &args.prefix).await?;
    for receiver in &driver.receivers {
        tracing::info!(subject = alerts_on, server, "forwarding to {}", receiver.endpoint.name);
    }
    loop {
        let input = tokio::select! {
            biased;
            () = &mut shutdown => break,
            input = driver.step(subscriptions.next()) => input,
        };
        if let Some(input) = input {
            if let Some(link) = input.link() {
                status.show(&driver.status(link));
            }
            subscriptions.handle(input, &mut driver.forward, clock).await?;
        }
    }
    driver.shut_down().await;
    Ok(())
}

async fn warn_outside_system_account(link: FailoverHandle) {
    let hint = forwarders::REMEDY;
    match link.is_in_system_account().await {
        Some(true) => {}
        Some(false) => {
            tracing::warn!(hint, "the forwarder is not in the system account: {}", forwarders::RISK)
        }
        None => tracing::info!(
            "cannot tell whether the forwarder is in the system account. If it is not, {}",
            forwarders::RISK
        ),
    }
}

/// The name of a receiver or of the ping service, and why it didn't accept a test, if so.
pub(crate) type TestResult = (String, Option<String>);

/// Posts a test alert to every receiver.
pub(crate) async fn test(args: &ForwardArgs, env: &Env) -> Result<Vec<TestResult>, Failure> {
    let receivers = receivers(args, env)?;
    // Validate `--ping-url` before sending anything, because the test alert pages real people.
    ping::service(args, env)?;
    let now = Clock::new().now();
    let mut forward = forwarder(&receivers, args, runbook_url::parse(args.runbook_url.as_ref())?, now);
    forward.test(now).iter().for_each(log);
    let mut answers = Vec::new();
    while let Some(post) = forward.poll_post(now) {
        let Some(receiver) = receivers.get(post.receiver) else { continue };
        let result = receiver.post(&post, forward.is_already_over(post.receiver), now).await;
        let is_taken = result.answer.meaning() == Meaning::Taken;
        let refusal = if is_taken && result.has_response() {
            None
        } else {
            let empty = HttpResponse::None("its template renders nothing for a test alert".to_owned());
            let (why, _) = if is_taken { &empty } else { &result.answer }.in_words();
            let body = receiver.explanation(result).await;
            Some(if body.is_empty() { why } else { format!("{why}. Response: {body}") })
        };
        answers.push((receiver.endpoint.name.clone(), refusal));
    }
    Ok(answers)
}

/// Calls `--ping-url` once. Returns `None` if the flag isn't set.
pub(crate) async fn test_ping(args: &ForwardArgs, env: &Env) -> Result<Option<TestResult>, Failure> {
    let Some(service) = ping::service(args, env)? else { return Ok(None) };
    Ok(Some((service.name.clone(), ping::send(service).await.err())))
}

fn names(receivers: &[HttpReceiver]) -> Vec<(ReceiverKind, String)> {
    receivers.iter().map(|receiver| (receiver.format.kind(), receiver.endpoint.name.clone())).collect()
}

fn forwarder(
    receivers: &[HttpReceiver],
    args: &ForwardArgs,
    runbook_url: Option<RunbookUrl>,
    now: Stamp,
) -> Forward {
    let rules = ForwardRules { only_firing: args.only_firing, keep: args.keep };
    let configured = receivers.iter().map(|http| {
        let mut receiver = Receiver::new(http.format.kind(), http.endpoint.name.clone());
        (receiver.fingerprint, receiver.audience) = (http.fingerprint(), http.format.audience());
        (receiver.only_critical, receiver.runbook_url) = (args.only_critical, runbook_url.clone());
        receiver
    });
    let mut forward = Forward::new(configured.collect(), rules, now);
    forward.set_host(&super::host::HOST);
    forward
}

/// The forwarder's state machine, and the tasks that send its HTTP requests to the receivers.
struct Driver {
    forward: Forward,
    receivers: Vec<Arc<HttpReceiver>>,
    clock: Clock,
    saver: Saver,
    posts: JoinSet<(usize, PostResult)>,
    pinger: Option<Pinger>,
}

impl Driver {
    /// Returns the status line for systemd.
    fn status(&self, link: ConnectionStatus) -> String {
        let names = self.receivers.iter().map(|receiver| receiver.endpoint.name.clone());
        match link {
            ConnectionStatus::Up => format!("forwarding to {}", join_some(names)),
            ConnectionStatus::Lost | ConnectionStatus::NeverConnected => {
                "connection lost, reconnecting".to_owned()
            }
            ConnectionStatus::Rejected(rejection) => rejection.headline("the forwarder"),
        }
    }

    /// Keeps running timers and sending posts while the first NATS connection is being established.
    async fn run_while_connecting(
        &mut self,
        mut status_updates: watch::Receiver<ConnectionStatus>,
    ) -> Infallible {
        loop {
            if self.step(status_updates.changed()).await.is_some() {
                self.forward.set_connection_status(*status_updates.borrow(), self.clock.now());
            }
        }
    }

    /// Sends the notifications that are due, and then waits for the `next` future, a receiver's HTTP response
    /// or a timer. Returns `Some` only if `next` completed.
    async fn step<T>(&mut self, next: impl Future<Output = T>) -> Option<T> {
        let now = self.clock.now();
        while let Some(post) = self.forward.poll_post(now) {
            let Some(receiver) = self.receivers.get(post.receiver).cloned() else { continue };
            let is_over = self.forward.is_already_over(post.receiver);
            self.posts.spawn(async move { (post.receiver, receiver.post(&post, is_over, now).await) });
        }
        self.saver.save(&self.forward, &self.clock);
        let next_ping = self.pinger.as_mut().and_then(|pinger| pinger.poll(&self.forward, now));
        let wakes = [next_ping, self.forward.next_wake(now), self.saver.next_at(&self.forward, now)];
        let until =
            wakes.into_iter().flatten().min_by_key(|at| at.steady_ns()).map(|at| self.clock.instant(at));
        tokio::select! {
            biased;
            Some(done) = self.posts.join_next() => {
                if let Ok((receiver, result)) = done {
                    let now = self.clock.now();
                    let mut lines = self.forward.handle_response(receiver, &result.answer, now);
                    // Don't log a successful delivery if no request was sent. That happens when a template
                    // renders an empty body.
                    lines.retain(|line| result.has_response() || line.level > Level::Info);
                    lines.iter().for_each(log);
                    if let Some(clock_ns) = result.clock_ns {
                        self.forward.set_clock(receiver, clock_ns, now);
                    }
                }
                None
            }
            Some(()) = async { self.pinger.as_mut()?.join().await } => None,
            next = next => Some(next),
            // Check the timer last, so that a heartbeat that has arrived but is still unread isn't reported
            // as missing.
            () = wait_until(until) => {
                self.forward.handle_timeout(self.clock.now()).iter().for_each(log);
                None
            }
        }
    }

    /// Delivers the queued notifications, as far as time allows, and writes the state file.
    async fn shut_down(mut self) {
        self.pinger = None;
        let posting = async {
            while !self.forward.is_idle(self.clock.now()) {
                self.step(std::future::pending::<()>()).await;
            }
        };
        if timeout(DRAIN_TIMEOUT, posting).await.is_err() {
            tracing::warn!(waiting = self.forward.waiting(), "stopped before all alerts were delivered");
        }
        if timeout(SAVE_TIMEOUT, self.saver.finish(&self.forward, &self.clock)).await.is_err() {
            tracing::error!("stopped before the state file was written");
        }
    }
}
