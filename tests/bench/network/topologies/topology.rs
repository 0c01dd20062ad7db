//! The topologies, their servers' configuration, and where the manual places metawatch in each.
//!
//! A topology consists of sites, each of which is a cluster or a standalone server. The other sites connect
//! to the first.

use crate::network::hosts::address;
use crate::network::site::accounts;
use Link::{ExtendingLeaf, Gateway, LeafDomain, Root};

/// How a site is connected to the first site. Every leaf node shares the system account.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    /// The topology's first site, to which the others connect.
    Root,
    Gateway,
    /// Leaf nodes with their own JetStream domain.
    LeafDomain,
    /// Leaf nodes that extend the hub's meta group.
    ExtendingLeaf,
}

/// A cluster or a single server. Each server has its own host.
#[derive(PartialEq, Eq)]
pub(super) struct Site {
    pub(super) name: &'static str,
    pub(super) link: Link,
    servers: usize,
    /// How many of the servers run JetStream.
    jetstream: usize,
}

pub(super) struct Topology {
    pub(super) name: &'static str,
    pub(super) sites: &'static [Site],
}

const fn site(name: &'static str, link: Link, servers: usize, jetstream: usize) -> Site {
    Site { name, link, servers, jetstream }
}

pub(super) static TOPOLOGIES: [Topology; 7] = [
    Topology { name: "mixed-cluster", sites: &[site("east", Root, 5, 3)] },
    // The quorum survives the loss of west, but not of east.
    Topology { name: "supercluster", sites: &[site("east", Root, 3, 3), site("west", Gateway, 2, 2)] },
    Topology { name: "core-gateway", sites: &[site("east", Root, 3, 3), site("west", Gateway, 2, 0)] },
    Topology { name: "leaf-domain", sites: &[site("hub", Root, 3, 3), site("edge", LeafDomain, 3, 3)] },
    Topology {
        name: "core-hub",
        sites: &[site("hub", Root, 3, 0), site("plant", LeafDomain, 3, 3), site("edge", LeafDomain, 3, 3)],
    },
    // Both leaf nodes run JetStream. If only one does, the three hub servers count it as a fourth peer at
    // startup (measured on 2.12.8 and 2.15.3), and may elect no leader.
    Topology {
        name: "single-leaves",
        sites: &[site("hub", Root, 3, 3), site("kiosk", LeafDomain, 1, 1), site("shop", LeafDomain, 1, 1)],
    },
    Topology { name: "extended-hub", sites: &[site("hub", Root, 3, 3), site("edge", ExtendingLeaf, 2, 2)] },
];

impl Site {
    /// Returns how many of the site's servers belong to a meta group. A standalone server has no meta group.
    pub(super) fn peers(&self) -> usize {
        if self.servers > 1 { self.jetstream } else { 0 }
    }

    pub(super) fn is_mixed(&self) -> bool {
        (1..self.servers).contains(&self.jetstream)
    }
}

