//! Converts connection errors into user-facing failures with hints.

use std::error::Error;
use std::io;
use std::time::Duration;

use async_nats::rustls::{AlertDescription, CertificateError, Error as TlsError};
use async_nats::{ConnectError, ConnectErrorKind, ServerAddr, ServerError};

use crate::base::failure::{Failure, FailureKind, Why};
use crate::base::rejection::Rejection;
use crate::base::stamp::millis;
use crate::doctor::Connection;
use crate::shell::nats::config::{Auth, ConnectConfig};

/// Explains a failed attempt to connect to `server`.
pub(super) fn failure(
    server: &ServerAddr,
    config: &ConnectConfig,
    limit: Duration,
    error: &ConnectError,
) -> Failure {
    describe(server, config, limit, error).with_rejection(is_rejection(error).then_some(Rejection::ByAll))
}

/// Whether a server responded, but the attempt failed because of our credentials or client certificate.
pub(super) fn is_rejection(error: &ConnectError) -> bool {
    use AlertDescription::{
        AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked, UnknownCA,
    };
    let about_ours = [
        AccessDenied,
        BadCertificate,
        CertificateExpired,
        CertificateRequired,
        CertificateRevoked,
        UnknownCA,
    ];
    let chain = ErrorChain::of(error);
    // `Authentication` means that the server sent its nonce, but the credentials file could not be read.
    matches!(error.kind(), ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication)
        // "Authentication Timeout" says that the connection is slow, not that the credentials are wrong.
        || chain.server.is_some_and(|text| is_auth_error(text) && !text.to_ascii_lowercase().contains("timeout"))
        || matches!(chain.tls, Some(TlsError::AlertReceived(alert)) if about_ours.contains(alert))
}

/// Whether the attempt failed because the TLS handshake or the server's `INFO` was invalid.
pub(super) fn is_invalid_data(error: &ConnectError) -> bool {
    ErrorChain::of(error).io == Some(io::ErrorKind::InvalidData)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the source of the error explains the other kinds")]
fn describe(server: &ServerAddr, config: &ConnectConfig, limit: Duration, error: &ConnectError) -> Failure {
    let chain = ErrorChain::of(error);
    let url = server.as_url_str();
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation => rejected(Some(server), &config.auth, config.role),
        ConnectErrorKind::Authentication => {
            let why = error.source().map_or_else(|| "cannot sign the server's challenge".into(), plain);
            Failure::new(FailureKind::Config, why, "check the seed and the credentials file")
        }
        ConnectErrorKind::TimedOut => timed_out(server, limit),
        ConnectErrorKind::ServerParse => {
            Failure::new(FailureKind::Config, format!("{url} is not a valid address"), "use nats://HOST:4222")
        }
        ConnectErrorKind::Dns => {
            unreachable(Why::about(url, "the host cannot be resolved"), "check the host name and DNS")
        }
        // The client reports only as text that the server's `INFO` offers no TLS.
        ConnectErrorKind::Tls if error.to_string().contains("does not offer it") => {
            Failure::new(FailureKind::Tls, Why::about(url, "the server does not offer TLS"), PLAIN_HINT)
        }
        _ => {
            if let Some(tls) = chain.tls {
                return tls_failure(server, config, tls);
            }
            if let Some(text) = chain.server {
                return server_failure(server, config, text);
            }
            if error.kind() == ConnectErrorKind::Tls {
                let why = error.source().map_or_default(plain);
                return Failure::new(FailureKind::Tls, Why::about(url, format!("TLS: {why}")), CA_HINT);
            }
            io_failure(server, config, chain.io, error)
        }
    }
}

/// Returns the failure for a server that didn't respond within `limit`.
pub(super) fn timed_out(server: &ServerAddr, limit: Duration) -> Failure {
    let waited = humantime::format_duration(Duration::from_millis(millis(limit)));
    unreachable(
        format!("no response from {} within {waited}", server.as_url_str()),
        "check the address, the port and the firewall; the server may also be frozen, out of file \
         descriptors, or waiting for a TLS handshake (--tlsfirst)",
    )
}

/// Returns the failure for a port that speaks HTTP.
pub(super) fn http_port(server: &ServerAddr) -> Failure {
    let url = server.as_url_str();
    unreachable(
        format!("{url} responded with HTTP, so it is the monitoring or WebSocket port, or not a NATS server"),
        &format!("{PORT_HINT}; for the WebSocket port, use ws://HOST:PORT"),
    )
}

/// Returns the failure for a host name that cannot be resolved.
pub(super) fn unknown_host(server: &ServerAddr, error: &io::Error) -> Failure {
    unreachable(
        Why::about(server.as_url_str(), format!("the host {:?} cannot be resolved: {error}", server.host())),
        "check the host name and DNS",
    )
}

