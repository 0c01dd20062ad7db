//! Tests `impact` and `ok-to-stop` on clusters with streams.

mod replicas;
pub(crate) mod writes;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::Status;
use nkeys::KeyPair;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::sleep;

use crate::cluster::application::{Application, assets, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode, Node, tested_version};
use crate::fixtures::accounts::with_accounts;
use crate::fixtures::commands::{
    ADMIN, RESTRICTED_USER, allowed, connect, eventually, next_event, refused, run_json,
};
use crate::support::skipped;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

#[tokio::test]
async fn impact_correct_after_watcher_and_server_crash() {
    let mut cluster = with_accounts("user.conf").await;
    let (app, all) = (Application(cluster.client("app").await.unwrap()), assets(&[(1, 6), (2, 2), (3, 2)]));
    app.create(&all, "file").await.unwrap();
    app.fill(&all, 50).await.unwrap();
    // Choose the server with this R1 stream as the one to kill. The other servers don't list the stream, so
    // only a watcher's saved inventory can show that it is down.
    let info = app.request_with_retry("$JS.API.STREAM.INFO.R1_0", &json!({})).await.unwrap();
    let mut servers = ["s1", "s2", "s3"];
    servers.sort_by_key(|name| info["cluster"]["leader"] == *name);
    let [survivor, third, victim] = servers;
    let url = cluster.url(survivor);
    let predicted = names(&allowed(&url, RESTRICTED_USER, victim).await["interrupted"]);
    let flags: Vec<&str> = RESTRICTED_USER.split(' ').collect();
    let start = |name| Sidecar::start(&cluster, Path::new(BINARY), name, &cluster.url(name), &flags).unwrap();
    let mut active = start(victim);
    cluster.observe(Watching::default()).await.unwrap().expect_status(Status::Ok).await;
    let mut standby = start(survivor);
    let copy = cluster.dir().join(format!("{survivor}.state.inventory"));
    let saved = || fs::read_to_string(&copy).unwrap_or_default();
    eventually(async || (saved().matches("listed_ns").count() == 3, json!(active.log()))).await;
    let admin = connect(&url, "admin").await;
    let mut events = admin.subscribe(format!("metawatch.alert.META_001.*.{victim}.*")).await.unwrap();

    active.kill().unwrap();
    cluster.kill(victim).unwrap();
    let impact = next_event(&mut events, |event| event["state"] == "firing").await["impact"].take();
    let count = |kind: &str| impact[kind]["unavailable"].as_u64().unwrap() as usize;
    assert_eq!((count("streams") + count("consumers"), &impact["complete"]), (predicted.len(), &json!(true)));
    assert!(names(&refused(&url, RESTRICTED_USER, third).await["blocking"]).contains("R3_0"));

    standby.kill().unwrap();
    let (_, alone) = run_json(&url, RESTRICTED_USER, "impact").await;
    assert!(alone["complete"] == false && names(&alone["unavailable"]).is_subset(&predicted), "{alone:#}");
    standby.restart().unwrap();
    let listed = eventually(async || {
        let (_, list) = run_json(&url, RESTRICTED_USER, "impact").await;
        (list["complete"] == true, list)
    });
    assert_eq!(names(&listed.await["unavailable"]), predicted);
    eventually(async || {
        let found = app.unavailable(&all).await;
        (found == predicted, json!([found, predicted]))
    })
    .await;

    cluster.boot(victim).unwrap();
    let resolved = next_event(&mut events, |event| event["state"] == "resolved").await;
    assert_eq!(resolved["catch_up"]["peer"], victim, "{resolved:#}");
    let log = fs::read_to_string(cluster.dir().join(format!("{survivor}/log"))).unwrap();
    assert!(!log.contains("Violation"), "{log}");
}

