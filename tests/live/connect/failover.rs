//! Tests failover to another server, including when only one address is configured.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use metawatch::subscriber::{State, Status};
use tokio::time::{sleep, timeout};

use crate::cluster::delay::Distance;
use crate::cluster::process::{Process, free_port};
use crate::cluster::proxy::Proxy;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode, tested_version};
use crate::fixtures::forward::{Forwarder, Mock};
use crate::fixtures::server::{SOON, Server};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");
const AS_APP: [&str; 4] = ["--alert-user", "app", "--alert-password", "app"];

fn advertised() -> Layout {
    Layout { advertised: true, ..Layout::cluster(3).version(tested_version().as_deref()) }
}

fn client_port(cluster: &Cluster, name: &str) -> u16 {
    cluster.url(name).rsplit(':').next().unwrap().parse().unwrap()
}

pub(super) async fn wait_for_text(log: impl Fn() -> String, words: &str) {
    let printed = async {
        while !log().contains(words) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(timeout(SOON, printed).await.is_ok(), "{words:?} is missing: {}", log());
}

/// Starts `metawatch listen` in the account APP, and returns a function that reads its output. The process is
/// killed when `place` is dropped.
fn listen(place: &mut Server, flags: &[&str]) -> impl Fn() -> String + use<> {
    start(place, command("listen", "app", flags))
}

fn command(words: &str, user: &str, flags: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(words.split(' ')).args(["--no-context", "--user", user, "--password", user]);
    command.args(flags).env_clear();
    command
}

pub(super) fn start(place: &mut Server, command: Command) -> impl Fn() -> String + use<> {
    let log = place.home.path().join("command.log");
    place.process = Some(Process::spawn(command, &log, &mut place.reaper).unwrap());
    move || std::fs::read_to_string(&log).unwrap_or_default()
}

#[tokio::test]
async fn tls_failover_to_discovered_server() {
    let mut place = Server::new();
    let named = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let cert = place.write("cert.pem", &named.cert.pem());
    let key = place.write("key.pem", &named.signing_key.serialize_pem());
    // `allow_non_tls` lets the test harness's own clients connect without TLS.
    let extra = format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}\nallow_non_tls: true\n");
    let mut cluster = Cluster::prepare(Layout { extra, ..advertised() }).await.unwrap();
    cluster.boot("s1").unwrap();
    let url = cluster.url("s1").replace("nats://127.0.0.1", "tls://localhost");
    let flags = [&AS_APP[..], &["--tlsca", &cert]].concat();
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &flags).unwrap();
    wait_for_text(
        || watcher.log(),
        "alerts: no other server to fail over to, so metawatch will be disconnected whenever s1",
    )
    .await;
    wait_for_text(|| watcher.log(), "two or more servers in --server").await;
    let received = listen(&mut place, &["--server", &url, "--tlsca", &cert]);
    wait_for_text(&received, "metawatch.alert.>").await;
    cluster.boot("s2").unwrap();
    cluster.boot("s3").unwrap();
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    wait_for_text(|| watcher.log(), "discovered another server for failover").await;
    watch.expect_status(Status::Ok).await;
    cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    wait_for_text(&received, "CRITICAL firing    META_001 default s1").await;
    assert!(received().contains("tls://127.0.0.1:"), "{}", received());
}

