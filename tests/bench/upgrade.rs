//! A week on call in a few minutes: five servers with sidecars, `forward`, Prometheus and an Alertmanager, all
//! with the shipped files. As in Kubernetes, a sidecar stops with its server and loses its state file.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io};

use metawatch::alert::State;
use metawatch::event::heartbeat::Status;
use metawatch::shell::demo::process::free_port;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::sleep;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Watch, Watching};
use crate::cluster::{Cluster, Layout};
use crate::figures::{print_line, progress};
use crate::pager::Pager;
use crate::prometheus::{Prometheus, Sources};
use crate::tools::{self, Tool};

const UNIT: &str = include_str!("../../examples/deploy/metawatch.service");
const GRACE: &str = "METAWATCH_PLANNED_GRACE";
const LOGIN: [&str; 4] = ["--user", "metawatch", "--password", "METAWATCH_PASSWORD"];
const VERSIONS: [&str; 2] = ["2.14.6", "2.15.1"];
/// Longer than a scrape, an evaluation and the wait of the Alertmanager together.
const SETTLE: Duration = Duration::from_secs(13);
/// A page of the rules can wait this long if the same alert has ended lately.
const GROUP_INTERVAL: Duration = Duration::from_secs(35);
const IDLE: Duration = Duration::from_secs(30);

/// `grace` replaces the shipped value, for a shorter run.
pub(crate) async fn run(grace: Option<Duration>) -> io::Result<()> {
    let mut site = Site::start(grace).await?;
    let _forward = site
        .metawatch(&["forward", &format!("--alertmanager=http://{}", site.pager.addresses[0])])?
        .spawn()?;
    site.well().await?;
    site.roll().await?;
    site.idle().await?;
    site.crash().await?;
    site.overdue().await?;
    site.history().await
}

struct Site {
    sidecars: BTreeMap<String, Sidecar>,
    /// Where the sidecar of each server listens.
    addresses: BTreeMap<String, String>,
    grace: Duration,
    starts: usize,
    watch: Watch,
    pager: Pager,
    prometheus: Prometheus,
    cluster: Cluster,
}

fn unit_variables() -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = UNIT.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    all.filter(|(name, _)| *name != "METAWATCH_CREDS")
}

impl Site {
    async fn start(grace: Option<Duration>) -> io::Result<Self> {
        let shipped = unit_variables().find(|(name, _)| *name == GRACE).unwrap_or_default().1;
        let grace = grace.unwrap_or(humantime::parse_duration(shipped).map_err(io::Error::other)?);
        let accounts = include_str!("../../examples/deploy/user.conf")
            .replacen("users: [", "users: [\n{ user: admin, password: admin }", 1)
            .replace("password: $", "password: ");
        let layout = Layout { accounts: Some(accounts), ..Layout::cluster(5).version(Some(VERSIONS[0])) };
        let cluster = Cluster::start(layout).await?;
        let mut addresses = BTreeMap::new();
        for name in cluster.names() {
            addresses.insert(name, format!("127.0.0.1:{}", free_port()?));
        }
        let watch = cluster.observe(Watching::default()).await?;
        let (dir, watchers) = (cluster.dir(), Vec::from_iter(addresses.values().cloned()));
        let pager = Pager::start(&dir).await?;
        let prometheus = Prometheus::start(
            &dir,
            tools::deploy(),
            Sources::ForwardersAndRules,
            &watchers,
            &pager.addresses,
        )?;
        let mut site = Self {
            sidecars: BTreeMap::new(),
            addresses,
            grace,
            starts: 0,
            watch,
            pager,
            prometheus,
            cluster,
        };
        site.cluster.names().iter().try_for_each(|name| site.start_sidecar(name))?;
        Ok(site)
    }

    fn start_sidecar(&mut self, name: &str) -> io::Result<()> {
        self.starts += 1;
        let state = self.cluster.dir().join(format!("{}.state", self.starts)).display().to_string();
        let grace = humantime::format_duration(self.grace).to_string();
        let mut variables: Vec<(&str, &str)> = unit_variables().collect();
        variables.push((GRACE, &grace));
        // The harness would shorten the interval.
        let own = ["--interval", "2s", "--state", &state, "--listen", &self.addresses[name]];
        let flags = [LOGIN.as_slice(), &own].concat();
        let servers = format!("{},{}", self.cluster.url(name), self.cluster.urls());
        let sidecar =
            Sidecar::start_in(&self.cluster, &tools::metawatch()?, name, &servers, &flags, &variables)?;
        self.sidecars.insert(name.to_owned(), sidecar);
        Ok(())
    }

    fn metawatch(&self, arguments: &[&str]) -> io::Result<Command> {
        let mut command =
            Tool::new("metawatch", &tools::metawatch()?, arguments).command(&self.cluster.dir());
        command.args(LOGIN).args(["--server", &self.cluster.urls()]).envs(unit_variables());
        Ok(command)
    }