#[tokio::test]
async fn rolling_restart_keeps_memory_streams() {
    if Command::new("jq").arg("--version").output().await.is_err() {
        return skipped("the script for rolling restarts, because there is no jq");
    }
    let mut cluster = crate::fixtures::three().await;
    let (app, mut all) = (Application(cluster.client("app").await.unwrap()), assets(&[(3, 1)]));
    // Leave out the R1 consumer. With memory storage it would lose its position, so `ok-to-stop` would never
    // allow the restart.
    all.retain(|(_, replicas)| *replicas == 3);
    app.create(&all, "memory").await.unwrap();
    app.fill(&all, 2_000).await.unwrap();
    app.create(&[("FILES".to_owned(), 3), ("FILES/one".to_owned(), 1)], "file").await.unwrap();
    let only_copy = [("ONLY".to_owned(), 1)];
    app.create(&only_copy, "memory").await.unwrap();
    app.fill(&only_copy, 1).await.unwrap();
    let info = app.request_with_retry("$JS.API.STREAM.INFO.ONLY", &json!({})).await.unwrap();
    let holder = info["cluster"]["leader"].as_str().unwrap();
    let stored = async || {
        app.request_with_retry("$JS.API.STREAM.INFO.R3_0", &json!({})).await.unwrap()["state"]["messages"]
            .take()
    };
    let (before, wanted, urls) = (stored().await, cluster.dir().join("wanted"), cluster.urls());
    let path =
        format!("{}:{}", Path::new(BINARY).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let script = |servers: &[&str], settings: &[(&str, &str)]| {
        let mut command =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/rolling-restart.sh"));
        // The script's restart command only appends the server's name to a file. The test does the actual
        // restart.
        command.arg(r#"printf %s "$1" >>"$WANTED""#).args(servers).env_clear().env("WANTED", &wanted);
        command.envs([
            ("PATH", &*path),
            ("NATS_URL", &urls),
            ("NATS_USER", "admin"),
            ("NATS_PASSWORD", "admin"),
        ]);
        command.env("WAIT", "90").envs(settings.iter().copied()).kill_on_drop(true).output()
    };
    let mistyped = script(&["s1", "s9"], &[]).await.unwrap();
    assert_eq!((mistyped.status.code(), wanted.exists()), (Some(3), false), "{mistyped:?}");
    eventually(async || {
        let output = script(&[holder], &[("WAIT", "1")]).await.unwrap();
        assert!(!wanted.exists(), "{output:?}");
        let names_it = String::from_utf8_lossy(&output.stdout).contains("ONLY");
        (output.status.code() == Some(2) && names_it, json!(format!("{output:?}")))
    })
    .await;
    // With `KEEP_MESSAGES=0`, the script accepts the loss of the stream ONLY and runs the restart command.
    // That command fails, because `WANTED` is not a valid path.
    let let_go = script(&[holder], &[("KEEP_MESSAGES", "0"), ("WANTED", "")]).await.unwrap();
    assert!(String::from_utf8_lossy(&let_go.stderr).contains("the restart command failed"), "{let_go:?}");
    let rolled = async {
        // Turn off `--strict`, which would refuse to stop the server that holds the R1 consumer FILES/one.
        let output =
            script(&["s1", "s2", "s3"], &[("STRICT", "0"), ("IGNORE", "LAB APP/ONLY")]).await.unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let restarts = async {
        let asked = || fs::read_to_string(&wanted).unwrap_or_default();
        for name in ["s1", "s2", "s3"] {
            eventually(async || (asked().contains(name), json!(name))).await;
            sleep(Duration::from_secs(if name == "s1" { 2 } else { 0 })).await;
            assert!(asked().ends_with(name), "it went on before {name} was restarted");
            cluster.stop(name).await.unwrap();
            cluster.boot(name).unwrap();
        }
    };
    tokio::join!(rolled, restarts);
    assert_eq!(stored().await, before);
}

#[tokio::test]
async fn ok_to_stop_handles_extreme_names_and_sizes() {
    let many: String = (0..1_100).map(|number| format!("A{number} {{ jetstream: enabled }}\n")).collect();
    let accounts = format!(
        "accounts {{\nSYS {{ users: [{{ user: admin, password: admin }}] }}\n{many}\
         Z {{ jetstream: enabled, users: [{{ user: app, password: app }}] }}\n}}\nsystem_account: SYS\n"
    );
    let nodes = ["n", "n1", "n1$ü"].map(|name| Node::new(name, "c1")).into();
    let extra = "max_payload: 16KB\nmax_pending: 32KB\n".to_owned();
    let layout = Layout { nodes, accounts: Some(accounts), extra, ..Layout::default() };
    let cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let (url, app) = (cluster.url("n"), Application(cluster.client("app").await.unwrap()));
    let odd = format!("\"ü$(x)\u{202e}{}", "x".repeat(200));
    app.create(&[(odd.clone(), 3)], "memory").await.unwrap();
    app.fill(&[(odd.clone(), 3)], 10).await.unwrap();
    let mirror = json!({"name": "MIRROR", "num_replicas": 3, "mirror": {"name": odd}});
    app.request_with_retry("$JS.API.STREAM.CREATE.MIRROR", &mirror).await.unwrap();
    allowed(&url, ADMIN, "n1$ü").await;
    assert_eq!(
        names(&refused(&url, ADMIN, "n n1").await["blocking"]),
        BTreeSet::from([odd, "MIRROR".into()])
    );
    assert_eq!(run_json(&url, ADMIN, "ok-to-stop n2").await.0, 3);

    // Give the streams random metadata, so that the `JSZ` response exceeds `max_pending` even when it is
    // compressed.
    let mut random = crate::support::Random::new(1);
    for name in (0..8).map(|number| format!("LARGE{number}")) {
        let noise: String = (0..1_000).map(|_| format!("{:015x}", random.next() >> 4)).collect();
        let config = json!({"name": name, "num_replicas": 3, "metadata": {"noise": noise}});
        app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &config).await.unwrap();
    }
    eventually(async || {
        let (code, response) = run_json(&url, ADMIN, "ok-to-stop n1").await;
        assert_eq!(code, 3, "{response:#}");
        (response["unknown"].to_string().contains("max_pending"), response)
    })
    .await;
}

/// `ok-to-stop` must check streams across gateways, and must not allow a stop from either side of a
/// partition.
#[tokio::test]
async fn ok_to_stop_fails_during_supercluster_partition() {
    let mut layout = Layout::cluster(3).proxied();
    layout.nodes.extend(["e1", "e2"].map(|name| Node::new(name, "c2")));
    let cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    let config = json!({"name": "S", "num_replicas": 3, "placement": {"cluster": "c1"}});
    app.request_with_retry("$JS.API.STREAM.CREATE.S", &config).await.unwrap();
    let far = cluster.url("e1");
    allowed(&far, ADMIN, "s2 e2").await;
    assert_eq!(names(&refused(&far, ADMIN, "s1 s2").await["blocking"]), BTreeSet::from(["S".to_owned()]));
    cluster.routes("s3", Mode::Hold);
    let urls = ["s1", "s3", "e1"].map(|name| cluster.url(name));
    for (code, response) in
        futures_util::future::join_all(urls.iter().map(|url| run_json(url, ADMIN, "ok-to-stop s2"))).await
    {
        assert_ne!(code, 0, "{response:#}");
    }
}

#[tokio::test]
async fn ok_to_stop_shows_account_nkey_and_name() {
    let operator = KeyPair::new_operator();
    let signed = |issuer: &KeyPair, subject: &KeyPair, name: &str, mut nats: Value| {
        nats["version"] = 2.into();
        crate::fixtures::operator::jwt(issuer, subject, name, nats, 0)
    };
    let [(system, system_jwt, admin), (shop, shop_jwt, user)] = [("SYS", 0), ("Shop", -1)].map(|(name, room)| {
        let (account, user) = (KeyPair::new_account(), KeyPair::new_user());
        let limits = json!({"subs": -1, "conn": -1, "data": -1, "payload": -1, "mem_storage": room, "disk_storage": room});
        let user_jwt = signed(&account, &user, "u", json!({"type": "user", "subs": -1, "data": -1, "payload": -1}));
        let creds = format!(
            "-----BEGIN NATS USER JWT-----\n{user_jwt}\n------END NATS USER JWT------\n\n\
             -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
            user.seed().unwrap()
        );
        (account.public_key(), signed(&operator, &account, name, json!({"type": "account", "limits": limits})), creds)
    });
    let accounts = Some(format!(
        "operator: {}\nsystem_account: {system}\nresolver: MEMORY\n\
         resolver_preload: {{ {system}: {system_jwt}, {shop}: {shop_jwt} }}\n",
        signed(&operator, &operator, "O", json!({"type": "operator"}))
    ));
    let layout = Layout { accounts, ..Layout::cluster(3) }.version(tested_version().as_deref());
    let mut cluster = Cluster::prepare(layout).await.unwrap();
    cluster.names().iter().for_each(|name| cluster.boot(name).unwrap());
    let (url, creds) = (cluster.url("s1"), cluster.dir().join("admin.creds"));
    fs::write(&creds, admin).unwrap();
    let options = async_nats::ConnectOptions::with_credentials(&user).unwrap().retry_on_initial_connect();
    Application(options.connect(&url).await.unwrap()).create(&assets(&[(2, 1)]), "file").await.unwrap();
    let response = refused(&url, &format!("--creds {}", creds.display()), "s1 s2 --strict").await;
    let first = &response["blocking"][0];
    assert_eq!((&first["account"], &first["account_name"]), (&json!(shop), &json!("Shop")), "{response:#}");
}
