//! Finds out which servers respond, and authenticates only where a request has to be sent.
//!
//! With a bcrypt password, an authentication costs a server about 0.2 s of CPU time, even if the client has
//! left. During an outage, all watchers and forwarders probe at once, which could overload the remaining
//! servers.

use std::io;
use std::time::Duration;

use async_nats::{AuthError, Client, ConnectError, ConnectErrorKind, ConnectOptions, ServerAddr, ServerInfo};
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dial::Dialer;
use super::pause;

/// The interval between attempts at one address while earlier attempts are still pending, because a load
/// balancer may have routed those to a dead server.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many attempts at one address may wait at the same time.
const ATTEMPTS_MAX: usize = 8;
/// How many more times a configured address is tried after it has led to our own server, in case it is a load
/// balancer.
const BALANCER_RETRIES: usize = 5;
/// How long a probe that is ready to authenticate waits for the `INFO` on a parallel connection, which a load
/// balancer may have routed to a frozen server.
const PARALLEL_GREETING_WAIT: Duration = Duration::from_millis(200);

impl Dialer {
    /// Opens a short-lived, authenticated connection to test a server.
    pub(super) async fn probe(&self, server: &ServerAddr) -> Result<Client, ConnectError> {
        self.check_still_resolves(server).await?;
        self.probe_address(server).await
    }

    /// Like [`Self::probe`], but skips the DNS check, because the caller has just attempted the lookup.
    pub(super) async fn probe_address(&self, server: &ServerAddr) -> Result<Client, ConnectError> {
        self.renew().await;
        self.check_greeting(server).await?;
        self.connect_probe(self.options(), server).await
    }

    async fn connect_probe(
        &self,
        options: ConnectOptions,
        server: &ServerAddr,
    ) -> Result<Client, ConnectError> {
        options.name(format!("{}-probe", self.config.name)).max_reconnects(1).connect(server.clone()).await
    }

    /// An IP address from an earlier DNS lookup may have been reassigned, so it is used only while a
    /// configured host name still resolves to it.
    async fn check_still_resolves(&self, server: &ServerAddr) -> Result<(), ConnectError> {
        let is_listed = self.config.servers.contains(server) || self.system().addresses.contains(server);
        if !is_listed && !self.resolved.is_current(&self.config.servers, server).await {
            return Err(io::Error::other("no configured host name resolves to this address any more").into());
        }
        Ok(())
    }

    /// Returns the `INFO` of the server at this address, unless it belongs to another system. Only over
    /// WebSocket does this authenticate, because our own minimal client doesn't speak that protocol.
    pub(super) async fn identify(&self, server: &ServerAddr) -> Result<ServerInfo, ConnectError> {
        self.check_still_resolves(server).await?;
        self.identify_address(server).await
    }

    /// Like [`Self::identify`], but skips the DNS check, because the caller has just attempted the lookup.
    async fn identify_address(&self, server: &ServerAddr) -> Result<ServerInfo, ConnectError> {
        if server.is_websocket() {
            return Ok(self.probe_address(server).await?.server_info());
        }
        self.renew().await;
        self.greeting(server).await
    }

    /// Opens a probe if this address leads to a different server than the one with `own_id`.
    pub(super) async fn probe_other_server(&self, server: &ServerAddr, own_id: &str) -> Option<Client> {
        let is_other = |there: &Client| there.server_info().server_id != own_id;
        let slow = sleep(self.limit);
        if let Some(there) = self.probe_unless_own(server, own_id).await.ok()?.filter(is_other) {
            return Some(there);
        }
        // Don't retry after a slow probe. The host name's first IP address is probably unresponsive, and
        // would delay every retry too.
        let may_be_balancer = self.config.servers.contains(server) && slow.now_or_never().is_none();
        if !may_be_balancer || !self.leads_elsewhere(server, own_id).await {
            return None;
        }
        // From here on, authenticate without reading `INFO` first. A load balancer that alternates between
        // two servers would show us the other one, and then give the probe our own.
        for _ in 0..BALANCER_RETRIES {
            let there = self.probe(server).await.ok()?;
            if is_other(&there) {
                return Some(there);
            }
        }
        None
    }

