//! What differs between the versions of async-nats that `Cargo.toml` allows. We ship the newest, but public
//! items expose the client's types, so programs that use an older one must still build.
//!
//! Before 0.53, `Client::server_info` also keeps returning a connection's first `INFO`. Code that needs a
//! later one reads it from the [discovery connection](super::discovery).

use async_nats::{ConnectError, ConnectErrorKind, ConnectOptions};

/// Requires TLS, or leaves it to each server and its URL. From 0.53 on, passing a TLS configuration requires
/// TLS unless we opt out.
pub(super) fn require_tls(options: ConnectOptions, is_required: bool) -> ConnectOptions {
    if is_required { options.require_tls(true) } else { options.tls_optional() }
}

/// Supplies the method for clients before 0.53. An inherent method takes precedence over a trait's.
#[allow(dead_code, reason = "async-nats 0.53 has its own method")]
trait TlsOptional: Sized {
    fn tls_optional(self) -> Self {
        self
    }
}

impl TlsOptional for ConnectOptions {}

/// Whether the client gave up because the server's `INFO` offers no TLS. 0.53 reports this only as text,
/// whereas older clients attempt the handshake.
pub(super) fn is_tls_not_offered(error: &ConnectError) -> bool {
    error.kind() == ConnectErrorKind::Tls && error.to_string().contains("does not offer it")
}

/// Removes the advice to call a method such as `tls_optional()`, which 0.53 appends to its TLS errors and
/// which our users cannot follow.
pub(super) fn without_api_advice(error: &str) -> &str {
    error.split_once("; tls_").map_or(error, |(reason, _)| reason)
}
