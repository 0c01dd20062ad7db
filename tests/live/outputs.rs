//! Checks that the commands, the service, the status page and the metrics all report the same status for a
//! real cluster.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::assets::writes::fail_writes;
use crate::cluster::application::Application;
use crate::cluster::{Cluster, Layout};
use crate::fixtures::commands::{ADMIN, eventually};
use crate::fixtures::http::free_address;
use crate::fixtures::{BINARY, in_time};
use crate::prometheus::get;
use crate::support::skipped;

/// The status names, indexed by exit code.
const VERDICTS: [&str; 4] = ["OK", "WARNING", "CRITICAL", "UNKNOWN"];
const SCREEN: &str = "view --watch --format json";

struct Site {
    cluster: Cluster,
    servers: String,
    listen: SocketAddr,
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

fn verdict_in_metrics(text: &str) -> Value {
    json!(
        (0..4)
            .find(|code| text.contains(&format!("\nmetawatch_status {code}\n")))
            .map(|code: usize| VERDICTS[code])
    )
}

impl Site {
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(BINARY);
        command.args(format!("{words} {ADMIN} --no-context --server {}", self.servers).split(' '));
        command
            .env_clear()
            .env("STATE_DIRECTORY", self.cluster.dir())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        command
    }

    fn watcher(&self) -> Child {
        let words = format!("run --interval 1s --system prod --planned-grace 5m --listen {}", self.listen);
        self.command(&words).spawn().unwrap()
    }

    async fn output(&self, words: &str) -> String {
        String::from_utf8(self.command(words).output().await.unwrap().stdout).unwrap()
    }

    async fn first_screen(&self, words: &str) -> Value {
        let mut child = self.command(words).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = in_time("the first status", lines.next_line()).await;
        parsed(&line.unwrap().unwrap_or_default())
    }

    /// Returns the latest status printed by the background `view --watch`.
    fn running_screen(&self) -> Value {
        let lines = fs::read_to_string(self.cluster.dir().join("screen")).unwrap();
        lines.lines().rev().map(parsed).find(Value::is_object).unwrap_or_default()
    }

    async fn status(&self) -> Value {
        parsed(&get(self.listen, "/status.json", "*/*").await.1)
    }

    /// Waits until the open incidents are exactly those of `checks`, and all outputs report `verdict`. The
    /// one-shot commands `check` and `view` must report `one_shot_verdict` instead.
    async fn expect(&self, checks: &[&str], verdict: &str, one_shot_verdict: &str) {
        let is_expected = |status: &Value| {
            let open =
                status["incidents"].as_array().into_iter().flatten().filter_map(|it| it["check"].as_str());
            status["status"] == verdict && status["system"] == "prod" && open.eq(checks.iter().copied())
        };
        let client = self.cluster.client_soon("admin").await;
        eventually(async || {
            let statuses = [self.status().await, self.running_screen()];
            (statuses.iter().all(is_expected), json!(statuses))
        })
        .await;
        eventually(async || {
            let mut served = vec![verdict_in_metrics(&get(self.listen, "/metrics", "*/*").await.1)];
            for subject in ["metawatch.check", "metawatch.view"] {
                let reply = client.request(subject, "".into()).await.map(|it| it.payload).unwrap_or_default();
                served.push(parsed(&String::from_utf8_lossy(&reply))["status"].take());
            }
            let mut one_shots = vec![verdict_in_metrics(&self.output("check --format prometheus").await)];
            for words in ["check --format text", "check --format nagios", "view"] {
                one_shots.push(json!(self.output(words).await.split(' ').next()));
            }
            for words in ["check --format json", "view --format json"] {
                one_shots.push(parsed(&self.output(words).await)["status"].take());
            }
            let screen = self.first_screen(SCREEN).await;
            let agree = is_expected(&screen)
                && served.iter().all(|it| it == verdict)
                && one_shots.iter().all(|it| it == one_shot_verdict);
            (agree, json!([served, one_shots, screen]))
        })
        .await;
    }
}

/// Creates a stream with some messages. Returns its leader, and the other servers.
async fn create(
    cluster: &Cluster,
    app: &Application,
    (name, replicas): (&str, usize),
    storage: &str,
) -> (String, Vec<String>) {
    app.create(&[(name.to_owned(), replicas)], storage).await.unwrap();
    app.fill(&[(name.to_owned(), replicas)], 20).await.unwrap();
    let info = app.request_with_retry(&format!("$JS.API.STREAM.INFO.{name}"), &json!({})).await.unwrap();
    let leader = info["cluster"]["leader"].as_str().unwrap();
    (leader.to_owned(), cluster.names().into_iter().filter(|server| server != leader).collect())
}

/// Also checks that the history and the open incidents survive restarting the watcher with a different
/// `--server` list.
#[tokio::test]
async fn all_outputs_agree_on_status() {
    let cluster = Cluster::start(Layout::cluster(3).version(Some("2.15.1"))).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    let (host, others) = create(&cluster, &app, ("LOGS", 1), "memory").await;
    let mut site = Site { servers: cluster.url(&others[0]), cluster, listen: free_address() };
    let mut watcher = site.watcher();
    let screen = File::create(site.cluster.dir().join("screen")).unwrap();
    let _screen = site.command(SCREEN).stdout(screen).spawn().unwrap();
    site.expect(&[], "OK", "OK").await;
    eventually(async || {
        (site.status().await["assets"][0]["impact"]["complete"] == true, json!("no inventory"))
    })
    .await;

    site.cluster.stop(&host).await.unwrap();
    site.expect(&["META_001"], "WARNING", "CRITICAL").await;
    let events = site.running_screen()["recent"].take();
    assert!(events[0]["summary"].as_str().unwrap().starts_with("prod: "), "{events:#}");

    site.cluster.boot(&host).unwrap();
    site.expect(&["META_109"], "WARNING", "WARNING").await;
    let impact = site.output("impact").await;
    assert_eq!(impact.matches("APP/LOGS").count(), 1, "{impact}");

    let app = Application(site.cluster.client("app").await.unwrap());
    let (_, followers) = create(&site.cluster, &app, ("TRACKS", 3), "file").await;
    if fail_writes(&mut site.cluster, &app, &followers).await.is_none() {
        return skipped("failed writes, because there is no prlimit");
    }
    site.expect(&["META_107", "META_109"], "CRITICAL", "CRITICAL").await;
    let alone = site.first_screen(&format!("{SCREEN} --prefix nobody")).await;
    assert_ne!(alone["status"], "OK", "{alone:#}");

    let open = site.status().await["incidents"][0]["incident"].take();
    watcher.kill().await.unwrap();
    site.servers = site.cluster.urls();
    let _watcher = site.watcher();
    eventually(async || {
        let (history, status) = (site.output("history").await, site.status().await);
        let is_complete = history.contains("META_001")
            && history.contains("APP/LOGS: its last sequence fell from at least");
        (is_complete && status["incidents"][0]["incident"] == open, json!([history, status]))
    })
    .await;
}
