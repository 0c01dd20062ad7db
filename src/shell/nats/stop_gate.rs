//! Carries out the requests of the gate's [`Gathering`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};

use crate::base::name::Name;
use crate::decide::stop_gate::{APART, Evidence, Gathering, Polls, Request, Ruling, Safety, Stop, Watcher};
use crate::observe::census::{Census, Target};
use crate::observe::wire::decode_jsz;
use crate::shell::clock::Clock;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::nats::ask_watcher::{NoAnswer, critical_alerts};
use crate::shell::nats::census::aside;
use crate::shell::nats::collect::{CollectorOptions, PING_JSZ, PING_STATSZ};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Link, Retry, Roamer, connect};
use crate::shell::nats::poller::{Polled, Poller};
use crate::shell::nats::{census, gate_reports, health, request};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);
/// How often a watcher is given a second to answer, in which the request is repeated. Its silence shuts the gate.
const WATCHER_TRIES: usize = 3;
/// How long a poll through one server waits for the others, and how long all such polls may take with their
/// connections.
const POLL_THROUGH: Duration = Duration::from_millis(1_500);
const POLLS_THROUGH: Duration = Duration::from_secs(3);

/// Asks until the stop is safe or `wait` is over, and at least once. `progress` gets each ruling that is not
/// the last. The critical alerts of a watcher under `prefix` count.
pub(crate) async fn ask(
    config: &ConnectConfig,
    stop: &Stop,
    prefix: &str,
    wait: Duration,
    mut progress: impl FnMut(&Ruling),
) -> Result<Ruling, Failure> {
    let clock = Clock::new();
    let until = clock.now().plus(wait);
    let mut gate = Gate::new(config, clock);
    let mut last = gate.attempt(stop, prefix).await;
    while !clock.now().has_reached(until) {
        match &last {
            Ok(ruling) if ruling.safety() == Safety::Safe => break,
            Ok(ruling) => progress(ruling),
            Err(failure) if may_pass(failure) => progress(&Ruling::cannot_tell(failure.to_string())),
            Err(_) => break,
        }
        let next = async {
            sleep(PAUSE).await;
            gate.attempt(stop, prefix).await
        };
        let Ok(next) = timeout_at(clock.instant(until), next).await else { break };
        last = next;
    }
    last
}

/// Whether a server that restarts can be the reason.
fn may_pass(failure: &Failure) -> bool {
    matches!(failure.kind(), FailureKind::Unreachable | FailureKind::Disconnected | FailureKind::NoReply)
}

/// Asks the servers once, for all of these stops. `watcher` returns the critical alerts of the one that asks.
pub(crate) async fn gather<W: Future<Output = Watcher>>(
    config: &ConnectConfig,
    clock: Clock,
    stops: Vec<Stop>,
    watcher: impl Fn() -> W,
) -> Result<Evidence, Failure> {
    Gate::new(config, clock).gather(stops, |_| watcher()).await
}

struct Gate {
    config: ConnectConfig,
    clock: Clock,
    connection: Option<(Roamer, Poller)>,
}

impl Gate {
    fn new(config: &ConnectConfig, clock: Clock) -> Self {
        Self { config: config.watching_every(APART), clock, connection: None }
    }

