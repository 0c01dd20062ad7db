//! Keeps a connection's list of servers up to date, and fails over from a server that is reachable but
//! unusable. For example, a partitioned server still responds to pings, so the client would never leave it by
//! itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::connection::State as ClientState;
use async_nats::{Client, ServerAddr, ServerInfo};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::advertised::{self, InfoSource};
use super::dial::Dialer;
use super::discovery::Discovery;
use super::event::ConnectionState;
use super::lookup::look_up;
use super::servers::DisconnectReason;
use super::{ConnectTimeout, Link, round};
use crate::base::failure::Failure;

const SECOND: Duration = Duration::from_secs(1);
/// The maximum backoff for reopening the extra connection that listens for newly advertised servers.
const DISCOVERY_PAUSE_MAX: Duration = Duration::from_mins(1);
/// How long to stay connected to a server in lame duck mode, so that the alert about it isn't lost during the
/// failover.
const LAME_DUCK_STAY: Duration = Duration::from_secs(3);
/// How many times to reconnect if a load balancer returns us to the server that we just left.
const REDIALS_MAX: usize = 16;
/// A server address saved by an earlier process is forgotten if the cluster doesn't advertise it again within
/// this time. The time is generous, because a whole site may be slow to start.
const RETIRED_AFTER: Duration = Duration::from_hours(24);
/// How often the configured host names are looked up.
const RESOLVE_EVERY: Duration = Duration::from_mins(1);
/// When watcher heartbeats stop arriving, how long a subscriber listens for them on other servers.
/// `HEARTBEAT_SEARCH_EVERY` is the number of seconds between such searches.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(15);
const HEARTBEAT_SEARCH_EVERY: u32 = 15;

/// A handle for controlling which server a connection uses. It keeps the connection open.
#[derive(Clone, Debug)]
pub(crate) struct FailoverHandle {
    pub(crate) client: Client,
    pub(super) state: Arc<ConnectionState>,
}

impl FailoverHandle {
    pub(super) fn dialer(&self) -> &Dialer {
        &self.state.dialer
    }

    /// Opens a second connection to the current address, with `purpose` appended to the connection name.
    pub(crate) async fn open_sibling(&self, purpose: &str) -> Result<Link, Failure> {
        let mut dialer = self.dialer().for_sibling();
        let config = Arc::make_mut(&mut dialer.config);
        config.name = format!("{}-{purpose}", config.name);
        if let Some(current) = self.address() {
            config.servers = vec![current];
        }
        dialer.renew().await;
        Ok(round(&dialer, ConnectTimeout::in_turn(dialer.config.timeout)).await?.0)
    }

    /// Returns this connection as another `Link`. That gets no events, so its failed requests only time out.
    pub(crate) fn share(&self) -> Link {
        let (sender, events) = mpsc::channel(1);
        // A closed channel would mean that the connection has closed.
        tokio::spawn(async move { sender.closed().await });
        Link { client: self.client.clone(), events, state: Arc::clone(&self.state) }
    }

    /// Returns the connected address, or `None` while disconnected. A stale address must not be returned,
    /// because callers connect to it without checking that it still belongs to our system.
    pub(crate) fn address(&self) -> Option<ServerAddr> {
        self.generation().and_then(|_| self.state.servers().current.clone())
    }

    /// Returns a receiver that yields the subject of each future permissions violation.
    pub(crate) fn denials(&self) -> broadcast::Receiver<String> {
        self.state.denials.subscribe()
    }

    /// Returns a future that completes if the server denies `subject` from now on, so that a request doesn't
    /// have to time out.
    pub(crate) fn denial(&self, subject: String) -> impl Future<Output = ()> + use<> {
        let mut denials = self.denials();
        async move {
            while let Ok(denied) = denials.recv().await {
                if denied == subject {
                    return;
                }
            }
            std::future::pending().await
        }
    }

    /// Returns the client's connection count, which changes with every reconnect, or `None` while
    /// disconnected.
    pub(super) fn generation(&self) -> Option<u64> {
        let connected = self.client.connection_state() == ClientState::Connected;
        connected.then(|| self.client.statistics().connects.load(Ordering::Relaxed))
    }

    /// Adds the servers that `info` advertises to the failover targets, if its source can be trusted.
    pub(super) async fn learn(&self, info: &ServerInfo, source: InfoSource) {
        let is_trusted = advertised::is_trusted(&self.dialer().config, source);
        self.update_pool(if is_trusted { &info.connect_urls } else { &[] }).await;
        self.dialer().system().record_advertised(&info.connect_urls);
    }

