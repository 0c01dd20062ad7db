//! The layout of a test system, and the configuration file of each server.

use std::fmt::Write;
use std::path::Path;

use super::process::free_port;

/// The settings of one server.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub cluster: String,
    /// The nats-server version, or `None` for the default.
    pub version: Option<String>,
    /// The JetStream domain, or empty for none.
    pub domain: String,
    pub jetstream: bool,
    /// Whether the configuration lacks the `cluster` block.
    pub standalone: bool,
    /// The cluster to which this server connects as a leaf node.
    pub leaf_of: Option<String>,
    /// Whether a leaf node also connects its system account to the hub.
    pub shares_system_account: bool,
    /// Whether the store directory is on a 10 MB disk that a test can fill.
    pub tiny_disk: bool,
}

/// A NATS user and its permissions.
#[derive(Clone, Debug)]
pub struct User {
    pub account: &'static str,
    /// The user name, which is also the password.
    pub name: &'static str,
    /// The subjects that the user may publish to. An empty list allows all.
    pub publish: Vec<String>,
    /// The subjects that the user may subscribe to. An empty list allows all.
    pub subscribe: Vec<String>,
}

/// The servers, users and network options of a test system.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    pub nodes: Vec<Node>,
    /// Users besides `admin` (system account) and `app` (account APP), whose passwords are their names.
    pub users: Vec<User>,
    /// Whether the routes go through proxies that can simulate a partition.
    pub proxied: bool,
    /// Whether gateway and leaf node connections go through proxies that can add latency.
    pub distant: bool,
    /// Whether the servers announce each other's addresses to clients.
    pub advertised: bool,
    /// Whether JetStream has room for millions of messages.
    pub roomy: bool,
    /// Additional lines for every configuration file.
    pub extra: String,
    /// Additional lines for the account SYS, such as exports.
    pub sys: String,
    /// Additional lines for the account APP, such as imports.
    pub app: String,
    /// A complete accounts section that replaces the generated one.
    pub accounts: Option<String>,
}

impl Layout {
    /// Returns one cluster `c1` with the servers `s1`, `s2`, ….
    pub fn cluster(size: usize) -> Self {
        Self {
            nodes: (1..=size).map(|number| Node::new(&format!("s{number}"), "c1")).collect(),
            ..Self::default()
        }
    }

    /// Gives all servers this version.
    #[must_use]
    pub fn version(mut self, version: Option<&str>) -> Self {
        for node in &mut self.nodes {
            node.version = version.map(str::to_owned);
        }
        self
    }

    /// Sends the routes through proxies, so that the test can simulate partitions.
    #[must_use]
    pub fn proxied(mut self) -> Self {
        self.proxied = true;
        self
    }

    #[must_use]
    pub fn user(mut self, user: User) -> Self {
        self.users.push(user);
        self
    }
}

impl Node {
    /// Returns a server with JetStream and without a domain.
    pub fn new(name: &str, cluster: &str) -> Self {
        Self {
            name: name.to_owned(),
            cluster: cluster.to_owned(),
            version: None,
            domain: String::new(),
            jetstream: true,
            standalone: false,
            leaf_of: None,
            shares_system_account: true,
            tiny_disk: false,
        }
    }
}

/// The ports of one server.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub client: u16,
    pub route: u16,
    pub gateway: u16,
    pub leaf: u16,
    /// The gateway and leaf node ports that other servers connect to. If `Layout::distant` is set, they
    /// belong to proxies that add latency.
    pub advertised_gateway: u16,
    pub advertised_leaf: u16,
}

impl Ports {
    /// Returns ports that are free now and have not been given to anything else in this process.
    pub fn free() -> std::io::Result<Self> {
        let (gateway, leaf) = (free_port()?, free_port()?);
        Ok(Self {
            client: free_port()?,
            route: free_port()?,
            gateway,
            leaf,
            advertised_gateway: gateway,
            advertised_leaf: leaf,
        })
    }
}

