//! With a single address, every lasting connection outlives its server.

use std::path::Path;
use std::process::Command;

use metawatch::alert::State;
use metawatch::event::heartbeat::Status;
use metawatch::shell::demo::process::free_port;

use super::*;
use crate::cluster::delay::Distance;
use crate::cluster::proxy::Proxy;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode};
use crate::fixtures::forward::{Forwarder, Mock};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");
const AS_APP: [&str; 4] = ["--alert-user", "app", "--alert-password", "app"];

fn advertised() -> Layout {
    Layout { advertised: true, ..Layout::cluster(3).version(tested_version().as_deref()) }
}

fn client_port(cluster: &Cluster, name: &str) -> u16 {
    cluster.url(name).rsplit(':').next().unwrap().parse().unwrap()
}

pub(super) async fn says(log: impl Fn() -> String, words: &str) {
    let said = async {
        while !log().contains(words) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(timeout(SOON, said).await.is_ok(), "{words:?} is missing: {}", log());
}

/// Starts `metawatch listen` in the account APP. Returns what reads its output; it ends with `place`.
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
async fn servers_that_join_later_are_learned_and_verified_against_the_configured_name() {
    let mut place = Server::new();
    let named = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let cert = place.write("cert.pem", &named.cert.pem());
    let key = place.write("key.pem", &named.signing_key.serialize_pem());
    // Only the harness goes without TLS.
    let extra = format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}\nallow_non_tls: true\n");
    let mut cluster = Cluster::prepare(Layout { extra, ..advertised() }).await.unwrap();
    cluster.boot("s1").unwrap();
    let url = cluster.url("s1").replace("nats://127.0.0.1", "tls://localhost");
    let flags = [&AS_APP[..], &["--tlsca", &cert]].concat();
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &flags).unwrap();
    says(
        || watcher.log(),
        "alerts: no other server to fail over to, so metawatch will be disconnected whenever s1",
    )
    .await;
    says(|| watcher.log(), "two or more servers in --server").await;
    let heard = listen(&mut place, &["--server", &url, "--tlsca", &cert]);
    says(&heard, "metawatch.alert.>").await;
    cluster.boot("s2").unwrap();
    cluster.boot("s3").unwrap();
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    says(|| watcher.log(), "discovered another server for failover").await;
    watch.expect_status(Status::Ok).await;
    cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    says(&heard, "CRITICAL firing    META_001 default s1").await;
    assert!(heard().contains("tls://127.0.0.1:"), "{}", heard());
}

#[tokio::test]
async fn a_watcher_its_alerts_and_a_forwarder_start_without_their_server_if_they_have_met_the_others() {
    let mut cluster = Cluster::start(advertised()).await.unwrap();
    let (folder, url, pager) = (cluster.folder(), cluster.url("s1"), Mock::default());
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    pager.listen_on(&address).await;
    let (hook, state) = (format!("http://{address}/"), folder.join("forward.state"));
    let flags = ["--server", &url, "--webhook", &hook, "--state", state.to_str().unwrap(), "--only-firing"];
    let as_app = [("NATS_USER", "app"), ("NATS_PASSWORD", "app")];
    let forwarder = Forwarder::start_in(&cluster, &flags, &as_app);
    let mut watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &AS_APP).unwrap();
    for file in ["watcher.state.servers", "watcher.state.alert-servers", "forward.state.servers"] {
        says(|| std::fs::read_to_string(folder.join(file)).unwrap_or_default(), &cluster.url("s2")).await;
    }
    says(|| watcher.log(), "3 of 3 peers online").await;
    forwarder.kill().await;
    watcher.kill().unwrap();
    cluster.kill("s1").unwrap();

    let forwarder = Forwarder::start_in(&cluster, &flags, &as_app);
    forwarder.says("connected to a fallback server").await;
    watcher.again().unwrap();
    assert_eq!(pager.sent(1).await[0].1["peer"]["name"], "s1");
    assert!(!forwarder.log().contains("any NATS server"), "{}", forwarder.log());
}

