//! Follows the quick start guide on a cluster that already has users and data.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use metawatch::subscriber::Status;
use serde_json::{Value, json};

use super::{commands, is_long_running, root, shell};
use crate::cluster::application::Application;
use crate::cluster::process::free_port;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, tested_version_deletes_messages};
use crate::fixtures::forward::Mock;

pub(super) const GUIDE: &str = "docs/start.md";

/// Adds the guide's `metawatch` user to the system account, and reloads the servers.
async fn add_user(cluster: &mut Cluster) {
    let page = fs::read_to_string(root().join(GUIDE)).unwrap();
    let user = regex::Regex::new(r"(?s)\{ user: metawatch.*?\} \}").unwrap().find(&page).unwrap().as_str();
    for name in cluster.names() {
        let file = cluster.dir().join(&name).join("server.conf");
        let before = fs::read_to_string(&file).unwrap();
        fs::write(&file, before.replacen("{ user: admin", &format!("{user}\n{{ user: admin"), 1)).unwrap();
        Command::new("kill").args(["-HUP", &cluster.pid(&name).unwrap().to_string()]).status().unwrap();
        let log = || fs::read_to_string(file.with_file_name("log")).unwrap();
        let reloaded = async {
            while !log().contains("Reloaded server configuration") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(tokio::time::timeout(LONG, reloaded).await.is_ok(), "{}", log());
    }
}

/// Returns the context that `nats context add` would write, with two servers as in the guide.
fn context(command: &str, cluster: &Cluster) -> Value {
    let value = |flag: &str| command.split(' ').skip_while(|word| *word != flag).nth(1).unwrap();
    let url = format!("{},{}", cluster.url("s1"), cluster.url("s2"));
    json!({ "url": url, "user": value("--user"), "password": value("--password"),
        "inbox_prefix": value("--inbox-prefix") })
}

async fn wait_for_critical(pager: &Mock, words: &str) -> Value {
    for count in 1.. {
        let (_, page) = pager.sent(count).await.swap_remove(count - 1);
        if page["severity"] == "critical" && page.to_string().contains(words) {
            return page;
        }
    }
    unreachable!("waiting for a page has a time limit")
}

#[tokio::test]
async fn quick_start_delivers_crash_notification() {
    let mut cluster = crate::fixtures::three().await;
    let application = Application(cluster.client("app").await.unwrap());
    let stream = json!({ "name": "ORDERS", "num_replicas": 3 });
    application.request_with_retry("$JS.API.STREAM.CREATE.ORDERS", &stream).await.unwrap();
    application.request_with_retry("ORDERS", &json!("one")).await.unwrap();
    add_user(&mut cluster).await;

    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let (pager, dir) = (Mock::default(), tempfile::tempdir().unwrap());
    let (hook, port) = (pager.listen_on("127.0.0.1:0").await, free_port().unwrap().to_string());
    // Skip the steps that use a credentials file, which the `nsc` tests cover.
    let mut steps = commands(GUIDE)
        .into_iter()
        .filter(|step| ["--creds", "nsc ", "--allow-"].iter().all(|it| !step.contains(it)));
    // Skip the guide's command to reload the servers, because `add_user` has reloaded them. The command must
    // match the one in docs/permissions.md, whose steps the `recipes` tests cover.
    let reload = steps.next().unwrap();
    assert!(commands("docs/permissions.md").contains(&reload), "{reload}");
    let contexts = [("system", context(&steps.next().unwrap(), &cluster))];
    let mut running = Vec::new();
    let plan = steps.next_back().unwrap();
    for step in steps {
        // Only the ports differ from the guide.
        let step =
            step.replace("--listen 7778", &format!("--listen {port}")).replace("127.0.0.1:5001", &hook);
        let mut command = tokio::process::Command::from(shell(dir.path(), &contexts, &step));
        if is_long_running(&step) {
            running.push(command.stderr(Stdio::inherit()).kill_on_drop(true).spawn().unwrap());
            watch.expect_status(Status::Ok).await;
        } else {
            let output = command.output().await.unwrap();
            let warns_of_version = step.starts_with("metawatch doctor") && tested_version_deletes_messages();
            assert_eq!(output.status.code(), Some(i32::from(warns_of_version)), "$ {step}\n{output:?}");
            let printed = String::from_utf8_lossy(&output.stdout);
            assert_eq!(printed.contains("\n1 warning\n"), warns_of_version, "$ {step}\n{printed}");
        }
    }
    wait_for_critical(&pager, "TEST").await;

    cluster.kill("s3").unwrap();
    let page = wait_for_critical(&pager, "ORDERS").await;
    assert_eq!((&page["system"], &page["peer"]["name"]), (&json!("prod"), &json!("s3")), "{page}");
    let explain = format!("metawatch explain META_001 {}", page["cause"]["kind"].as_str().unwrap());
    let output = shell(dir.path(), &contexts, &explain).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("start the server with the same name"),
        "{output:?}"
    );
    let output = shell(dir.path(), &contexts, &plan).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("prod: s3 "), "{output:?}");
}
