//! The manual's steps for operator mode, run as written with the real nsc against a running cluster.

pub(crate) mod operator;

use std::process::Command;

use futures_util::StreamExt;
use tokio::time::timeout;

use self::operator::{OperatorCluster, nsc_steps};
use crate::cluster::process::free_port;
use crate::cluster::{LONG, tested_version_deletes_messages};
use crate::fixtures::commands::eventually;
use crate::fixtures::forward::Mock;
use crate::readme::{commands, is_long_running};
use crate::support::skipped;

#[tokio::test]
async fn documented_steps_set_up_permissions_and_exports() {
    let Some(mut cluster) = OperatorCluster::start().await else { return };
    cluster.run(&(nsc_steps("docs/permissions.md") + &nsc_steps("docs/consumers.md")));
    let application = cluster.client("app.creds").await;
    let mut received = application.subscribe("metawatch.>").await.unwrap();
    // The server must reject this forged heartbeat, which would otherwise be the first message to arrive.
    application.publish("metawatch.heartbeat", "forged".into()).await.unwrap();
    application.flush().await.unwrap();
    let servers = cluster.urls();
    let flags = format!("--no-context --server {servers} --inbox-prefix _METAWATCH");
    cluster.spawn("watcher", &format!("metawatch run {flags} --state none --creds nats.creds"));
    let first = timeout(LONG, received.next()).await.expect("the exports have reached the servers").unwrap();
    assert!(first.payload.starts_with(b"{"), "{first:?}");
    cluster.run(&format!("metawatch check {flags} --creds nats.creds"));

    // For a user that has none of the required permissions, `doctor` prints the nsc commands that grant them.
    cluster.run("nsc add user --account SYS --name bare --allow-pub a --allow-sub b");
    cluster.run("nsc generate creds --account SYS --name bare --output-file bare.creds");
    let doctor = format!("metawatch doctor {flags} --state none --creds bare.creds");
    let reported = String::from_utf8(cluster.output(&doctor).stdout).unwrap();
    let commands = reported.find("\nnsc edit user").unwrap_or_else(|| panic!("{reported}"));
    let end =
        commands + reported[commands..].find("bare.creds\n").expect("the last command") + "bare.creds".len();
    cluster.run(&reported[commands..end]);
    let reported = String::from_utf8(cluster.output(&doctor).stdout).unwrap();
    assert!(!reported.contains("no permission") && reported.contains("23 of 23 granted"), "{reported}");

    let listen = format!("metawatch listen --no-context --server {servers} --creds app.creds --heartbeats");
    let received = cluster.run(&format!("timeout 8 {listen} || true"));
    let log = cluster.log("watcher");
    assert!(received.contains("3 of 3 peers online"), "{received}\n{log}");
    for word in ["not permitted", "ermission", "cannot communicate with other watchers", "the micro service"]
    {
        assert!(!log.contains(word), "{log}");
    }
}

#[tokio::test]
async fn only_named_account_can_import_alerts() {
    const SUBJECTS: [&str; 3] = ["metawatch.alert.>", "metawatch.critical.>", "metawatch.heartbeat"];
    let Some(cluster) = OperatorCluster::start().await else { return };
    cluster.run(&(nsc_steps("docs/permissions.md") + &nsc_steps("docs/consumers.md")));
    // A public export shows when the third account's imports are in effect, and marks the end of the messages.
    cluster.run(
        "nsc add export --account SYS --subject metawatch.end
        nsc add account --name THIRD
        nsc add user --account THIRD --name third
        nsc generate creds --account THIRD --name third --output-file third.creds
        nsc add import --account APP --src-account SYS --remote-subject metawatch.end",
    );
    for subject in SUBJECTS.into_iter().chain(["metawatch.end"]) {
        cluster
            .run(&format!("nsc add import --account THIRD --src-account SYS --remote-subject '{subject}'"));
    }
    cluster.run("for account in SYS APP THIRD; do nsc push --account $account; done");
    let watcher = cluster.client("nats.creds").await;
    for (credentials, expected) in [("app.creds", SUBJECTS.len()), ("third.creds", 0)] {
        let client = cluster.client(credentials).await;
        let mut received = client.subscribe(">").await.unwrap();
        // The subscription is in effect once the client has received its own message.
        client.publish("start", "".into()).await.unwrap();
        received.next().await.unwrap();
        for subject in SUBJECTS.into_iter().chain(["metawatch.end"]) {
            watcher.publish(subject.replace('>', "a"), "".into()).await.unwrap();
        }
        let before_end = received.take_while(|it| std::future::ready(it.subject.as_str() != "metawatch.end"));
        assert_eq!(timeout(LONG, before_end.count()).await.unwrap(), expected, "{credentials}");
    }
}

