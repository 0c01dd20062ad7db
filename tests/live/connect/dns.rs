//! Tests host names with several addresses, and failing DNS lookups. metawatch runs with a private hosts
//! file, and never queries a name server.

use std::process::Command;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::failover::{start, wait_for_text};
use crate::cluster::capacity::Slot;
use crate::cluster::process::free_port;
use crate::cluster::{Cluster, Layout, Mode, User, tested_version};
use crate::fixtures::server::Server;
use crate::support::skipped;

const HOSTS: &str = "127.0.0.11 s1.test all.test\n127.0.0.12 s2.test all.test\n127.0.0.13 s3.test all.test\n";

/// A TCP proxy that records one line per connection: the client's `CONNECT`, or an empty line if the client
/// only read the server's `INFO`.
#[derive(Clone, Default)]
struct Relay {
    target: Arc<Mutex<String>>,
    connects: Arc<Mutex<String>>,
}

impl Relay {
    async fn start(address: &str, url: &str) -> Self {
        let (listener, relay) = (TcpListener::bind(address).await.unwrap(), Self::default());
        relay.lead_to(url);
        let this = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(this.clone().pass_on(client));
            }
        });
        relay
    }

    async fn pass_on(self, mut client: TcpStream) -> std::io::Result<u64> {
        let target = self.target.lock().unwrap().clone();
        let mut server = TcpStream::connect(target).await?;
        let ((from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.split(), server.split());
        let sending = async {
            let (mut from_client, mut line) = (BufReader::new(from_client), String::new());
            from_client.read_line(&mut line).await?;
            *self.connects.lock().unwrap() += &format!("{}\n", line.trim_end());
            to_server.write_all(line.as_bytes()).await?;
            copy(&mut from_client, &mut to_server).await
        };
        tokio::select! {
            sent = sending => sent,
            received = copy(&mut from_server, &mut to_client) => received,
        }
    }

    /// Forwards new connections to `url`, and clears the recorded `CONNECT` lines.
    fn lead_to(&self, url: &str) {
        *self.target.lock().unwrap() = url.replace("nats://", "");
        self.connects.lock().unwrap().clear();
    }

    fn connects(&self) -> String {
        self.connects.lock().unwrap().clone()
    }
}

fn layout() -> Layout {
    // This user may not subscribe to `_INBOX`, so metawatch connects a second time with the `_METAWATCH`
    // prefix.
    let subscribe = ["_METAWATCH.>", "$SYS.>", "$JS.>", "metawatch.>"].map(str::to_owned).into();
    let user = User { account: "SYS", name: "watch", publish: Vec::new(), subscribe };
    Layout::cluster(3).user(user).version(tested_version().as_deref())
}

/// Starts three servers that don't advertise their addresses, each behind a relay on an address from
/// [`HOSTS`]. Returns the cluster, the relays' shared port and the relays.
async fn three_hosts(layout: Layout) -> Option<(Cluster, u16, Vec<Relay>)> {
    if !can_mount_hosts() {
        return None;
    }
    let (cluster, port, mut relays) =
        (Cluster::start(layout).await.unwrap(), free_port().unwrap(), Vec::new());
    for host in 1..=3 {
        relays
            .push(Relay::start(&format!("127.0.0.1{host}:{port}"), &cluster.url(&format!("s{host}"))).await);
    }
    Some((cluster, port, relays))
}

fn can_mount_hosts() -> bool {
    let can_mount = with_hosts(&Server::new(), "--help").output().is_ok_and(|output| output.status.success());
    if !can_mount {
        skipped("host names of our own take the rights to mount");
    }
    can_mount
}

fn with_hosts(place: &Server, words: &str) -> Command {
    let script =
        r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/nsswitch.conf && shift && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script]);
    command.args([place.write("hosts", HOSTS), place.write("nsswitch.conf", "hosts: files\n")]);
    command.arg(env!("CARGO_BIN_EXE_metawatch")).args(words.split(' '));
    command.args(["--no-context", "--user", "watch", "--password", "watch"]).env("RESOLV_MULTI", "on");
    command
}

#[tokio::test]
async fn check_meets_deadline_with_frozen_first_address() {
    let Some((mut cluster, port, _)) = three_hosts(layout()).await else { return };
    cluster.freeze("s1").unwrap();
    let mut place = Server::new();
    // `check` connects twice, because this user may not use the default inbox prefix. It would miss the
    // deadline if it waited for the frozen address to time out both times.
    let check = with_hosts(&place, &format!("check --server all.test:{port} --timeout 15s --deadline 30s"));
    let output = start(&mut place, check);
    wait_for_text(&output, "CRITICAL").await;
}

