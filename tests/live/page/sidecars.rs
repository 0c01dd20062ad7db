//! Checks how the commands, the metrics and a reserve watcher's status page show an outage that affects
//! streams.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::browser::Browser;
use crate::cluster::LONG;
use crate::cluster::application::{Application, assets};
use crate::cluster::peer_id;
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::accounts::with_accounts;
use crate::fixtures::commands::eventually;
use crate::fixtures::http::free_address;
use crate::samples::Samples;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");
const RESTRICTED_USER: [&str; 6] =
    ["--user", "metawatch", "--password", "metawatch", "--inbox-prefix", "_METAWATCH"];

async fn get(address: SocketAddr, path: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

/// Polls these watchers until one's status satisfies `is_expected`, and returns its address and status.
async fn status_of(addresses: &[SocketAddr], is_expected: impl Fn(&Value) -> bool) -> (SocketAddr, Value) {
    let mut last = Value::Null;
    let found = tokio::time::timeout(LONG, async {
        for address in addresses.iter().cycle() {
            last = get(*address, "/status.json").await.map_or(Value::Null, |text| text.parse().unwrap());
            if is_expected(&last) {
                return *address;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        unreachable!("there are watchers")
    });
    (found.await.unwrap_or_else(|_| panic!("{last:#}")), last)
}

fn command(url: &str, words: &str) -> Command {
    let mut command = Command::new(BINARY);
    command
        .args(words.split(' '))
        .args(RESTRICTED_USER)
        .args(["--no-context", "-s", url])
        .env_clear()
        .kill_on_drop(true);
    command
}

async fn printed(url: &str, words: &str) -> String {
    String::from_utf8(command(url, words).output().await.unwrap().stdout).unwrap()
}

async fn commands_show(url: &str, assets: &Value) {
    let (words, streams) = (assets["summary"].as_str().unwrap(), &assets["impact"]["streams"]);
    let asked = [
        "check",
        "check --format text",
        "view",
        "check --format json",
        "view --format json",
        "check --no-impact",
    ];
    let has_summary = |text: &String| {
        let impact = text.lines().nth(1).and_then(|line| line.strip_prefix("  impact  "));
        impact.map(str::trim_start) == Some(words)
    };
    let has_streams =
        |json: &String| json.parse::<Value>().unwrap()["assets"][0]["impact"]["streams"] == *streams;
    // A stream or consumer that lost its leader is rightly reported as unavailable while a slow election lasts.
    eventually(async || {
        let responses = futures_util::future::join_all(asked.map(|words| printed(url, words))).await;
        assert!(responses[5].starts_with("CRITICAL") && !responses[5].contains(words), "{}", responses[5]);
        let agree = responses[..3].iter().all(has_summary) && responses[3..5].iter().all(has_streams);
        (agree, json!({"expected": assets, "printed": responses}))
    })
    .await;
    let mut watch = command(url, "view --watch --format json").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let shown = async { while !lines.next_line().await.unwrap().unwrap().contains(words) {} };
    tokio::time::timeout(LONG, shown).await.expect("the impact in view --watch");
}

#[tokio::test]
async fn reserve_watcher_shows_full_status() {
    let mut cluster = with_accounts("user.conf").await;
    let app = Application(cluster.client("app").await.unwrap());
    app.create(&assets(&[(1, 12), (3, 4)]), "file").await.unwrap();
    let lost = cluster.follower("s1").await.unwrap();
    let (url, addresses) =
        (cluster.url("s1"), [free_address(), free_address(), free_address(), free_address()]);
    let _sidecars = [0, 1, 2, 3].map(|number| {
        let listen = addresses[number].to_string();
        let flags = [&RESTRICTED_USER[..], &["--listen", &listen]].concat();
        Sidecar::start(&cluster, Path::new(BINARY), &format!("watcher-{number}"), &url, &flags).unwrap()
    });
    let is = |status: &Value, role: &str| status["watcher"]["publishing"]["role"] == role;
    let (_, healthy) = status_of(&addresses, |status| {
        is(status, "reserve")
            && status["assets"][0]["impact"]["complete"] == true
            && status["watchers"][3]["role"] == "reserve"
    })
    .await;
    let host = String::from_utf8(Command::new("uname").arg("-n").output().await.unwrap().stdout).unwrap();
    assert!(
        healthy["watchers"].as_array().unwrap().iter().all(|one| one["host"] == host.trim()),
        "{healthy:#}"
    );
    assert_eq!(healthy["source"]["publishing"]["role"], "active");

    cluster.kill(&lost).unwrap();
    let shows_outage = |status: &Value| {
        let records = status["history"]["incidents"].as_array();
        status["status"] == "CRITICAL"
            && ["streams", "consumers"].iter().all(|it| status["assets"][0]["impact"][it]["no_margin"] == 4)
            && records
                .is_some_and(|all| all.iter().any(|one| one["fired"] == true && one["impact"].is_object()))
    };
    let (reserve, outage) =
        status_of(&addresses, |status| is(status, "reserve") && shows_outage(status)).await;
    let (assets, offline) = (&outage["assets"][0], format!("{lost} crashed."));
    let page = get(reserve, "/").await.unwrap();
    let title = page.split("<pre>").nth(1).and_then(|text| text.lines().next()).unwrap();
    assert!(title.starts_with("CRITICAL  ") && title.contains(&offline), "without scripts: {title}");
    let (active, _) = status_of(&addresses, |status| is(status, "active") && shows_outage(status)).await;
    let samples = Samples::read(&get(active, "/metrics").await.unwrap());
    assert_eq!(samples.value("metawatch_streams_no_margin", &[]), "4");
    assert_eq!(
        samples.value("metawatch_streams_unavailable", &[]).parse().ok(),
        assets["impact"]["streams"]["unavailable"].as_u64()
    );
    assert_eq!(samples.value("metawatch_meta_peer_critical", &[("peer", peer_id(&lost).as_str())]), "1");
    assert_eq!(samples.value("metawatch_lost_total", &[("kind", "peer_messages")]), "0");
    commands_show(&url, assets).await;

    if let Some(mut browser) = Browser::start() {
        browser.helper.send(json!(["open", format!("http://{reserve}/")])).await;
        browser.wait("document.querySelector('.track .fg-critical') !== null").await;
        let text = browser.text().await;
        for words in [&offline, "Streams degraded", "What to do", "(this page)", host.trim()] {
            assert!(text.contains(words), "no {words:?} in {text}");
        }
        browser.picture("reserve").await;
        cluster.boot(&lost).unwrap();
        browser
            .wait("document.title.startsWith('OK') && /lasted .*degraded: 4/.test(document.body.innerText)")
            .await;
        let history = browser.text().await;
        assert!(!history.contains("undefined"), "{history}");
        let tracks = "[...document.querySelectorAll('.track:has(.fg-critical)')].map(track => track.previousSibling.innerText)";
        assert_eq!(browser.helper.send(json!(["tell", tracks])).await, json!([lost]));
        assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
        browser.helper.end().await;
    }
}

/// `check` would need 11 s for its final verdict, but must still report CRITICAL at its 9 s deadline.
#[tokio::test]
async fn check_reports_lost_quorum_by_deadline() {
    let mut cluster = with_accounts("user.conf").await;
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    cluster.boot("s1").unwrap();
    cluster.client_soon("app").await;
    let hurried = printed(&cluster.url("s1"), "check --deadline 9s").await;
    // s1 has had no routes since it started, so `check` can report the other servers only as unreachable, not
    // as down.
    assert!(
        hurried.starts_with("CRITICAL metawatch meta group default is unreachable from metawatch's server"),
        "{hurried}"
    );
    assert!(hurried.contains("note: the check stopped at its deadline of 9s"), "{hurried}");
}
