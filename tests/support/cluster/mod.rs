//! Runs real nats-servers on loopback, and injects and repairs faults.
//!
//! All servers are killed when the [`Cluster`] is dropped, or when the test process panics or dies from a
//! signal. Waits have a generous timeout, and their errors include the last lines of each server's log.

#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

pub mod application;
pub mod background;
#[path = "../../../src/shell/demo/binary.rs"]
pub mod binary;
pub mod capacity;
pub mod config;
pub mod delay;
pub mod disk;
pub mod pods;
#[path = "../../../src/shell/demo/process.rs"]
pub mod process;
pub mod proxy;
pub mod sidecar;
pub mod slow_auth;
pub mod tiny_disk;
mod version;
pub mod wait;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use capacity::Slot;
use config::Ports;
pub use config::{Layout, Node, User};
use delay::Distance;
use process::{Process, Reaper};
pub use proxy::Mode;
use proxy::Proxy;
pub use version::{tested_version, tested_version_deletes_messages};
pub use wait::LONG;

const PING_JSZ: &str = "$SYS.REQ.SERVER.PING.JSZ";

/// How long a new cluster may take to become healthy before it is discarded and started again.
const FIRST_BOOT: Duration = Duration::from_secs(30);

/// Returns the ID that a server with this name has in every Raft group.
pub fn peer_id(name: &str) -> String {
    let digits: Vec<char> = ('0'..='9').chain('A'..='Z').chain('a'..='z').collect();
    Sha256::digest(name)[..8].iter().map(|byte| digits[usize::from(*byte) % digits.len()]).collect()
}

/// A running set of test servers.
pub struct Cluster {
    layout: Layout,
    ports: Vec<(String, Ports)>,
    /// The route proxies, keyed by the names of the source and destination servers.
    proxies: BTreeMap<(String, String), Proxy>,
    distance: Option<Distance>,
    processes: BTreeMap<String, Process>,
    reaper: Reaper,
    dir: TempDir,
    _slot: Slot,
}

impl Cluster {
    /// Starts every server of `layout` and waits until every meta group has a leader and all its peers.
    ///
    /// On 2.10, the servers that connect first sometimes form a group and exclude the others for minutes. In
    /// that case, the whole system is started again.
    pub async fn start(layout: Layout) -> io::Result<Self> {
        Self::start_with(layout, |_| Ok(())).await
    }

    /// Like [`Self::start`], but calls `before_boot` with the directory of each attempt.
    pub async fn start_with(
        layout: Layout,
        before_boot: impl Fn(&Path) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut tries = 0;
        loop {
            let mut cluster = Self::prepare(layout.clone()).await?;
            before_boot(cluster.dir.path())?;
            for name in cluster.names() {
                cluster.boot(&name)?;
            }
            tries += 1;
            match cluster.wait_until_healthy_within(if tries < 4 { FIRST_BOOT } else { LONG }).await {
                Err(_) if tries < 4 => {}
                done => return done.map(|()| cluster),
            }
        }
    }

    /// Chooses ports and starts the proxies, but no server yet.
    pub async fn prepare(layout: Layout) -> io::Result<Self> {
        let slot = Slot::acquire().await;
        let dir = tempfile::Builder::new().prefix("metawatch-").tempdir()?;
        let distance = layout.distant.then(Distance::start).transpose()?;
        let mut ports = Vec::new();
        for node in &layout.nodes {
            let mut own = Ports::free()?;
            if let Some(distance) = &distance {
                own.advertised_gateway = distance.proxy(own.gateway)?;
                own.advertised_leaf = distance.proxy(own.leaf)?;
            }
            ports.push((node.name.clone(), own));
        }
        let mut proxies = BTreeMap::new();
        if layout.proxied {
            for from in &layout.nodes {
                for (to, ports) in ports.iter().filter(|(to, _)| *to != from.name) {
                    proxies.insert((from.name.clone(), to.clone()), Proxy::start(ports.route)?);
                }
            }
        }
        let reaper = Reaper::start(dir.path())?;
        Ok(Self { layout, ports, proxies, distance, processes: BTreeMap::new(), reaper, dir, _slot: slot })
    }