/// Returns the failure for rejected credentials. `server` is `None` during a reconnect, where the client's
/// error doesn't name the server.
pub(super) fn rejected(server: Option<&ServerAddr>, auth: &Auth, role: Connection) -> Failure {
    rejected_with(server, auth, role, "Authorization Violation")
}

/// Like [`rejected`], but quotes the server's `error` instead of "Authorization Violation".
fn rejected_with(server: Option<&ServerAddr>, auth: &Auth, role: Connection, error: &str) -> Failure {
    let how_to_authenticate = format!(
        "authenticate as a user in {}, with --creds FILE, --user and --password, --nkey FILE, --token, or \
         --context NAME",
        role.account()
    );
    let (what, hint) = match auth {
        Auth::Nothing => ("a connection without credentials", how_to_authenticate.as_str()),
        Auth::Token(_) => (
            "the token",
            "check the token, or add --password if you passed a user name, which is otherwise sent as a \
             token",
        ),
        Auth::Password { .. } => (
            "the user name or password",
            "check --user and --password, or the context; if the user is new, look in the \
             server's log for a failed reload",
        ),
        Auth::Nkey(_) => (
            "the NKey",
            "check that this seed's public key is in the server's configuration; if the user is new, look \
             in the server's log for a failed reload",
        ),
        Auth::Jwt { seed: None, .. } => (
            "the credentials",
            "pass the user's seed with --seed, which is required unless the JWT is a bearer token",
        ),
        Auth::Creds(_) | Auth::Jwt { .. } => (
            "the credentials",
            "check that the credentials have not expired or been revoked, and that the server can resolve \
             their account",
        ),
    };
    let who = server.map_or("the server", ServerAddr::as_url_str);
    Failure::new(FailureKind::Credentials, format!("{who} rejected {what} ({error})"), hint)
}

/// Whether a server's error message is about authentication.
pub(super) fn is_auth_error(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    ["authorization", "authentication"].iter().any(|word| text.contains(word))
}

/// Combines the connection failures of several servers into one message. The kind and the hint come from the
/// most specific failure, so rejected credentials win over an unreachable server.
pub(super) fn combine_failures(failures: Vec<(ServerAddr, Failure)>) -> Failure {
    let failures: Vec<Failure> = failures.into_iter().map(|(_, failure)| failure).collect();
    let rank = |failure: &Failure| match failure.kind() {
        FailureKind::Credentials => 0,
        FailureKind::Tls => 1,
        FailureKind::Config => 2,
        FailureKind::Unreachable => 4,
        FailureKind::NotSystemAccount
        | FailureKind::Permission
        | FailureKind::NoReply
        | FailureKind::Disconnected
        | FailureKind::Io
        | FailureKind::Input => 3,
    };
    let message = failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    match failures.iter().min_by_key(|failure| rank(failure)) {
        Some(only) if failures.len() == 1 => only.clone(),
        Some(best) => Failure::new(best.kind(), message, best.hint()),
        None => unreachable("no server is configured", "pass one with --server"),
    }
}

const CA_HINT: &str = "pass the CA certificate that signed the server's certificate with --tlsca FILE";
const PORT_HINT: &str = "use the client port (4222 by default)";
const PLAIN_HINT: &str = "the server probably does not use TLS, so either enable it there, or use nats:// \
    or ws:// for every address and remove --tlsca, --tlscert, --tlskey and --tlsfirst";

/// Returns the hint for a server that responded to the TLS handshake in plain text.
fn not_tls_hint(server: &ServerAddr, config: &ConnectConfig) -> &'static str {
    if config.tls.first && !server.is_websocket() {
        "the server does not use TLS from the first byte, so either set handshake_first in its tls block, or \
         use tls:// without --tlsfirst"
    } else {
        PLAIN_HINT
    }
}

fn unreachable(message: impl Into<Why>, hint: &str) -> Failure {
    Failure::new(FailureKind::Unreachable, message, hint)
}

/// The TLS, server and I/O errors found in the source chain of a connection error.
struct ErrorChain<'a> {
    tls: Option<&'a TlsError>,
    server: Option<&'a str>,
    io: Option<io::ErrorKind>,
}

