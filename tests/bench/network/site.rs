//! A site is everything that runs on the simulated hosts: servers with TLS and a stream, watchers that
//! connect as the user from `examples/deploy/user.conf`, and forwarders.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::hosts::{Hosts, OUTSIDE, address};
use super::receivers::Receivers;
use crate::pager::CONFIGURATION;
use crate::tools;

/// How many hosts run a forwarder, starting with the first.
pub(super) const FORWARDERS: usize = 2;
/// A trial ends once the system has been healthy for this long, so that a late page is not blamed on the next
/// trial.
const CALM_FOR: Duration = Duration::from_secs(12);
/// How long recovery may take. It is long because TCP backs off during a partition.
const CALM_WITHIN: Duration = Duration::from_secs(150);
/// The timeout of a request to `metawatch.alerts`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How many times the manual's example tries a request to `metawatch.alerts`.
pub(super) const TRIES: usize = 6;

pub(super) struct Site {
    pub(super) hosts: Hosts,
    pub(super) receivers: Receivers,
    /// For each request to `metawatch.alerts`, how many attempts timed out.
    pub(super) lost_tries: Vec<usize>,
    server: PathBuf,
    logs: PathBuf,
    processes: BTreeMap<usize, Vec<Child>>,
    application: JoinSet<()>,
    dir: TempDir,
}

