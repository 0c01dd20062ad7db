//! Looks up host names. A slow name server says nothing about a NATS server, so it gets none of that one's time.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::ServerAddr;
use futures_util::future::join_all;
use tokio::time::timeout;

/// How long a look-up may take. By default, a resolver waits 5 s for each of up to three name servers.
pub(super) const LOOKUP_MAX: Duration = Duration::from_secs(20);
/// A look-up that takes longer than this is probably waiting for a silent name server.
const LOOKUP_SLOW: Duration = Duration::from_millis(700);

/// Returns the IP addresses of a server.
pub(super) async fn look_up(server: &ServerAddr) -> io::Result<Vec<SocketAddr>> {
    let late = |_| {
        io::Error::other(format!("no name server answered within {}", humantime::format_duration(LOOKUP_MAX)))
    };
    Ok(timeout(LOOKUP_MAX, server.socket_addrs()).await.map_err(late)??.collect())
}

/// Whether the IP addresses of a host name can take its place. A WebSocket request must carry the name.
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

/// Returns the addresses of a name that stands for several servers, and none for any other.
pub(super) async fn servers_behind(server: &ServerAddr) -> Vec<ServerAddr> {
    let addresses = if is_replaceable(server) { look_up(server).await.ok() } else { None };
    urls(server, &addresses.filter(|it| are_several_hosts(it)).unwrap_or_default())
}

/// Each configured host name, with an IP address that it last had. A reconnect by name takes two look-ups, one for
/// the probe and one for the client. With a silent name server, that is long enough for a forwarder to page.
#[derive(Debug, Default)]
pub(super) struct ResolvedNames(Mutex<Vec<(ServerAddr, ServerAddr)>>);

impl ResolvedNames {
    fn entries(&self) -> MutexGuard<'_, Vec<(ServerAddr, ServerAddr)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks these servers up again. One whose look-up fails keeps its addresses.
    pub(super) async fn refresh(&self, servers: &[ServerAddr]) {
        let named: Vec<&ServerAddr> = servers.iter().filter(|it| is_replaceable(it)).collect();
        let lookups: Vec<_> = named.iter().copied().map(look_up).collect();
        let found = join_all(lookups).await;
        let mut entries = self.entries();
        for (server, addresses) in named.into_iter().zip(found) {
            let Ok(addresses) = addresses else { continue };
            entries.retain(|(name, _)| name != server);
            entries.extend(urls(server, &addresses).into_iter().map(|url| (server.clone(), url)));
        }
    }

    /// Returns the addresses that `pool` does not have.
    pub(super) fn beside(&self, pool: &[ServerAddr]) -> Vec<ServerAddr> {
        self.entries().iter().map(|(_, address)| address).filter(|it| !pool.contains(it)).cloned().collect()
    }

    /// Returns the last addresses of a server if its look-up fails now, or is slow.
    pub(super) async fn fallbacks(&self, server: &ServerAddr) -> Vec<ServerAddr> {
        let last: Vec<ServerAddr> = self
            .entries()
            .iter()
            .filter(|(name, _)| name == server)
            .map(|(_, address)| address.clone())
            .collect();
        if !last.is_empty() && !timeout(LOOKUP_SLOW, look_up(server)).await.is_ok_and(|found| found.is_ok()) {
            last
        } else {
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_falls_back_on_its_last_address_while_look_ups_hang() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let url = |text: &str| text.parse::<ServerAddr>().expect("an address");
            let (names, servers) =
                (ResolvedNames::default(), ["tls://localhost:1", "ws://localhost:2"].map(url));
            names.refresh(&servers).await;
            // A look-up needs the one thread that this occupies.
            let (_release, held) = std::sync::mpsc::sync_channel::<()>(1);
            let _occupied = tokio::task::spawn_blocking(move || held.recv());
            assert!(names.fallbacks(&servers[0]).await.contains(&url("tls://127.0.0.1:1")));
            assert!(names.fallbacks(&servers[1]).await.is_empty());
        });
    }
}
