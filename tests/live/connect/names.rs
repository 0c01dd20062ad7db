//! Host names with several addresses, and look-ups that fail. The program gets a hosts file of its own, and asks no
//! name server.

use std::process::Command;

use metawatch::shell::demo::process::free_port;
use tokio::net::{TcpListener, TcpStream};

use super::failover::{says, start};
use super::{Server, tested_version};
use crate::cluster::{Cluster, Layout, User};
use crate::support::skipped;

const HOSTS: &str = "127.0.0.11 s1.test all.test\n127.0.0.12 s2.test all.test\n127.0.0.13 s3.test all.test\n";

/// Starts three servers that advertise nothing. Returns the port that they have at the addresses of [`HOSTS`].
async fn three_hosts() -> Option<(Cluster, u16)> {
    if !with_hosts(&Server::new(), "--help").output().is_ok_and(|output| output.status.success()) {
        skipped("host names of our own take the rights to mount");
        return None;
    }
    // A login that needs the shipped inbox connects twice.
    let subscribe = ["_METAWATCH.>", "$SYS.>", "$JS.>", "metawatch.>"].map(str::to_owned).into();
    let user = User { account: "SYS", name: "watch", publish: Vec::new(), subscribe };
    let cluster =
        Cluster::start(Layout::cluster(3).user(user).version(tested_version().as_deref())).await.unwrap();
    let port = free_port().unwrap();
    for host in 1..=3 {
        let listener = TcpListener::bind(format!("127.0.0.1{host}:{port}")).await.unwrap();
        let address = cluster.url(&format!("s{host}")).replace("nats://", "");
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Ok(mut server) = TcpStream::connect(&address).await else { continue };
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
            }
        });
    }
    Some((cluster, port))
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
async fn a_frozen_server_behind_a_name_does_not_use_up_the_deadline() {
    let Some((mut cluster, port)) = three_hosts().await else { return };
    cluster.freeze("s1").unwrap();
    let mut place = Server::new();
    // Two whole timeouts at the first address would be too long.
    let check = with_hosts(&place, &format!("check --server all.test:{port} --timeout 15s --deadline 30s"));
    let output = start(&mut place, check);
    says(&output, "CRITICAL").await;
}

#[tokio::test]
async fn a_subscriber_reconnects_to_the_last_addresses_while_look_ups_fail() {
    let Some((mut cluster, port)) = three_hosts().await else { return };
    let (mut places, mut logs) = ([Server::new(), Server::new()], Vec::new());
    for (place, servers) in
        places.iter_mut().zip([format!("s1.test:{port},s2.test:{port}"), format!("s1.test:{port}")])
    {
        let listen = with_hosts(place, &format!("listen -v --server {servers}"));
        let log = start(place, listen);
        says(&log, "metawatch.alert.>").await;
        logs.push(log);
    }
    // Nothing shows when a subscriber has looked up the names beside the one that it is connected to.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    for place in &places {
        place.write("hosts", "");
    }
    cluster.stop("s1").await.unwrap();
    says(&logs[0], "connected again").await;
    cluster.boot("s1").unwrap();
    says(&logs[1], "connected again").await;
}