/// Returns the configuration file of one server. `route_to` returns the port on which it reaches the route
/// listener of another server.
pub fn file(
    layout: &Layout,
    node: &Node,
    ports: &[(String, Ports)],
    route_to: impl Fn(&str) -> u16,
    store: &Path,
) -> String {
    let own = ports_of(ports, &node.name);
    let mut text = format!("server_name: \"{}\"\nlisten: 127.0.0.1:{}\n", node.name, own.client);
    text += "lame_duck_duration: 30s\nlame_duck_grace_period: 10s\n";
    if node.jetstream {
        let store = store.display();
        let (memory, file) = if layout.roomy { ("2GB", "2GB") } else { ("64MB", "256MB") };
        let domain =
            if node.domain.is_empty() { String::new() } else { format!("domain: \"{}\"", node.domain) };
        writeln!(
            text,
            "jetstream {{ store_dir: \"{store}\", max_mem: {memory}, max_file: {file}, {domain} }}"
        )
        .ok();
    }
    text += &accounts(layout);
    let siblings =
        layout.nodes.iter().filter(|other| other.cluster == node.cluster && other.name != node.name);
    let routes: Vec<String> =
        siblings.map(|sibling| format!("nats://127.0.0.1:{}", route_to(&sibling.name))).collect();
    // A JetStream server in a supercluster needs a `cluster` block, even if it is its cluster's only server.
    let alone = routes.is_empty() && node.leaf_of.is_none() && layout.nodes.len() > 1 && node.jetstream;
    let routes = if alone { vec![format!("nats://127.0.0.1:{}", own.route)] } else { routes };
    if !routes.is_empty() && !node.standalone {
        // Advertise a dead address, so that servers cannot discover a direct route that bypasses the proxies.
        let advertise = if layout.proxied { "advertise: \"127.0.0.1:1\"," } else { "" };
        writeln!(
            text,
            "cluster {{ name: \"{}\", listen: 127.0.0.1:{}, no_advertise: {}, {advertise} routes: [{}] }}",
            node.cluster,
            own.route,
            !layout.advertised,
            routes.join(", ")
        )
        .ok();
    }
    text += &gateways(layout, node, ports);
    text += &leafs(layout, node, ports);
    text + &layout.extra
}

fn ports_of(ports: &[(String, Ports)], name: &str) -> Ports {
    ports.iter().find(|(other, _)| other == name).map(|(_, ports)| *ports).expect("every server has ports")
}

fn accounts(layout: &Layout) -> String {
    if let Some(accounts) = &layout.accounts {
        return accounts.clone();
    }
    let users = |account: &str, first: &str| {
        let mut users = format!("{{ user: {first}, password: {first} }}");
        for user in layout.users.iter().filter(|user| user.account == account) {
            let list = |subjects: &[String]| {
                let quoted: Vec<String> = subjects.iter().map(|subject| format!("\"{subject}\"")).collect();
                if quoted.is_empty() { "\">\"".to_owned() } else { format!("[{}]", quoted.join(", ")) }
            };
            write!(
                users,
                ", {{ user: {0}, password: {0}, permissions: {{ publish: {1}, subscribe: {2} }} }}",
                user.name,
                list(&user.publish),
                list(&user.subscribe)
            )
            .ok();
        }
        users
    };
    format!(
        "accounts {{\n  SYS {{ users: [{}]\n {} }}\n  APP {{ jetstream: enabled, users: [{}]\n {} }}\n}}\nsystem_account: SYS\n",
        users("SYS", "admin"),
        layout.sys,
        users("APP", "app"),
        layout.app
    )
}

/// Connects the clusters that are not leaf nodes by gateways.
fn gateways(layout: &Layout, node: &Node, ports: &[(String, Ports)]) -> String {
    let mut clusters: Vec<&str> =
        layout.nodes.iter().filter(|node| node.leaf_of.is_none()).map(|node| node.cluster.as_str()).collect();
    clusters.dedup();
    if clusters.len() < 2 || node.leaf_of.is_some() {
        return String::new();
    }
    let gateways: Vec<String> = clusters
        .iter()
        .map(|cluster| {
            let servers = layout.nodes.iter().filter(|node| node.cluster == *cluster);
            let urls: Vec<String> = servers
                .map(|node| format!("nats://127.0.0.1:{}", ports_of(ports, &node.name).advertised_gateway))
                .collect();
            format!("{{ name: \"{cluster}\", urls: [{}] }}", urls.join(", "))
        })
        .collect();
    format!(
        "gateway {{ name: \"{}\", listen: 127.0.0.1:{}, advertise: \"127.0.0.1:{}\", gateways: [{}] }}\n",
        node.cluster,
        ports_of(ports, &node.name).gateway,
        ports_of(ports, &node.name).advertised_gateway,
        gateways.join(", ")
    )
}

pub(super) fn leafs(layout: &Layout, node: &Node, ports: &[(String, Ports)]) -> String {
    if let Some(hub) = &node.leaf_of {
        let hubs: Vec<u16> = layout
            .nodes
            .iter()
            .filter(|other| other.cluster == *hub)
            .map(|other| ports_of(ports, &other.name).advertised_leaf)
            .collect();
        let remote = |user: &str, account: &str| {
            let urls: Vec<String> =
                hubs.iter().map(|port| format!("\"nats-leaf://{user}:{user}@127.0.0.1:{port}\"")).collect();
            format!("{{ urls: [{}], account: {account} }}", urls.join(", "))
        };
        let system = if node.shares_system_account { remote("admin", "SYS") + ", " } else { String::new() };
        return format!("leafnodes {{ remotes: [{system}{}] }}\n", remote("app", "APP"));
    }
    if layout.nodes.iter().any(|other| other.leaf_of.as_ref() == Some(&node.cluster)) {
        let Ports { leaf, advertised_leaf, .. } = ports_of(ports, &node.name);
        return format!(
            "leafnodes {{ listen: 127.0.0.1:{leaf}, advertise: \"127.0.0.1:{advertised_leaf}\" }}\n"
        );
    }
    String::new()
}
