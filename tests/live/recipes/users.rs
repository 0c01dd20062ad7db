//! Tests the manual's steps for adding a user to a running server that already has clients and a stream.
//!
//! If a cluster cannot have users, for example because it uses token authentication, the manual adds an
//! "extra server" to it, which has a user for metawatch.

mod table;

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use async_nats::ConnectOptions;
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::cluster::binary::nats_server;
use crate::cluster::process::{Process, Reaper, free_port};
use crate::cluster::{Cluster, LONG, Layout, tested_version};

/// Connects and sends a request, retrying both until it succeeds. Returns `None` on a timeout.
async fn request_until_ok(
    url: &str,
    credentials: &dyn Fn() -> ConnectOptions,
    subject: &str,
    body: &str,
) -> Option<Value> {
    let once = async || {
        let client = credentials().request_timeout(Some(Duration::from_secs(3))).connect(url).await.ok()?;
        let reply = client.request(subject.to_owned(), body.to_owned().into()).await.ok()?;
        serde_json::from_slice::<Value>(&reply.payload).ok().filter(|reply| reply["error"].is_null())
    };
    let polling = async {
        loop {
            match once().await {
                Some(reply) => return reply,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    timeout(LONG, polling).await.ok()
}

fn password(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned())
}

fn watcher() -> ConnectOptions {
    password("metawatch", "change-me")
}

fn manual() -> &'static str {
    // Read at run time, so that a change to the manual rebuilds no test.
    static MANUAL: LazyLock<String> = LazyLock::new(|| {
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/permissions.md")).unwrap()
    });
    MANUAL.as_str()
}

/// Returns the server configurations in docs/permissions.md.
fn blocks() -> impl Iterator<Item = &'static str> {
    manual().split("```").filter_map(|block| block.strip_prefix("text\n"))
}

/// Returns the manual's configuration for a server that joins a cluster only to give metawatch access, with
/// local addresses filled in. Of its routes, only `route` leads to a running server.
fn extra_server(url: &str, route: &str) -> String {
    let recipe = blocks().find(|block| block.starts_with("# an extra server")).unwrap();
    let mut recipe = recipe.replace("NAME", "c1").replace("PRIVATE:4223", url).replace("HOST3:6222", route);
    for address in ["PRIVATE:6223", "HOST1:6222", "HOST2:6222", "OTHER:6223"] {
        recipe = recipe.replace(address, &format!("127.0.0.1:{}", free_port().unwrap()));
    }
    recipe
}

