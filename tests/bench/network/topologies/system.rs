//! The running servers, watchers and forwarders of a topology, with a stream in each site that has peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::topology::{Site, Topology};
use crate::cluster::binary::nats_server;
use crate::network::client::{WAIT_LIMIT, connect, request, retry};
use crate::network::hosts::{Hosts, OUTSIDE, Rule, address};
use crate::network::receivers::Receivers;
use crate::tools;

/// How long the watchers run before the fault is injected, so that they have time to list the streams.
const WARM_UP: Duration = Duration::from_secs(10);
/// How long a restarting server is down, which is long enough for a poll to miss it.
const RESTART_TAKES: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Program {
    Server,
    Watcher,
    Forwarder,
}

impl Program {
    pub(super) const ALL: [Self; 3] = [Self::Server, Self::Watcher, Self::Forwarder];

    fn hosts(self, topology: &Topology) -> Vec<usize> {
        match self {
            Self::Server => topology.hosts(),
            Self::Watcher => topology.watchers(),
            Self::Forwarder => topology.forwarders().into(),
        }
    }

    /// Returns the process's name. Only server names include the site's name, because pages are matched by
    /// the names in their summary, and a page about a watcher must not count as one about a peer.
    fn name(self, topology: &Topology, host: usize) -> String {
        match self {
            Self::Server => topology.server_name(host),
            Self::Watcher => format!("watcher{host}"),
            Self::Forwarder => format!("forwarder{host}"),
        }
    }
}

pub(super) struct System<'a> {
    pub(super) topology: &'static Topology,
    pub(super) receivers: Receivers,
    hosts: Hosts,
    nats_server: PathBuf,
    directory: &'a Path,
    logs: &'a Path,
    processes: BTreeMap<(Program, usize), Child>,
}

impl<'a> System<'a> {
    pub(super) async fn start(
        topology: &'static Topology,
        version: &str,
        directory: &'a Path,
        logs: &'a Path,
    ) -> io::Result<Self> {
        fs::create_dir_all(logs)?;
        let (all, nats_server) = (topology.hosts(), nats_server(Some(version))?);
        let hosts = Hosts::start(all.len()).await?;
        let receivers = Receivers::start(&logs.join("receivers.log")).await?;
        let mut system =
            Self { topology, receivers, hosts, nats_server, directory, logs, processes: BTreeMap::new() };
        for &host in &all {
            fs::write(directory.join(format!("{host}.conf")), topology.configuration(host, version))?;
        }
        // Start the sites one at a time, hub first, because leaf nodes connect to their preferred hub server
        // only if it is already listening.
        for site in topology.sites {
            system.boot(&[Program::Server], &topology.hosts_in(site))?;
            system.wait_for_servers().await?;
        }
        for (site, stream) in topology.sites_with_peers().zip(["ORDERS", "CLICKS"]) {
            system.create_stream(site, stream).await?;
        }
        system.boot(&[Program::Watcher], &all)?;
        system.wait_until_healthy().await?;
        system.boot(&[Program::Forwarder], &all)?;
        sleep(WARM_UP).await;
        Ok(system)
    }

    async fn create_stream(&self, site: &Site, name: &str) -> io::Result<()> {
        let app = connect(self.topology.hosts_in(site)[0], "app", "APP_PASSWORD").await?;
        let stream = json!({"name": name, "num_replicas": site.peers(), "placement": {"cluster": site.name}});
        let subject = format!("$JS.API.STREAM.CREATE.{name}");
        retry("a new stream", async || request(&app, &subject, &stream).await?.get("config").map(drop)).await
    }

    /// Starts each of `programs` on each of `hosts`, if the topology places it there and it isn't already
    /// running.
    pub(super) fn boot(&mut self, programs: &[Program], hosts: &[usize]) -> io::Result<()> {
        for &program in programs {
            for host in program.hosts(self.topology) {
                if hosts.contains(&host) && !self.processes.contains_key(&(program, host)) {
                    let child = self.spawn(program, host)?;
                    self.processes.insert((program, host), child);
                }
            }
        }
        Ok(())
    }