    /// Lets the client reconnect to the configured servers, and to these advertised ones.
    async fn update_pool(&self, advertised: &[String]) {
        // A server without a cluster may be one of ours that has lost its `cluster` block, so keep its peers' addresses.
        let cluster = self.client.server_info().cluster.or_else(|| self.dialer().system().cluster.clone());
        // A configured address now leads to a different cluster, so forget the addresses of the previous
        // cluster.
        if self.dialer().system().cluster.as_ref().is_some_and(|known| Some(known) != cluster.as_ref()) {
            self.state.servers().forget_learned();
            self.dialer().system().advertised.clear();
        }
        self.state.servers().set_resolved(self.dialer().resolved.of_several_hosts());
        let mut pool = self.state.servers().learn(advertised);
        let learned = self.state.servers().learned.clone();
        self.dialer().system().addresses = [&self.dialer().config.servers[..], &learned].concat();
        self.dialer().system().cluster.clone_from(&cluster);
        if let Some(file) = &self.dialer().servers_file {
            file.save(cluster, &learned);
        }
        tracing::debug!(addresses = pool.len(), "servers to reconnect to");
        // Add the cached IP addresses, because the client only connects to addresses in its server pool.
        pool.extend(self.dialer().resolved.addresses_except(&pool));
        if let Err(error) = self.client.set_server_pool(pool).await {
            tracing::warn!(%error, "if the connection is lost, only the current server will be tried");
        }
    }

    /// Periodically caches the IP addresses of the configured host names for reconnects. Never returns.
    pub(super) async fn resolve_names(self) {
        let Dialer { resolved, config, .. } = self.dialer();
        loop {
            let before = resolved.addresses_except(&[]);
            resolved.refresh(&config.servers).await;
            if resolved.addresses_except(&[]) != before {
                self.update_pool(&[]).await;
            }
            sleep(RESOLVE_EVERY).await;
        }
    }

    /// Waits for [`RETIRED_AFTER`], and then forgets the saved servers that haven't been advertised again,
    /// because their addresses may be reassigned.
    pub(super) async fn forget_retired(self) {
        sleep(RETIRED_AFTER).await;
        self.state.servers().forget_unconfirmed();
        self.update_pool(&[]).await;
    }

    /// Forces a reconnect, if another address is known. Returns whether it did.
    pub(super) async fn leave(&self, why: DisconnectReason, to: Option<ServerAddr>) -> bool {
        let leaves = self.generation().is_some() && self.state.servers().leave(why, to);
        // `force_reconnect` fails if the client has been closed.
        leaves && self.client.force_reconnect().await.is_ok()
    }