    /// Opens a probe, or returns `None` without authenticating if `INFO` shows the server with `own_id`.
    async fn probe_unless_own(
        &self,
        server: &ServerAddr,
        own_id: &str,
    ) -> Result<Option<Client>, ConnectError> {
        if server.is_websocket() {
            return self.probe(server).await.map(Some);
        }
        // A discovered address gets no credentials until its `INFO` has been checked anyway.
        if !self.is_configured(server) {
            if self.identify(server).await?.server_id == own_id {
                return Ok(None);
            }
            return self.connect_probe(self.options(), server).await.map(Some);
        }
        // The client doesn't show us `INFO` before it authenticates, so a second connection reads it. Both
        // connect at once, which adds no round trip to a distant failover.
        self.renew().await;
        let (report, is_own) = watch::channel(false);
        let options = self.options_with_guard(move || {
            let mut is_own = is_own.clone();
            async move {
                timeout(PARALLEL_GREETING_WAIT, is_own.changed()).await.ok();
                if *is_own.borrow() {
                    Err(AuthError::new("already connected to this server"))
                } else {
                    Ok(())
                }
            }
        });
        let reading = async {
            report.send_replace(self.greeting(server).await.is_ok_and(|it| it.server_id == own_id));
            std::future::pending().await
        };
        let probe = tokio::select! {
            probe = self.connect_probe(options, server) => probe,
            never = reading => never,
        };
        if probe.is_err() && *report.borrow() { Ok(None) } else { probe.map(Some) }
    }

    /// Whether one of the next few connections to this address reaches a server other than `own_id`.
    async fn leads_elsewhere(&self, server: &ServerAddr, own_id: &str) -> bool {
        for _ in 0..BALANCER_RETRIES {
            let Ok(Ok(greeting)) = timeout(self.limit, self.identify(server)).await else { return false };
            if greeting.server_id != own_id {
                return true;
            }
        }
        false
    }

    /// If the DNS lookup of a server fails or is slow, returns the first of its cached IP addresses that
    /// responds.
    pub(super) async fn fallback(&self, server: &ServerAddr) -> Option<ServerAddr> {
        let mut probes = JoinSet::new();
        for address in self.resolved.fallbacks(server).await {
            let this = self.clone();
            probes.spawn(async move { this.identify_address(&address).await.map(|_| address) });
        }
        loop {
            if let Ok(Ok(address)) = probes.join_next().await? {
                return Some(address);
            }
        }
    }

    /// Waits until DNS is failing for `server` and one of its cached IP addresses responds. Returns that
    /// address.
    pub(super) async fn wait_for_fallback(&self, server: &ServerAddr) -> ServerAddr {
        loop {
            if let Some(address) = self.fallback(server).await {
                return address;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until a server responds at this address, whether or not it would accept us. Calls `failed` after
    /// each failure, with the number of failures so far.
    pub(super) async fn wait_for(&self, server: &ServerAddr, failed: impl Fn(usize, &ConnectError)) {
        let (mut attempts, mut failures) = (JoinSet::new(), 0);
        loop {
            if attempts.len() < ATTEMPTS_MAX {
                let (this, server) = (self.clone(), server.clone());
                attempts.spawn(async move { this.identify(&server).await });
            }
            let Ok(Some(Ok(outcome))) = timeout(RETRY_INTERVAL, attempts.join_next()).await else { continue };
            let Err(error) = outcome else { return };
            if matches!(
                error.kind(),
                ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication
            ) {
                return;
            }
            failures += 1;
            failed(failures, &error);
            if attempts.is_empty() {
                sleep(pause(failures + 1, false)).await;
            }
        }
    }
}
