//! The three layouts, and their servers' configuration.

use crate::network::hosts::{PROXY, address};
use crate::network::site::accounts;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Cluster,
    Supercluster,
    /// A hub, and a leaf domain that is 250 ms away.
    Leaf,
}

/// A server with its own host.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) site: &'static str,
    pub(super) domain: &'static str,
    pub(super) host: usize,
    /// Whether the server runs only once a step has added it.
    pub(super) is_spare: bool,
}

/// The parts of a server's configuration that steps change.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) has_wrong_password: bool,
    pub(super) has_tenant: bool,
    pub(super) extra: String,
}

impl Layout {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Cluster => "one-cluster",
            Self::Supercluster => "supercluster",
            Self::Leaf => "leaf",
        }
    }

    /// Returns the site that has the replicated streams, and in which the steps take place.
    pub(super) fn home(self) -> &'static str {
        if self == Self::Leaf { "edge" } else { "east" }
    }

    pub(super) fn servers(self) -> Vec<Server> {
        let sites: &[_] = match self {
            Self::Cluster => &[("east", "default", 4)],
            Self::Supercluster => &[("east", "default", 3), ("west", "default", 2)],
            Self::Leaf => &[("hub", "default", 3), ("edge", "edge", 3)],
        };
        let places =
            sites.iter().flat_map(|&(site, domain, size)| (1..=size).map(move |n| (site, domain, n)));
        let server = |((site, domain, number), host)| Server {
            name: format!("{site}{number}"),
            site,
            domain,
            host,
            is_spare: number > 3,
        };
        places.zip(1..).map(server).collect()
    }

    /// Returns the hosts of the two watchers. As the manual says, none runs in a leaf domain.
    pub(super) fn watchers(self) -> [usize; 2] {
        if self == Self::Supercluster { [1, 4] } else { [1, 2] }
    }

    pub(super) fn configuration(self, server: &Server, settings: &Settings) -> String {
        let (Server { name, site, domain, .. }, own) = (server, address(server.host));
        let urls = |site: &str, url: &dyn Fn(usize) -> String| {
            let is_listed = |it: &Server| it.site == site && (server.is_spare || !it.is_spare);
            Vec::from_iter(self.servers().into_iter().filter(is_listed).map(|it| url(it.host)))
        };
        // These tags give the R2 streams the same servers in every run.
        let r2_streams = match name.chars().last() {
            Some('2') => "R2_FILE",
            Some('3') => "R2_MEMORY",
            _ => "R2_FILE, R2_MEMORY",
        };
        let password = if settings.has_wrong_password { "wrong" } else { "right" };
        let routes = urls(site, &|host| format!("nats://route:{password}@{}:6222", address(host)));
        let gateways = |site| urls(site, &|host| format!("nats://{}:7222", address(host)));
        let link = match (self, *site) {
            (Self::Cluster, _) => String::new(),
            (Self::Supercluster, _) => format!(
                "gateway {{ name: {site}, listen: \"{own}:7222\", gateways: [
                    {{ name: east, urls: {:?} }}, {{ name: west, urls: {:?} }} ] }}",
                gateways("east"),
                gateways("west")
            ),
            // An advertised address would let the leaf nodes bypass the proxies that delay their packets.
            (Self::Leaf, "hub") => format!("leafnodes {{ listen: \"{own}:7422\", no_advertise: true }}"),
            (Self::Leaf, _) => format!(
                "leafnodes {{ remotes: [{{ account: SYS, compression: off, urls: {:?} }}] }}",
                urls("hub", &|host| format!("nats://admin:admin@{}:{}", address(PROXY), 7_500 + host))
            ),
        };
        let domain = if *domain == "default" { String::new() } else { format!(", domain: {domain}") };
        let tenant = "accounts {\nTENANT { jetstream: enabled, users: [{ user: tenant, password: tenant }] }";
        let accounts =
            accounts().replacen("accounts {", if settings.has_tenant { tenant } else { "accounts {" }, 1);
        format!(
            "server_name: {name}\nserver_tags: [{name}, {r2_streams}]\nlame_duck_grace_period: 1s\nlame_duck_duration: 30s
            jetstream {{ store_dir: {name}/disk, max_mem: 256MB, max_file: 256MB{domain} }}
            cluster {{ name: {site}, listen: \"{own}:6222\", routes: {routes:?}
                authorization {{ user: route, password: {password} }} }}
            {link}\n{accounts}\n{}",
            settings.extra
        )
    }
}
