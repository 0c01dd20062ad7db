//! Opens connections with the configured credentials and TLS settings.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{AuthError, ConnectError, ConnectErrorKind, ConnectOptions, ServerAddr, ServerInfo};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::credential_source::CredentialSource;
use super::discovery::Discovery;
use super::greeting::KnownSystem;
use super::lookup::{ResolvedNames, look_up};
use super::servers_file::ServersFile;
use super::tls_policy::TlsPolicy;
use super::{RESPONSE_TIMEOUT, diagnose, tls};
use crate::base::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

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
    /// Whether the connection only accompanies another one. Its owner replaces it after a loss, so it doesn't fail
    /// over, which would cost another server an authentication for nothing.
    pub(super) is_sibling: bool,
}

impl Dialer {
    /// Loads the TLS files and validates the credentials. Fails if any of them is unreadable or invalid.
    pub(super) async fn new(config: &ConnectConfig) -> Result<Self, Failure> {
        let tls_policy = Arc::new(TlsPolicy::new(tls::load(&config.tls).await?, &config.servers));
        let credential_source = CredentialSource { auth: config.auth.clone(), token: config.token.clone() };
        credential_source.credentials().await?;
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
            is_sibling: false,
        })
    }

    /// Restores the servers that an earlier process saved.
    pub(super) fn remember(&mut self, file: Option<ServersFile>) {
        let saved = file.as_ref().map(|it| it.remembered.clone()).unwrap_or_default();
        *self.system() =
            KnownSystem { addresses: [&self.config.servers[..], &saved.addresses].concat(), ..saved };
        self.servers_file = file.map(Arc::new);
    }

    /// Returns a dialer for an independent connection, which starts without discovered servers and saves
    /// none.
    pub(super) fn for_sibling(&self) -> Self {
        Self {
            servers_file: None,
            system: Arc::default(),
            resolved: Arc::default(),
            is_sibling: true,
            ..self.clone()
        }
    }

    pub(super) fn system(&self) -> MutexGuard<'_, KnownSystem> {
        self.system.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the server at this address gets our credentials without a check that it belongs to our system.
    pub(super) fn is_configured(&self, server: &ServerAddr) -> bool {
        self.config.servers.contains(server) || self.config.preferred.as_ref() == Some(server)
    }

    /// Fails if an advertised address now belongs to another system. This needs a separate connection,
    /// because the client doesn't show us `INFO` before it sends the credentials.
    pub(super) async fn check_greeting(&self, server: &ServerAddr) -> Result<(), ConnectError> {
        if self.is_configured(server) || server.is_websocket() {
            return Ok(());
        }
        match self.greeting(server).await {
            // TLS failed, or this is not a NATS server. Let the real connection attempt proceed, because it
            // will fail in the same way with a better error message.
            Err(error) if diagnose::is_invalid_data(&error) => Ok(()),
            greeted => greeted.map(drop),
        }
    }

    /// Reads a server's initial `INFO` without authenticating. Fails if the address isn't a configured one,
    /// and now belongs to another system.
    pub(super) async fn greeting(&self, server: &ServerAddr) -> Result<ServerInfo, ConnectError> {
        let greeting = self.read_greeting(server).await?;
        let resolved = self.resolved.addresses_except(&[]);
        let mismatch = self.system().rules_out(server, &greeting, &resolved);
        let Some(why) = mismatch.filter(|_| !self.is_configured(server)) else { return Ok(greeting) };
        Err(io::Error::other(format!("this address now belongs to a server in another system ({why})"))
            .into())
    }

    /// Tries each IP address of the server in turn, as the client does.
    async fn read_greeting(&self, server: &ServerAddr) -> Result<ServerInfo, ConnectError> {
        let mut error = ConnectErrorKind::Dns.into();
        for address in look_up(server).await.map_err(|_| ConnectErrorKind::Dns)? {
            let addresses = [address];
            let greeting = Discovery::greet(&self.config, &self.tls_policy, server, &addresses);
            error = match timeout(self.limit, greeting).await {
                Ok(Ok((_, greeting))) => return Ok(greeting),
                Ok(Err(error)) => error.into(),
                Err(_) => ConnectErrorKind::TimedOut.into(),
            };
        }
        Err(error)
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
        self.options_with_guard(|| std::future::ready(Ok(())))
    }

    /// Like [`Self::options`], but the client awaits `guard` just before it authenticates, and gives up if
    /// that fails.
    pub(super) fn options_with_guard<F>(
        &self,
        guard: impl Fn() -> F + Send + Sync + 'static,
    ) -> ConnectOptions
    where
        F: Future<Output = Result<(), AuthError>> + Send + Sync + 'static,
    {
        let (credential_source, tls) = (self.credential_source.clone(), &self.config.tls);
        // The credentials are read at every connect, so that renewed files take effect.
        let mut options = ConnectOptions::with_auth_callback(move |nonce| {
            let (credential_source, guard) = (credential_source.clone(), guard());
            async move {
                guard.await?;
                credential_source.connect_auth(&nonce).await
            }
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
        // Passing a TLS configuration requires TLS, unless we leave that to each server and its URL.
        options = if self.config.requires_tls_everywhere() {
            options.require_tls(true)
        } else {
            options.tls_optional()
        };
        options
            .custom_inbox_prefix(self.config.inbox())
            .connection_timeout(self.limit)
            // We add discovered servers to the pool ourselves, because the client forgets those that are no
            // longer advertised, and doesn't check that they still belong to our system.
            .ignore_discovered_servers()
    }
}
