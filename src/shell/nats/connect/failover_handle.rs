//! Keeps a link able to go to another server, and takes it there when its own is of no use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::connection::State as ClientState;
use async_nats::{Client, ServerAddr};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::broadcast;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dial::Dialer;
use super::event::ConnectionState;
use super::greeting::KnownSystem;
use super::lookup::{are_several_hosts, look_up};
use super::servers::DisconnectReason;
use super::{ConnectTimeout, Link, round};
use crate::base::name::printable;
use crate::shell::failure::Failure;
use crate::tools::doctor::{Item, Outcome};

const SECOND: Duration = Duration::from_secs(1);
/// The longest pause between two attempts to open the connection for discovery.
const DISCOVERY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long to stay with a server in lame duck mode, so that the alert about it does not fall into the move.
const LAME_DUCK_STAY: Duration = Duration::from_secs(3);
/// How often a configured address is tried to see whether it leads to several servers.
const BALANCER_TRIES: usize = 6;
/// How often a link dials again if a load balancer hands it back to the server that it has left.
const REDIALS_MAX: usize = 16;
/// How long servers that start together with us may take to meet.
const CLUSTER_FORMATION_TIME: Duration = Duration::from_secs(3);
/// How often a newly advertised server is probed. While it starts, it can be too slow for one probe.
const NEW_SERVER_PROBES: usize = 5;
/// How long a remembered server has to be advertised again. All hosts of a site may start slowly together.
const RETIRED_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// How often the configured host names are looked up.
const RESOLVE_EVERY: Duration = Duration::from_secs(60);
/// How long to listen for a heartbeat at other servers, and every how many seconds at most.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(15);
const HEARTBEAT_SEARCH_EVERY: u32 = 15;

/// A handle on a link for choosing its server. It keeps the connection open.
#[derive(Clone, Debug)]
pub(crate) struct FailoverHandle {
    pub(crate) client: Client,
    pub(super) state: Arc<ConnectionState>,
}

impl FailoverHandle {
    fn dialer(&self) -> &Dialer {
        &self.state.dialer
    }

    /// Opens another link to the address of this one, named after its purpose.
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

    /// Returns the address that is connected. Other links trust it, so there is none while the connection is lost.
    pub(crate) fn address(&self) -> Option<ServerAddr> {
        self.generation().and_then(|_| self.state.servers().current().cloned())
    }

    /// Returns the subjects that the server refuses from now on.
    pub(crate) fn denials(&self) -> broadcast::Receiver<String> {
        self.state.denials.subscribe()
    }

    /// Identifies the current connection; `None` while there is none.
    pub(super) fn generation(&self) -> Option<u64> {
        let connected = self.client.connection_state() == ClientState::Connected;
        connected.then(|| self.client.statistics().connects.load(Ordering::Relaxed))
    }

    /// Lets the client reconnect to the configured servers, and to these advertised ones.
    pub(super) async fn learn(&self, advertised: &[String]) {
        let cluster = self.client.server_info().cluster;
        // A configured address has led to another cluster, so the addresses of the last one are no longer ours.
        if self.dialer().system().cluster.as_ref().is_some_and(|known| Some(known) != cluster.as_ref()) {
            self.state.servers().forget_learned();
        }
        self.state.servers().set_resolved(self.dialer().resolved.of_several_hosts());
        let mut pool = self.state.servers().learn(advertised);
        let learned = self.state.servers().learned();
        let addresses = [&self.dialer().config.servers[..], &learned].concat();
        *self.dialer().system() = KnownSystem { cluster: cluster.clone(), addresses };
        if let Some(file) = &self.dialer().servers_file {
            file.save(cluster, &learned);
        }
        tracing::debug!(addresses = pool.len(), "servers to reconnect to");
        // The client dials only what is in its pool.
        pool.extend(self.dialer().resolved.addresses_except(&pool));
        if let Err(error) = self.client.set_server_pool(pool).await {
            tracing::warn!(%error, "if the connection is lost, only the current server will be tried");
        }
    }

    /// Keeps the IP addresses of the configured names at hand for a reconnect. Never returns.
    pub(super) async fn resolve_names(&self) {
        let Dialer { resolved, config, .. } = self.dialer();
        loop {
            let before = resolved.addresses_except(&[]);
            resolved.refresh(&config.servers).await;
            if resolved.addresses_except(&[]) != before {
                self.learn(&[]).await;
            }
            sleep(RESOLVE_EVERY).await;
        }
    }

    /// Forgets the remembered servers that have left the cluster. A stranger may get such an address one day.
    pub(super) async fn forget_retired(&self) {
        sleep(RETIRED_AFTER).await;
        self.state.servers().forget_unconfirmed();
        self.learn(&[]).await;
    }

    /// Leaves the server, if another address is known. Returns whether it did.
    pub(super) async fn leave(&self, why: DisconnectReason, to: Option<ServerAddr>) -> bool {
        let leaves = self.generation().is_some() && self.state.servers().leave(why, to);
        // This fails if the client has ended.
        leaves && self.client.force_reconnect().await.is_ok()
    }