    /// Returns the names of all servers, running or not.
    pub fn names(&self) -> Vec<String> {
        self.layout.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Returns the address of a server for clients.
    pub fn url(&self, name: &str) -> String {
        format!("nats://127.0.0.1:{}", self.ports_of(name).client)
    }

    /// Returns the addresses of all servers, as one list.
    pub fn urls(&self) -> String {
        self.names().iter().map(|name| self.url(name)).collect::<Vec<_>>().join(",")
    }

    /// Returns the directory with the configuration files and logs.
    pub fn dir(&self) -> PathBuf {
        self.dir.path().to_path_buf()
    }

    /// Writes a server's configuration file. Returns the server's settings and its directory.
    fn configure(&self, name: &str) -> io::Result<(Node, PathBuf)> {
        let node = self.layout.nodes.iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| io::Error::other(format!("there is no server {name}")))?.clone();
        let home = self.dir.path().join(name);
        fs::create_dir_all(&home)?;
        let route_to = |to: &str| match self.proxies.get(&(name.to_owned(), to.to_owned())) {
            Some(proxy) => proxy.port(),
            None => self.ports_of(to).route,
        };
        let text = config::file(&self.layout, &node, &self.ports, route_to, &home.join("js"));
        fs::write(home.join("server.conf"), text)?;
        Ok((node, home))
    }

    /// Writes the configuration of a server and starts its process.
    pub fn boot(&mut self, name: &str) -> io::Result<()> {
        let (node, home) = self.configure(name)?;
        let server = binary::nats_server(node.version.as_deref())?;
        let (file, log) = (home.join("server.conf"), home.join("log"));
        let process = if node.tiny_disk {
            tiny_disk::start_on_tiny_disk(&server, &file, &home.join("js"), &log, &mut self.reaper)?
        } else {
            Process::start(&server, &file, &log, &mut self.reaper)?
        };
        self.processes.insert(name.to_owned(), process);
        Ok(())
    }

    /// Sets whether a server has JetStream, from its next start or reload on.
    pub fn set_jetstream(&mut self, name: &str, on: bool) {
        for node in self.layout.nodes.iter_mut().filter(|node| node.name == name) {
            node.jetstream = on;
        }
    }

    /// Sets the JetStream domain of a server, from its next start on.
    pub fn set_domain(&mut self, name: &str, domain: &str) {
        for node in self.layout.nodes.iter_mut().filter(|node| node.name == name) {
            domain.clone_into(&mut node.domain);
        }
    }

    /// Sets extra configuration lines for every server, effective at its next start or reload. They override
    /// generated settings with the same key.
    pub fn set_extra(&mut self, lines: &str) {
        lines.clone_into(&mut self.layout.extra);
    }

    /// Returns the `leafnodes` block of a server's configuration.
    pub fn leaf_settings(&self, name: &str) -> String {
        let node = self.layout.nodes.iter().find(|node| node.name == name).expect("a known server");
        config::leafs(&self.layout, node, &self.ports)
    }

    /// Returns the directory in which a server stores a stream of the account APP.
    pub fn stream_dir(&self, name: &str, stream: &str) -> PathBuf {
        self.dir.path().join(name).join("js/jetstream/APP/streams").join(stream)
    }

    /// Deletes the store of a server, whether it runs or not.
    pub fn wipe(&self, name: &str) -> io::Result<()> {
        // Rename the directory first, because a running server would add files while it is being emptied.
        let home = self.dir.path().join(name);
        fs::rename(home.join("js"), home.join("wiped"))?;
        fs::remove_dir_all(home.join("wiped"))
    }

    /// Rewrites a server's configuration and reloads it (SIGHUP).
    pub fn reload(&mut self, name: &str) -> io::Result<()> {
        self.configure(name)?;
        self.process(name)?.signal("HUP")
    }

    /// Stops a server gracefully (SIGTERM) and waits for it to exit.
    pub async fn stop(&mut self, name: &str) -> io::Result<()> {
        self.process(name)?.signal("TERM")?;
        self.wait_for_exit(name).await
    }

