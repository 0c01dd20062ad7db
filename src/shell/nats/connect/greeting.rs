//! Checks whether an advertised address still belongs to our system. If another cluster has been given the IP
//! address of a retired server, connecting would leak our password and report that cluster's health as ours.
//!
//! The check uses the server's greeting (its initial `INFO`), which arrives before authentication.

use async_nats::{ServerAddr, ServerInfo};

use super::servers::LEARNED_MAX;

/// The cluster name and addresses by which our own servers are recognized.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownSystem {
    /// The cluster name. `None` if the addresses were saved by release 0.4.0, which didn't record it.
    pub(super) cluster: Option<String>,
    /// The configured addresses, and the advertised ones that we may connect to.
    pub(super) addresses: Vec<ServerAddr>,
    /// What our servers have advertised to this process, the most recent first. It includes addresses that
    /// arrived before TLS and could be forged, so this list is only compared, and never dialed or saved.
    pub(super) advertised: Vec<ServerAddr>,
}

impl KnownSystem {
    pub(super) fn record_advertised(&mut self, urls: &[String]) {
        for address in urls.iter().filter_map(|url| url.parse().ok()) {
            self.advertised.retain(|known| *known != address);
            self.advertised.insert(0, address);
            self.advertised.truncate(LEARNED_MAX);
        }
    }

    /// Returns a reason if the `INFO` received from `address` shows that the server belongs to another
    /// system. `resolved` has the IP addresses of the configured host names.
    pub(super) fn rules_out(
        &self,
        address: &ServerAddr,
        greeting: &ServerInfo,
        resolved: &[ServerAddr],
    ) -> Option<&'static str> {
        let is_at = |known: &ServerAddr, url: &str| {
            url.parse::<ServerAddr>().is_ok_and(|it| (it.host(), it.port()) == (known.host(), known.port()))
        };
        let is_known = |url: &String| {
            self.addresses.iter().chain(&self.advertised).chain(resolved).any(|it| is_at(it, url))
        };
        // A server without routes advertises only itself. If we have met no other, we can't know under which
        // names the rest of the cluster advertises itself, and have to believe DNS.
        let relies_on_dns = self.advertised.len() == 1 && resolved.contains(address);
        let mut others = greeting.connect_urls.iter().filter(|url| !is_at(address, url)).peekable();
        if greeting.cluster.is_none() || (self.cluster.is_some() && self.cluster != greeting.cluster) {
            Some("it is not in the same cluster")
        } else if others.peek().is_some() && !others.any(is_known) && !relies_on_dns {
            // A matching cluster name isn't enough, because many clusters use the same one, such as the Helm
            // chart's default.
            Some("it advertises none of the known servers")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_server_of_another_cluster() {
        let addresses = ["tls://a:4222", "tls://b:4222"].map(|url| url.parse().unwrap()).to_vec();
        for (ours, theirs, advertised, is_ours) in [
            (Some("c"), Some("c"), "b:4222 a:4222 new:4222", true),
            (Some("c"), Some("c"), "b:4222", true),
            (Some("c"), Some("c"), "", true),
            (Some("c"), Some("c"), "b:4222 x:4222 a:4333", false),
            (Some("c"), Some("d"), "b:4222 a:4222", false),
            (Some("c"), None, "", false),
            (None, Some("d"), "b:4222 a:4222", true),
            (None, Some("d"), "b:4222 x:4222", false),
        ] {
            let system = KnownSystem {
                cluster: ours.map(str::to_owned),
                addresses: addresses.clone(),
                advertised: Vec::new(),
            };
            let greeting = ServerInfo {
                cluster: theirs.map(str::to_owned),
                connect_urls: advertised.split_whitespace().map(str::to_owned).collect(),
                ..ServerInfo::default()
            };
            assert_eq!(
                system.rules_out(&addresses[1], &greeting, &[]).is_none(),
                is_ours,
                "{theirs:?} {advertised}"
            );
        }
    }

    #[test]
    fn recognizes_advertised_names_at_resolved_address() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let resolved: [ServerAddr; 1] = ["tls://127.0.0.2:4222".parse().unwrap()];
        for (ours, cluster, theirs, resolved_count, is_ours) in [
            ("a b c", "c", "b c", 1, true),
            ("a b c", "c", "x y", 1, false),
            ("", "c", "x y", 1, false),
            ("a", "c", "b c", 1, true),
            ("a", "d", "b c", 1, false),
            ("a", "c", "b c", 0, false),
        ] {
            let mut system = KnownSystem { cluster: Some("c".into()), ..KnownSystem::default() };
            system.record_advertised(&list(ours));
            let greeting = ServerInfo {
                cluster: Some(cluster.into()),
                connect_urls: list(theirs),
                ..ServerInfo::default()
            };
            let mismatch = system.rules_out(&resolved[0], &greeting, &resolved[..resolved_count]);
            assert_eq!(mismatch.is_none(), is_ours, "{ours} and {theirs} in {cluster}");
        }
    }
}
