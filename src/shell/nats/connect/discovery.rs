//! Discovers servers that join the cluster after we have connected. Without this, a watcher that connected to
//! the first server to start would have no server to fail over to.
//!
//! Servers announce new addresses in `INFO` updates. async-nats doesn't report when one arrives or whether it
//! was encrypted. A second connection therefore authenticates, subscribes to nothing, and reads only those
//! updates. Reconnecting periodically instead would fill the servers' logs and load their auth callouts.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_nats::rustls::pki_types::ServerName;
use async_nats::{ServerAddr, ServerInfo};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::advertised::InfoSource;
use super::credential_source::CredentialSource;
use super::tls_policy::TlsPolicy;
use crate::base::text::printable;
use crate::shell::nats::config::ConnectConfig;

/// The longest line that is read: an `INFO` with thousands of addresses.
const LINE_MAX: u64 = 256 << 10;
/// The idle time after which the server is pinged, which also keeps load balancers from closing the
/// connection.
const IDLE: Duration = Duration::from_secs(20);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A minimal NATS connection that only reads `INFO` messages.
pub(super) struct Discovery {
    stream: BufReader<Box<dyn Stream>>,
    /// How the `INFO` messages from now on reach us.
    pub(super) source: InfoSource,
}

fn needs_tls(config: &ConnectConfig, server: &ServerAddr, greeting: &ServerInfo) -> bool {
    config.requires_tls(server) || greeting.tls_required
}

impl Discovery {
    /// Reads a server's initial `INFO` without sending credentials. A required TLS handshake is still
    /// completed, because the server would otherwise log an error.
    pub(super) async fn greet(
        config: &ConnectConfig,
        tls_policy: &Arc<TlsPolicy>,
        server: &ServerAddr,
        addresses: &[SocketAddr],
    ) -> io::Result<(Self, ServerInfo)> {
        let is_tls_first = config.tls.first;
        let mut this = Self::over(TcpStream::connect(addresses).await?, InfoSource::Unverified);
        if is_tls_first {
            this = this.encrypted(tls_policy, server).await?;
        }
        let greeting: ServerInfo = this.next().await?;
        if needs_tls(config, server, &greeting) && !is_tls_first {
            this = this.encrypted(tls_policy, server).await?;
        }
        Ok((this, greeting))
    }

    pub(super) async fn authenticate(
        &mut self,
        config: &ConnectConfig,
        credential_source: &CredentialSource,
        server: &ServerAddr,
        greeting: &ServerInfo,
    ) -> io::Result<()> {
        let auth =
            credential_source.connect_auth(greeting.nonce.as_bytes()).await.map_err(io::Error::other)?;
        let connect_options = serde_json::json!({
            "name": format!("{}-discovery", config.name),
            "lang": "rust",
            // Opts in to `INFO` updates, which begin after the first ping.
            "protocol": 1,
            "verbose": false,
            "tls_required": needs_tls(config, server, greeting),
            "user": auth.username,
            "pass": auth.password,
            "auth_token": auth.token,
            "jwt": auth.jwt,
            "nkey": auth.nkey,
            "sig": auth.signature.map(|signature| URL_SAFE_NO_PAD.encode(signature)),
        });
        self.send(&format!("CONNECT {connect_options}\r\nPING\r\n")).await
    }

    fn over(stream: impl Stream + 'static, source: InfoSource) -> Self {
        Self { stream: BufReader::new(Box::new(stream)), source }
    }

    async fn encrypted(self, tls_policy: &Arc<TlsPolicy>, server: &ServerAddr) -> io::Result<Self> {
        let host = ServerName::try_from(server.host().to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(tls_policy.client_config()));
        // `into_inner` discards the buffer, so nothing that arrived unencrypted is read after the handshake.
        Ok(Self::over(connector.connect(host, self.stream.into_inner()).await?, InfoSource::InsideTls))
    }

    /// Waits for the next `INFO`.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            if timeout(IDLE, self.stream.fill_buf()).await.is_err() {
                self.send("PING\r\n").await?;
            }
            let mut line = String::new();
            timeout(IDLE, (&mut self.stream).take(LINE_MAX).read_line(&mut line)).await??;
            if let Some(info) = line.strip_prefix("INFO ") {
                return Ok(serde_json::from_str(info)?);
            }
            match line.trim_end() {
                "PING" => self.send("PONG\r\n").await?,
                "PONG" => {}
                other => return Err(io::Error::other(format!("closed: {:.100}", printable(other)))),
            }
        }
    }

    async fn send(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(text.as_bytes()).await?;
        self.stream.flush().await
    }
}
