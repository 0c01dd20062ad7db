//! Opens connections with the login and the encryption of a link, and finds the server that answers first.

use std::sync::Arc;
use std::time::Duration;

use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, ServerAddr};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::identity::LoginSource;
use super::servers_file::ServersFile;
use super::trust::TlsPolicy;
use super::{ANSWER_MAX, pause, tls};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;

/// When to try an address again while earlier attempts still wait. A load balancer may have handed them to a
/// server that is gone.
const AGAIN: Duration = Duration::from_secs(1);
/// How many attempts at one address may wait at the same time.
const ATTEMPTS_MAX: usize = 8;

/// Everything that a connection of one link is made with.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    pub(super) config: Arc<ConnectConfig>,
    pub(super) identity: LoginSource,
    pub(super) trust: Arc<TlsPolicy>,
    /// Only a link that lasts has one.
    pub(super) servers_file: Option<Arc<ServersFile>>,
    /// The time limit for one IP address.
    pub(super) limit: Duration,
    /// Whether the client has to do TLS by itself. Given a TLS configuration, it insists on reading all
    /// certificates of the system, even where `--tlsca` replaces them (async-nats 0.51, `config_tls`).
    builtin_tls: bool,
}

impl Dialer {
    /// Fails if a configured file cannot be used.
    pub(super) async fn new(config: &ConnectConfig) -> Result<Self, Failure> {
        let trust = Arc::new(TlsPolicy::new(tls::load(&config.tls).await?, &config.servers));
        let identity = LoginSource { auth: config.auth.clone(), token: config.token.clone() };
        identity.check().await?;
        let mut builtin_tls = false;
        if config.tls.ca.is_some()
            && let Ok(system) = spawn_blocking(rustls_native_certs::load_native_certs).await
            && let Some(error) = system.errors.first()
        {
            builtin_tls = true;
            tracing::warn!(
                reason = %error,
                hint = "set SSL_CERT_FILE to the file of --tlsca, and unset SSL_CERT_DIR",
                "cannot read the system's certificates: a discovered server needs its IP address in its own"
            );
        }
        let config = Arc::new(config.clone());
        Ok(Self { config, identity, trust, servers_file: None, limit: ANSWER_MAX, builtin_tls })
    }

    /// Returns the servers that were advertised to an earlier run.
    pub(super) fn remembered(&self) -> &[ServerAddr] {
        self.servers_file.as_ref().map_or(&[], |file| &file.remembered)
    }

    pub(super) fn within(&self, limit: Duration) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Reads the TLS files again. While they are half replaced, the old ones stay in use.
    pub(super) async fn renew(&self) {
        match tls::load(&self.config.tls).await {
            Ok(files) => self.trust.renew(files),
            Err(failure) => tracing::debug!(%failure, "the TLS files are used as they were last read"),
        }
    }

    /// Returns the options that all connections share.
    pub(super) fn options(&self) -> ConnectOptions {
        let (identity, tls) = (self.identity.clone(), &self.config.tls);
        // The login is read and signed at every connect, so that renewed files are used.
        let mut options = ConnectOptions::with_auth_callback(move |nonce| {
            let identity = identity.clone();
            async move { identity.answer(&nonce).await }
        });
        if let Some(ca) = tls.ca.clone().filter(|_| self.builtin_tls) {
            options = options.add_root_certificates(ca);
            if let Some((cert, key)) = tls.client.clone() {
                options = options.add_client_certificate(cert, key);
            }
        } else {
            options = options.tls_client_config(self.trust.client_config());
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

    /// Opens a short-lived connection beside that of the link.
    pub(super) async fn probe(self, server: ServerAddr) -> Result<Client, ConnectError> {
        self.renew().await;
        self.options().name(format!("{}-probe", self.config.name)).max_reconnects(1).connect(server).await
    }

    /// Returns once a server answers at this address, even if it refuses the login. `failed` is told the
    /// number of each failure.
    pub(super) async fn wait_for(&self, server: &ServerAddr, failed: impl Fn(usize, &ConnectError)) {
        let (mut attempts, mut failures) = (JoinSet::new(), 0);
        loop {
            if attempts.len() < ATTEMPTS_MAX {
                attempts.spawn(self.clone().probe(server.clone()));
            }
            let Ok(Some(Ok(outcome))) = timeout(AGAIN, attempts.join_next()).await else { continue };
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