    /// Returns the values of a label in the series that a query finds.
    async fn labels(&self, query: &str, label: &str) -> io::Result<BTreeSet<String>> {
        let query: String = url::form_urlencoded::byte_serialize(query.as_bytes()).collect();
        let mut stream = TcpStream::connect(&self.prometheus.address).await?;
        stream.write_all(format!("GET /api/v1/query?query={query} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap_or_default().1)?;
        let series = body["data"]["result"].as_array().ok_or_else(|| io::Error::other(answer))?;
        Ok(series.iter().filter_map(|one| one["metric"][label].as_str().map(str::to_owned)).collect())
    }

    /// Waits until all servers are back, and a heartbeat after that says so.
    async fn well(&mut self) -> io::Result<()> {
        self.cluster.wait_until_healthy().await?;
        let mut fresh = self.cluster.observe(Watching::default()).await?;
        fresh.expect_heartbeat("all is well", |beat| beat.status == Status::Ok && beat.watchers >= 5).await;
        Ok(())
    }

    fn announce_stop(&mut self, name: &str) -> io::Result<()> {
        progress(&format!("  {name} enters lame duck mode"));
        self.cluster.lame_duck(name)?;
        self.sidecars[name].signal("TERM")
    }

    async fn restart(&mut self, name: &str) -> io::Result<()> {
        if self.cluster.runs(name) {
            self.cluster.wait_for_exit(name).await?;
        }
        self.sidecars.remove(name);
        self.cluster.set_version(name, VERSIONS[1]);
        self.cluster.boot(name)?;
        self.start_sidecar(name)
    }

    async fn active(&self) -> io::Result<String> {
        let mut fresh = self.cluster.observe(Watching::default()).await?;
        Ok(fresh.expect_heartbeat("any", |_| true).await.speaker)
    }

    async fn roll(&mut self) -> io::Result<()> {
        for name in self.cluster.names() {
            self.announce_stop(&name)?;
            sleep(SETTLE).await;
            self.restart(&name).await?;
            self.cluster.wait_until_healthy().await?;
        }
        sleep(SETTLE).await;
        let pages: BTreeSet<String> = self.pager.pages().iter().map(|page| page.labels.to_string()).collect();
        if !pages.is_empty() {
            progress(&format!("{pages:#?}\n{}", self.watch.story()));
        }
        let seen = self.labels("max_over_time(metawatch_meta_peer_offline[1h]) == 1", "peer").await?.len();
        let fired = self.labels(r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#, "alertname").await?;
        print_line(&format!("rolling upgrade {}: {} pages", VERSIONS.join(" to "), pages.len()))?;
        print_line(&format!("  Prometheus saw {seen} peers offline; rules that fired: {fired:?}"))
    }

    async fn idle(&self) -> io::Result<()> {
        let cpu = || self.sidecars.values().map(cpu_seconds).collect::<io::Result<Vec<f64>>>();
        let before = cpu()?;
        sleep(IDLE).await;
        let used = cpu()?.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
        let resident = self.sidecars.values().filter_map(Sidecar::resident).max().unwrap_or(0);
        let (share, megabytes) = (100.0 * used / IDLE.as_secs_f64(), resident as f64 / 1e6);
        print_line(&format!("idle, the dearest sidecar: {share:.2} % of a core, {megabytes:.1} MB"))
    }

    async fn crash(&mut self) -> io::Result<()> {
        self.announce_stop("s1")?;
        sleep(Duration::from_secs(5)).await;
        let victim = self.active().await?;
        let killed = Instant::now();
        self.sidecars.remove(&victim);
        self.cluster.kill(&victim)?;
        let took = self.pager.paged(&victim, killed).await?;
        print_line(&format!(
            "kill -9 of the active watcher and its server during a stop: paged after {took:.1?}"
        ))?;
        self.restart(&victim).await?;
        self.restart("s1").await?;
        self.well().await?;
        sleep(SETTLE).await;
        Ok(())
    }

    async fn overdue(&mut self) -> io::Result<()> {
        let name = self.active().await?;
        let stopped = Instant::now();
        self.announce_stop(&name)?;
        sleep(self.grace + SETTLE + GROUP_INTERVAL).await;
        print_line(&format!("a server that stays away, with a grace of {:?}:", self.grace))?;
        for (source, label) in [("forward", "peer"), ("Prometheus", "name")] {
            let mut pages = self.pager.pages().into_iter();
            let page = pages.find(|page| page.at > stopped && page.labels[label] == name);
            let when =
                page.map_or_else(|| "never".to_owned(), |page| format!("after {:.1?}", page.at - stopped));
            print_line(&format!("  paged by {source} {when}"))?;
        }
        self.restart(&name).await?;
        self.well().await
    }

    async fn history(&mut self) -> io::Result<()> {
        for name in self.cluster.names() {
            self.sidecars.remove(&name);
            self.start_sidecar(&name)?;
            sleep(Duration::from_secs(3)).await;
            self.well().await?;
        }
        let mut history = self.metawatch(&["history", "--format=json"])?;
        let output = history.stdout(Stdio::piped()).output().await?;
        let history: Value = serde_json::from_slice(&output.stdout)?;
        let listed = history["incidents"].as_array().cloned().unwrap_or_default();
        let events = self.watch.seen().iter().map(|seen| &seen.event);
        let fired: BTreeSet<_> =
            events.filter(|event| event.state == State::Firing).map(|event| &event.incident).collect();
        let is_once = |id: &String| listed.iter().filter(|one| one["incident"] == *id).count() == 1;
        let once = fired.iter().filter(|id| is_once(id)).count();
        print_line(&format!(
            "history after every watcher was killed: {once} of the {} incidents that a subscriber saw are \
             listed once, {} in all",
            fired.len(),
            listed.len()
        ))
    }
}

/// Returns the CPU time of the threads of a watcher. The ticks of `/proc/<pid>/stat` are too coarse.
fn cpu_seconds(sidecar: &Sidecar) -> io::Result<f64> {
    let mut nanoseconds = 0.0;
    for thread in fs::read_dir(format!("/proc/{}/task", sidecar.id().unwrap_or(0)))? {
        let text = fs::read_to_string(thread?.path().join("schedstat"))?;
        nanoseconds += text.split(' ').next().unwrap_or_default().parse::<f64>().map_err(io::Error::other)?;
    }
    Ok(nanoseconds / 1e9)
}