#[tokio::test]
async fn restart_uses_saved_server_addresses() {
    let mut cluster = Cluster::start(advertised()).await.unwrap();
    // If s1 led, an election with a split vote could last long enough to page before s1 does.
    crate::fixtures::faults::move_leadership_from(&mut cluster, "s1").await;
    let (dir, url, pager) = (cluster.dir(), cluster.url("s1"), Mock::default());
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    pager.listen_on(&address).await;
    let (hook, state) = (format!("http://{address}/"), dir.join("forward.state"));
    let flags = ["--server", &url, "--webhook", &hook, "--state", state.to_str().unwrap(), "--only-firing"];
    let as_app = [("NATS_USER", "app"), ("NATS_PASSWORD", "app")];
    let forwarder = Forwarder::start_in(&cluster, &flags, &as_app);
    let mut watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &AS_APP).unwrap();
    for file in ["watcher.state.servers", "watcher.state.alert-servers", "forward.state.servers"] {
        wait_for_text(|| std::fs::read_to_string(dir.join(file)).unwrap_or_default(), &cluster.url("s2"))
            .await;
    }
    wait_for_text(|| watcher.log(), "3 of 3 peers online").await;
    forwarder.kill().await;
    watcher.kill().unwrap();
    cluster.kill("s1").unwrap();

    let forwarder = Forwarder::start_in(&cluster, &flags, &as_app);
    forwarder.wait_for_log("connected to a fallback server").await;
    watcher.restart().unwrap();
    let first = &pager.sent(1).await[0].1;
    assert_eq!(first["peer"]["name"], "s1", "{first}\n{}", watcher.log());
    assert!(!forwarder.log().contains("any NATS server"), "{}", forwarder.log());
}

#[tokio::test]
async fn skips_foreign_cluster_at_saved_address() {
    let (mut ours, theirs) =
        tokio::try_join!(Cluster::start(advertised()), Cluster::start(advertised())).unwrap();
    let (file, url) = (ours.dir().join("watcher.state.servers"), ours.url("s1"));
    let saved = || std::fs::read_to_string(&file).unwrap_or_default();
    let mut watcher = Sidecar::start(&ours, Path::new(BINARY), "watcher", &url, &[]).unwrap();
    wait_for_text(saved, &ours.url("s2")).await;
    watcher.kill().unwrap();
    ours.names().iter().for_each(|name| ours.kill(name).unwrap());
    // In the watcher's saved server list, replace s2 with a server of an unrelated cluster that has the same
    // name and credentials.
    std::fs::write(&file, saved().replace(&ours.url("s2"), &theirs.url("s2"))).unwrap();
    watcher.restart().unwrap();
    wait_for_text(|| watcher.log(), "not connected; retrying").await;
    assert!(!watcher.log().contains("connected to a fallback server"), "{}", watcher.log());
}

