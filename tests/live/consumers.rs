//! The example consumers, each in its own language, with a real alert.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use metawatch::alert::State;
use metawatch::check::Severity;
use metawatch::event::AlertEvent;
use metawatch::event::heartbeat::Status;
use serde_json::{Value, json};

use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, tested_version};

/// The versions of the client libraries with which the consumers are tested.
const PYTHON_CLIENT: &str = "nats-py==2.11.0";
const NODE_CLIENT: &str = "@nats-io/transport-node@3.2.0";
/// If a registry does not answer within this time, the test treats it as missing.
const INSTALL_MAX: &str = "120";

fn consumer(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/consumers").join(name)
}

/// Returns the folder for installed client libraries, below `target`.
fn libraries(language: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/consumers").join(language);
    std::fs::create_dir_all(&folder).unwrap();
    folder
}

/// Runs a program to its end. Returns whether it succeeded.
fn succeeds(program: &str, arguments: &[&str], folder: &Path) -> bool {
    let mut command = Command::new("timeout");
    command.arg(INSTALL_MAX).arg(program).args(arguments).current_dir(folder);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Returns the command for `alerts.py`, if Python and its client library are available.
fn python() -> Option<Command> {
    python_with(&[consumer("alerts.py").to_str().unwrap()])
}

/// Returns the command for the pager, as it stands on the subscribers' page.
fn pager() -> Option<Command> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/consumers.md")).unwrap();
    let code = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    python_with(&["-c", code])
}

fn python_with(arguments: &[&str]) -> Option<Command> {
    let folder = libraries("python");
    let site = folder.display().to_string();
    let installed = folder.join("nats").is_dir()
        || succeeds(
            "python3",
            &["-m", "pip", "install", "--quiet", "--target", &site, PYTHON_CLIENT],
            &folder,
        );
    installed.then(|| {
        let mut command = Command::new("python3");
        command.env("PYTHONPATH", folder).args(arguments);
        command
    })
}

/// Returns the command for `alerts.mjs`, if Node.js and its client library are available.
fn node() -> Option<Command> {
    let folder = libraries("node");
    let installed = folder.join("node_modules/@nats-io/transport-node").is_dir()
        || succeeds("npm", &["install", "--silent", "--no-save", "--prefix", ".", NODE_CLIENT], &folder);
    // Node.js searches for a module next to the file that imports it.
    let copy = folder.join("alerts.mjs");
    std::fs::copy(consumer("alerts.mjs"), &copy).unwrap();
    installed.then(|| {
        let mut command = Command::new("node");
        command.arg(copy);
        command
    })
}

/// Returns the command for `alerts.sh`, if bash, jq and the nats CLI are available.
fn shell() -> Option<Command> {
    let there = |program: &str| succeeds(program, &["--version"], Path::new("."));
    ["bash", "jq", "nats"].into_iter().all(there).then(|| {
        let mut command = Command::new("bash");
        command.arg(consumer("alerts.sh"));
        command
    })
}

/// Returns the command for `subscriber.rs`. Cargo builds it with the tests, unless only some of them were
/// selected.
fn rust() -> Option<Command> {
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch")).with_file_name("examples/subscriber");
    binary.is_file().then(|| Command::new(binary))
}

/// A running consumer, and the lines that it prints.
struct Running {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Running {
    fn start(mut command: Command) -> Self {
        use std::os::unix::process::CommandExt;
        // Its own process group, so that a whole pipeline can be stopped.
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let (tell, lines) = mpsc::sync_channel(1_000);
        std::thread::spawn(move || out.lines().map_while(Result::ok).all(|line| tell.send(line).is_ok()));
        Self { child, lines }
    }

    /// Returns the next line, which must begin like this.
    #[track_caller]
    fn expect(&self, beginning: &str) -> String {
        let line =
            self.lines.recv_timeout(LONG).unwrap_or_else(|_| panic!("no line begins with {beginning:?}"));
        assert!(line.starts_with(beginning), "{line:?} does not begin with {beginning:?}");
        line
    }

