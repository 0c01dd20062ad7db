//! Opens connections with the login and the encryption of a link, and finds the server that answers first.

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
use super::{RESPONSE_TIMEOUT, pause, tls};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

/// When to try an address again while earlier attempts still wait. A load balancer may have handed them to a
/// server that is gone.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many attempts at one address may wait at the same time.
const ATTEMPTS_MAX: usize = 8;

/// Everything that a connection of one link is made with.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    pub(super) config: Arc<ConnectConfig>,
    pub(super) credential_source: CredentialSource,
    pub(super) tls_policy: Arc<TlsPolicy>,
    /// Only a link that lasts has one.
    pub(super) servers_file: Option<Arc<ServersFile>>,
    /// All connections of the link share it.
    system: Arc<Mutex<KnownSystem>>,
    pub(super) resolved: Arc<ResolvedNames>,
    /// The time limit for one IP address.
    pub(super) limit: Duration,
    /// Whether the client has to do TLS by itself. Given a TLS configuration, it insists on reading all
    /// certificates of the system, even where `--tlsca` replaces them (async-nats 0.51, `config_tls`).
    builtin_tls: bool,
}

impl Dialer {
    /// Fails if a configured file cannot be used.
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

    /// Continues with what an earlier run has saved.
    pub(super) fn remember(&mut self, file: Option<ServersFile>) {
        let KnownSystem { cluster, addresses } =
            file.as_ref().map(|it| it.remembered.clone()).unwrap_or_default();
        *self.system() = KnownSystem { cluster, addresses: [&self.config.servers[..], &addresses].concat() };
        self.servers_file = file.map(Arc::new);
    }

    /// Returns a dialer for another link, which has learned nothing and saves nothing.
    pub(super) fn for_sibling(&self) -> Self {
        Self { servers_file: None, system: Arc::default(), resolved: Arc::default(), ..self.clone() }
    }

    pub(super) fn system(&self) -> MutexGuard<'_, KnownSystem> {
        self.system.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if an advertised address leads to another system. The client cannot be stopped between a server's
    /// greeting and its own login, so this takes a connection of its own.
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
            // TLS has failed, or this is no NATS server. The client fails in the same way, and says it better.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let foreign_server =
            |why| io::Error::other(format!("this address now belongs to a server in another system ({why})"));
        let mut system = self.system().clone();
        system.addresses.extend(self.resolved.addresses_except(&[]));
        system.rules_out(server, &greeting).map_or(Ok(()), |why| Err(foreign_server(why).into()))
    }

    /// Opens a connection that hears a server's `INFO` lines. Returns the first one, too.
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

    /// Returns the servers that were advertised to an earlier run.
    pub(super) fn remembered(&self) -> &[ServerAddr] {
        self.servers_file.as_ref().map_or(&[], |file| &file.remembered.addresses)
    }

    /// Returns a dialer that tries this address first, and trusts it like a configured one.
    pub(super) fn preferring(&self, preferred: Option<ServerAddr>) -> Self {
        let mut dialer = self.clone();
        Arc::make_mut(&mut dialer.config).preferred = preferred;
        dialer
    }

    pub(super) fn within(&self, limit: Duration) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Reads the TLS files again. While they are half replaced, the old ones stay in use.
    pub(super) async fn renew(&self) {
        match tls::load(&self.config.tls).await {
            Ok(files) => self.tls_policy.renew(files),
            Err(failure) => tracing::debug!(%failure, "using the previous contents of the TLS files"),
        }
    }

    /// Returns the options that all connections share.
    pub(super) fn options(&self) -> ConnectOptions {
        let (credential_source, tls) = (self.credential_source.clone(), &self.config.tls);
        // The login is read and signed at every connect, so that renewed files are used.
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
        options
            .require_tls(tls.required())
            .custom_inbox_prefix(self.config.inbox())
            .connection_timeout(self.limit)
            // The client would reach them as nats://, whatever the configured scheme.
            .ignore_discovered_servers()
    }

    /// Opens a short-lived connection beside that of the link. An address that is neither configured nor advertised
    /// comes from a lookup, and is used only while a configured name still has it.
    pub(super) async fn probe(self, server: ServerAddr) -> Result<Client, ConnectError> {
        let is_listed = self.config.servers.contains(&server) || self.system().addresses.contains(&server);
        if !is_listed && !self.resolved.is_current(&self.config.servers, &server).await {
            return Err(io::Error::other("no configured host name resolves to this address any more").into());
        }
        self.probe_address(server).await
    }

    /// Like [`Self::probe`], for a caller that has just tried the lookup.
    pub(super) async fn probe_address(self, server: ServerAddr) -> Result<Client, ConnectError> {
        self.renew().await;
        self.check_greeting(&server).await?;
        self.options().name(format!("{}-probe", self.config.name)).max_reconnects(1).connect(server).await
    }

    /// If the look-up of a server fails or is slow, returns the first of its last IP addresses that admits us.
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

    /// Returns once a server answers at its [`Self::fallback`].
    pub(super) async fn wait_for_fallback(&self, server: &ServerAddr) -> ServerAddr {
        loop {
            if let Some(address) = self.fallback(server).await {
                return address;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns once a server answers at this address, even if it refuses the login. `failed` is told the
    /// number of each failure.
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
