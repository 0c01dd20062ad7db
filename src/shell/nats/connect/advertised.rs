//! Decides which advertised addresses may become failover targets, and so receive our credentials.
//!
//! A server normally sends its first `INFO` before the TLS handshake, so anyone on the network path can add a
//! host name to it. If we verify against the system's CAs, a public certificate for that name would pass.

use async_nats::ServerAddr;

use crate::shell::nats::config::ConnectConfig;

/// How an `INFO` reached us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InfoSource {
    /// It arrived after the TLS handshake.
    InsideTls,
    /// It may have arrived unencrypted. This applies to `Client::server_info`, which doesn't say whether it
    /// is a connection's first `INFO`.
    Unverified,
}

/// Whether the addresses in an `INFO` from this source may be used.
pub(super) fn is_trusted(config: &ConnectConfig, source: InfoSource) -> bool {
    let ConnectConfig { tls, servers, .. } = config;
    let requests_tls = servers.iter().any(|server| config.requires_tls(server));
    let has_early_handshake = tls.first || servers.iter().all(ServerAddr::is_websocket);
    match source {
        InfoSource::InsideTls => true,
        // Unless TLS is requested, someone on the path can turn it off and read the credentials anyway.
        InfoSource::Unverified => !requests_tls || has_early_handshake || tls.ca.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::config::{ConnectFlags, Env, Tls};

    #[test]
    fn unverified_info_is_distrusted_with_system_cas() {
        let none = Tls { ca: None, client: None, first: false };
        let client = Tls { client: Some(("cert".into(), "key".into())), ..none.clone() };
        for (servers, tls, expected) in [
            ("nats://a", &none, true),
            ("tls://a", &none, false),
            ("nats://a,tls://b", &none, false),
            ("nats://a", &client, false),
            ("tls://a", &Tls { ca: Some("ca".into()), ..client.clone() }, true),
            ("tls://a", &Tls { first: true, ..none.clone() }, true),
            ("wss://a", &client, true),
        ] {
            let flags = ConnectFlags { server: Some(servers.into()), ..ConnectFlags::default() };
            let mut config = ConnectConfig::resolve(&flags, &Env::default()).unwrap();
            config.tls = tls.clone();
            assert_eq!(is_trusted(&config, InfoSource::Unverified), expected, "{servers} with {tls:?}");
            assert!(is_trusted(&config, InfoSource::InsideTls));
        }
    }
}