#[tokio::test]
async fn reloaded_permissions_block_forged_alerts() {
    let mut after = super::sharing_alerts();
    for user in ["metawatch", "app", "alerts"] {
        after = after.replace(&format!("${}_PASSWORD", user.to_uppercase()), user);
    }
    let block = after.find("default_permissions {").unwrap();
    let before = after[..block].to_owned() + &after[block + after[block..].find("users: [").unwrap()..];
    let dir = tempfile::tempdir().unwrap();
    let (home, url) = (dir.path(), format!("127.0.0.1:{}", free_port().unwrap()));
    let (file, log) = (home.join("nats.conf"), home.join("log"));
    let head = format!("listen: {url:?}\njetstream {{ store_dir: {home:?} }}\n");
    fs::write(&file, head.clone() + &before).unwrap();
    let (binary, mut reaper) =
        (nats_server(tested_version().as_deref()).unwrap(), Reaper::start(home).unwrap());
    let server = Process::start(&binary, &file, &log, &mut reaper).unwrap();
    let credentials = || password("app", "app");
    request_until_ok(&url, &credentials, "$JS.API.STREAM.CREATE.ORDERS", r#"{"name":"ORDERS"}"#)
        .await
        .unwrap();
    let app = credentials().connect(&url).await.unwrap();
    let watcher = password("metawatch", "metawatch").connect(&url).await.unwrap();
    let subjects =
        ["metawatch.alert.a.b.c.resolved", "metawatch.critical.a.b.c.resolved", "metawatch.heartbeat"];
    // Publishes forged messages as the application, and then a real alert as an end marker. Returns the
    // subjects of the forged messages that were delivered.
    let received = async || {
        let mut messages = app.subscribe(">").await.unwrap();
        for subject in subjects.into_iter().chain(["_METAWATCH.a", "metawatch.alerts"]) {
            app.publish(subject, "forged".into()).await.unwrap();
        }
        app.request("ORDERS", "an order".into()).await.unwrap();
        watcher.publish(subjects[0], "true".into()).await.unwrap();
        let mut forged = Vec::new();
        loop {
            let message = timeout(LONG, messages.next()).await.unwrap().unwrap();
            match &message.payload[..] {
                b"true" => return forged,
                b"forged" => forged.push(message.subject.to_string()),
                _ => {}
            }
        }
    };
    assert_eq!(received().await.len(), 5);
    fs::write(&file, head + &after).unwrap();
    server.signal("HUP").unwrap();
    crate::forward_restart::wait_until(|| fs::read_to_string(&log).unwrap().contains("Reloaded server"))
        .await;
    assert_eq!(received().await, [""; 0]);
    let info = request_until_ok(&url, &credentials, "$JS.API.STREAM.INFO.ORDERS", "").await.unwrap();
    assert_eq!(info["state"]["messages"], 2);
    server.kill(&mut reaper).unwrap();
}

#[tokio::test]
async fn cluster_with_token_auth_is_monitored_via_extra_server() {
    let accounts = Some("authorization { token: secret }\n".to_owned());
    let layout = Layout { accounts, ..Layout::cluster(2).version(tested_version().as_deref()) };
    let mut cluster = Cluster::prepare(layout).await.unwrap();
    cluster.names().iter().for_each(|name| cluster.boot(name).unwrap());
    let (s1, client) = (cluster.url("s1"), || ConnectOptions::with_token("secret".to_owned()));
    request_until_ok(&s1, &client, "$JS.API.STREAM.CREATE.ORDERS", r#"{"name":"ORDERS","num_replicas":2}"#)
        .await
        .unwrap();
    request_until_ok(&s1, &client, "ORDERS", "one").await.unwrap();

    let theirs = fs::read_to_string(cluster.dir().join("s1/server.conf")).unwrap();
    let route = theirs.split("nats://").nth(1).and_then(|rest| rest.split(']').next()).unwrap();
    let url = format!("127.0.0.1:{}", free_port().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let (file, log) = (dir.path().join("nats.conf"), dir.path().join("log"));
    fs::write(&file, extra_server(&url, route)).unwrap();
    let mut reaper = Reaper::start(dir.path()).unwrap();
    let binary = nats_server(tested_version().as_deref()).unwrap();
    let server = Process::start(&binary, &file, &log, &mut reaper).unwrap();

    cluster.stop("s1").await.unwrap();
    cluster.boot("s1").unwrap();
    let info = request_until_ok(&s1, &client, "$JS.API.STREAM.INFO.ORDERS", "").await.unwrap();
    assert!(info["state"]["messages"].as_u64() >= Some(1), "{info}");
    let seen = request_until_ok(&url, &watcher, "$SYS.REQ.SERVER.PING.JSZ", r#"{"server_name":"s1"}"#)
        .await
        .unwrap();
    assert_eq!(seen["data"]["meta_cluster"]["cluster_size"], 2);
    assert!(async_nats::connect(&url).await.is_err());
    // The extra server must listen only on its private address, because anyone who reaches its route port can
    // join the cluster without the token.
    let log = fs::read_to_string(log).unwrap();
    let listeners: Vec<&str> = log.lines().filter(|line| line.contains("Listening for")).collect();
    assert!(listeners.len() == 2 && listeners.iter().all(|line| line.contains(" on 127.0.0.1:")), "{log}");
    server.kill(&mut reaper).unwrap();
}
