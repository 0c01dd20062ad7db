//! The running system of a row. Steps don't start processes or edit the firewall. They begin and end *touches*,
//! from which the system works out what must run and which packets to drop, so that steps can overlap.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::application::{Workload, connect};
use super::late_replies::Proxies;
use super::layout::{Layout, Server, Settings};
use super::record::{Effect, FOREVER, Recorder, Span, Touch};
use super::rows::Row;
use super::streams::{self, Stream};
use crate::cluster::application::Application;
use crate::cluster::background::Background;
use crate::cluster::binary::nats_server;
use crate::cluster::delay::Distance;
use crate::cluster::disk::Disk;
use crate::network::hosts::{Hosts, OUTSIDE, PROXY, Rule, address};
use crate::network::receivers::Receivers;
use crate::pager::CONFIGURATION;
use crate::tools;

pub(super) const FORWARDER: &str = "forwarder";
/// The effects under which a server has no process.
pub(super) const NOT_RUNNING: [Effect; 4] = [Effect::Absent, Effect::Stopped, Effect::Crashed, Effect::Dead];
/// How long a request is retried. Another step of a pair can take the quorum away for most of that time.
pub(super) const PATIENCE: f64 = 450.0;

/// A touch that has begun, by its index in the record.
#[must_use]
pub(super) struct Begun(usize);

pub(super) struct System {
    pub(super) layout: Layout,
    /// The version of nats-server that the row tests. An upgrade starts with an older one.
    pub(super) version: String,
    pub(super) servers: Vec<Server>,
    pub(super) streams: Vec<Stream>,
    pub(super) recorder: Recorder,
    pub(super) receivers: Receivers,
    pub(super) workload: Arc<Workload>,
    /// The nats-server that a server runs from its next start.
    pub(super) program: RefCell<PathBuf>,
    /// The servers that a step or a stop is working on.
    pub(super) claimed: RefCell<BTreeSet<String>>,
    /// Whether the script wants `ok-to-stop` to be asked and obeyed.
    pub(super) is_asking: Cell<bool>,
    /// Held during a deliberate stop, because an operator stops one server at a time.
    pub(super) stopping: Mutex<()>,
    pub(super) directory: PathBuf,
    pub(super) thread: Background,
    /// Only the rows that delay replies have these, because a proxy hides a dead host from TCP.
    pub(super) proxies: Option<Proxies>,
    admins: Vec<(Server, Application)>,
    settings: RefCell<BTreeMap<String, Settings>>,
    processes: RefCell<BTreeMap<String, Child>>,
    disks: RefCell<BTreeMap<String, Disk>>,
    firewall: Mutex<()>,
    hosts: Hosts,
    logs: PathBuf,
    _distance: Distance,
}

impl System {
    /// Creates the hosts and disks. Nothing runs until [`Self::start_missing`] is called.
    pub(super) async fn new(
        row: &Row,
        recorder: &Recorder,
        directory: &Path,
        logs: &Path,
    ) -> io::Result<Self> {
        let (layout, is_proxied) = (row.layout, row.has_step("late-"));
        let (servers, streams, thread) = (layout.servers(), streams::all(layout), Background::start()?);
        let (hosts, distance) = (Hosts::start(servers.len()).await?, Distance::start()?);
        distance.set_millis(250);
        let (mut disks, mut admins) = (BTreeMap::new(), Vec::new());
        for server in &servers {
            fs::create_dir(directory.join(&server.name))?;
            let disk = Disk::with_size(&directory.join(&server.name), 96 << 20);
            disks.insert(server.name.clone(), disk.ok_or_else(|| io::Error::other("cannot mount a disk"))?);
            admins.push((server.clone(), connect(server, "admin", "admin").await?));
            let leaf_port = format!("{}:7422", address(server.host)).parse().map_err(io::Error::other)?;
            distance.proxy_between(&format!("{}:{}", address(PROXY), 7_500 + server.host), leaf_port)?;
            recorder.get().servers.insert(server.name.clone(), server.domain.to_owned());
        }
        let in_use = servers.iter().filter(|server| !server.is_spare).cloned().collect();
        Ok(Self {
            workload: Workload::connect(in_use, &streams, recorder, &thread).await?,
            receivers: Receivers::start(&logs.join("receivers.log")).await?,
            proxies: if is_proxied { Some(Proxies::start(&servers, &thread).await?) } else { None },
            version: row.version.clone(),
            program: RefCell::new(nats_server(Some(row.first_version()))?),
            disks: RefCell::new(disks),
            recorder: recorder.clone(),
            directory: directory.to_owned(),
            logs: logs.to_owned(),
            claimed: RefCell::default(),
            is_asking: Cell::default(),
            stopping: Mutex::default(),
            settings: RefCell::default(),
            processes: RefCell::default(),
            firewall: Mutex::default(),
            _distance: distance,
            layout,
            servers,
            streams,
            thread,
            admins,
            hosts,
        })
    }