    /// Learns addresses and leaves lame ducks, on this connection and all later ones. Never returns.
    pub(super) async fn maintain(&self) {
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
        self.learn(&info.connect_urls).await;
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
        let addresses = look_up(server).await?;
        let opening = self.dialer().discovery(server, &addresses);
        let (mut discovery, mut info) = timeout(self.dialer().config.timeout, opening).await??;
        loop {
            self.learn(&info.connect_urls).await;
            info = discovery.next().await?;
        }
    }

    /// Connects to all known addresses at once. Returns the first that leads to another server which passes
    /// the test.
    async fn find<F>(&self, test: impl Fn(Client) -> F + Clone + Send + 'static) -> Option<ServerAddr>
    where
        F: Future<Output = bool> + Send,
    {
        let addresses = self.state.servers().with_tries(BALANCER_TRIES);
        let mut probes = JoinSet::new();
        for (server, tries) in addresses {
            let (dialer, own, test) =
                (self.dialer().clone(), self.client.server_info().server_id, test.clone());
            probes.spawn(async move {
                for _ in 0..tries {
                    let slow = sleep(dialer.limit);
                    let there = dialer.clone().probe(server.clone()).await.ok()?;
                    if there.server_info().server_id != own {
                        return test(there).await.then_some(server);
                    }
                    // The first address of this name is silent, and would hold up every further try.
                    if slow.now_or_never().is_some() {
                        break;
                    }
                }
                None
            });
        }
        loop {
            if let Ok(Some(server)) = probes.join_next().await? {
                return Some(server);
            }
        }
    }

    /// Runs `visit` with a client of each other server that a known address leads to.
    pub(crate) async fn visit_others<F>(&self, visit: impl Fn(Client) -> F + Clone + Send + 'static)
    where
        F: Future<Output = ()> + Send,
    {
        self.find(move |there| visit(there).map(|()| false)).await;
    }

    /// Moves to another server that `is_better`, given a client of it. Returns whether there was one.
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

    /// The client cannot take over the connection of a probe, so it dials the same address. If that is a load balancer,
    /// it may get the server that it has just `left`.
    async fn redial_while_at(&self, left: &str, server: &ServerAddr, mut generation: u64) {
        for redial in 0..REDIALS_MAX {
            let next = timeout(self.dialer().config.timeout, self.connection_after(generation)).await;
            let Ok(Some(next)) = next else { return };
            if self.client.server_info().server_id != left {
                return;
            }
            // A balancer that takes turns gives the same server to every dial if the dials are equally far apart.
            if redial % 2 == 1 {
                self.dialer().clone().probe(server.clone()).await.ok();
            }
            generation = next;
            self.leave(DisconnectReason::Partitioned, Some(server.clone())).await;
        }
    }

    /// Waits for a later connection than this one, and returns its generation.
    async fn connection_after(&self, generation: u64) -> Option<u64> {
        let mut changes = self.state.lame_duck.subscribe();
        while self.generation().is_none_or(|current| current == generation) {
            changes.changed().await.ok()?;
        }
        // The client reports a connection before it updates what it knows of the server.
        self.client.flush().await.ok()?;
        self.generation()
    }

    /// Returns a warning if the server is part of a cluster, and the link could reach no other one.
    pub(crate) async fn failover(&self) -> Option<Item> {
        let (info, config) = (self.client.server_info(), &self.dialer().config);
        let [given] = &config.servers[..] else { return None };
        info.cluster.as_ref()?;
        let names_several = look_up(given).await.is_ok_and(|addresses| are_several_hosts(&addresses));
        if names_several || self.find(|_| async { true }).await.is_some() {
            return None;
        }
        let (prefix, server) = (config.role.prefix(), printable(&info.server_name));
        let text = format!(
            "{prefix}no other server to fail over to, so metawatch will be disconnected whenever {server} \
             is down"
        );
        let flag = if prefix.is_empty() { "--server" } else { "--alert-server" };
        let hint = format!(
            "check that the other servers are running; if they are, list two or more servers in {flag}, \
             or have the servers advertise addresses that are reachable from here and match their \
             certificates (client_advertise, no_advertise)"
        );
        Some(Item::new("connection", Outcome::Warning, text).next(hint))
    }

    /// Logs the warning of [`Self::failover`], and its end.
    pub(super) async fn warn_of_no_failover(&self) {
        sleep(CLUSTER_FORMATION_TIME).await;
        let mut known = self.state.servers().pool().len();
        let Some(Item { text, next, .. }) = self.failover().await else { return };
        tracing::warn!(hint = next, "{text}");
        let mut probes_left = 0_usize;
        loop {
            sleep(CLUSTER_FORMATION_TIME).await;
            let before = std::mem::replace(&mut known, self.state.servers().pool().len());
            probes_left = if known > before { NEW_SERVER_PROBES } else { probes_left.saturating_sub(1) };
            if probes_left > 0 && self.failover().await.is_none() {
                return tracing::info!(
                    "{}discovered another server for failover",
                    self.dialer().config.role.prefix()
                );
            }
        }
    }

    /// Moves a subscriber whose server passes no heartbeats on to one that does. Never returns.
    pub(super) async fn follow_heartbeats(&self, subject: String) {
        let statistics = self.client.statistics();
        let received = || statistics.in_messages.load(Ordering::Relaxed);
        // In seconds: the current silence, and the one that is normal for this watcher's interval.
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
                        // The same heartbeat may be on its way here.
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