    async fn connection(&mut self) -> Result<&mut (Roamer, Poller), Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let link = connect(&self.config, Retry::Once).await?;
                (
                    link.roamer(),
                    Poller::new(link, &self.config, self.clock, CollectorOptions::default()).await,
                )
            }
        };
        Ok(self.connection.insert(connection))
    }

    async fn roamer(&mut self) -> Result<Roamer, Failure> {
        Ok(self.connection().await?.0.clone())
    }

    /// Returns the connection for the lists. It goes to the server of the epochs, which reaches most others.
    async fn lists<'a>(&mut self, link: &'a mut Option<Link>) -> Result<&'a mut Link, Failure> {
        let open = match link.take() {
            Some(open) => open,
            None => {
                let preferred = self.connection().await?.1.address();
                connect(&ConnectConfig { preferred, ..self.config.clone() }, Retry::Once).await?
            }
        };
        Ok(link.insert(open))
    }

    async fn attempt(&mut self, stop: &Stop, prefix: &str) -> Result<Ruling, Failure> {
        let clock = self.clock;
        let evidence = self.gather(vec![stop.clone()], |link| ask_watcher(link, prefix, clock)).await?;
        if stop.any {
            gate_reports::send(&self.roamer().await?.client, prefix, &evidence.reports(stop)).await;
        }
        Ok(evidence.ruling(stop).answered_at(clock.now()))
    }

    async fn gather<W: Future<Output = Watcher>>(
        &mut self,
        stops: Vec<Stop>,
        watcher: impl Fn(Roamer) -> W,
    ) -> Result<Evidence, Failure> {
        let (clock, patience) = (self.clock, self.config.timeout);
        let (mut gathering, mut link) = (Gathering::new(stops), None);
        loop {
            gathering = aside(move || {
                gathering.advance(clock.now());
                gathering
            })
            .await;
            let Some(request) = gathering.request(clock.now()) else { break };
            match request {
                Request::Wait(until) => sleep_until(clock.instant(until)).await,
                Request::Epoch(polls) => self.epoch(polls).await?,
                Request::Lists(census, targets, detail) => {
                    let empty = std::mem::replace(census, Census::new(clock.now()));
                    *census =
                        census::take(self.lists(&mut link).await?, empty, targets, detail, patience).await;
                }
                Request::Voters(census, targets) => {
                    census::count_voters(self.lists(&mut link).await?, census, targets, patience).await;
                }
                Request::Health(census, targets) => {
                    check_health(&self.lists(&mut link).await?.roamer(), census, targets, patience).await;
                }
                Request::SystemGroups(census, target) => {
                    census::add_system_groups(self.lists(&mut link).await?, census, &target, patience).await;
                }
                Request::Sample(census, targets, scope) => {
                    census.add_sample(
                        census::sample(self.lists(&mut link).await?, &scope, targets, patience).await,
                    );
                }
                Request::Explain(census, streams) => {
                    census::explain(self.lists(&mut link).await?, census, streams, patience).await;
                }
                Request::Watcher(answer) => *answer = watcher(self.roamer().await?).await,
                Request::Heartbeats(payloads) => {
                    let client = self.roamer().await?.client;
                    // If a request is lost, the routes show no heartbeat, and the answer is not OK.
                    for payload in payloads {
                        timeout(patience, client.publish(PING_STATSZ, payload.into())).await.ok();
                    }
                }
                Request::PollThroughEach(routes, runs) => {
                    let sent = clock.now();
                    for (through, answering) in poll_through_each(&self.roamer().await?, runs).await {
                        routes.add_poll(through, answering, sent);
                    }
                }
            }
        }
        gathering
            .finish()
            .ok_or_else(|| Failure::new(FailureKind::NoReply, "no server has answered", "ask again"))
    }

    async fn epoch(&mut self, polls: &mut Polls) -> Result<(), Failure> {
        let poller = &mut self.connection().await?.1;
        let plan = |number, now, timeout| polls.plan(number, now, timeout);
        let Polled { gathered, trouble } = if polls.may_change_server() {
            poller.next_at_best_server(plan).await
        } else {
            poller.next(plan).await
        };
        if let Some(trouble) = trouble {
            return Err(poller.failure(trouble));
        }
        polls.receive(&gathered);
        Ok(())
    }
}

/// A login may lack the permission for good, which the answer names. A lost reply is a failure like that of a list.
async fn check_health(link: &Roamer, census: &mut Census, targets: &[Target], patience: Duration) {
    if timeout(patience, health::add_to(link, census, targets, patience * 2)).await.is_err() {
        let limit = humantime::format_duration(patience);
        census.failures.push(format!("a server did not answer its health check within {limit} (--timeout)"));
    }
}

async fn ask_watcher(link: Roamer, prefix: &str, clock: Clock) -> Watcher {
    let subject = || format!("{prefix}.alerts");
    for _ in 0..WATCHER_TRIES {
        let asked = clock.now();
        match critical_alerts(&link, prefix).await {
            Ok(alerts) => return Watcher::Heard { alerts, asked },
            Err(NoAnswer::NoWatcher) => return Watcher::Absent(subject()),
            Err(NoAnswer::NoPermission) => return Watcher::Forbidden(subject()),
            Err(NoAnswer::TimedOut) => {}
        }
    }
    Watcher::Silent
}

/// Polls through each of these runs that a known address leads to. Returns each with the runs that have answered.
async fn poll_through_each(link: &Roamer, runs: BTreeSet<Name>) -> Vec<(Name, BTreeSet<Name>)> {
    let (runs, polls) = (Arc::new(runs), Arc::new(Mutex::new(Vec::new())));
    let results = Arc::clone(&polls);
    let poll = move |client: Client| {
        let (runs, polls) = (Arc::clone(&runs), Arc::clone(&polls));
        async move {
            let through = Name::new(&client.server_info().server_id);
            if runs.contains(&through) {
                let answering = answering(&client, &runs).await;
                polls.lock().map(|mut polls| polls.push((through, answering))).ok();
            }
        }
    };
    let all = async { tokio::join!(poll(link.client.clone()), link.visit_others(poll.clone())) };
    timeout(POLLS_THROUGH, all).await.ok();
    results.lock().map(|mut polls| std::mem::take(&mut *polls)).unwrap_or_default()
}

async fn answering(client: &Client, runs: &BTreeSet<Name>) -> BTreeSet<Name> {
    let mut answering = BTreeSet::new();
    let asking = async {
        // The same form as the inbox of an epoch, which permissions allow.
        let inbox = Some(format!("{}.detour.0", client.new_inbox()));
        let mut replies =
            request::Request { inbox, ..request::Request::new(PING_JSZ, "") }.send(client).await.ok()?;
        while !runs.is_subset(&answering) {
            answering.extend(decode_jsz(&replies.next().await?.payload).map(|reply| reply.server.id));
        }
        Some(())
    };
    timeout(POLL_THROUGH, asking).await.ok();
    answering
}