    fn spawn(&self, program: Program, host: usize) -> io::Result<Child> {
        let name = program.name(self.topology, host);
        let mut command = match program {
            Program::Server => {
                let mut command = self.hosts.command(host, &self.nats_server);
                command.arg(format!("--config={host}.conf"));
                command
            }
            Program::Watcher => {
                self.metawatch(host, &name, &["run", "--system=prod", "--planned-grace=5m"])?
            }
            Program::Forwarder => {
                let url = format!("http://{}:{}/pagerduty", address(OUTSIDE), self.receivers.port);
                self.metawatch(
                    host,
                    &name,
                    &["forward", "--pagerduty", &"0".repeat(32), "--pagerduty-url", &url],
                )?
            }
        };
        let log = File::options().create(true).append(true).open(self.logs.join(format!("{name}.log")))?;
        tools::prepare(&mut command, self.directory);
        command.current_dir(self.directory).stdout(log.try_clone()?).stderr(log).spawn()
    }

    /// Returns a metawatch command that connects as the user from `user.conf`.
    fn metawatch(&self, host: usize, name: &str, arguments: &[&str]) -> io::Result<Command> {
        let servers = self.topology.server_list(host);
        let urls: Vec<_> =
            servers.into_iter().map(|server| format!("nats://{}:4222", address(server))).collect();
        let mut command = self.hosts.command(host, tools::metawatch()?);
        command.args(arguments).args(["--server", &urls.join(",")]);
        command.args(["--user=metawatch", "--password=METAWATCH_PASSWORD", "--inbox-prefix=_METAWATCH"]);
        command.args([format!("--connection-name={name}"), format!("--state={name}.state")]);
        Ok(command)
    }

    fn hosts_running(&self, program: Program) -> BTreeSet<usize> {
        self.processes.keys().filter(|(other, _)| *other == program).map(|(_, host)| *host).collect()
    }

    /// Returns the names of the processes that have exited by themselves.
    pub(super) fn exited(&mut self) -> Vec<String> {
        let exited =
            self.processes.iter_mut().filter_map(|(key, child)| child.try_wait().ok()?.map(|_| *key));
        exited.map(|(program, host)| program.name(self.topology, host)).collect()
    }

    pub(super) async fn kill(&mut self, programs: &[Program], hosts: &[usize]) -> io::Result<()> {
        let keys = programs.iter().flat_map(|program| hosts.iter().map(|host| (*program, *host)));
        let mut children: Vec<Child> = keys.filter_map(|key| self.processes.remove(&key)).collect();
        futures_util::future::try_join_all(children.iter_mut().map(Child::kill)).await.map(drop)
    }

    pub(super) async fn signal(&self, program: Program, host: usize, signal: &str) -> io::Result<()> {
        let name = program.name(self.topology, host);
        let failed = || io::Error::other(format!("cannot send SIG{signal} to {name}"));
        let id = self.processes.get(&(program, host)).and_then(Child::id).ok_or_else(failed)?;
        self.receivers.note(&format!("SIG{signal} to {name}"));
        let status = Command::new("sh").args(["-c", &format!("kill -{signal} {id}")]).status().await?;
        status.success().then_some(()).ok_or_else(failed)
    }

    /// Sends a signal to a program on all these hosts, and starts it again after it has exited everywhere.
    async fn restart(&mut self, program: Program, hosts: &[usize], signal: &str) -> io::Result<()> {
        for &host in hosts {
            self.signal(program, host, signal).await?;
        }
        for mut child in hosts.iter().filter_map(|host| self.processes.remove(&(program, *host))) {
            timeout(WAIT_LIMIT, child.wait()).await??;
        }
        if program == Program::Server {
            sleep(RESTART_TAKES).await;
        }
        self.boot(&[program], hosts)
    }

    /// Restarts a server through lame duck mode, and waits until it has rejoined.
    pub(super) async fn restart_server(&mut self, host: usize) -> io::Result<()> {
        self.restart(Program::Server, &[host], "USR2").await?;
        self.wait_until_healthy().await
    }

    pub(super) async fn restart_watchers(&mut self) -> io::Result<()> {
        self.restart(Program::Watcher, &Vec::from_iter(self.hosts_running(Program::Watcher)), "TERM").await
    }

