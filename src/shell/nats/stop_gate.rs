//! Gathers the evidence on whether servers may stop: an epoch, two censuses, and another epoch.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use tokio::time::{sleep, sleep_until, timeout_at};

use crate::base::rules::Rules;
use crate::decide::stop_gate::{Evidence, Ruling, Safety, Stop, may_miss_a_distant_member, unexplained};
use crate::observe::census::{Census, Detail, Target};
use crate::observe::epoch::Plan;
use crate::observe::replication;
use crate::observe::view::{self, ClusterView, History};
use crate::shell::clock::Clock;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::nats::ask_watcher::critical_alerts;
use crate::shell::nats::collect::CollectorOptions;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Retry, Roamer, connect};
use crate::shell::nats::poller::{Polled, Poller};
use crate::shell::nats::{census, gate_reports};

/// The time from the start of one census to the next: a little more than a Raft heartbeat, so that the meta
/// leader hears every running server in it.
const APART: Duration = Duration::from_millis(1_100);
/// The least time between the two, in which a distant follower gets what the last server has listed.
const GAP_MIN: Duration = Duration::from_millis(300);
/// How long to wait for a member that may be far away. A first epoch gives it only 300 ms.
const DISTANT: Duration = Duration::from_millis(1_500);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Asks until the stop is safe or `wait` is over, and at least once. `progress` gets each ruling that is not
/// the last. The critical alerts of a watcher under `prefix` count, if one answers.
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

/// Asks the servers once, for all of these stops.
pub(crate) async fn gather(config: &ConnectConfig, stops: &[Stop]) -> Result<Evidence, Failure> {
    let (mut gate, mut history) = (Gate::new(config, Clock::new()), History::default());
    let view = gate.view(&mut history).await?;
    gate.evidence(view, history, stops).await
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

    async fn poller(&mut self) -> Result<&mut Poller, Failure> {
        Ok(&mut self.connection().await?.1)
    }

    async fn attempt(&mut self, stop: &Stop, prefix: &str) -> Result<Ruling, Failure> {
        let mut history = History::default();
        let view = self.view(&mut history).await?;
        // The view has led to the server that reaches most others. The watcher is asked there, beside the censuses.
        let link = self.connection().await?.0.clone();
        let evidence = self.evidence(view, history, std::slice::from_ref(stop));
        let (evidence, alerts) = tokio::join!(evidence, critical_alerts(&link, prefix));
        let ruling = evidence?.judge(stop, &alerts.unwrap_or_default());
        if stop.any {
            gate_reports::send(&link.client, prefix, &ruling.report(stop)).await;
        }
        Ok(ruling)
    }

    async fn evidence(
        &mut self,
        view: ClusterView,
        mut history: History,
        stops: &[Stop],
    ) -> Result<Evidence, Failure> {
        let mut groups = BTreeMap::new();
        for group in stops.iter().flat_map(|stop| stop.groups(&view).unwrap_or_default()) {
            if let Entry::Vacant(entry) = groups.entry(group.key.clone()) {
                let censuses = self.censuses(&Target::all_of(group)).await?;
                // A server may have died after its reply, while the others were asked.
                entry.insert((censuses, self.view(&mut history).await?));
            }
        }
        Ok(Evidence { view, groups })
    }

    async fn view(&mut self, history: &mut History) -> Result<ClusterView, Failure> {
        let view = self.epoch(history, Duration::ZERO).await?;
        if may_miss_a_distant_member(&view) { self.epoch(history, DISTANT).await } else { Ok(view) }
    }

    /// Runs an epoch that waits at least this long for the servers that missed the last one.
    async fn epoch(&mut self, history: &mut History, least: Duration) -> Result<ClusterView, Failure> {
        let poller = self.poller().await?;
        let plan = |number, now, timeout| {
            let plan = history.plan(number, now, timeout);
            Plan { settle: plan.settle.max(least), patience: plan.patience.max(least.min(timeout)), ..plan }
        };
        let Polled { gathered, trouble } = poller.next_at_best_server(plan).await;
        match trouble {
            Some(trouble) => Err(poller.failure(trouble)),
            None => Ok(view::merge(&gathered, history, &Rules::default())),
        }
    }

    async fn censuses(&mut self, targets: &[Target]) -> Result<[Census; 2], Failure> {
        let (clock, timeout) = (self.clock, self.config.timeout);
        let preferred = self.poller().await?.address();
        let link = &mut connect(&ConnectConfig { preferred, ..self.config.clone() }, Retry::Once).await?;
        let mut earlier =
            census::take(link, Census::new(clock.now()), targets, Detail::Configurations, timeout).await;
        let again = earlier.began.plus(APART).max(clock.now().plus(GAP_MIN));
        census::count_voters(link, &mut earlier, targets, timeout).await;
        // The answer is "cannot tell" already.
        let targets = if earlier.failures.is_empty() { targets } else { &[] };
        let (doubts, earlier) = census::aside(move || (replication::doubts(&earlier), earlier)).await;
        sleep_until(clock.instant(again)).await;
        let detail = doubts.unwrap_or(Detail::Streams);
        let later = census::take(link, Census::new(clock.now()), targets, detail, timeout).await;
        let mut both = census::compare(link, [earlier, later], targets, timeout).await;
        if doubts.is_some() {
            let missing = unexplained(&both, targets);
            census::explain(link, &mut both[1], missing, timeout).await;
        }
        Ok(both)
    }
}