    /// Skips lines until one begins like this.
    #[track_caller]
    fn skip_to(&self, beginning: &str) -> String {
        loop {
            let line = self.expect("");
            if line.starts_with(beginning) {
                return line;
            }
        }
    }

    /// Freezes its processes for this long, as on a suspended host.
    async fn pause(&self, time: Duration) {
        let signal = |signal| {
            let group = format!("-{}", self.child.id());
            assert!(Command::new("kill").args([signal, "--", &group]).status().unwrap().success());
        };
        signal("-STOP");
        tokio::time::sleep(time).await;
        signal("-CONT");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        Command::new("kill").args(["-KILL", "--", &format!("-{}", self.child.id())]).status().ok();
        self.child.wait().ok();
    }
}

/// Checks that a consumer reports a stop and the return once each, whatever else is published, and that it
/// reports the end of the watcher.
async fn check(language: &str, command: Option<Command>, address: impl Fn(&str) -> Vec<String>) {
    let Some(mut command) = command else {
        crate::support::skipped(&format!(
            "the consumer in {language}: its language, library or program cannot be had here"
        ));
        return;
    };
    let mut cluster = Cluster::start(Layout::cluster(3).version(tested_version().as_deref())).await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let mut names = cluster.names();
    names.retain(|name| *name != follower);
    let servers = names.iter().map(|name| cluster.url(name)).collect::<Vec<_>>().join(",");
    command.args(address(&servers));
    let consumer = Running::start(command);
    consumer.expect("listening");
    // The shell script reports this before its subscriptions have reached the server.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut watch =
        cluster.watch(Watching { servers: servers.clone(), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(consumer.expect("PAGE     "), format!("PAGE     {}", firing.summary));
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(consumer.expect("all well "), format!("all well {}", resolved.summary));
    // The heartbeats of the pause are delivered afterwards, so none is missing.
    consumer.pause(Duration::from_secs(13)).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(consumer.lines.try_recv().ok(), None);
    let mut beat = serde_json::to_value(watch.expect_status(Status::Ok).await).unwrap();
    watch.stop().await;
    let sender = cluster.client("admin").await.unwrap();
    check_missed_events(&consumer, &sender, &mut beat).await;
    check_parts_end(&consumer, &sender, beat.clone(), &firing.event).await;
    check_whose_word_counts(&consumer, &sender, beat.clone(), &firing.event).await;
    // The same event again, and payloads that are not events.
    let stranger = cluster.client("admin").await.unwrap();
    let again = serde_json::to_string(&firing.event).unwrap();
    let strange =
        ["", "}{", "null", "[1]", r#"{"incident":[],"seq":{}}"#, r#"{"interval_ms":"a"}"#, "\u{1b}[2J"];
    for payload in strange.into_iter().map(str::to_owned).chain([again.clone(), again]) {
        stranger.publish(firing.subject.clone(), payload.clone().into()).await.unwrap();
        stranger.publish("metawatch.heartbeat", "}{".into()).await.unwrap();
    }
    // One heartbeat with a long interval delays no alarm.
    let mut slow = beat.clone();
    slow["interval_ms"] = 3_600_000.into();
    stranger.publish("metawatch.heartbeat", slow.to_string().into()).await.unwrap();
    stranger.flush().await.unwrap();
    // The consumer has received heartbeats of two systems.
    consumer.expect("PAGE     metawatch is quiet");
    consumer.expect("PAGE     metawatch is quiet");
    let mut watch = cluster.watch(Watching { servers, ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    consumer.expect("all well metawatch is heard again");
    // The other system goes on under another id.
    (beat["system"], beat["monitor"]["instance"]) = ("renamed".into(), "renamed".into());
    beat["system_aliases"] = serde_json::json!(["another"]);
    sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
    sender.flush().await.unwrap();
    assert_eq!(consumer.expect("all well "), "all well metawatch is heard again renamed");
}

/// Checks that a consumer with several servers waits for the first one that is available, reconnects after a
/// loss, and prints little in the meantime.
async fn check_waits(language: &str, command: Option<Command>, address: impl Fn(&str) -> Vec<String>) {
    let Some(mut command) = command else {
        crate::support::skipped(&format!(
            "the consumer in {language}: its language or library cannot be had here"
        ));
        return;
    };
    let mut layout = Layout::cluster(1).version(tested_version().as_deref());
    // A single server forms no meta group, and needs none to carry messages.
    layout.nodes[0].jetstream = false;
    let mut cluster = Cluster::start(layout).await.unwrap();
    let name = cluster.names().remove(0);
    cluster.stop(&name).await.unwrap();
    let home = tempfile::tempdir().unwrap();
    let complaints = home.path().join("stderr");
    command.args(address(&format!("nats://127.0.0.1:1,{}", cluster.url(&name))));
    command.stderr(std::fs::File::create(&complaints).unwrap());
    let consumer = Running::start(command);
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.boot(&name).unwrap();
    consumer.expect("listening");
    cluster.stop(&name).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.boot(&name).unwrap();
    let kept = include_str!("../data/events/v1/meta_001-firing-observed.json");
    let mut event: AlertEvent = serde_json::from_str(kept).unwrap();
    event.summary = "s7 is offline".to_owned();
    let mut heard = None;
    for _ in 0..60 {
        if let Ok(sender) = cluster.client("admin").await {
            let payload = serde_json::to_vec(&event).unwrap();
            sender.publish("metawatch.alert.META_001.default.s7.firing", payload.into()).await.ok();
            sender.flush().await.ok();
        }
        heard = consumer.lines.recv_timeout(Duration::from_secs(1)).ok();
        if heard.is_some() {
            break;
        }
    }
    assert_eq!(heard.as_deref(), Some("PAGE     s7 is offline"));
    let complaints = std::fs::read_to_string(complaints).unwrap();
    assert!((1..=6).contains(&complaints.lines().count()), "{complaints}");
}

/// Checks what a consumer learns about incidents whose events never arrive. The heartbeats mention them, and
/// later show that one of them is over, and then the other one.
async fn check_missed_events(consumer: &Running, sender: &async_nats::Client, beat: &mut Value) {
    let missed = |name: &str| {
        serde_json::json!({"check": "META_001", "group": "default", "peer": name, "name": name,
            "state": "firing", "severity": "critical", "incident": format!("missed{name}"), "seq": 3,
            "since": "2026-11-23T09:40:15.417Z"})
    };
    let missed = [missed("s9"), missed("s10")];
    let steps =
        [(0, "PAGE     ", "s9"), (0, "PAGE     ", "s10"), (1, "all well ", "s9"), (2, "all well ", "s10")];
    let mut second = 0;
    for (over, beginning, name) in steps {
        let active = &missed[over..];
        beat["status"] = if active.is_empty() { "ok" } else { "alerting" }.into();
        beat["calm"] = active.is_empty().into();
        beat["incidents"] = active.len().into();
        beat["active"] = active.into();
        let mut reported = None;
        // The library reports an end after two heartbeats, and the other consumers after 10 s or more.
        for _ in 0..90 {
            second += 1;
            beat["timestamp"] = format!("2099-01-01T00:{:02}:{:02}.000Z", second / 60, second % 60).into();
            sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
            sender.flush().await.unwrap();
            reported = consumer.lines.recv_timeout(Duration::from_millis(500)).ok();
            if reported.is_some() {
                break;
            }
        }
        let reported = reported.unwrap_or_else(|| panic!("no line begins with {beginning:?}"));
        assert!(reported.starts_with(beginning), "{reported}");
        assert!(reported.contains(&format!(" {name}, since 2026-11-23T09:40:15.417Z")), "{reported}");
    }
}

/// Checks that an incident that became part of another one ends with it, and that nobody is paged if it comes
/// back as a warning.
async fn check_parts_end(
    consumer: &Running,
    sender: &async_nats::Client,
    mut beat: Value,
    firing: &AlertEvent,
) {
    // The end before the suspicion is missed.
    let steps = [
        ("part", 1, State::Firing, Severity::Critical),
        ("whole", 1, State::Firing, Severity::Critical),
        ("whole", 3, State::Suspected, Severity::Warning),
        ("whole", 4, State::Resolved, Severity::Warning),
        ("whole", 5, State::Firing, Severity::Warning),
    ];
    for (incident, seq, state, severity) in steps {
        let merged = if incident == "whole" && seq < 5 { vec!["part".to_owned()] } else { Vec::new() };
        let (id, summary) = (format!("{incident}.{seq}"), format!("{incident} is {}", state.as_str()));
        let incident = incident.to_owned();
        let event = AlertEvent { id, incident, seq, state, severity, merged, summary, ..firing.clone() };
        let payload = serde_json::to_vec(&event).unwrap();
        sender.publish(event.subject("metawatch", "s8"), payload.into()).await.unwrap();
        sender.flush().await.unwrap();
        let word = match (state, severity) {
            (State::Firing, Severity::Critical) => "PAGE     ",
            (State::Resolved, _) => "all well ",
            (State::Suspected | State::Firing, _) => continue,
        };
        assert_eq!(consumer.expect(word), format!("{word}{}", event.summary));
    }
    // The library reports it after two heartbeats. These say nothing about what they do not list.
    (beat["status"], beat["calm"], beat["incidents"]) = ("alerting".into(), false.into(), 17.into());
    for second in 10..=11 {
        beat["timestamp"] = format!("2099-01-01T00:00:{second}.000Z").into();
        sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
    }
    sender.flush().await.unwrap();
    consumer.expect("all well ");
}

/// Checks which watchers can end an incident. A watcher of another system cannot. The next watcher of the
/// same system, whose clock is an hour behind, can end the incidents of the previous one after that has
/// fallen silent.
async fn check_whose_word_counts(
    consumer: &Running,
    sender: &async_nats::Client,
    mut beat: Value,
    firing: &AlertEvent,
) {
    let instance = "0123456789abcdef".to_owned();
    let mut event =
        AlertEvent { incident: "left".to_owned(), id: "left.1".to_owned(), seq: 1, ..firing.clone() };
    event.summary = "s8 is offline".to_owned();
    event.monitor.instance.clone_from(&instance);
    let subject = event.subject("metawatch", "s8");
    sender.publish(subject.clone(), serde_json::to_vec(&event).unwrap().into()).await.unwrap();
    sender.flush().await.unwrap();
    assert_eq!(consumer.expect("PAGE     "), "PAGE     s8 is offline");
    let aliases = beat.get("system_aliases").cloned().unwrap_or_else(|| serde_json::json!([]));
    let mut say = async |system: Option<&str>, instance: &str| {
        beat["system"] = system.into();
        let is_another = system == Some("another");
        beat["system_aliases"] = if is_another { serde_json::json!([]) } else { aliases.clone() };
        beat["monitor"]["instance"] = instance.into();
        beat["epoch"]["id"] = format!("{instance}-1").into();
        beat["timestamp"] = "2020-01-01T00:00:00.000Z".into();
        sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
        sender.flush().await.unwrap();
        tokio::time::sleep(Duration::from_millis(250)).await;
    };
    for _ in 0..12 {
        say(Some("another"), "stranger").await;
    }
    let system = event.system.clone();
    // The next line is about the incident's own end, so the stranger ended nothing.
    for seq in 2..=3 {
        (event.seq, event.state) = (seq, if seq == 2 { State::Resolved } else { State::Firing });
        event.id = format!("left.{seq}");
        event.summary = format!("s8 for the {seq}. time");
        sender.publish(subject.clone(), serde_json::to_vec(&event).unwrap().into()).await.unwrap();
        sender.flush().await.unwrap();
    }
    assert_eq!(consumer.expect("all well "), "all well s8 for the 2. time");
    assert_eq!(consumer.expect("PAGE     "), "PAGE     s8 for the 3. time");
    let mut ended = None;
    for _ in 0..180 {
        say(Some("another"), "stranger").await;
        say(system.as_deref(), "next").await;
        ended = consumer.lines.try_recv().ok();
        if ended.is_some() {
            break;
        }
    }
    assert!(ended.as_ref().is_some_and(|line| line.starts_with("all well ")), "{ended:?}");
}

#[tokio::test]
async fn the_consumer_in_python_acts_on_each_alert_once() {
    let address = |url: &str| vec![url.replace("nats://", "nats://admin:admin@")];
    check("Python", python(), address).await;
}

#[tokio::test]
async fn the_consumer_in_rust_acts_on_each_alert_once() {
    let address = |url: &str| vec![url.replace("nats://", "nats://admin:admin@")];
    check("Rust", rust(), address).await;
}

#[tokio::test]
async fn the_consumer_in_javascript_acts_on_each_alert_once() {
    let address = |url: &str| {
        ["admin", "admin"].into_iter().fold(vec![url.replace("nats://", "")], |mut all, word| {
            all.push(word.to_owned());
            all
        })
    };
    check("JavaScript", node(), address).await;
}

#[tokio::test]
async fn the_consumer_in_the_shell_acts_on_each_alert_once() {
    let address =
        |url: &str| ["--server", url, "--user", "admin", "--password", "admin"].map(str::to_owned).to_vec();
    check("the shell", shell(), address).await;
}

#[tokio::test]
async fn consumers_wait_for_a_server_of_their_list_and_find_it_again() {
    // Only the first address contains the login.
    let url = |servers: &str| vec![servers.replacen("nats://", "nats://admin:admin@", 1)];
    check_waits("Python", python(), url).await;
    check_waits("Rust", rust(), url).await;
    let words = |servers: &str| vec![servers.replace("nats://", ""), "admin".to_owned(), "admin".to_owned()];
    check_waits("JavaScript", node(), words).await;
}

/// Creates the stream LOGS with one replica on a follower of the meta group, and returns that server.
async fn follower_with_logs(cluster: &Cluster) -> String {
    let app = Application(cluster.client("app").await.unwrap());
    for _ in 0..100 {
        let created = app.insist("$JS.API.STREAM.CREATE.LOGS", &json!({"name": "LOGS"})).await.unwrap();
        let host = created["cluster"]["leader"].as_str().unwrap();
        if cluster.leader().await.unwrap() != host {
            return host.to_owned();
        }
        app.insist("$JS.API.STREAM.DELETE.LOGS", &json!({})).await.unwrap();
    }
    panic!("the servers always place it on their leader");
}

/// Checks which heartbeats end the page with this key, which no heartbeat has listed for 10 s.
async fn check_what_ends_a_page(pager: &Running, sender: &async_nats::Client, key: &str) {
    let send = async |status: &str, incidents: u64, active: Value| {
        let beat = json!({"status": status, "calm": false, "incidents": incidents, "active": active,
            "summary": "the text of the heartbeat", "interval_ms": 60_000});
        sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
        sender.flush().await.unwrap();
    };
    // A watcher that sees nothing, and then a list that was cut short.
    send("unknown", 0, json!([])).await;
    pager.expect("OVER quiet");
    let folded = json!({"check": "META_001", "group": "g", "peer": "p", "severity": "critical", "quorum_incident": "q"});
    let lost = json!({"check": "META_006", "group": "g", "severity": "critical"});
    let warning = json!({"check": "META_102", "group": "g", "peer": "p", "severity": "warning"});
    send("alerting", 17, json!([folded, warning, lost])).await;
    assert_eq!(pager.expect("PAGE"), "PAGE META_006/g/_ the text of the heartbeat");
    let marker = json!({"check": "META_002", "group": "g", "severity": "critical", "summary": "two leaders"});
    send("alerting", 17, json!([marker])).await;
    assert_eq!(pager.expect("PAGE"), "PAGE META_002/g/_ two leaders");
    send("alerting", 2, json!([lost, marker])).await;
    assert_eq!(pager.expect("OVER"), format!("OVER {key}"));
}

#[tokio::test]
async fn the_pager_of_the_manual_pages_for_its_own_server_for_a_relapse_after_a_late_start_and_for_silence() {
    let (Some(first), Some(late)) = (pager(), pager()) else {
        return crate::support::skipped("the pager of the manual: Python or its library cannot be had here");
    };
    let layout = Layout { advertised: true, ..Layout::cluster(3) }.version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let own = follower_with_logs(&cluster).await;
    let other = cluster.url(cluster.names().iter().find(|name| **name != own).unwrap());
    let start = |mut pager: Command, url: &str| {
        pager.envs([("NATS_URL", url), ("NATS_USER", "admin"), ("NATS_PASSWORD", "admin")]);
        Running::start(pager)
    };
    let (url, first) = (cluster.url(&own), start(first, &cluster.url(&own)));
    let login = url.replace("nats://", "nats://admin:admin@");
    let examples =
        [(python(), vec![&*login]), (rust(), vec![&login]), (node(), vec![&url, "admin", "admin"])];
    let examples = examples.map(|(command, arguments)| {
        let mut command = command?;
        command.args(arguments);
        Some(Running::start(command)).inspect(|example| drop(example.expect("listening")))
    });
    let mut watch =
        cluster.observe(Watching { servers: other.clone(), ..Watching::default() }).await.unwrap();
    let watcher =
        Sidecar::start(&cluster, Path::new(env!("CARGO_BIN_EXE_metawatch")), "w", &other, &[]).unwrap();
    watch.expect_status(Status::Ok).await;
    // Only a watcher that has listed the streams before knows what a silent server holds.
    let inventory = cluster.folder().join("w.state.inventory");
    let has_listed = async {
        while !std::fs::read_to_string(&inventory).is_ok_and(|saved| saved.contains("LOGS")) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(LONG, has_listed).await.unwrap();

    cluster.freeze(&own).unwrap();
    let event = watch.expect_peer(&own, State::Firing).await.event;
    let incident = event.incident.clone();
    let key = format!("META_001/default/{}", event.peer.as_ref().unwrap().id);
    let (page, over) = (format!("PAGE {key} c1: {own} "), format!("OVER {key}"));
    first.skip_to(&page);
    for example in examples.iter().flatten() {
        while !example.expect("").contains(&format!(" {own}")) {}
    }
    // A single false end hides nothing that the heartbeats go on showing.
    let end = AlertEvent { state: State::Resolved, seq: 1_000, summary: "false".to_owned(), ..event };
    let sender = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let sender = sender.connect(&other).await.unwrap();
    for kind in ["alert", "critical"] {
        let subject = format!("metawatch.{kind}.META_001.default.{own}.resolved");
        sender.publish(subject, serde_json::to_vec(&end).unwrap().into()).await.unwrap();
    }
    sender.flush().await.unwrap();
    for example in examples.into_iter().flatten() {
        example.skip_to("all well false");
        example.expect("PAGE     ");
    }
    let pagers = [first, start(late, &other)];
    let late_page = pagers[1].skip_to(&page);
    assert!(late_page.contains(". Down: LOGS."), "{late_page}");
    cluster.thaw(&own).unwrap();
    watch.expect("the true end", |event| event.state == State::Resolved && event.seq < 1_000).await;
    pagers.iter().for_each(|pager| drop(pager.skip_to(&over)));
    cluster.kill(&own).unwrap();
    assert_eq!(watch.expect_peer(&own, State::Firing).await.event.incident, incident);
    for pager in &pagers {
        pager.expect(&format!("{page}crashed. Down: LOGS. 2 of 3 peers "));
    }
    drop(watcher);
    pagers[1].expect("PAGE quiet");
    check_what_ends_a_page(&pagers[1], &sender, &key).await;
}
