//! Tests the credentials on every configured server.
//!
//! A watcher connects to another server only when its current one stops. A server that rejects the
//! credentials would therefore go unnoticed until the watcher has to fail over to it.

use async_nats::ServerAddr;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::doctor::authentication::{self, AuthResult};
use crate::doctor::{Connection, Item};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Link, Retry, connect};

/// Reports each configured server that is unreachable, rejects the credentials, or accepts them for the wrong
/// account.
pub(super) async fn items(config: &ConnectConfig, nats: &Link) -> Vec<Item> {
    let expects_system_account = match config.role {
        Connection::Watching => nats.failover_handle().is_in_system_account().await == Some(true),
        Connection::Alerts => false,
    };
    let trials = config.servers.iter().map(|server| async move {
        // With TLS or WebSockets we must connect by host name, so the IP addresses behind the name can't be
        // tested individually.
        let needs_name =
            nats.client.server_info().tls_required || config.requires_tls(server) || server.is_websocket();
        let addresses = if needs_name { None } else { several_addresses(config, server).await };
        let addresses = addresses.unwrap_or_else(|| vec![server.clone()]);
        let tried = addresses.iter().map(|address| authenticate(config, address, expects_system_account));
        authentication::judge(config.role, &join_all(tried).await)
    });
    join_all(trials).await.concat()
}

/// Returns the IP addresses of a host name that has more than one.
async fn several_addresses(config: &ConnectConfig, server: &ServerAddr) -> Option<Vec<ServerAddr>> {
    let found = timeout(config.timeout, server.socket_addrs()).await.ok()?.ok()?;
    let addresses: Vec<ServerAddr> = found.filter_map(|address| address.to_string().parse().ok()).collect();
    (addresses.len() > 1).then_some(addresses)
}

async fn authenticate(
    config: &ConnectConfig,
    server: &ServerAddr,
    expects_system_account: bool,
) -> AuthResult {
    let config = ConnectConfig { servers: vec![server.clone()], preferred: None, ..config.clone() };
    let nats = match connect(&config, Retry::Once).await {
        Ok(nats) => nats,
        Err(failure) => return AuthResult::Failed(failure),
    };
    if expects_system_account && nats.failover_handle().is_in_system_account().await == Some(false) {
        AuthResult::OtherAccount { address: server.as_url_str().to_owned() }
    } else {
        AuthResult::Accepted
    }
}