    /// Drops all packets between these hosts and the others. Both sides still reach the receiver.
    pub(super) async fn partition(&self, hosts: &[usize]) -> io::Result<()> {
        let mut rules = Vec::new();
        for other in self.topology.hosts_except(hosts) {
            rules.extend(hosts.iter().flat_map(|&host| [Rule::all(host, other), Rule::all(other, host)]));
        }
        self.hosts.drop_packets(&rules).await
    }

    /// Undoes every fault, and waits until all servers are back.
    pub(super) async fn repair(&mut self) -> io::Result<()> {
        self.receivers.note("repair");
        self.hosts.drop_packets(&[]).await?;
        for host in self.hosts_running(Program::Server) {
            self.signal(Program::Server, host, "CONT").await?;
        }
        self.boot(&Program::ALL, &self.topology.hosts())?;
        self.wait_until_healthy().await
    }

    /// Returns the host in the first site that has the most inbound gateway and leaf node connections, or
    /// else the first host.
    pub(super) async fn link_carrier(&self) -> io::Result<usize> {
        let (gateways, leaves) =
            (self.request_all(1, "GATEWAYZ").await?, self.request_all(1, "LEAFZ").await?);
        let links = |host: &usize| {
            let inbound =
                gateways.get(host)?["inbound_gateways"].as_object().into_iter().flat_map(|it| it.values());
            let lists = inbound.chain([&leaves.get(host)?["leafs"]]);
            Some(lists.filter_map(Value::as_array).map(Vec::len).sum::<usize>())
        };
        let busiest = self.topology.hosts_in(self.topology.root()).into_iter().rev().max_by_key(links);
        let carrier = busiest.filter(|host| self.topology.sites.len() == 1 || links(host) > Some(0));
        carrier.ok_or_else(|| io::Error::other("no server reports a link"))
    }

    /// Sends a system request through a host's server, and returns the data of each reply by host.
    async fn request_all(&self, through: usize, endpoint: &str) -> io::Result<BTreeMap<usize, Value>> {
        let admin = connect(through, "admin", "admin").await?;
        let (subject, inbox) = (format!("$SYS.REQ.SERVER.PING.{endpoint}"), admin.new_inbox());
        let mut replies = admin.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
        admin.publish_with_reply(subject, inbox, "".into()).await.map_err(io::Error::other)?;
        let (running, mut data) = (self.hosts_running(Program::Server), BTreeMap::new());
        while data.len() < running.len()
            && let Ok(Some(reply)) = timeout(Duration::from_secs(2), replies.next()).await
        {
            let reply: Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
            let host =
                running.iter().find(|host| reply["server"]["name"] == self.topology.server_name(**host));
            data.extend(host.map(|host| (*host, reply["data"].clone())));
        }
        Ok(data)
    }

    pub(super) async fn reachable_from(&self, host: usize) -> io::Result<BTreeSet<usize>> {
        Ok(self.request_all(host, "STATSZ").await?.into_keys().collect())
    }

    async fn wait_for_servers(&self) -> io::Result<()> {
        let running = self.hosts_running(Program::Server);
        retry("every server to reply", async || (self.reachable_from(1).await.ok()? == running).then_some(()))
            .await
    }

    /// Waits until every server responds, and a heartbeat shows all peers online and no offline-peer alert.
    async fn wait_until_healthy(&self) -> io::Result<()> {
        self.wait_for_servers().await?;
        let admin = connect(1, "admin", "admin").await?;
        let heartbeats = admin.subscribe("metawatch.heartbeat").await.map_err(io::Error::other)?;
        let peers: usize = self.topology.sites.iter().map(Site::peers).sum();
        let healthy = heartbeats.any(|message| async move {
            let heartbeat: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
            let list = |name: &str| heartbeat[name].as_array().into_iter().flatten();
            let online: u64 = list("groups").filter_map(|group| group["online"].as_u64()).sum();
            online == peers as u64 && list("active").all(|alert| alert["check"] != "META_001")
        });
        let is_healthy = timeout(WAIT_LIMIT, healthy).await.unwrap_or(false);
        is_healthy.then_some(()).ok_or_else(|| io::Error::other("no heartbeat shows every peer online"))
    }
}