    /// Puts a server into lame duck mode. It keeps running for a while.
    pub fn lame_duck(&mut self, name: &str) -> io::Result<()> {
        self.process(name)?.signal("USR2")
    }

    /// Kills a server (SIGKILL).
    pub fn kill(&mut self, name: &str) -> io::Result<()> {
        let process = self.processes.remove(name);
        process.ok_or_else(|| io::Error::other(format!("{name} does not run")))?.kill(&mut self.reaper)
    }

    /// Freezes a server (SIGSTOP).
    pub fn freeze(&mut self, name: &str) -> io::Result<()> {
        self.process(name)?.signal("STOP")
    }

    /// Resumes a frozen server (SIGCONT).
    pub fn thaw(&mut self, name: &str) -> io::Result<()> {
        self.process(name)?.signal("CONT")
    }

    /// Waits until a server's process has exited.
    pub async fn wait_for_exit(&mut self, name: &str) -> io::Result<()> {
        let deadline = Instant::now() + LONG;
        while !self.process(name)?.has_ended() {
            if Instant::now() > deadline {
                return Err(self.timeout_error(&format!("{name} does not end")));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        match self.processes.remove(name) {
            Some(mut process) => process.reap(&mut self.reaper),
            None => Ok(()),
        }
    }

    /// Returns the process id of a server.
    #[allow(dead_code, reason = "only benchmarks use it")]
    pub fn pid(&mut self, name: &str) -> io::Result<u32> {
        Ok(self.process(name)?.id())
    }

    /// Whether the process of a server is running.
    pub fn runs(&mut self, name: &str) -> bool {
        self.processes.get_mut(name).is_some_and(|process| !process.has_ended())
    }

    /// Makes all of a server's file writes fail from now on, and triggers a write to its meta log.
    pub async fn fail_writes(&mut self, name: &str) -> io::Result<()> {
        let pid = self.pid(name)?.to_string();
        if !std::process::Command::new("prlimit").args(["--pid", &pid, "--fsize=0"]).status()?.success() {
            return Err(io::Error::other("prlimit has failed"));
        }
        self.change_meta_log().await
    }

    /// Requests a new stream, which every peer must write to its meta log. It doesn't wait for the response,
    /// because a leader that cannot write never sends one.
    pub async fn change_meta_log(&self) -> io::Result<()> {
        // The long stream description forces the meta log to allocate a new disk block, which fails on a full
        // disk.
        let stream =
            serde_json::json!({"name": "NEW", "storage": "memory", "description": "x".repeat(4_096)});
        let (app, subject) = (self.client("app").await?, "$JS.API.STREAM.CREATE.NEW");
        app.publish_with_reply(subject, app.new_inbox(), stream.to_string().into())
            .await
            .map_err(io::Error::other)?;
        app.flush().await.map_err(io::Error::other)
    }

    /// Sets the proxy mode of all of a server's routes, for example to partition it or to heal the partition.
    pub fn routes(&self, name: &str, mode: Mode) {
        for (_, proxy) in self.proxies.iter().filter(|((from, to), _)| from == name || to == name) {
            proxy.set(mode);
        }
    }

    /// Returns the proxies that add latency between the clusters.
    pub fn distance(&self) -> &Distance {
        self.distance.as_ref().expect("a distant layout")
    }

    /// Holds back what one server sends to another. The other direction still works.
    pub fn hold_messages(&self, from: &str, to: &str) {
        self.proxies[&(from.to_owned(), to.to_owned())].set(Mode::HoldOutgoing);
        self.proxies[&(to.to_owned(), from.to_owned())].set(Mode::HoldIncoming);
    }

    /// Sets the mode of the route between two servers.
    pub fn route(&self, one: &str, other: &str, mode: Mode) {
        self.proxies[&(one.to_owned(), other.to_owned())].set(mode);
        self.proxies[&(other.to_owned(), one.to_owned())].set(mode);
    }

    /// Removes a peer from the meta group, by name, or by id if the name is unknown.
    pub async fn peer_remove(&self, name: &str) -> io::Result<()> {
        // Send the peer ID too, because a leader that started after the peer died doesn't know the peer's
        // name.
        let id = peer_id(name);
        let request = serde_json::json!({"peer": name, "peer_id": id}).to_string();
        let reply = self.api("$JS.API.SERVER.REMOVE", request).await?;
        if reply.get("success") == Some(&Value::Bool(true)) {
            return Ok(());
        }
        Err(io::Error::other(format!("peer-remove of {name}: {reply}")))
    }

    /// Requests a meta leader step-down, and retries until there is a response, because a busy leader may
    /// drop the request.
    pub async fn step_down(&self) -> io::Result<()> {
        let deadline = Instant::now() + LONG;
        loop {
            match self.api("$JS.API.META.LEADER.STEPDOWN", String::new()).await {
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => {}
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Publishes to an R3 stream until the server `name` fills its tiny disk and disables JetStream.
    pub async fn fill(&self, name: &str) -> io::Result<()> {
        const CREATE: &str = r#"{"name":"FILL","subjects":["fill"],"num_replicas":3,"storage":"file"}"#;
        let client = self.client("app").await?;
        let admin = self.admin().await?;
        // Recreate the stream until another server leads it. If the server with the full disk were the
        // leader, it might stop storing messages without disabling JetStream.
        let (mut created, full) = (String::new(), format!(r#""leader":"{name}""#));
        for _ in 0..60 {
            response(&client, "$JS.API.STREAM.DELETE.FILL", Vec::new()).await;
            created = response(&client, "$JS.API.STREAM.CREATE.FILL", CREATE.into()).await;
            if created.contains(r#""leader":""#) && !created.contains(&full) {
                break;
            }
        }
        for block in 0..240 {
            // Ignore the result, because a message that cannot be stored gets no ack.
            response(&client, "fill", vec![b'x'; 300_000]).await;
            let filter = format!(r#"{{"server_name":"{name}"}}"#);
            let jsz = response(&admin, PING_JSZ, filter.into()).await;
            if jsz.contains(r#""disabled":true"#) {
                return Ok(());
            }
            if block > 60 {
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        }
        Err(io::Error::other(format!("{name} still has JetStream; the stream: {created}")))
    }

    /// Creates many streams at once. This makes the meta layer busy without a fault.
    pub async fn churn(&self, streams: usize) -> io::Result<()> {
        let client = self.client("app").await?;
        for number in 0..streams {
            let create = format!(
                r#"{{"name":"C{number}","subjects":["c{number}"],"num_replicas":3,"storage":"memory"}}"#
            );
            let subject = format!("$JS.API.STREAM.CREATE.C{number}");
            client
                .publish_with_reply(subject, client.new_inbox(), create.into())
                .await
                .map_err(io::Error::other)?;
        }
        client.flush().await.map_err(io::Error::other)
    }

    /// Starts a stopped server under a new name. The old name stays in the meta group as an offline peer.
    pub fn rename(&mut self, name: &str, new: &str) -> io::Result<()> {
        self.reconfigure(name, |node| new.clone_into(&mut node.name));
        self.boot(new)
    }

    /// Changes the settings of a stopped server, which keeps its ports.
    pub fn reconfigure(&mut self, name: &str, change: impl FnOnce(&mut Node)) {
        let index = self.layout.nodes.iter().position(|node| node.name == name).expect("a known server");
        change(&mut self.layout.nodes[index]);
        self.ports[index].0.clone_from(&self.layout.nodes[index].name);
    }

    /// Returns the server to which the client with this name is connected. The client must belong to the
    /// system account.
    pub async fn server_of(&self, client_name: &str) -> io::Result<String> {
        let request = "$SYS.REQ.SERVER.PING.CONNZ";
        let deadline = Instant::now() + LONG;
        while Instant::now() < deadline {
            let replies = Self::request_all(self.admin().await?, request).await?;
            let holds = |reply: &&Value| {
                let connections = reply["data"]["connections"].as_array();
                connections.is_some_and(|all| all.iter().any(|one| one["name"] == client_name))
            };
            if let Some(name) = replies.iter().find(holds).and_then(|reply| reply["server"]["name"].as_str())
            {
                return Ok(name.to_owned());
            }
        }
        Err(self.timeout_error(&format!("{client_name} is connected to no server")))
    }

    async fn api(&self, subject: &'static str, request: String) -> io::Result<Value> {
        let client = self.admin().await?;
        let reply = client.request(subject, request.into()).await.map_err(io::Error::other)?;
        serde_json::from_slice(&reply.payload).map_err(io::Error::other)
    }

    /// Returns a client of the system account, connected to any running server.
    pub async fn admin(&self) -> io::Result<async_nats::Client> {
        self.client("admin").await
    }

    /// Returns a client of this user, whose password equals the name.
    pub async fn client(&self, user: &str) -> io::Result<async_nats::Client> {
        let servers: Vec<String> = self.processes.keys().map(|name| self.url(name)).collect();
        async_nats::ConnectOptions::with_user_and_password(user.to_owned(), user.to_owned())
            .connect(servers)
            .await
            .map_err(io::Error::other)
    }

    /// Returns a client of this user as soon as one can connect.
    pub async fn client_soon(&self, user: &str) -> async_nats::Client {
        let connecting = async {
            loop {
                match self.client(user).await {
                    Ok(client) => return client,
                    Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
                }
            }
        };
        tokio::time::timeout(LONG, connecting).await.expect("a client of this user")
    }

    /// Sends a `JSZ` ping through any running server, and returns the responses that arrive within a short
    /// time.
    pub async fn jsz(&self) -> io::Result<Vec<Value>> {
        Self::request_all(self.admin().await?, PING_JSZ).await
    }

    /// Waits until exactly `count` servers respond to a ping sent through the server `through`.
    pub async fn wait_for_replies(&self, through: &str, count: usize) -> io::Result<()> {
        let options = || async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
        let deadline = Instant::now() + LONG;
        loop {
            let client = options().connect(self.url(through)).await.map_err(io::Error::other)?;
            if Self::request_all(client, PING_JSZ).await?.len() == count {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(self.timeout_error(&format!("not {count} servers answer through {through}")));
            }
        }
    }

    /// Waits until the server `by` reports `count` active servers. A server counts another only after
    /// receiving its next heartbeat.
    pub async fn wait_until_counted(&self, by: &str, count: u64) -> io::Result<()> {
        let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
        let client = options.connect(self.url(by)).await.map_err(io::Error::other)?;
        let subject = format!("$SYS.REQ.SERVER.{}.STATSZ", client.server_info().server_id);
        let deadline = Instant::now() + LONG;
        while Instant::now() < deadline {
            let reply = client.request(subject.clone(), "".into()).await.map_err(io::Error::other)?;
            if serde_json::from_slice::<Value>(&reply.payload)?["statsz"]["active_servers"] == count {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(self.timeout_error(&format!("{by} does not count {count} servers")))
    }

    /// Returns all replies to this request that arrive within a short time.
    async fn request_all(client: async_nats::Client, request: &'static str) -> io::Result<Vec<Value>> {
        let inbox = client.new_inbox();
        let mut replies = client.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
        client.publish_with_reply(request, inbox, "".into()).await.map_err(io::Error::other)?;
        let mut received = Vec::new();
        while let Ok(Some(reply)) = tokio::time::timeout(Duration::from_millis(300), replies.next()).await {
            received.push(serde_json::from_slice(&reply.payload).map_err(io::Error::other)?);
        }
        Ok(received)
    }

    /// Waits until a server reports itself as the meta leader, and returns its name. It retries because a
    /// busy server may respond late, and there is no leader during an election.
    pub async fn leader(&self) -> io::Result<String> {
        let name_if_leader = |reply: &Value| {
            let name = reply["server"]["name"].as_str()?;
            (reply["data"]["meta_cluster"]["leader"] == name).then(|| name.to_owned())
        };
        let deadline = Instant::now() + LONG;
        while Instant::now() < deadline {
            if let Some(leader) = self.jsz().await.unwrap_or_default().iter().find_map(name_if_leader) {
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(self.timeout_error("nobody leads"))
    }

    /// Returns a running server that is neither the meta leader nor `besides`.
    pub async fn follower(&self, besides: &str) -> io::Result<String> {
        let leader = self.leader().await?;
        let mut names = self.processes.keys().filter(|name| **name != leader && *name != besides);
        names.next().cloned().ok_or_else(|| io::Error::other("there is no follower"))
    }

    /// Waits until every running server responds, and each meta leader reports all its running peers as
    /// current.
    pub async fn wait_until_healthy(&mut self) -> io::Result<()> {
        self.wait_until_healthy_within(LONG).await
    }

    async fn wait_until_healthy_within(&mut self, limit: Duration) -> io::Result<()> {
        let deadline = Instant::now() + limit;
        loop {
            if self.is_healthy().await.unwrap_or(false) {
                return Ok(());
            }
            if self.processes.values_mut().any(Process::has_ended) {
                return Err(self.timeout_error("a server ended"));
            }
            if Instant::now() > deadline {
                return Err(self.timeout_error("the system does not become well"));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn is_healthy(&self) -> io::Result<bool> {
        let replies = self.jsz().await?;
        if replies.len() < self.processes.len() {
            return Ok(false);
        }
        let expected = |domain: &str| {
            let runs = |node: &&Node| {
                node.jetstream && node.domain == domain && self.processes.contains_key(&node.name)
            };
            self.layout.nodes.iter().filter(runs).map(|node| node.name.clone()).collect::<BTreeSet<_>>()
        };
        let mut domains: BTreeMap<&str, bool> = BTreeMap::new();
        for node in self.layout.nodes.iter().filter(|node| node.jetstream) {
            domains.insert(&node.domain, expected(&node.domain).is_empty());
        }
        for reply in &replies {
            let meta = &reply["data"]["meta_cluster"];
            let name = reply["server"]["name"].as_str().unwrap_or_default();
            if meta["leader"] != reply["server"]["name"] {
                continue;
            }
            let rows = meta["replicas"].as_array().cloned().unwrap_or_default();
            let healthy = rows.iter().filter(|row| row["current"] == true && row["offline"] != true);
            let mut healthy: BTreeSet<String> =
                healthy.filter_map(|row| row["name"].as_str().map(str::to_owned)).collect();
            healthy.insert(name.to_owned());
            let domain = reply["server"]["domain"].as_str().unwrap_or_default();
            let complete = rows.len() as u64 + 1 == meta["cluster_size"].as_u64().unwrap_or(0);
            if let Some(led) = domains.get_mut(domain) {
                *led |= complete && expected(domain).is_subset(&healthy);
            }
        }
        Ok(domains.values().all(|healthy| *healthy))
    }

    fn process(&mut self, name: &str) -> io::Result<&mut Process> {
        self.processes.get_mut(name).ok_or_else(|| io::Error::other(format!("{name} does not run")))
    }

    fn ports_of(&self, name: &str) -> Ports {
        let ports = self.ports.iter().find(|(other, _)| other == name);
        ports.map(|(_, ports)| *ports).expect("every server has ports")
    }

    /// Returns an error that includes the last lines of every server's log.
    fn timeout_error(&self, what: &str) -> io::Error {
        let mut text = format!("{what} (waited up to {LONG:?})");
        for name in self.names() {
            let log = fs::read_to_string(self.dir.path().join(&name).join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(8)..];
            text += &format!("\n--- log of {name}\n{}", tail.join("\n"));
        }
        io::Error::other(text)
    }
}

/// Sends a request and returns the response, or an empty string if none arrives within half a second.
async fn response(client: &async_nats::Client, subject: &'static str, request: Vec<u8>) -> String {
    let asked = client.request(subject, request.into());
    let response = tokio::time::timeout(Duration::from_millis(500), asked).await;
    let payload = response.ok().and_then(Result::ok).map(|message| message.payload);
    String::from_utf8_lossy(&payload.unwrap_or_default()).into_owned()
}