#[tokio::test]
async fn reconnects_to_cached_addresses_without_dns() {
    let Some((mut cluster, port, _)) = three_hosts(layout()).await else { return };
    let (mut places, mut logs) = ([Server::new(), Server::new()], Vec::new());
    for (place, servers) in
        places.iter_mut().zip([format!("s1.test:{port},s2.test:{port}"), format!("s1.test:{port}")])
    {
        let listen = with_hosts(place, &format!("listen -v --server {servers}"));
        let log = start(place, listen);
        wait_for_text(&log, "metawatch.alert.>").await;
        logs.push(log);
    }
    // Give `listen` time to resolve and cache its other host names. It logs nothing that the test could wait
    // for.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    for place in &places {
        place.write("hosts", "");
    }
    cluster.stop("s1").await.unwrap();
    wait_for_text(&logs[0], "reconnected").await;
    cluster.boot("s1").unwrap();
    wait_for_text(&logs[1], "reconnected").await;
}

/// Starts a watcher for `all.test` with this hosts file. Returns a function that reads its log.
fn watcher(place: &mut Server, port: u16, hosts: &str) -> impl Fn() -> String + use<> {
    let state = place.home.path().join("state");
    let run =
        with_hosts(place, &format!("run --interval 1s --server all.test:{port} --state {}", state.display()));
    place.write("hosts", hosts);
    start(place, run)
}

#[tokio::test]
async fn address_removed_from_dns_is_not_used() {
    let (hosts, theirs) = tokio::join!(three_hosts(layout()), Cluster::start(layout()));
    let (Some((mut ours, port, _)), theirs, mut place) = (hosts, theirs.unwrap(), Server::new()) else {
        return;
    };
    let log = watcher(&mut place, port, &format!("{HOSTS}127.0.0.14 all.test\n"));
    wait_for_text(&log, "3 of 3 peers online").await;
    place.write("hosts", HOSTS);
    // An unrelated cluster with the same name and credentials takes over the address that was removed from
    // the hosts file.
    let stranger = Relay::start(&format!("127.0.0.14:{port}"), &theirs.url("s1")).await;
    for (killed, logged) in [(&["s2", "s3"][..], "META_006"), (&["s1"], "still not connected")] {
        killed.iter().for_each(|name| ours.kill(name).unwrap());
        wait_for_text(&log, logged).await;
        assert_eq!(stranger.connects(), "", "{}", log());
    }
    let saved = std::fs::read_to_string(place.home.path().join("state.servers")).unwrap();
    assert!(!saved.contains("127.0.0.1"), "{saved}");
}

#[tokio::test]
async fn no_password_sent_to_reassigned_address() {
    let Some((mut cluster, port, relays)) = three_hosts(layout()).await else { return };
    let stranger = Server::with("cluster { name: other, listen: \"127.0.0.1:-1\" }").await;
    cluster.freeze("s1").unwrap();
    let mut place = Server::new();
    let log = watcher(&mut place, port, "127.0.0.11 all.test\n127.0.0.12 all.test\n");
    wait_for_text(&log, "s1 is offline").await;
    // Without DNS, only the server's `INFO` shows that the address now belongs to another cluster.
    place.write("hosts", "");
    cluster.kill("s2").unwrap();
    wait_for_text(&log, "still not connected").await;
    relays[1].lead_to(&format!("127.0.0.1:{}", stranger.port));
    wait_for_text(|| relays[1].connects(), "\n\n").await;
    assert!(!relays[1].connects().contains("CONNECT"), "{}", log());
}

#[tokio::test]
async fn stream_list_is_fetched_from_new_server_after_failover() {
    let Some((cluster, port, relays)) = three_hosts(layout().proxied()).await else { return };
    let (silent, mut place) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Server::new());
    relays[0].lead_to(&silent.local_addr().unwrap().to_string());
    // Make the third address hang like the first, so that the watcher connects to s2.
    relays[2].lead_to(&silent.local_addr().unwrap().to_string());
    let log = watcher(&mut place, port, HOSTS);
    wait_for_text(&log, "3 of 3 peers online").await;
    relays[0].lead_to(&cluster.url("s2"));
    relays[2].lead_to(&cluster.url("s3"));
    cluster.routes("s2", Mode::Reset);
    wait_for_text(&log, "partitioned from other servers").await;
    wait_for_text(|| relays[2].connects(), "metawatch-inventory").await;
}