    /// Discovers new servers and fails over from servers in lame duck mode, across reconnects. Never returns.
    pub(super) async fn maintain(self) {
        let mut lame_duck = self.state.lame_duck.subscribe();
        loop {
            let is_lame = *lame_duck.borrow_and_update();
            let tending = async {
                if is_lame {
                    sleep(LAME_DUCK_STAY).await;
                    self.leave(DisconnectReason::LameDuck, None).await;
                } else if self.generation().is_some() {
                    self.discover().await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = tending => {}
                _ = lame_duck.changed() => {}
            }
        }
    }

    async fn discover(&self) {
        let info = self.client.server_info();
        self.state.servers().advertised_at_connect.clone_from(&info.connect_urls);
        self.learn(&info, InfoSource::Unverified).await;
        let current = self.address();
        let Some(server) = current.filter(|server| info.cluster.is_some() && !server.is_websocket()) else {
            return;
        };
        let mut pause = SECOND;
        loop {
            let Err(error) = self.receive_addresses(&server).await;
            tracing::debug!(%error, "the discovery connection was closed");
            sleep(pause).await;
            pause = (pause * 2).min(DISCOVERY_PAUSE_MAX);
        }
    }

    async fn receive_addresses(&self, server: &ServerAddr) -> std::io::Result<std::convert::Infallible> {
        let mut discovery = self.open_discovery(server).await?;
        loop {
            self.learn(&discovery.next().await?, discovery.source).await;
        }
    }

    pub(super) async fn open_discovery(&self, server: &ServerAddr) -> std::io::Result<Discovery> {
        let addresses = look_up(server).await?;
        let opening = self.dialer().discovery(server, &addresses);
        let (discovery, greeting) = timeout(self.dialer().config.timeout, opening).await??;
        self.learn(&greeting, InfoSource::Unverified).await;
        Ok(discovery)
    }

    /// Probes all known addresses in parallel. Returns the first address whose server passes `test` and isn't
    /// the currently connected server.
    pub(super) async fn find<F>(
        &self,
        test: impl Fn(Client) -> F + Clone + Send + 'static,
    ) -> Option<ServerAddr>
    where
        F: Future<Output = bool> + Send,
    {
        let addresses = self.state.servers().pool();
        let mut probes = JoinSet::new();
        for server in addresses {
            let (dialer, own, test) =
                (self.dialer().clone(), self.client.server_info().server_id, test.clone());
            probes.spawn(async move {
                let there = dialer.probe_other_server(&server, &own).await?;
                test(there).await.then_some(server)
            });
        }
        loop {
            if let Ok(Some(server)) = probes.join_next().await? {
                return Some(server);
            }
        }
    }

    /// Connects to each other server that is reachable at a known address, and calls `visit` with the client.
    pub(crate) async fn visit_others<F>(&self, visit: impl Fn(Client) -> F + Clone + Send + 'static)
    where
        F: Future<Output = ()> + Send,
    {
        self.find(move |there| visit(there).map(|()| false)).await;
    }

    /// Probes the other servers, and fails over to the first whose client passes `is_better`. Returns whether
    /// it did.
    pub(crate) async fn fail_over_if<F>(
        &self,
        is_better: impl Fn(Client) -> F + Clone + Send + 'static,
    ) -> bool
    where
        F: Future<Output = bool> + Send,
    {
        let Some(generation) = self.generation() else { return false };
        let Some(server) = self.find(is_better).await else { return false };
        let left = self.client.server_info().server_id;
        if self.generation() != Some(generation)
            || !self.leave(DisconnectReason::Partitioned, Some(server.clone())).await
        {
            return false;
        }
        self.redial_while_at(&left, &server, generation).await;
        true
    }

    /// Keeps reconnecting while we land on the server that we meant to leave, whose ID is `left`. This can
    /// happen behind a load balancer, because the client must dial again instead of reusing the probe's
    /// connection.
    async fn redial_while_at(&self, left: &str, server: &ServerAddr, mut generation: u64) {
        for redial in 0..REDIALS_MAX {
            let next = timeout(self.dialer().config.timeout, self.connection_after(generation)).await;
            let Ok(Some(next)) = next else { return };
            if self.client.server_info().server_id != left {
                return;
            }
            // A round-robin load balancer can pick the same server for each of our reconnects if other
            // clients connect in between. An extra connection shifts its rotation.
            if redial % 2 == 1 {
                self.dialer().identify(server).await.ok();
            }
            generation = next;
            self.leave(DisconnectReason::Partitioned, Some(server.clone())).await;
        }
    }

    /// Waits until the client has a newer connection than `generation`, and returns the new generation.
    async fn connection_after(&self, generation: u64) -> Option<u64> {
        let mut changes = self.state.lame_duck.subscribe();
        while self.generation().is_none_or(|current| current == generation) {
            changes.changed().await.ok()?;
        }
        // The client reports the connection before it updates `server_info`, so wait for a flush.
        self.client.flush().await.ok()?;
        self.generation()
    }

    /// Moves a subscriber to another server if heartbeats still arrive there but have stopped on the current
    /// server. Never returns.
    pub(super) async fn follow_heartbeats(self, subject: String) {
        let statistics = self.client.statistics();
        let received = || statistics.in_messages.load(Ordering::Relaxed);
        // The seconds since the last message, and the usual number of seconds between messages.
        let (mut silence, mut usual) = (0_u32, 2);
        loop {
            let before = received();
            let due = silence.checked_sub(usual + 2).is_some_and(|late| late % HEARTBEAT_SEARCH_EVERY == 0);
            if due {
                let (subject, here) = (subject.clone(), Arc::clone(&statistics));
                let search = self.fail_over_if(move |there| {
                    let (subject, here) = (subject.clone(), Arc::clone(&here));
                    async move {
                        let Ok(mut heartbeats) = there.subscribe(subject).await else { return false };
                        let heard = matches!(timeout(HEARTBEAT_WAIT, heartbeats.next()).await, Ok(Some(_)));
                        // Before failing over, give the heartbeat seen on the other server time to arrive on
                        // the current connection too.
                        sleep(SECOND / 2).await;
                        heard && here.in_messages.load(Ordering::Relaxed) == before
                    }
                });
                search.await;
            }
            sleep(SECOND).await;
            silence = silence.saturating_add(1);
            if received() != before {
                usual = std::mem::take(&mut silence).clamp(2, 4 * HEARTBEAT_SEARCH_EVERY);
            }
        }
    }
}