    pub(super) fn is(&self, subject: &str, effects: &[Effect]) -> bool {
        self.recorder.get().was(subject, effects, Span(FOREVER, FOREVER))
    }

    /// Returns the servers that have been added and not retired.
    pub(super) fn members(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| !self.is(&server.name, &[Effect::Absent]))
    }

    pub(super) fn home(&self) -> Vec<&Server> {
        self.members().filter(|server| server.site == self.layout.home()).collect()
    }

    pub(super) fn watchers(&self) -> [String; 2] {
        self.layout.watchers().map(|host| format!("watcher{host}"))
    }

    pub(super) fn store(&self, server: &str) -> PathBuf {
        self.directory.join(server).join("disk/jetstream")
    }

    pub(super) fn with_disk<T>(&self, server: &str, action: impl FnOnce(&mut Disk) -> T) -> T {
        action(self.disks.borrow_mut().get_mut(server).expect("every server has a disk"))
    }

    /// Changes a server's configuration file, which takes effect at its next start or reload.
    pub(super) fn configure(&self, server: &Server, change: impl FnOnce(&mut Settings)) -> io::Result<()> {
        let all = &mut *self.settings.borrow_mut();
        let settings = all.entry(server.name.clone()).or_default();
        change(settings);
        let file = self.directory.join(format!("{}.conf", server.name));
        fs::write(file, self.layout.configuration(server, settings))
    }

    pub(super) async fn begin(&self, effect: Effect, subjects: &[impl AsRef<str>]) -> io::Result<Begun> {
        let subjects = subjects.iter().map(|name| name.as_ref().to_owned()).collect();
        let touch = Touch { effect, subjects, span: Span(self.recorder.now(), FOREVER) };
        let index = self.recorder.get().touches.len();
        self.recorder.get().touches.push(touch);
        self.update_firewall(effect).await.map(|()| Begun(index))
    }

    pub(super) async fn end(&self, Begun(index): Begun) -> io::Result<()> {
        self.recorder.get().touches[index].span.1 = self.recorder.now();
        let effect = self.recorder.get().touches[index].effect;
        self.update_firewall(effect).await?;
        self.start_missing()
    }

    /// Records something that takes no time.
    pub(super) async fn mark(&self, effect: Effect, subjects: &[impl AsRef<str>]) -> io::Result<()> {
        self.end(self.begin(effect, subjects).await?).await
    }

    async fn update_firewall(&self, changed: Effect) -> io::Result<()> {
        if ![Effect::Dead, Effect::Partitioned, Effect::RouteDead].contains(&changed) {
            return Ok(());
        }
        let (_turn, mut pairs) = (self.firewall.lock().await, Vec::new());
        for Touch { effect, subjects, .. } in
            self.recorder.get().touches.iter().filter(|it| it.span.1 == FOREVER)
        {
            let is_inside = |server: &&Server| subjects.contains(&server.name);
            let hosts =
                |wanted| self.servers.iter().filter(move |it| is_inside(it) == wanted).map(|it| it.host);
            let others: Vec<usize> = if *effect == Effect::Dead {
                hosts(false).chain(hosts(true)).chain([PROXY, OUTSIDE]).collect()
            } else if *effect == Effect::Partitioned {
                hosts(false).chain([PROXY]).collect()
            } else {
                hosts(true).filter(|_| *effect == Effect::RouteDead).collect()
            };
            pairs.extend(hosts(true).flat_map(|host| others.iter().map(move |other| (host, *other))));
        }
        let rules =
            pairs.into_iter().filter(|(a, b)| a != b).flat_map(|(a, b)| [Rule::all(a, b), Rule::all(b, a)]);
        self.hosts.drop_packets(&Vec::from_iter(rules)).await
    }

    /// Returns a metawatch command with default settings, which connects as the user from `user.conf`.
    pub(super) fn metawatch(&self, host: usize, arguments: &str) -> io::Result<Command> {
        let mut servers =
            Vec::from_iter(self.servers.iter().filter(|it| it.domain == "default" && !it.is_spare));
        servers.sort_by_key(|server| server.host != host);
        let url = |server: &&Server| match self.proxies {
            Some(_) => Proxies::address(server),
            None => format!("{}:4222", address(server.host)),
        };
        let urls = Vec::from_iter(servers.iter().map(url));
        let user = "--user=metawatch --password=METAWATCH_PASSWORD --inbox-prefix=_METAWATCH";
        let arguments = format!("{arguments} --server={} {user}", urls.join(","));
        Ok(self.command(host, tools::metawatch()?, &arguments))
    }

    fn command(&self, host: usize, program: impl AsRef<OsStr>, arguments: &str) -> Command {
        let mut command = self.hosts.command(host, program);
        tools::prepare(&mut command, &self.directory);
        // Otherwise a nearly idle Go program spends much of its CPU time looking for work and collecting garbage.
        command.env("GOMAXPROCS", "1").env("GOGC", "400");
        command.args(arguments.split_whitespace()).current_dir(&self.directory);
        command
    }

    /// Starts each process that isn't running, unless a touch keeps it down.
    pub(super) fn start_missing(&self) -> io::Result<()> {
        let start = |name: &str, mut command: Command| {
            if !self.processes.borrow().contains_key(name) {
                let log =
                    File::options().create(true).append(true).open(self.logs.join(format!("{name}.log")))?;
                self.processes.borrow_mut().insert(name.to_owned(), command.stderr(log).spawn()?);
            }
            io::Result::Ok(())
        };
        for Server { name, host, .. } in self.servers.iter().filter(|it| !self.is(&it.name, &NOT_RUNNING)) {
            start(name, self.command(*host, &*self.program.borrow(), &format!("--config={name}.conf")))?;
        }
        for (name, host) in self.watchers().into_iter().zip(self.layout.watchers()) {
            if !self.is(&name, &[Effect::WatcherDown])
                && !self.is(&self.servers[host - 1].name, &[Effect::Dead])
            {
                let run = format!("run --system=prod --connection-name={name} --state={name}.state");
                start(&name, self.metawatch(host, &run)?)?;
            }
        }
        // The only forwarder has its own host, or a host's failure could page nobody. Its webhook supplies the
        // judge with the events.
        let receivers = format!("127.0.0.1:{}", self.receivers.port);
        if !self.is(FORWARDER, &[Effect::ForwarderDown]) {
            let forward = format!(
                "forward --state=forwarder.state --pagerduty={} --pagerduty-url=http://{receivers}/pagerduty \
                 --alertmanager=http://127.0.0.1:9093 --webhook=http://{receivers}/webhook",
                "0".repeat(32)
            );
            start(FORWARDER, self.metawatch(OUTSIDE, &forward)?)?;
        }
        let routes = CONFIGURATION.replace("127.0.0.1:5001/", &format!("{receivers}/alertmanager"));
        fs::write(self.directory.join("alertmanager.yml"), routes)?;
        let flags = "--config.file=alertmanager.yml --storage.path=. --cluster.listen-address=";
        start("alertmanager", self.command(OUTSIDE, crate::pager::program()?, flags))
    }

    /// Restarts a server that exits by itself, as systemd would. Fails if any other process exits.
    pub(super) async fn supervise(&self) -> io::Result<()> {
        loop {
            sleep(Duration::from_millis(500)).await;
            let has_exited = |_: &String, child: &mut Child| child.try_wait().is_ok_and(|it| it.is_some());
            let exited = self.processes.borrow_mut().extract_if(.., has_exited).next();
            let Some((name, _)) = exited else { continue };
            if self.servers.iter().all(|server| server.name != name) {
                return Err(io::Error::other(format!("{name} has exited")));
            }
            let crash = self.begin(Effect::Crashed, &[name]).await?;
            sleep(Duration::from_secs(5)).await;
            self.end(crash).await?;
        }
    }

    pub(super) fn pid(&self, name: &str) -> Option<u32> {
        self.processes.borrow().get(name).and_then(Child::id)
    }

    pub(super) async fn signal(&self, name: &str, signal: &str) -> io::Result<()> {
        let Some(pid) = self.pid(name) else { return Ok(()) };
        shell(&format!("kill -{signal} {pid}"), &[]).await
    }

    /// Begins a touch that keeps these processes down, and ends them all at once with `signal`.
    pub(super) async fn take_down(
        &self,
        effect: Effect,
        names: &[String],
        signal: &str,
    ) -> io::Result<Begun> {
        let begun = self.begin(effect, names).await?;
        self.terminate(names, signal).await.map(|()| begun)
    }

    pub(super) async fn terminate(&self, names: &[String], signal: &str) -> io::Result<()> {
        let children =
            Vec::from_iter(names.iter().filter_map(|name| self.processes.borrow_mut().remove(name)));
        let pids = Vec::from_iter(children.iter().filter_map(Child::id).map(|pid| pid.to_string()));
        if !pids.is_empty() {
            shell(&format!("kill -{signal} {}", pids.join(" ")), &[]).await?;
        }
        for (mut child, pid) in children.into_iter().zip(pids) {
            // A server that isn't ready yet ignores the signal for lame duck mode.
            if timeout(Duration::from_secs(15), child.wait()).await.is_err() {
                shell(&format!("kill -{signal} {pid}"), &[]).await?;
            }
            if timeout(Duration::from_secs(30), child.wait()).await.is_err() {
                child.kill().await?;
            }
        }
        Ok(())
    }

    /// Repeats an attempt until it succeeds.
    pub(super) async fn retry<T>(
        &self,
        mut attempt: impl AsyncFnMut(usize) -> io::Result<T>,
    ) -> io::Result<T> {
        let (deadline, mut number) = (self.recorder.now() + PATIENCE, 0);
        loop {
            match attempt(number).await {
                Err(_) if self.recorder.now() < deadline => sleep(Duration::from_millis(500)).await,
                result => return result,
            }
            number += 1;
        }
    }

    /// Returns a client in the domain for each attempt in turn.
    pub(super) fn client(&self, domain: &str, is_admin: bool, attempt: usize) -> &Application {
        let clients = if is_admin { &self.admins } else { &self.workload.clients };
        let clients = Vec::from_iter(clients.iter().filter(|(it, _)| it.domain == domain));
        let is_usable = |(it, _): &&&(Server, _)| {
            !self.is(&it.name, &NOT_RUNNING) && !self.is(&it.name, &[Effect::Frozen])
        };
        let usable = Vec::from_iter(clients.iter().filter(is_usable));
        &usable.get(attempt % usable.len().max(1)).map_or(clients[0], |client| client).1
    }

    /// Sends a JetStream API request until it succeeds, or fails because an earlier attempt did.
    pub(super) async fn request_in(&self, domain: &str, api: &str, body: &Value) -> io::Result<Value> {
        let is_admin = ["META.", "SERVER.", "ACCOUNT."].iter().any(|prefix| api.starts_with(prefix));
        let (subject, body) =
            (format!("$JS.API.{api}"), if body.is_null() { String::new() } else { body.to_string() });
        self.retry(async |attempt| {
            let client = self.client(domain, is_admin, attempt);
            match client.request(&subject, body.clone(), Duration::from_secs(5)).await {
                Err(error) if attempt > 0 && is_repetition(api, &error.to_string()) => Ok(Value::Null),
                result => result.map_err(|error| io::Error::other(format!("{api}: {error}"))),
            }
        })
        .await
    }

    pub(super) async fn request(&self, api: &str, body: Value) -> io::Result<Value> {
        self.request_in(self.home()[0].domain, api, &body).await
    }

    /// Changes some settings of a stream in the home domain.
    pub(super) async fn edit(&self, stream: &str, settings: Value) -> io::Result<()> {
        self.edit_in(self.home()[0].domain, stream, settings).await
    }

    async fn edit_in(&self, domain: &str, stream: &str, settings: Value) -> io::Result<()> {
        let mut config =
            self.request_in(domain, &format!("STREAM.INFO.{stream}"), &Value::Null).await?["config"].take();
        settings.as_object().into_iter().flatten().for_each(|(key, value)| config[key] = value.clone());
        self.request_in(domain, &format!("STREAM.UPDATE.{stream}"), &config).await.map(drop)
    }

    /// Creates a stream with its consumers and first messages.
    pub(super) async fn create(&self, stream: &Stream) -> io::Result<()> {
        let Stream { name, domain, .. } = stream;
        self.request_in(domain, &format!("STREAM.CREATE.{name}"), &stream.config).await?;
        if stream.is_busy && stream.replicas < 3 {
            // Only the idle R1 streams keep their tags, so that another server can inherit a busy stream.
            self.edit_in(domain, name, json!({"placement": null})).await?;
        }
        for consumer in stream.consumers {
            let api = format!("CONSUMER.CREATE.{name}.{consumer}");
            self.request_in(domain, &api, &stream.consumer_request(consumer)).await?;
        }
        for _ in 0..stream.initial_messages() {
            let publish =
                async |attempt| self.workload.publish(self.client(domain, false, attempt), name).await;
            self.retry(async |attempt| ensure(publish(attempt).await, "a stream accepts no message")).await?;
        }
        Ok(())
    }

    /// Returns the meta leader of the home site's group, according to any server there.
    pub(super) async fn meta_leader(&self) -> Option<String> {
        let (home, limit) = (self.home(), Duration::from_secs(2));
        for (server, admin) in self.admins.iter().filter(|(it, _)| home.iter().any(|own| own.name == it.name))
        {
            let filter = json!({"server_name": server.name}).to_string();
            let reply = admin.request("$SYS.REQ.SERVER.PING.JSZ", filter, limit).await.unwrap_or_default();
            if let Some(leader) = reply["data"]["meta_cluster"]["leader"].as_str() {
                return Some(leader.to_owned());
            }
        }
        None
    }

    /// Returns the assets that have served no request since `time`, for any client or for every client.
    pub(super) fn failing(&self, time: f64, for_any_client: bool) -> Vec<String> {
        let members = BTreeSet::from_iter(self.members().map(|server| &server.name));
        let record = self.recorder.get();
        let failing = record.assets.iter().filter(|(_, asset)| {
            let mut fails =
                asset.worked.iter().filter(|(it, _)| members.contains(it)).map(|(_, at)| *at < time);
            if for_any_client { fails.any(|it| it) } else { fails.all(|it| it) }
        });
        failing.map(|(name, _)| name.clone()).collect()
    }

    /// Waits until the condition holds, for at most `seconds`. Returns whether it does.
    pub(super) async fn wait_until(&self, seconds: f64, condition: impl Fn() -> bool) -> bool {
        let deadline = self.recorder.now() + seconds;
        while !condition() && self.recorder.now() < deadline {
            sleep(Duration::from_millis(250)).await;
        }
        condition()
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // A server that is waiting for a frozen disk cannot exit, even on SIGKILL.
        self.disks.get_mut().values_mut().for_each(Disk::thaw);
    }
}

/// Whether an error only says that the request has taken effect already, because its first reply was lost.
fn is_repetition(api: &str, error: &str) -> bool {
    (api.contains(".DELETE.") && error.contains("not found")) || error.contains("not a member")
}

pub(super) fn ensure(condition: bool, problem: &str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(io::Error::other(problem.to_owned())) }
}

/// Runs a shell command that has these paths as `$1`, `$2` and so on.
pub(super) async fn shell(script: &str, paths: &[&Path]) -> io::Result<()> {
    let output = Command::new("sh").args(["-ec", script, "sh"]).args(paths).output().await?;
    ensure(
        output.status.success(),
        &format!("`{script}`: {}", String::from_utf8_lossy(&output.stderr).trim()),
    )
}
