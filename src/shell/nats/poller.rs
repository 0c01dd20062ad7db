//! Polls the servers over one connection, and fails over if the connected server is missing routes.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::ServerAddr;
use tokio::sync::watch;
use tokio::time::timeout;

use super::collect::{Collector, CollectorOptions, NatsTransport, Transport, Trouble};
use super::config::ConnectConfig;
use super::connect::Link;
use super::failover::Failover;
use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::doctor::judge::FIRST_SYSTEM_USER_HINT;
use crate::observe::epoch::{EpochData, Plan};
use crate::shell::clock::Clock;

/// The maximum number of failovers in [`Poller::next_at_best_server`], so that flapping routes can't stall
/// it.
const FAILOVERS_MAX: usize = 3;

/// The result of one epoch.
pub(crate) struct PollResult {
    pub(crate) gathered: EpochData,
    /// Why the epoch received no replies, if it received none.
    pub(crate) trouble: Option<Trouble>,
}

/// Polls the servers and fails over when necessary. The caller schedules the polls and evaluates their
/// results.
#[derive(Debug)]
pub(crate) struct Poller<P = NatsTransport> {
    /// Exposed for listening between epochs. Don't call its `epoch` method, which would bypass failover.
    pub(crate) collector: Collector<P>,
    /// Looks for a better-connected server when peers stop responding. `None` if the transport can't switch
    /// servers, as in tests.
    failover: Option<Failover>,
    /// Whether the last epoch with replies gave a reason to fail over.
    is_failing_over: bool,
    /// Whether the server that we first connected to required authentication. If not, error hints explain how
    /// to create a system account user.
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
        let collector = Collector::on(NatsTransport::new(link), clock, options).await;
        Self { failover, auth_required, ..Self::on(collector, config, clock) }
    }
}

impl<P: Transport> Poller<P> {
    /// Creates a poller without failover.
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

    /// Runs the next epoch. `plan` is called with the epoch number, the current time and the timeout.
    pub(crate) async fn next(&mut self, plan: impl FnOnce(u64, Stamp, Duration) -> Plan) -> PollResult {
        self.run(plan(self.number + 1, self.clock.now(), self.config.timeout)).await
    }

    /// Polls the servers once. If too few respond, a search for a better-connected server continues in the
    /// background.
    pub(crate) async fn run(&mut self, plan: Plan) -> PollResult {
        self.number = plan.number;
        let gathered = self.collector.epoch(plan).await;
        // The server sends a permission denial before the reply, but the client delivers it on another
        // channel. Yield so that it arrives too.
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

    /// Runs the next epoch. If another server turns out to reach more peers, fails over and repeats the
    /// epoch. This is for commands that base their result on a single epoch.
    pub(crate) async fn next_at_best_server(
        &mut self,
        plan: impl Fn(u64, Stamp, Duration) -> Plan,
    ) -> PollResult {
        for _ in 0..FAILOVERS_MAX {
            let result = self.next(&plan).await;
            if !self.move_to_better_server(Duration::MAX).await {
                return result;
            }
        }
        self.next(&plan).await
    }

    /// Waits up to `limit` for the search for a server that reaches more peers, if the last epoch gave a reason for
    /// one. Returns whether the connection failed over.
    pub(crate) async fn move_to_better_server(&mut self, limit: Duration) -> bool {
        let generation = self.collector.generation();
        let Some(failover) = &mut self.failover else { return false };
        if timeout(limit, failover.search_now(self.clock.now())).await != Ok(true) {
            return false;
        }
        let until = self.clock.now().plus(self.config.timeout);
        while self.collector.generation() == generation && !self.clock.now().has_reached(until) {
            self.collector.listen_until(until).await;
        }
        true
    }

    /// Returns the address of the server that we poll through. Additional connections should prefer this
    /// address, because we may have failed over from the configured server.
    pub(crate) fn address(&self) -> Option<ServerAddr> {
        self.failover.as_ref()?.failover_handle.address()
    }

    /// If a failover interrupted this epoch, waits for the new connection. Returns true if there was a
    /// failover and it succeeded.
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

    /// Returns a receiver for the IDs of the responding servers, which the alert connection uses to stay on
    /// the majority side of a partition. The set is empty unless a majority of the meta group responds, but
    /// not all of it.
    pub(crate) fn majority(&self) -> watch::Receiver<BTreeSet<String>> {
        self.failover.as_ref().map_or(&watch::Sender::default(), |failover| &failover.majority).subscribe()
    }
}