/// An IPv6 and an IPv4 address count as one host, so only the name itself is a failover target.
#[tokio::test]
async fn fails_over_to_name_with_dead_first_address() {
    let Some((mut cluster, port, _)) = three_hosts(layout()).await else { return };
    // Without IPv6, the first address fails at once instead of staying silent.
    let (_silent, mut place) = (TcpListener::bind(("::1", port)).await, Server::new());
    let listen = with_hosts(&place, &format!("listen -v --server s1.test:{port},s2.test:{port}"));
    place.write("hosts", &format!("::1 s2.test\n{HOSTS}"));
    let log = start(&mut place, listen);
    wait_for_text(&log, "metawatch.alert.>").await;
    cluster.kill("s1").unwrap();
    wait_for_text(&log, "reconnected").await;
}

/// With TLS but without `--tlsca`, the names that the servers advertise before the handshake are no failover
/// targets. The servers behind the configured name must still count as ours.
async fn partition_with_advertised_names(version: &str, partition: Mode) {
    let (mut place, port) = (Server::new(), free_port().unwrap());
    if !can_mount_hosts() {
        return;
    }
    // The failover must finish before the watcher reports a lost quorum, even on a busy machine. To keep its
    // handshakes cheap, use P-256, and don't let each of them read the certificates in `SSL_CERT_DIR`.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let signed = rcgen::CertificateParams::new(["all.test".to_owned()]).unwrap().self_signed(&key).unwrap();
    let (cert, key) = (place.write("cert.pem", &signed.pem()), place.write("key.pem", &key.serialize_pem()));
    let layout = Layout { advertised: true, ..layout().version(Some(version)).proxied() };
    let mut cluster = Cluster::start(layout).await.unwrap();
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    for (name, host) in cluster.names().iter().zip(11..) {
        // `allow_non_tls` lets the test harness's own clients connect without TLS.
        cluster.set_extra(&format!(
            "tls {{ cert_file: {cert:?}, key_file: {key:?}, timeout: 10 }}\nallow_non_tls: true\n\
             client_advertise: \"{name}.test:{port}\"\n"
        ));
        cluster.boot(name).unwrap();
        let listener = TcpListener::bind(format!("127.0.0.{host}:{port}")).await.unwrap();
        let target = cluster.url(name).replace("nats://", "");
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Ok(mut server) = TcpStream::connect(&target).await else { continue };
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        });
    }
    cluster.wait_until_healthy().await.unwrap();
    while cluster.leader().await.unwrap() == "s1" {
        cluster.step_down().await.unwrap();
        cluster.wait_until_healthy().await.unwrap();
    }
    let command = |place: &Server, words: &str| {
        let mut command = with_hosts(place, &format!("{words} --server tls://all.test:{port}"));
        command.env("SSL_CERT_FILE", &cert).env_remove("SSL_CERT_DIR");
        command
    };
    let state = place.home.path().join("state");
    let run = command(&place, &format!("run --interval 1s --state {}", state.display()));
    let log = start(&mut place, run);
    wait_for_text(&log, "3 of 3 peers online").await;
    assert_eq!(cluster.server_of("metawatch").await.unwrap(), "s1");
    let saved = std::fs::read_to_string(state.with_extension("servers")).unwrap();
    assert!(version != "2.10.25" || !saved.contains("s2.test"), "{saved}");

    cluster.routes("s1", partition);
    wait_for_text(&log, "ERROR").await;
    let pages: Vec<String> = log().lines().filter(|it| it.contains("ERROR")).map(str::to_owned).collect();
    assert!(pages.iter().all(|page| page.contains("c1: s1 ")), "{}", log());
    let other_place = Server::new();
    let check = tokio::process::Command::from(command(&other_place, "check")).output().await.unwrap();
    let printed = String::from_utf8(check.stdout).unwrap();
    assert!(printed.contains("s1 is") && printed.contains("2 of 3 peers online"), "{printed}");
    assert!(!log().contains("META_006"), "{}", log());
}

#[tokio::test]
async fn advertised_names_with_silent_routes() {
    partition_with_advertised_names("2.10.25", Mode::Hold).await;
}

/// A server whose routes are closed advertises only itself, so `check` never learns the other names.
#[tokio::test]
async fn advertised_names_with_closed_routes() {
    let _core = Slot::whole_core().await;
    partition_with_advertised_names("2.15.1", Mode::Reset).await;
}
