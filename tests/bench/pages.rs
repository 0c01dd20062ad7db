//! Measures the time from `kill -9` to a notification through a real Alertmanager. One watcher and one
//! forwarder run with a single server address, the shipped user, and the variables of the shipped systemd
//! units.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fs, io};

use metawatch::subscriber::Status;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout};
use crate::figures::{Samples, print_line, progress};
use crate::pager::Pager;
use crate::tools::{self, Tool};

/// How long after a rolling restart the host freezes.
const SETTLE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Situation {
    Another,
    Own,
    Tls,
    LateJoiner,
    Balancer,
    Second,
    /// A majority of a cluster of this size crashes. The watcher's own server survives, so only a poll
    /// reveals the crash.
    Majority(usize),
    /// A host freezes, including its watcher. Each of the three servers has a watcher.
    FrozenHost,
}

const SITUATIONS: [(Situation, &str); 9] = [
    (Situation::Another, "another server"),
    (Situation::Own, "its own server"),
    (Situation::Tls, "its own, TLS by name"),
    (Situation::LateJoiner, "its own, the others joined late"),
    (Situation::Balancer, "its own, behind a load balancer"),
    (Situation::Second, "a second of three, right after the first page"),
    (Situation::Majority(3), "a majority, two of three"),
    (Situation::Majority(5), "a majority, three of five"),
    (Situation::FrozenHost, "none, but a host freezes after a rolling restart"),
];

/// Measures the time to a page in each situation whose name contains `only`. Every second measurement makes
/// the meta leader fail.
pub(crate) async fn run(rounds: usize, only: &str) -> io::Result<()> {
    print_line("| kill -9 of | median | longest | rounds |\n|---|---|---|---|")?;
    for (situation, name) in SITUATIONS.into_iter().filter(|(_, name)| name.contains(only)) {
        let mut samples = Samples::default();
        for leads in [false, true].into_iter().cycle().take(rounds) {
            let took = if situation == Situation::FrozenHost {
                freeze_host(leads).await?
            } else {
                measure(situation, leads).await?
            };
            progress(&format!("  {name}, {}: {took:.1?}", if leads { "leader" } else { "follower" }));
            samples.push(took);
        }
        print_line(&format!("| {name} | {:.1} s | {:.1} s | {rounds} |", samples.median(), samples.max()))?;
    }
    Ok(())
}

async fn measure(situation: Situation, leads: bool) -> io::Result<Duration> {
    let mut site = Site::prepare(situation).await?;
    let mut pager = Pager::start(&site.cluster.dir()).await?;
    let names = site.cluster.names();
    let (early, late) = names.split_at(if situation == Situation::LateJoiner { 1 } else { names.len() });
    early.iter().try_for_each(|name| site.cluster.boot(name))?;
    if late.is_empty() {
        site.cluster.wait_until_healthy().await?;
    }
    let _run = site.start("run", include_str!("../../examples/deploy/metawatch.service"), &pager).await?;
    let _forward = site
        .start("forward", include_str!("../../examples/deploy/metawatch-forward.service"), &pager)
        .await?;
    let cluster = &mut site.cluster;
    late.iter().try_for_each(|name| cluster.boot(name))?;
    cluster.wait_until_healthy().await?;
    let own = cluster.server_of("run").await?;
    let victims = match situation {
        Situation::Another => &names[1..2],
        Situation::Majority(size) => &names[size / 2..],
        Situation::Own
        | Situation::Tls
        | Situation::LateJoiner
        | Situation::Balancer
        | Situation::Second
        | Situation::FrozenHost => std::slice::from_ref(&own),
    };
    let mut watch = cluster.observe(Watching::default()).await?;
    // When two servers crash in turn, s3 goes first, and it must not be the leader.
    let fits = |leader: String| {
        victims.contains(&leader) == leads && (situation != Situation::Second || leader != "s3")
    };
    while !fits(cluster.leader().await?) {
        cluster.step_down().await?;
        cluster.wait_until_healthy().await?;
    }
    // Crash right after a heartbeat. That is the worst case, because the wait for the next poll is longest.
    watch.expect_status(Status::Ok).await;
    watch.expect_status(Status::Ok).await;
    if situation == Situation::Second {
        cluster.kill("s3")?;
        pager.paged("s3", Instant::now()).await?;
    }
    let killed = Instant::now();
    victims.iter().try_for_each(|victim| cluster.kill(victim))?;
    let took = match victims {
        // A second crash loses the quorum, so it pages as a lost quorum (META_006) rather than as an offline
        // peer.
        [victim] if situation != Situation::Second => pager.paged(victim, killed).await,
        _ => pager.paged_with("alertname", "META_006", killed).await,
    };
    if !took.as_ref().is_ok_and(|took| took.as_secs() < 10) {
        progress(&format!("{}{}", site.log("run"), site.log("forward")));
    }
    took
}

