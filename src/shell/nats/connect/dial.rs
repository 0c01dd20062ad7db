//! Opens connections with the configured credentials and TLS settings, and probes which servers respond.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, ServerAddr, ServerInfo};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::credential_source::CredentialSource;
use super::discovery::Discovery;
use super::greeting::KnownSystem;
use super::lookup::{ResolvedNames, look_up};
use super::servers_file::ServersFile;
use super::tls_policy::TlsPolicy;
use super::{RESPONSE_TIMEOUT, client_versions, pause, tls};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

/// The interval between attempts at one address while earlier attempts are still pending, because a load
/// balancer may have routed those to a dead server.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many attempts at one address may wait at the same time.
const ATTEMPTS_MAX: usize = 8;

/// The settings and shared state for opening a connection, its reconnects and its probes.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    pub(super) config: Arc<ConnectConfig>,
    pub(super) credential_source: CredentialSource,
    pub(super) tls_policy: Arc<TlsPolicy>,
    /// Where the advertised servers are saved. Only a long-lived connection with a state file has this.
    pub(super) servers_file: Option<Arc<ServersFile>>,
    /// The cluster name and addresses that identify our system, shared by all clones of the dialer.
    system: Arc<Mutex<KnownSystem>>,
    pub(super) resolved: Arc<ResolvedNames>,
    /// The timeout for connecting to one IP address.
    pub(super) limit: Duration,
    /// Whether to use the client's built-in TLS setup instead of [`TlsPolicy`]. With a custom configuration,
    /// the client fails if it can't read all system certificates, even if `--tlsca` replaces them (async-nats
    /// 0.53, `config_tls`).
    builtin_tls: bool,
}

impl Dialer {
    /// Loads the TLS files and validates the credentials. Fails if any of them is unreadable or invalid.
    pub(super) async fn new(config: &ConnectConfig) -> Result<Self, Failure> {
        let tls_policy = Arc::new(TlsPolicy::new(tls::load(&config.tls).await?, &config.servers));
        let credential_source = CredentialSource { auth: config.auth.clone(), token: config.token.clone() };
        credential_source.check().await?;
        let mut builtin_tls = false;
        if config.tls.ca.is_some()
            && let Ok(system) = spawn_blocking(rustls_native_certs::load_native_certs).await
            && let Some(error) = system.errors.first()
        {
            builtin_tls = true;
            tracing::warn!(
                reason = %error,
                hint = "set SSL_CERT_FILE to the --tlsca file, and unset SSL_CERT_DIR",
                "cannot read the system's certificates, so a discovered server can be used only if its \
                 certificate includes its IP address"
            );
        }
        let config = Arc::new(config.clone());
        Ok(Self {
            config,
            credential_source,
            tls_policy,
            servers_file: None,
            system: Arc::default(),
            resolved: Arc::default(),
            limit: RESPONSE_TIMEOUT,
            builtin_tls,
        })
    }

    /// Restores the servers that an earlier process saved.
    pub(super) fn remember(&mut self, file: Option<ServersFile>) {
        let KnownSystem { cluster, addresses } =
            file.as_ref().map(|it| it.remembered.clone()).unwrap_or_default();
        *self.system() = KnownSystem { cluster, addresses: [&self.config.servers[..], &addresses].concat() };
        self.servers_file = file.map(Arc::new);
    }

    /// Returns a dialer for an independent connection, which starts without discovered servers and saves
    /// none.
    pub(super) fn for_sibling(&self) -> Self {
        Self { servers_file: None, system: Arc::default(), resolved: Arc::default(), ..self.clone() }
    }