impl Site {
    pub(super) async fn start(size: usize, server: &Path, record: Option<&Path>) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("metawatch-").tempdir()?;
        let logs = record.unwrap_or(dir.path()).join(format!("{size}-hosts"));
        fs::create_dir_all(&logs)?;
        let mut site = Self {
            hosts: Hosts::start(size).await?,
            receivers: Receivers::start(&logs.join("receivers.log")).await?,
            lost_tries: Vec::new(),
            server: server.to_owned(),
            logs,
            processes: BTreeMap::new(),
            application: JoinSet::new(),
            dir,
        };
        site.configure()?;
        site.start_alertmanager()?;
        (1..=size).try_for_each(|host| site.boot(host))?;
        site.wait_until_calm().await?;
        site.start_application().await?;
        site.wait_until_calm().await?;
        site.receivers.take();
        Ok(site)
    }

    pub(super) fn size(&self) -> usize {
        self.hosts.count()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn configure(&self) -> io::Result<()> {
        let hosts = || (1..=self.size()).map(address);
        let names: Vec<String> = hosts().chain(["127.0.0.1".to_owned()]).collect();
        let identity = rcgen::generate_simple_self_signed(names).map_err(io::Error::other)?;
        fs::write(self.file("cert.pem"), identity.cert.pem())?;
        fs::write(self.file("key.pem"), identity.signing_key.serialize_pem())?;
        let accounts = accounts();
        let routes: Vec<String> = hosts().map(|host| format!("nats://{host}:6222")).collect();
        let tls = "tls { cert_file: cert.pem, key_file: key.pem, ca_file: cert.pem, timeout: 10 }";
        for host in 1..=self.size() {
            let (own, routes) = (address(host), routes.join(", "));
            let cluster =
                format!("cluster {{ name: c1, listen: \"{own}:6222\", {tls}, routes: [{routes}] }}");
            let jetstream = format!("jetstream {{ store_dir: s{host}, max_mem: 64MB, max_file: 256MB }}");
            let text = format!("server_name: s{host}\n{jetstream}\n{tls}\n{cluster}\n{accounts}");
            fs::write(self.file(&format!("s{host}.conf")), text)?;
        }
        Ok(())
    }

    fn start_alertmanager(&mut self) -> io::Result<()> {
        let program = crate::pager::program()?;
        let receiver = format!("127.0.0.1:{}/alertmanager", self.receivers.port);
        fs::write(self.file("alertmanager.yml"), CONFIGURATION.replace("127.0.0.1:5001/", &receiver))?;
        let mut command = self.hosts.command(OUTSIDE, program);
        command.args(["--config.file=alertmanager.yml", "--storage.path=.", "--cluster.listen-address="]);
        command.arg(format!("--web.listen-address=:{}", self.alertmanager_port()));
        self.spawn(OUTSIDE, "alertmanager", command)
    }

    /// Returns a different port for each cluster size, because the Alertmanager of the previously tested size
    /// may not have exited yet.
    fn alertmanager_port(&self) -> usize {
        9_100 + self.size()
    }

    /// Starts all programs of a host. As in the shipped systemd units, metawatch is given only the address of
    /// its local server.
    pub(super) fn boot(&mut self, host: usize) -> io::Result<()> {
        let mut server = self.hosts.command(host, &self.server);
        server.arg(format!("--config=s{host}.conf"));
        self.spawn(host, &format!("s{host}"), server)?;
        let (outside, port) = (address(OUTSIDE), self.receivers.port);
        let run = "run --planned-grace=5m".to_owned();
        let forward = format!(
            "forward --pagerduty={} --pagerduty-url=http://{outside}:{port}/pagerduty \
             --webhook=http://{outside}:{port}/webhook --alertmanager=http://{outside}:{}",
            "0".repeat(32),
            self.alertmanager_port()
        );
        for (role, words) in
            [("watch", run), ("forward", forward)].into_iter().take(1 + usize::from(host <= FORWARDERS))
        {
            let name = format!("{role}-s{host}");
            let mut command = self.hosts.command(host, tools::metawatch()?);
            command.args(words.split(' ')).args(["--server=tls://127.0.0.1:4222", "--tlsca=cert.pem"]);
            command.args(["--user=metawatch", "--password=METAWATCH_PASSWORD", "--inbox-prefix=_METAWATCH"]);
            command.args([format!("--connection-name={name}"), format!("--state={name}.state")]);
            self.spawn(host, &name, command)?;
        }
        Ok(())
    }

    fn spawn(&mut self, host: usize, name: &str, mut command: Command) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(self.logs.join(format!("{name}.log")))?;
        tools::prepare(&mut command, self.dir.path());
        let child = command.current_dir(self.dir.path()).stderr(log).spawn()?;
        self.processes.entry(host).or_default().push(child);
        Ok(())
    }

    /// Kills all programs of a host.
    pub(super) fn kill(&mut self, host: usize) {
        self.processes.remove(&host);
    }

    /// Kills all programs of a host, and deletes the state of its watcher and its forwarder.
    pub(super) fn replace(&mut self, host: usize) -> io::Result<()> {
        self.kill(host);
        for file in fs::read_dir(self.dir.path())? {
            let file = file?;
            if file.file_name().to_string_lossy().contains(&format!("-s{host}.state")) {
                fs::remove_file(file.path())?;
            }
        }
        self.receivers.forget_lost_quorum_at_webhook();
        Ok(())
    }

    async fn client(&self, host: usize, user: &str, password: &str) -> io::Result<Client> {
        let options = ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned());
        let options = options.add_root_certificates(self.file("cert.pem")).ignore_discovered_servers();
        let options = options.retry_on_initial_connect();
        options.connect(format!("tls://{}:4222", address(host))).await.map_err(io::Error::other)
    }

    /// Creates an R3 stream, and publishes to it continuously.
    async fn start_application(&mut self) -> io::Result<()> {
        let client = self.client(self.size(), "app", "APP_PASSWORD").await?;
        let stream = json!({"name": "ORDERS", "subjects": ["orders"], "num_replicas": 3, "max_msgs": 1_000});
        let created = request(&client, "$JS.API.STREAM.CREATE.ORDERS", &stream).await?;
        if let Some(error) = created.get("error") {
            return Err(io::Error::other(format!("cannot create a stream: {error}")));
        }
        self.application.spawn(async move {
            while client.publish("orders", "an order".into()).await.is_ok() {
                sleep(Duration::from_millis(200)).await;
            }
        });
        Ok(())
    }

    /// Returns the host of the meta leader.
    pub(super) async fn leader(&self) -> io::Result<usize> {
        let client = self.client(1, "admin", "admin").await?;
        let reply = request(&client, "$SYS.REQ.SERVER.PING.JSZ", &json!({})).await?;
        let leader = reply["data"]["meta_cluster"]["leader"].as_str();
        leader
            .and_then(|name| name.strip_prefix('s')?.parse().ok())
            .ok_or_else(|| io::Error::other("no leader"))
    }

    /// Keeps sending requests to `metawatch.alerts` through this host for the given time.
    pub(super) async fn send_requests_for(&mut self, time: Duration, host: usize) -> io::Result<()> {
        let (client, began) = (self.client(host, "admin", "admin").await?, Instant::now());
        // Start a request only if all its retries can finish during the partition. Healing would deliver a
        // stalled request, which would then count as a success.
        while began.elapsed() + REQUEST_TIMEOUT * (TRIES as u32) < time {
            let mut tries = 0;
            // All of the watchers' service endpoints share a queue group, so it is enough to test
            // `metawatch.alerts`, which responds immediately.
            while tries < TRIES
                && timeout(REQUEST_TIMEOUT, client.request("metawatch.alerts", "".into())).await.is_err()
            {
                tries += 1;
            }
            self.lost_tries.push(tries);
            sleep(REQUEST_TIMEOUT).await;
        }
        sleep(time.saturating_sub(began.elapsed())).await;
        Ok(())
    }

    /// Waits until the heartbeats have reported `ok`, with no page open, for `CALM_FOR`. A page that never
    /// resolves is not an error here, because `judge` counts it later.
    pub(super) async fn wait_until_calm(&self) -> io::Result<()> {
        let client = self.client(1, "admin", "admin").await?;
        let mut heartbeats = client.subscribe("metawatch.heartbeat").await.map_err(io::Error::other)?;
        let (mut is_ok, mut troubled) = (false, Instant::now());
        let calm = async {
            while let Some(heartbeat) = heartbeats.next().await {
                is_ok =
                    serde_json::from_slice::<Value>(&heartbeat.payload).is_ok_and(|it| it["status"] == "ok");
                if !is_ok || self.receivers.have_open_pages() {
                    troubled = Instant::now();
                } else if troubled.elapsed() >= CALM_FOR {
                    break;
                }
            }
        };
        timeout(CALM_WITHIN, calm).await.ok();
        if is_ok {
            Ok(())
        } else {
            Err(io::Error::other("the system does not recover; use --record to see why"))
        }
    }
}

/// Returns the accounts of `user.conf`, with an added `admin` user. A placeholder such as `$APP_PASSWORD`
/// becomes the literal password `APP_PASSWORD`.
pub(crate) fn accounts() -> String {
    include_str!("../../../examples/deploy/user.conf")
        .replacen("users: [", "users: [\n{ user: admin, password: admin }", 1)
        .replace("password: $", "password: ")
}

async fn request(client: &Client, subject: &'static str, body: &Value) -> io::Result<Value> {
    let reply = client.request(subject, body.to_string().into()).await.map_err(io::Error::other)?;
    Ok(serde_json::from_slice(&reply.payload).unwrap_or_default())
}