#[tokio::test]
async fn no_failback_to_foreign_cluster() {
    let (mut ours, theirs) =
        tokio::try_join!(Cluster::start(advertised()), Cluster::start(advertised())).unwrap();
    let retired = Proxy::start(client_port(&theirs, "s1")).unwrap();
    retired.set(Mode::Reset);
    let servers = format!("127.0.0.1:{},{}", retired.port(), ours.url("s1"));
    let watcher = Sidecar::start(&ours, Path::new(BINARY), "watcher", &servers, &[]).unwrap();
    let mut watch = ours.observe(Watching { servers: ours.url("s1"), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    // The first configured address now leads to a foreign cluster with the same names and credentials.
    retired.set(Mode::Pass);
    // Give the watcher two chances to fail back by mistake. It probes its first address every 4 seconds.
    sleep(Duration::from_secs(8)).await;
    ours.kill("s3").unwrap();
    watch.expect_peer("s3", State::Firing).await;
    assert_eq!(ours.server_of("watcher").await.unwrap(), "s1", "{}", watcher.log());
}

#[tokio::test]
async fn sends_page_when_failover_reaches_different_cluster() {
    let mut other = advertised();
    for node in &mut other.nodes {
        (node.name, node.cluster) = (node.name.replace('s', "x"), "other".to_owned());
    }
    let (mut ours, theirs) = tokio::try_join!(Cluster::start(advertised()), Cluster::start(other)).unwrap();
    let retired = Proxy::start(client_port(&theirs, "x1")).unwrap();
    retired.set(Mode::Reset);
    let (servers, pager) = (format!("127.0.0.1:{},{}", retired.port(), ours.url("s1")), Mock::default());
    let hook = format!("http://{}/", pager.listen().await);
    let watcher =
        Sidecar::start(&ours, Path::new(BINARY), "watcher", &servers, &["--system", "prod"]).unwrap();
    wait_for_text(|| watcher.log(), "3 of 3 peers online").await;
    let forwarder = Forwarder::start(&ours, &["--server", &servers, "--webhook", &hook, "--only-critical"]);
    forwarder.wait_for_log("forwarding to").await;
    // Make the first configured address lead to the other cluster, which accepts the same credentials.
    retired.set(Mode::Pass);
    ours.kill("s2").unwrap();
    ours.kill("s3").unwrap();
    wait_for_text(|| watcher.log(), "partitioned from other servers").await;
    wait_for_text(|| pager.requests.lock().unwrap().concat(), r#""check":"META_101""#).await;
}

/// As in a rolling change of the route password, each restarted server loses its route to `s1`.
#[tokio::test]
async fn fails_over_to_servers_that_have_restarted() {
    let mut cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    wait_for_text(|| watcher.log(), "3 of 3 peers online").await;
    for name in ["s2", "s3"] {
        cluster.stop(name).await.unwrap();
        cluster.route("s1", name, Mode::Reset);
    }
    wait_for_text(|| watcher.log(), "META_006").await;
    cluster.boot("s2").unwrap();
    cluster.boot("s3").unwrap();
    wait_for_text(|| watcher.log(), "partitioned from other servers").await;
    let beyond = Watching { servers: cluster.url("s2"), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch
        .expect_heartbeat("one offline peer and a quorum", |heartbeat| {
            let count = |check: &str| heartbeat.active.iter().filter(|alert| alert.check == check).count();
            (count("META_001"), count("META_006")) == (1, 0)
        })
        .await;
}

#[tokio::test]
async fn fails_over_to_high_latency_server() {
    let cluster = Cluster::start(Layout { advertised: false, ..advertised() }.proxied()).await.unwrap();
    let own = cluster.follower("").await.unwrap();
    let (other, distance) = (cluster.follower(&own).await.unwrap(), Distance::start().unwrap());
    distance.set_millis(300);
    let distant = distance.proxy(client_port(&cluster, &other)).unwrap();
    let servers = format!("{},127.0.0.1:{distant}", cluster.url(&own));
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &servers, &[]).unwrap();
    let beyond = Watching { servers: cluster.url(&other), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.routes(&own, Mode::Reset);
    watch.expect_peer(&own, State::Firing).await;
}

#[tokio::test]
async fn run_and_listen_fail_over_from_isolated_server() {
    let cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let (url, mut place) = (cluster.url("s1"), Server::new());
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &AS_APP).unwrap();
    let received = listen(&mut place, &["--server", &url]);
    let beyond = Watching { user: "app", servers: cluster.url("s2"), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch.expect_status(Status::Ok).await;
    wait_for_text(&received, "metawatch.alert.>").await;
    cluster.routes("s1", Mode::Reset);
    wait_for_text(&received, "partitioned from other servers").await;
    wait_for_text(&received, "CRITICAL firing    META_001 default s1").await;
    let log = watcher.log();
    assert!(log.contains("alerts: connection closed"), "{log}");
    for false_alert in ["s2 is offline", "s2 crashed", "s3 is offline", "s3 crashed"] {
        assert!(!log.contains(false_alert), "{log}");
    }
}

#[tokio::test]
async fn fails_over_from_isolated_server_via_load_balancer() {
    let cluster = Cluster::start(Layout { advertised: false, ..advertised() }.proxied()).await.unwrap();
    let own = cluster.follower("").await.unwrap();
    let other = cluster.follower(&own).await.unwrap();
    let [bad, good] = [&own, &other].map(|name| cluster.url(name).replace("nats://", ""));
    let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("nats://{}", balancer.local_addr().unwrap());
    let (partition, is_partitioned) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        // During the partition, only every third connection reaches the healthy server. A watcher that found
        // it with a probe and then opened a new connection would get the isolated server again.
        for turn in 0..=u32::MAX {
            let (mut client, _) = balancer.accept().await.unwrap();
            let address = if *is_partitioned.borrow() && turn % 3 == 0 { &good } else { &bad };
            let mut server = tokio::net::TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await.ok() });
        }
    });
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &[]).unwrap();
    let beyond = Watching { servers: cluster.url(&other), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch.expect_status(Status::Ok).await;
    partition.send_replace(true);
    cluster.routes(&own, Mode::Reset);
    watch.expect_peer(&own, State::Firing).await;
    assert!(!watcher.log().contains("META_006"), "{}", watcher.log());
}

