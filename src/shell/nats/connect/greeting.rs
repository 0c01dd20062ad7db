//! Checks whether an advertised address still belongs to our system. If another cluster has been given the IP
//! address of a retired server, connecting would leak our password and report that cluster's health as ours.
//!
//! The check uses the server's greeting (its initial `INFO`), which arrives before authentication.

use async_nats::{ServerAddr, ServerInfo};

/// The cluster name and addresses by which our own servers are recognized.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownSystem {
    /// The cluster name. `None` if the addresses were saved by release 0.4.0, which didn't record it.
    pub(super) cluster: Option<String>,
    /// The configured and the advertised addresses.
    pub(super) addresses: Vec<ServerAddr>,
}

impl KnownSystem {
    /// Returns a reason if the `INFO` received from `address` shows that the server belongs to another
    /// system.
    pub(super) fn rules_out(&self, address: &ServerAddr, greeting: &ServerInfo) -> Option<&'static str> {
        let is_at = |known: &ServerAddr, url: &str| {
            url.parse::<ServerAddr>().is_ok_and(|it| (it.host(), it.port()) == (known.host(), known.port()))
        };
        let mut others = greeting.connect_urls.iter().filter(|url| !is_at(address, url)).peekable();
        if greeting.cluster.is_none() || (self.cluster.is_some() && self.cluster != greeting.cluster) {
            Some("it is not in the same cluster")
        } else if others.peek().is_some() && !others.any(|url| self.addresses.iter().any(|it| is_at(it, url)))
        {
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
            let system = KnownSystem { cluster: ours.map(str::to_owned), addresses: addresses.clone() };
            let greeting = ServerInfo {
                cluster: theirs.map(str::to_owned),
                connect_urls: advertised.split_whitespace().map(str::to_owned).collect(),
                ..ServerInfo::default()
            };
            assert_eq!(
                system.rules_out(&addresses[1], &greeting).is_none(),
                is_ours,
                "{theirs:?} {advertised}"
            );
        }
    }
}