    pub(super) fn system(&self) -> MutexGuard<'_, KnownSystem> {
        self.system.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if an advertised address now belongs to another system. This needs a separate connection,
    /// because the client can't be stopped between reading `INFO` and sending the credentials.
    pub(super) async fn check_greeting(&self, server: &ServerAddr) -> Result<(), ConnectError> {
        let config = &self.config;
        if config.servers.contains(server)
            || config.preferred.as_ref() == Some(server)
            || server.is_websocket()
        {
            return Ok(());
        }
        let addresses = look_up(server).await.map_err(|_| ConnectErrorKind::Dns)?;
        let greeted =
            timeout(self.limit, Discovery::greet(config, &self.tls_policy, server, &addresses)).await;
        let greeting = match greeted.map_err(|_| ConnectErrorKind::TimedOut)? {
            Ok((_, greeting)) => greeting,
            // TLS failed, or this is not a NATS server. Let the real connection attempt proceed, because it
            // will fail in the same way with a better error message.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let foreign_server =
            |why| io::Error::other(format!("this address now belongs to a server in another system ({why})"));
        let mut system = self.system().clone();
        system.addresses.extend(self.resolved.addresses_except(&[]));
        system.rules_out(server, &greeting).map_or(Ok(()), |why| Err(foreign_server(why).into()))
    }

    /// Opens a connection that receives a server's `INFO` updates. Also returns the initial `INFO`.
    pub(super) async fn discovery(
        &self,
        server: &ServerAddr,
        addresses: &[SocketAddr],
    ) -> io::Result<(Discovery, ServerInfo)> {
        self.renew().await;
        let (mut connection, greeting) =
            Discovery::greet(&self.config, &self.tls_policy, server, addresses).await?;
        connection.authenticate(&self.config, &self.credential_source, server, &greeting).await?;
        Ok((connection, greeting))
    }

    /// Returns the advertised servers that an earlier process saved.
    pub(super) fn remembered(&self) -> &[ServerAddr] {
        self.servers_file.as_ref().map_or(&[], |file| &file.remembered.addresses)
    }

    /// Returns a dialer that tries `preferred` first. As with a configured address, it doesn't check that the
    /// server there belongs to our system.
    pub(super) fn preferring(&self, preferred: Option<ServerAddr>) -> Self {
        let mut dialer = self.clone();
        Arc::make_mut(&mut dialer.config).preferred = preferred;
        dialer
    }

    pub(super) fn within(&self, limit: Duration) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Reloads the TLS files. If they are invalid, as in the middle of a renewal, the old contents stay in
    /// use.
    pub(super) async fn renew(&self) {
        match tls::load(&self.config.tls).await {
            Ok(files) => self.tls_policy.renew(files),
            Err(failure) => tracing::debug!(%failure, "using the previous contents of the TLS files"),
        }
    }

    /// Returns the options that all connections share.
    pub(super) fn options(&self) -> ConnectOptions {
        let (credential_source, tls) = (self.credential_source.clone(), &self.config.tls);
        // The credentials are read at every connect, so that renewed files take effect.
        let mut options = ConnectOptions::with_auth_callback(move |nonce| {
            let credential_source = credential_source.clone();
            async move { credential_source.connect_auth(&nonce).await }
        });
        if let Some(ca) = tls.ca.clone().filter(|_| self.builtin_tls) {
            options = options.add_root_certificates(ca);
            if let Some((cert, key)) = tls.client.clone() {
                options = options.add_client_certificate(cert, key);
            }
        } else {
            options = options.tls_client_config(self.tls_policy.client_config());
        }
        if tls.first {
            options = options.tls_first();
        }
        client_versions::require_tls(options, tls.required())
            .custom_inbox_prefix(self.config.inbox())
            .connection_timeout(self.limit)
            // We add discovered servers to the pool ourselves, because the client forgets those that are no
            // longer advertised, and doesn't check that they still belong to our system.
            .ignore_discovered_servers()
    }

    /// Opens a short-lived connection to test a server. An IP address from an earlier DNS lookup may have
    /// been reassigned, so it is used only while a configured host name still resolves to it.
    pub(super) async fn probe(self, server: ServerAddr) -> Result<Client, ConnectError> {
        let is_listed = self.config.servers.contains(&server) || self.system().addresses.contains(&server);
        if !is_listed && !self.resolved.is_current(&self.config.servers, &server).await {
            return Err(io::Error::other("no configured host name resolves to this address any more").into());
        }
        self.probe_address(server).await
    }

    /// Like [`Self::probe`], but skips the DNS check, because the caller has just attempted the lookup.
    pub(super) async fn probe_address(self, server: ServerAddr) -> Result<Client, ConnectError> {
        self.renew().await;
        self.check_greeting(&server).await?;
        self.options().name(format!("{}-probe", self.config.name)).max_reconnects(1).connect(server).await
    }

    /// If the DNS lookup of a server fails or is slow, returns the first of its cached IP addresses that
    /// accepts a connection.
    pub(super) async fn fallback(&self, server: &ServerAddr) -> Option<ServerAddr> {
        let mut probes = JoinSet::new();
        for address in self.resolved.fallbacks(server).await {
            let this = self.clone();
            probes.spawn(async move { this.probe_address(address.clone()).await.map(|_| address) });
        }
        loop {
            if let Ok(Ok(address)) = probes.join_next().await? {
                return Some(address);
            }
        }
    }

    /// Waits until DNS is failing for `server` and one of its cached IP addresses accepts a connection.
    /// Returns that address.
    pub(super) async fn wait_for_fallback(&self, server: &ServerAddr) -> ServerAddr {
        loop {
            if let Some(address) = self.fallback(server).await {
                return address;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until a server responds at this address, even if it rejects the credentials. Calls `failed`
    /// after each failure, with the number of failures so far.
    pub(super) async fn wait_for(&self, server: &ServerAddr, failed: impl Fn(usize, &ConnectError)) {
        let (mut attempts, mut failures) = (JoinSet::new(), 0);
        loop {
            if attempts.len() < ATTEMPTS_MAX {
                attempts.spawn(self.clone().probe(server.clone()));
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