#[tokio::test]
async fn view_watch_fails_over_from_isolated_server() {
    let cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let (own, mut place) = (cluster.follower("").await.unwrap(), Server::new());
    let shown = start(&mut place, command("view --watch", "admin", &["--server", &cluster.url(&own)]));
    wait_for_text(&shown, "3 of 3 peers online").await;
    cluster.routes(&own, Mode::Reset);
    wait_for_text(&shown, "partitioned from other servers").await;
    wait_for_text(
        &shown,
        &format!(
            "CRITICAL c1: {own} is running, but has no routes to the other servers. 2 of 3 peers online."
        ),
    )
    .await;
}

#[tokio::test]
async fn one_shot_commands_fail_over_from_isolated_server() {
    let cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let own = cluster.follower("").await.unwrap();
    let other = cluster.follower(&own).await.unwrap();
    cluster.routes(&own, Mode::Reset);
    let servers = format!("{},{}", cluster.url(&own), cluster.url(&other));
    let run = async |words: &str| {
        let mut command = tokio::process::Command::from(command(words, "admin", &["--server", &servers]));
        let output = command.output().await.unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    // The other two servers still have a quorum, but the command can see that only after leaving the isolated
    // server.
    let (code, printed) = run(&format!("ok-to-stop {own} --wait 50s")).await;
    assert!(code == Some(0) && printed.contains("partitioned from other servers"), "{code:?}: {printed}");
    let (code, printed) = run(&format!("ok-to-stop {other}")).await;
    assert_eq!(code, Some(2), "{printed}");
    for words in ["impact", "view", "check"] {
        let (code, printed) = run(words).await;
        assert_eq!(code, Some(if words == "check" { 2 } else { 0 }), "{printed}");
        assert!(printed.contains("partitioned from other servers"), "{printed}");
        assert!(!printed.contains("no reply within") && !printed.contains("did not list"), "{printed}");
    }
}

#[tokio::test]
async fn doctor_warns_without_failover_server() {
    let mut cluster = Cluster::prepare(advertised()).await.unwrap();
    for (servers, name) in [(1, "s1"), (2, "s2")] {
        cluster.boot(name).unwrap();
        cluster.client_soon("admin").await;
        cluster.wait_for_replies("s1", servers).await.unwrap();
        let mut doctor = tokio::process::Command::new(BINARY);
        doctor
            .args("doctor --no-context --user admin --password admin --state none --interval 1s".split(' '));
        let output = doctor.args(["--server", &cluster.url("s1")]).env_clear().output().await.unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.contains("s1"), "{printed}");
        assert_eq!(printed.contains("no other server to fail over to"), servers == 1, "{printed}");
    }
}

#[tokio::test]
async fn returns_to_preferred_server_and_leaves_when_it_freezes() {
    let mut cluster = Cluster::start(advertised()).await.unwrap();
    let beyond = Watching { servers: cluster.url("s2"), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    // Poll every 2 s, so that missed pings alone would take several seconds to reveal that s1 is frozen.
    let (url, flags) = (cluster.url("s1"), ["--interval", "2s"]);
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &flags).unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    cluster.boot("s1").unwrap();
    wait_for_text(|| watcher.log(), "the first configured server is healthy again").await;
    watch.expect_peer("s1", State::Resolved).await;
    cluster.freeze("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    let log = watcher.log();
    let left = log.lines().rfind(|line| line.contains("reconnected")).unwrap();
    assert!(left.contains("s1") && left.contains("frozen"), "{log}");
}