#[tokio::test]
async fn quick_start_works_with_credentials_file() {
    follow_quick_start(&nsc_steps("docs/start.md"), true).await;
}

const UNRESTRICTED_USER: &str = "nsc add user --account SYS --name metawatch
    nsc generate creds --account SYS --name metawatch --output-file nats.creds\n";

#[tokio::test]
async fn doctor_warns_about_unrestricted_user() {
    follow_quick_start(UNRESTRICTED_USER, false).await;
}

#[tokio::test]
async fn existing_user_can_be_restricted() {
    let restrict = nsc_steps("docs/permissions.md").replace("nsc add user", "nsc edit user");
    follow_quick_start(&format!("{UNRESTRICTED_USER}{restrict}"), true).await;
}

async fn follow_quick_start(create_user: &str, is_restricted: bool) {
    if Command::new("nats").arg("--version").output().is_err() {
        return skipped("the quick start in operator mode, because there is no nats CLI");
    }
    let Some(mut cluster) = OperatorCluster::start().await else { return };
    cluster.run(create_user);
    let mut heartbeats = cluster.client("sys.creds").await.subscribe("metawatch.heartbeat").await.unwrap();
    let receiver = Mock::default();
    let (webhook, port) = (receiver.listen().await, free_port().unwrap());
    let mut steps = commands("docs/start.md");
    let plan = steps.pop().unwrap();
    for step in steps.into_iter().skip_while(|step| !step.contains("--creds")) {
        // Only the addresses differ from the guide.
        let step = step
            .replace("nats://10.0.0.1:4222", cluster.url("s1"))
            .replace("nats://10.0.0.2:4222", cluster.url("s2"))
            .replace("--listen 7778", &format!("--listen {port}"))
            .replace("127.0.0.1:5001", &webhook);
        if is_long_running(&step) {
            cluster.spawn(step.split(' ').nth(1).unwrap(), &step);
            timeout(LONG, heartbeats.next()).await.expect("a heartbeat");
            continue;
        }
        if step.contains("--test-alert") {
            eventually(async || {
                let log = cluster.log("forward");
                (log.contains("forwarding to"), log.into())
            })
            .await;
            let output = cluster.output(&step);
            let printed = String::from_utf8_lossy(&output.stdout);
            let is_unsafe_version = tested_version_deletes_messages();
            let count = if is_unsafe_version { "\n2 warnings\n" } else { "\n1 warning\n" };
            let has_only_that_warning = printed.contains("may remove servers") && printed.contains(count);
            assert_eq!(
                (output.status.success(), has_only_that_warning),
                (is_restricted && !is_unsafe_version, !is_restricted),
                "{printed}"
            );
            continue;
        }
        cluster.run(&step);
    }
    let (_, notification) = receiver.sent(1).await.remove(0);
    assert_eq!(notification["check"], "METAWATCH_000", "{notification}");

    // The guide's last step follows a crash.
    cluster.kill("s3");
    eventually(async || {
        let output = cluster.output(&plan);
        (String::from_utf8_lossy(&output.stdout).contains("prod: s3 "), format!("{output:?}").into())
    })
    .await;
}