impl Topology {
    pub(super) fn root(&self) -> &'static Site {
        &self.sites[0]
    }

    pub(super) fn sites_with_peers(&self) -> impl DoubleEndedIterator<Item = &'static Site> {
        self.sites.iter().filter(|site| site.peers() > 0)
    }

    pub(super) fn hosts(&self) -> Vec<usize> {
        self.sites.iter().flat_map(|site| self.hosts_in(site)).collect()
    }

    pub(super) fn hosts_except(&self, excluded: &[usize]) -> Vec<usize> {
        self.hosts().into_iter().filter(|host| !excluded.contains(host)).collect()
    }

    pub(super) fn hosts_in(&self, site: &Site) -> Vec<usize> {
        let before: usize = self.sites.iter().take_while(|other| *other != site).map(|it| it.servers).sum();
        (before + 1..=before + site.servers).collect()
    }

    pub(super) fn peers_in(&self, site: &Site) -> Vec<usize> {
        self.hosts_in(site)[..site.peers()].to_vec()
    }

    /// Returns a host's site, and its number there, which counts from 1.
    fn locate(&self, host: usize) -> (&'static Site, usize) {
        let mut places =
            self.sites.iter().flat_map(|site| (1..=site.servers).map(move |number| (site, number)));
        places.nth(host - 1).expect("every host is in a site")
    }

    /// Returns the name of a host's server, such as `edge2`.
    pub(super) fn server_name(&self, host: usize) -> String {
        let (site, number) = self.locate(host);
        format!("{}{number}", site.name)
    }

    /// Returns the hosts that run a watcher, as in the table in `docs/install.md`.
    pub(super) fn watchers(&self) -> Vec<usize> {
        self.sites
            .iter()
            .filter(|site| site.link == Root || (site.link != LeafDomain && site.jetstream > 0))
            .flat_map(|site| self.hosts_in(site))
            .collect()
    }

    /// Returns the hosts that metawatch on `host` lists in `--server`, with its own first. A hub lists no leaf
    /// nodes, or its forwarder could follow the heartbeats to the leaves' side of a partition.
    pub(super) fn server_list(&self, host: usize) -> Vec<usize> {
        let is_leaf = |host| self.locate(host).0.link == ExtendingLeaf;
        let mut servers = self.watchers();
        servers.retain(|&server| is_leaf(host) || !is_leaf(server));
        servers.sort_by_key(|&server| server != host);
        servers
    }

    /// Returns the two hosts that run a forwarder. If the watchers span several clusters, the forwarders are
    /// in different clusters.
    pub(super) fn forwarders(&self) -> [usize; 2] {
        let watchers = self.watchers();
        [watchers[0], watchers[watchers.len() - 1]]
    }

    pub(super) fn configuration(&self, host: usize, version: &str) -> String {
        let ((site, number), name, own) = (self.locate(host), self.server_name(host), address(host));
        let mut lines = vec![
            format!("server_name: {name}\nlame_duck_grace_period: 2s\nlame_duck_duration: 30s"),
            accounts(),
            self.link_configuration(site, &own, version),
        ];
        let domain = match site.link {
            LeafDomain => format!(", domain: {}", site.name),
            Root | Gateway | ExtendingLeaf => String::new(),
        };
        if number <= site.jetstream {
            lines.push(format!("jetstream {{ store_dir: {name}, max_mem: 64MB, max_file: 256MB{domain} }}"));
        }
        if site.servers > 1 {
            let routes = self.urls(site, "", 6222);
            lines
                .push(format!("cluster {{ name: {}, listen: \"{own}:6222\", routes: {routes} }}", site.name));
        }
        lines.join("\n")
    }

    fn link_configuration(&self, site: &Site, own: &str, version: &str) -> String {
        if self.sites.iter().any(|site| site.link == Gateway) {
            let remote =
                |site: &Site| format!("{{ name: {}, urls: {} }}", site.name, self.urls(site, "", 7222));
            let remotes = self.sites.iter().map(remote).collect::<Vec<_>>().join(", ");
            format!("gateway {{ name: {}, listen: \"{own}:7222\", gateways: [{remotes}] }}", site.name)
        } else if site.link != Root {
            let compression = if hangs_with_compression(version) { "compression: off, " } else { "" };
            // All leaf nodes prefer the same hub server, which is the worst case when that server fails.
            let remotes = [("SYS", "admin:admin@"), ("APP", "app:APP_PASSWORD@")].map(|(account, user)| {
                let urls = self.urls(self.root(), user, 7422);
                format!("{{ account: {account}, no_randomize: true, {compression}urls: {urls} }}")
            });
            format!("leafnodes {{ remotes: [{}] }}", remotes.join(", "))
        } else if self.sites.len() > 1 {
            format!("leafnodes {{ listen: \"{own}:7422\" }}")
        } else {
            String::new()
        }
    }

    fn urls(&self, site: &Site, credentials: &str, port: u16) -> String {
        let url = |host| format!("\"nats://{credentials}{}:{port}\"", address(host));
        format!("[{}]", self.hosts_in(site).into_iter().map(url).collect::<Vec<_>>().join(", "))
    }
}

/// Whether the manual says to turn off leaf node compression on this version of nats-server. After a write
/// times out, these versions can loop forever on an empty buffer (`server/client.go`, flushOutbound).
fn hangs_with_compression(version: &str) -> bool {
    version.split('.').map_while(|number| number.parse::<u32>().ok()).lt([2, 15, 1])
}
