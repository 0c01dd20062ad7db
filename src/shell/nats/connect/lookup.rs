//! Resolves and caches host names. Lookups have their own timeout, so that slow DNS isn't mistaken for an
//! unresponsive NATS server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::ServerAddr;
use futures_util::future::join_all;
use tokio::time::timeout;

/// How long a lookup may take. By default, a resolver waits 5 s for each of up to three name servers.
pub(super) const LOOKUP_MAX: Duration = Duration::from_secs(20);
/// A lookup that takes longer than this is probably waiting for a silent name server.
const LOOKUP_SLOW: Duration = Duration::from_millis(700);

/// Returns the IP addresses of a server.
pub(super) async fn look_up(server: &ServerAddr) -> io::Result<Vec<SocketAddr>> {
    let late = |_| {
        io::Error::other(format!("the DNS lookup timed out after {}", humantime::format_duration(LOOKUP_MAX)))
    };
    Ok(timeout(LOOKUP_MAX, server.socket_addrs()).await.map_err(late)??.collect())
}

/// Whether the server has a host name that can be replaced by its IP addresses. WebSocket requests need the
/// name.
fn is_replaceable(server: &ServerAddr) -> bool {
    !server.is_websocket() && server.host().parse::<IpAddr>().is_err()
}

fn urls(server: &ServerAddr, addresses: &[SocketAddr]) -> Vec<ServerAddr> {
    addresses.iter().filter_map(|it| format!("{}://{it}", server.scheme()).parse().ok()).collect()
}

/// Whether these are the addresses of several hosts. One host can have both an IPv4 and an IPv6 address.
pub(super) fn are_several_hosts(addresses: &[SocketAddr]) -> bool {
    addresses.iter().any(|one| addresses.iter().any(|other| one != other && one.is_ipv4() == other.is_ipv4()))
}

/// Returns the addresses as URLs if they belong to several hosts, and an empty list otherwise.
fn urls_if_several(server: &ServerAddr, addresses: &[SocketAddr]) -> Vec<ServerAddr> {
    if are_several_hosts(addresses) { urls(server, addresses) } else { Vec::new() }
}

/// Resolves a server's host name, or returns `None` if DNS fails or takes longer than [`LOOKUP_SLOW`].
async fn look_up_quickly(server: &ServerAddr) -> Option<Vec<SocketAddr>> {
    timeout(LOOKUP_SLOW, look_up(server)).await.ok()?.ok()
}

/// Caches the last IP addresses of each configured host name. A reconnect by name needs two lookups, one to
/// test the server and one for the real connection. During a DNS outage, that takes long enough for a
/// forwarder to page about missing heartbeats.
///
/// The addresses are never saved to disk, and each lookup replaces them, because a former address may be
/// reassigned to another system.
#[derive(Debug, Default)]
pub(super) struct ResolvedNames(Mutex<Vec<(ServerAddr, Vec<SocketAddr>)>>);

impl ResolvedNames {
    fn entries(&self) -> MutexGuard<'_, Vec<(ServerAddr, Vec<SocketAddr>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last(&self, server: &ServerAddr) -> Vec<ServerAddr> {
        self.entries()
            .iter()
            .filter(|(name, _)| name == server)
            .flat_map(|(name, it)| urls(name, it))
            .collect()
    }

    /// Refreshes the cached addresses of a name, and returns them if they belong to several hosts. A failed
    /// lookup leaves the cache unchanged.
    pub(super) async fn resolve(&self, server: &ServerAddr) -> Vec<ServerAddr> {
        let found = if is_replaceable(server) { look_up(server).await.ok() } else { None };
        let Some(addresses) = found else { return Vec::new() };
        let several = urls_if_several(server, &addresses);
        let mut entries = self.entries();
        entries.retain(|(name, _)| name != server);
        entries.push((server.clone(), addresses));
        several
    }

    /// Resolves the host names of these servers again, and caches their IP addresses.
    pub(super) async fn refresh(&self, servers: &[ServerAddr]) {
        let lookups: Vec<_> = servers.iter().map(|server| self.resolve(server)).collect();
        join_all(lookups).await;
    }

    /// Returns the cached addresses of the names that resolve to several hosts.
    pub(super) fn of_several_hosts(&self) -> Vec<ServerAddr> {
        self.entries().iter().flat_map(|(name, addresses)| urls_if_several(name, addresses)).collect()
    }

    /// Returns the cached addresses that are not in `pool`.
    pub(super) fn addresses_except(&self, pool: &[ServerAddr]) -> Vec<ServerAddr> {
        self.entries().iter().flat_map(|(name, it)| urls(name, it)).filter(|it| !pool.contains(it)).collect()
    }

    /// Whether one of these servers currently resolves to `address`. Uses the cache if a lookup fails or is
    /// slow.
    pub(super) async fn is_current(&self, servers: &[ServerAddr], address: &ServerAddr) -> bool {
        let named: Vec<&ServerAddr> = servers.iter().filter(|it| is_replaceable(it)).collect();
        let lookups: Vec<_> = named.iter().copied().map(look_up_quickly).collect();
        let found = join_all(lookups).await;
        named.into_iter().zip(found).any(|(name, found)| {
            found.map_or_else(|| self.last(name), |addresses| urls(name, &addresses)).contains(address)
        })
    }

    /// Returns the cached addresses of a server if a new lookup fails or is slow.
    pub(super) async fn fallbacks(&self, server: &ServerAddr) -> Vec<ServerAddr> {
        let last = self.last(server);
        if !last.is_empty() && look_up_quickly(server).await.is_none() { last } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_address_is_used_while_dns_hangs() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let url = |text: &str| text.parse::<ServerAddr>().expect("an address");
            let (names, servers) =
                (ResolvedNames::default(), ["tls://localhost:1", "ws://localhost:2"].map(url));
            names.refresh(&servers).await;
            // Occupy the only blocking thread, so that DNS lookups hang.
            let (_release, held) = std::sync::mpsc::sync_channel::<()>(1);
            let _occupied = tokio::task::spawn_blocking(move || held.recv());
            assert!(names.fallbacks(&servers[0]).await.contains(&url("tls://127.0.0.1:1")));
            assert!(names.fallbacks(&servers[1]).await.is_empty());
        });
    }
}
