//! Polls the servers over one link, and takes the link away from a server that lacks routes.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::ServerAddr;
use tokio::sync::watch;

use super::collect::{Collector, CollectorOptions, NatsTransport, Transport, Trouble};
use super::config::ConnectConfig;
use super::connect::Link;
use super::failover::Failover;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, Plan};
use crate::shell::clock::Clock;
use crate::shell::failure::Failure;
use crate::tools::doctor::judge::FIRST_SYSTEM_USER_HINT;

/// How often [`Poller::next_at_best_server`] moves. Routes that come and go must not keep it busy.
const FAILOVERS_MAX: usize = 3;

/// The result of one epoch.
pub(crate) struct PollResult {
    pub(crate) gathered: EpochData,
    /// What kept it from seeing anything.
    pub(crate) trouble: Option<Trouble>,
}

/// Runs the epochs of a command. The command decides when, and what they mean.
#[derive(Debug)]
pub(crate) struct Poller<P = NatsTransport> {
    /// For listening between epochs. Its own `epoch` would bypass the failover.
    pub(crate) collector: Collector<P>,
    /// `None` on a transport that has no other server.
    failover: Option<Failover>,
    /// Whether the last epoch that saw anything gave a reason to move.
    is_failing_over: bool,
    /// Whether the first server asked for a login.
    auth_required: bool,
    config: ConnectConfig,
    clock: Clock,
    /// The number of the last epoch.
    number: u64,
}

impl Poller {
    pub(crate) async fn new(
        link: Link,
        config: &ConnectConfig,
        clock: Clock,
        options: CollectorOptions,
    ) -> Self {
        let failover = Some(Failover::new(link.failover_handle()));
        let auth_required = link.client.server_info().auth_required;
        Self {
            failover,
            auth_required,
            ..Self::on(Collector::new(link, clock, options).await, config, clock)
        }
    }
}

impl<P: Transport> Poller<P> {
    /// Creates a poller that stays with its server.
    pub(crate) fn on(collector: Collector<P>, config: &ConnectConfig, clock: Clock) -> Self {
        Self {
            collector,
            failover: None,
            is_failing_over: false,
            auth_required: true,
            config: config.clone(),
            clock,
            number: 0,
        }
    }

    /// Runs the next epoch. `plan` gets its number, the time and the timeout.
    pub(crate) async fn next(&mut self, plan: impl FnOnce(u64, Stamp, Duration) -> Plan) -> PollResult {
        self.run(plan(self.number + 1, self.clock.now(), self.config.timeout)).await
    }

    /// Runs one epoch. The search for a better server goes on beside the next ones.
    pub(crate) async fn run(&mut self, plan: Plan) -> PollResult {
        self.number = plan.number;
        let gathered = self.collector.epoch(plan).await;
        // The server sends a refusal before the reply, but it arrives over another channel: let it arrive, too.
        tokio::task::yield_now().await;
        self.collector.drain();
        let trouble = self.collector.trouble(&gathered);
        if let Some(failover) = &mut self.failover {
            failover.epoch_ended(&gathered);
            if trouble.is_none() {
                self.is_failing_over = failover.is_wanted();
            }
        }
        PollResult { gathered, trouble }
    }

    /// Runs the next epoch, and repeats it at another server if more servers answer there. This is for a command
    /// that judges single epochs.
    pub(crate) async fn next_at_best_server(
        &mut self,
        plan: impl Fn(u64, Stamp, Duration) -> Plan,
    ) -> PollResult {
        for _ in 0..FAILOVERS_MAX {
            let (result, generation) = (self.next(&plan).await, self.collector.generation());
            let Some(failover) = &mut self.failover else { return result };
            if !failover.search_now(self.clock.now()).await {
                return result;
            }
            let until = self.clock.now().plus(self.config.timeout);
            while self.collector.generation() == generation && !self.clock.now().has_reached(until) {
                self.collector.listen_until(until).await;
            }
        }
        self.next(&plan).await
    }

    /// Returns the address of the server that the epochs use. Further connections should prefer it, because a
    /// configured one may be the server that was left.
    pub(crate) fn address(&self) -> Option<ServerAddr> {
        self.failover.as_ref()?.address()
    }

    /// If this epoch fell into a move to another server, waits for that one. Returns whether it is connected.
    pub(crate) async fn wait_for_failover(&mut self, result: &PollResult) -> bool {
        result.trouble == Some(Trouble::Disconnected)
            && self.is_failing_over
            && self.collector.reconnected(result.gathered.closed.plus(self.config.timeout)).await
    }

    pub(crate) fn failure(&self, trouble: Trouble) -> Failure {
        let failure = trouble.failure(self.config.inbox());
        if trouble == Trouble::NotSystemAccount && !self.auth_required {
            return Failure::new(failure.kind(), failure.to_string(), FIRST_SYSTEM_USER_HINT);
        }
        failure
    }

    /// The ids of the servers that answer while they are a majority but not all; otherwise none.
    pub(crate) fn majority(&self) -> watch::Receiver<BTreeSet<String>> {
        self.failover.as_ref().map_or_else(|| watch::Sender::default().subscribe(), Failover::majority)
    }
}