impl<'a> ErrorChain<'a> {
    fn of(error: &'a ConnectError) -> Self {
        let mut chain = Self { tls: None, server: None, io: None };
        let mut next = error.source();
        while let Some(cause) = next {
            next = cause.source();
            if let Some(error) = cause.downcast_ref::<io::Error>() {
                chain.io = Some(error.kind());
                // The `source` of an I/O error skips the error that it wraps.
                next = error.get_ref().map(|inner| inner as &(dyn Error + 'static));
            } else if let Some(error) = cause.downcast_ref::<TlsError>() {
                chain.tls = Some(error);
            } else if let Some(ServerError::Other(text)) = cause.downcast_ref::<ServerError>() {
                chain.server = Some(text);
            }
        }
        chain
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the list of TLS errors is open; the rest speaks for itself"
)]
fn tls_failure(server: &ServerAddr, config: &ConnectConfig, error: &TlsError) -> Failure {
    let url = server.as_url_str();
    let (what, hint) = match error {
        TlsError::InvalidMessage(_) => ("the response is not TLS".into(), not_tls_hint(server, config)),
        TlsError::InvalidCertificate(CertificateError::UnknownIssuer) => {
            ("the server's certificate is signed by an unknown authority".into(), CA_HINT)
        }
        TlsError::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => (
            format!("the server's certificate is not valid for {:?}", server.host()),
            "use a name from the certificate in --server, or create a certificate for this name",
        ),
        TlsError::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            ("the server's certificate has expired".into(), "renew it, or check the clock of this host")
        }
        error if super::tls_policy::is_authority(error) => (
            "the server uses a CA certificate (CA:TRUE) as its own".into(),
            "pass that same certificate with --tlsca, or create a server certificate with CA:FALSE",
        ),
        TlsError::AlertReceived(alert) => (
            format!("the server aborted the handshake: {alert:?}"),
            match (alert, &config.tls.client) {
                (AlertDescription::CertificateRequired, _) | (_, None) => {
                    "pass a client certificate with --tlscert and --tlskey; if this is the cluster or \
                     gateway port, use the client port (4222 by default)"
                }
                (_, Some(_)) => "check that the server trusts the CA of the client certificate (--tlscert)",
            },
        ),
        error => (error.to_string(), CA_HINT),
    };
    Failure::new(FailureKind::Tls, Why::about(url, format!("TLS: {what}")), hint)
}

/// Explains an error message of the server.
fn server_failure(server: &ServerAddr, config: &ConnectConfig, text: &str) -> Failure {
    let url = server.as_url_str();
    if is_auth_error(text) {
        return rejected_with(Some(server), &config.auth, config.role, text);
    }
    let lower = text.to_ascii_lowercase();
    if let Some(port) = other_port(&lower) {
        return unreachable(format!("{url} is {port}"), PORT_HINT);
    }
    // A server without TLS tries to parse the handshake as a NATS command.
    if lower.contains("unknown protocol operation") || lower.contains("parser error") {
        let message = Why::about(url, format!("TLS: the server returned an error: {text}"));
        return Failure::new(FailureKind::Tls, message, not_tls_hint(server, config));
    }
    let message = Why::about(url, format!("the server returned an error: {text}"));
    if lower.contains("tls") || lower.contains("secure connection") {
        return Failure::new(FailureKind::Tls, message, CA_HINT);
    }
    unreachable(message, "check the server's log and its connection limits")
}

/// Describes the port if the server's error says that it isn't the client port (nats-server 2.15,
/// `server/errors.go`).
fn other_port(lower: &str) -> Option<&'static str> {
    let name = lower.strip_circumfix("attempted to connect to ", " port")?;
    Some(match name {
        "route" => "the cluster port, for routes between servers",
        "gateway" => "the gateway port, for links between clusters",
        "leaf node" => "the port for leaf nodes",
        _ => "not the client port",
    })
}

fn io_failure(
    server: &ServerAddr,
    config: &ConnectConfig,
    io: Option<io::ErrorKind>,
    error: &ConnectError,
) -> Failure {
    let url = server.as_url_str();
    match io {
        Some(io::ErrorKind::ConnectionRefused) => unreachable(
            Why::about(url, "connection refused"),
            "start the server, or pass another address with --server",
        ),
        Some(io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
            if config.requires_tls(server) =>
        {
            let hint = "check the server's log, because it may not use TLS, or may require a client \
                certificate (--tlscert and --tlskey)";
            Failure::new(FailureKind::Tls, Why::about(url, "the server aborted the TLS handshake"), hint)
        }
        Some(kind) => {
            unreachable(Why::about(url, kind.to_string()), "check the address, the port and the network")
        }
        None if server.is_websocket() => unreachable(
            Why::about(url, format!("WebSocket connection failed: {}", error.source().map_or_default(plain))),
            "use the port from the server's websocket block, with wss:// unless no_tls is set",
        ),
        None => {
            let why = error.source().map_or_default(plain);
            let what = if why.ends_with("got nothing") {
                "sent no INFO message".to_owned()
            } else {
                format!("closed the connection: {why}")
            };
            unreachable(
                format!("{url} {what}"),
                "add --tlsfirst if the server has handshake_first set; if this is the cluster or gateway \
                 port, use the client port (4222 by default)",
            )
        }
    }
}

/// Returns the text of an error without the client's `AuthError(…)` wrapper.
fn plain(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    text.strip_circumfix("AuthError(", ')').unwrap_or(&text).to_owned()
}