#[tokio::test]
async fn another_cluster_at_a_remembered_address_gets_no_login() {
    let (mut ours, theirs) =
        tokio::try_join!(Cluster::start(advertised()), Cluster::start(advertised())).unwrap();
    let (file, url) = (ours.folder().join("watcher.state.servers"), ours.url("s1"));
    let saved = || std::fs::read_to_string(&file).unwrap_or_default();
    let mut watcher = Sidecar::start(&ours, Path::new(BINARY), "watcher", &url, &[]).unwrap();
    says(saved, &ours.url("s2")).await;
    watcher.kill().unwrap();
    ours.names().iter().for_each(|name| ours.kill(name).unwrap());
    // It has the same name and the same login.
    std::fs::write(&file, saved().replace(&ours.url("s2"), &theirs.url("s2"))).unwrap();
    watcher.again().unwrap();
    says(|| watcher.log(), "not connected; retrying").await;
    assert!(!watcher.log().contains("connected to a fallback server"), "{}", watcher.log());
}

#[tokio::test]
async fn working_server_is_not_left_for_another_cluster_at_a_configured_address() {
    let (mut ours, theirs) =
        tokio::try_join!(Cluster::start(advertised()), Cluster::start(advertised())).unwrap();
    let retired = Proxy::start(client_port(&theirs, "s1")).unwrap();
    retired.set(Mode::Reset);
    let servers = format!("127.0.0.1:{},{}", retired.port(), ours.url("s1"));
    let watcher = Sidecar::start(&ours, Path::new(BINARY), "watcher", &servers, &[]).unwrap();
    let mut watch = ours.observe(Watching { servers: ours.url("s1"), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    // It has the same names and the same credentials.
    retired.set(Mode::Pass);
    // The watcher probes its first address every 4 seconds.
    sleep(Duration::from_secs(8)).await;
    ours.kill("s3").unwrap();
    watch.expect_peer("s3", State::Firing).await;
    assert_eq!(ours.server_of("watcher").await.unwrap(), "s1", "{}", watcher.log());
}

#[tokio::test]
async fn failover_to_another_cluster_pages() {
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
    says(|| watcher.log(), "3 of 3 peers online").await;
    let forwarder = Forwarder::start(&ours, &["--server", &servers, "--webhook", &hook, "--only-critical"]);
    forwarder.says("forwarding to").await;
    // The other cluster accepts the same credentials.
    retired.set(Mode::Pass);
    ours.kill("s2").unwrap();
    ours.kill("s3").unwrap();
    says(|| watcher.log(), "partitioned from other servers").await;
    says(|| pager.requests.lock().unwrap().concat(), r#""check":"META_101""#).await;
}

/// As in a rolling change of the route password, each restarted server loses its route to `s1`.
#[tokio::test]
async fn failover_to_restarted_majority() {
    let mut cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    says(|| watcher.log(), "3 of 3 peers online").await;
    for name in ["s2", "s3"] {
        cluster.stop(name).await.unwrap();
        cluster.route("s1", name, Mode::Reset);
    }
    says(|| watcher.log(), "META_006").await;
    cluster.boot("s2").unwrap();
    cluster.boot("s3").unwrap();
    says(|| watcher.log(), "partitioned from other servers").await;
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
async fn failover_to_distant_server() {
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
async fn the_given_address_is_tried_again_while_other_attempts_hang() {
    let server = Server::with("").await;
    let balancer = Proxy::start(server.port).unwrap();
    let unreachable = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let list = format!("127.0.0.1:{},{}", balancer.port(), unreachable.local_addr().unwrap());
    // No attempt times out within this test.
    let flags = ConnectFlags { server: secret(&list), timeout: Some(SOON * 10), ..server.flags() };
    let mut link = once(&flags).await.unwrap();
    balancer.set(Mode::Reset);
    receive(&mut link, LinkEvent::Disconnected).await;
    let _hanging = timeout(SOON, unreachable.accept()).await.unwrap().unwrap();
    balancer.set(Mode::Pass);
    receive(&mut link, LinkEvent::Connected).await;
}

#[tokio::test]
async fn a_server_without_routes_is_left_by_the_watcher_its_alerts_and_a_subscriber() {
    let cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let (url, mut place) = (cluster.url("s1"), Server::new());
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &AS_APP).unwrap();
    let heard = listen(&mut place, &["--server", &url]);
    let beyond = Watching { user: "app", servers: cluster.url("s2"), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch.expect_status(Status::Ok).await;
    says(&heard, "metawatch.alert.>").await;
    cluster.routes("s1", Mode::Reset);
    says(&heard, "partitioned from other servers").await;
    says(&heard, "CRITICAL firing    META_001 default s1").await;
    let log = watcher.log();
    assert!(log.contains("alerts: connection closed"), "{log}");
    assert!(!log.contains("s2 is offline") && !log.contains("s3 is offline"), "{log}");
}

#[tokio::test]
async fn a_server_without_routes_is_left_although_a_load_balancer_mostly_leads_back_to_it() {
    let cluster = Cluster::start(Layout { advertised: false, ..advertised() }.proxied()).await.unwrap();
    let own = cluster.follower("").await.unwrap();
    let other = cluster.follower(&own).await.unwrap();
    let [bad, good] = [&own, &other].map(|name| cluster.url(name).replace("nats://", ""));
    let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("nats://{}", balancer.local_addr().unwrap());
    let (cut, is_cut) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        // The connection that follows a good one is always bad.
        for turn in 0_u32.. {
            let (mut client, _) = balancer.accept().await.unwrap();
            let address = if *is_cut.borrow() && turn % 3 == 0 { &good } else { &bad };
            let mut server = tokio::net::TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await.ok() });
        }
    });
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &[]).unwrap();
    let beyond = Watching { servers: cluster.url(&other), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cut.send_replace(true);
    cluster.routes(&own, Mode::Reset);
    watch.expect_peer(&own, State::Firing).await;
    assert!(!watcher.log().contains("META_006"), "{}", watcher.log());
}

#[tokio::test]
async fn a_server_without_routes_is_left_by_a_screen() {
    let cluster = Cluster::start(advertised().proxied()).await.unwrap();
    let (own, mut place) = (cluster.follower("").await.unwrap(), Server::new());
    let shown = start(&mut place, command("view --watch", "admin", &["--server", &cluster.url(&own)]));
    says(&shown, "3 of 3 peers online").await;
    cluster.routes(&own, Mode::Reset);
    says(&shown, "partitioned from other servers").await;
    says(
        &shown,
        &format!(
            "CRITICAL c1: {own} is running, but has no routes to the other servers. 2 of 3 peers online."
        ),
    )
    .await;
}

#[tokio::test]
async fn a_server_without_routes_is_left_by_commands_that_list_streams() {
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
    // The two others keep their quorum without it, which cannot be seen from there.
    let (code, said) = run(&format!("ok-to-stop {own} --wait 50s")).await;
    assert!(code == Some(0) && said.contains("partitioned from other servers"), "{code:?}: {said}");
    let (code, said) = run(&format!("ok-to-stop {other}")).await;
    assert_eq!(code, Some(2), "{said}");
    for words in ["impact", "view", "check"] {
        let (code, said) = run(words).await;
        assert_eq!(code, Some(if words == "check" { 2 } else { 0 }), "{said}");
        assert!(said.contains("partitioned from other servers"), "{said}");
        assert!(!said.contains("no reply within") && !said.contains("did not list"), "{said}");
    }
}

#[tokio::test]
async fn doctor_warns_until_another_server_can_be_reached() {
    let mut cluster = Cluster::prepare(advertised()).await.unwrap();
    for (servers, name) in [(1, "s1"), (2, "s2")] {
        cluster.boot(name).unwrap();
        cluster.client_soon("admin").await;
        cluster.wait_for_replies("s1", servers).await.unwrap();
        let mut doctor = tokio::process::Command::new(BINARY);
        doctor
            .args("doctor --no-context --user admin --password admin --state none --interval 1s".split(' '));
        let output = doctor.args(["--server", &cluster.url("s1")]).env_clear().output().await.unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        assert!(said.contains("s1"), "{said}");
        assert_eq!(said.contains("no other server to fail over to"), servers == 1, "{said}");
    }
}

#[tokio::test]
async fn a_watcher_returns_to_its_own_server_and_leaves_it_when_it_freezes() {
    let mut cluster = Cluster::start(advertised()).await.unwrap();
    let beyond = Watching { servers: cluster.url("s2"), ..Watching::default() };
    let mut watch = cluster.observe(beyond).await.unwrap();
    // With this interval, its pings would fail only after seconds.
    let (url, flags) = (cluster.url("s1"), ["--interval", "2s"]);
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &flags).unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    cluster.boot("s1").unwrap();
    says(|| watcher.log(), "the first configured server is healthy again").await;
    watch.expect_peer("s1", State::Resolved).await;
    cluster.freeze("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    let log = watcher.log();
    let left = log.lines().rfind(|line| line.contains("reconnected")).unwrap();
    assert!(left.contains("s1") && left.contains("frozen"), "{log}");
}