/// Restarts each server while its sidecar keeps running. Then freezes the server to which the active watcher
/// is connected, together with the sidecar of that host.
async fn freeze_host(leads: bool) -> io::Result<Duration> {
    let mut site = Site::prepare(Situation::FrozenHost).await?;
    let mut pager = Pager::start(&site.cluster.dir()).await?;
    let names = site.cluster.names();
    names.iter().try_for_each(|name| site.cluster.boot(name))?;
    site.cluster.wait_until_healthy().await?;
    let mut sidecars = BTreeMap::new();
    for name in &names {
        let flags = ["--interval", "2s", "--planned-grace", "5m"];
        let sidecar =
            Sidecar::start(&site.cluster, &tools::metawatch()?, name, &site.cluster.url(name), &flags)?;
        sidecars.insert(name, sidecar);
    }
    let _forward = site
        .start("forward", include_str!("../../examples/deploy/metawatch-forward.service"), &pager)
        .await?;
    let cluster = &mut site.cluster;
    for name in &names {
        cluster.observe(Watching::default()).await?.expect_status(Status::Ok).await;
        cluster.stop(name).await?;
        sleep(Duration::from_secs(2)).await;
        cluster.boot(name)?;
        cluster.wait_until_healthy().await?;
    }
    sleep(SETTLE).await;
    let mut watch = cluster.observe(Watching::default()).await?;
    let host = cluster.server_of(&watch.expect_status(Status::Ok).await.speaker).await?;
    while (cluster.leader().await? == host) != leads {
        cluster.step_down().await?;
        cluster.wait_until_healthy().await?;
    }
    watch.expect_status(Status::Ok).await;
    let frozen = Instant::now();
    cluster.freeze(&host)?;
    sidecars[&host].signal("STOP")?;
    let took = pager.paged(&host, frozen).await;
    for page in pager.pages().iter().filter(|page| page.labels["peer"] != host.as_str()) {
        print_line(&format!("FALSE page: {}", page.labels))?;
    }
    took
}

/// The cluster, and the flags and load balancer through which metawatch connects to it.
struct Site {
    cluster: Cluster,
    flags: Vec<String>,
    _balancer: JoinSet<()>,
    /// Advertised addresses at which every connection attempt hangs.
    _unreachable: Vec<TcpListener>,
}

impl Site {
    async fn prepare(situation: Situation) -> io::Result<Self> {
        let accounts = include_str!("../../examples/deploy/user.conf")
            .replacen("users: [", "users: [\n{ user: admin, password: admin }", 1)
            .replace("password: $", "password: ");
        let extra = "include own.conf\n".to_owned();
        let size = if let Situation::Majority(size) = situation { size } else { 3 };
        let layout = Layout { advertised: true, accounts: Some(accounts), extra, ..Layout::cluster(size) };
        let cluster = Cluster::prepare(layout).await?;
        let (mut url, mut flags, mut own) = (cluster.url("s1"), Vec::new(), String::new());
        if situation == Situation::Tls {
            let named =
                rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(io::Error::other)?;
            let [cert, key] = ["cert.pem", "key.pem"].map(|name| cluster.dir().join(name));
            fs::write(&cert, named.cert.pem())?;
            fs::write(&key, named.signing_key.serialize_pem())?;
            // `allow_non_tls` lets the test harness's own clients connect without TLS.
            own = format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}\nallow_non_tls: true\n");
            url = url.replace("nats://127.0.0.1", "tls://localhost");
            flags.push(format!("--tlsca={}", cert.display()));
        }
        let (mut balancer, mut unreachable) = (JoinSet::new(), Vec::new());
        if situation == Situation::Balancer {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            url = listener.local_addr()?.to_string();
            balancer.spawn(balance(listener, cluster.urls().replace("nats://", "")));
        }
        for name in cluster.names() {
            if situation == Situation::Balancer {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                own = format!("client_advertise: \"{}\"\n", listener.local_addr()?);
                unreachable.push(listener);
            }
            fs::create_dir(cluster.dir().join(&name))?;
            fs::write(cluster.dir().join(name).join("own.conf"), &own)?;
        }
        flags.push(format!("--server={url}"));
        Ok(Self { cluster, flags, _balancer: balancer, _unreachable: unreachable })
    }

    /// Starts a metawatch subcommand with the environment variables from its systemd unit, and waits until it
    /// has connected to NATS.
    async fn start(&self, name: &'static str, unit: &str, pager: &Pager) -> io::Result<Child> {
        let credentials =
            [name, "--user=metawatch", "--password=METAWATCH_PASSWORD", "--connection-name", name];
        let dir = self.cluster.dir();
        let mut command = Tool::new(name, &tools::metawatch()?, &credentials).command(&dir);
        command.envs(unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('=')));
        command.env("METAWATCH_ALERTMANAGER", format!("http://{}", pager.addresses[0]));
        let child = command.args(&self.flags).stderr(fs::File::create(dir.join(name))?).spawn()?;
        let connected = async {
            while self.cluster.server_of(name).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(LONG, connected).await.map(|()| child).map_err(|_| io::Error::other(self.log(name)))
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.cluster.dir().join(name)).unwrap_or_default()
    }
}

/// A round-robin load balancer without health checks, which also picks dead servers.
async fn balance(listener: TcpListener, servers: String) {
    for server in servers.split(',').cycle() {
        let Ok((mut client, _)) = listener.accept().await else { return };
        let Ok(mut server) = TcpStream::connect(server).await else { continue };
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    }
}
