//! Runs the README's `nats` CLI commands as each user that the manual recommends.

use std::fs;
use std::path::Path;
use std::process::Command;

use metawatch::subscriber::Status;
use serde_json::json;

use super::{commands, root, shell};
use crate::cluster::process::Process;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::fixtures::accounts::{sharing_alerts, with_accounts_of};
use crate::fixtures::commands::eventually;
use crate::fixtures::server::Server;
use crate::support::skipped;

const USERS: [&str; 4] = ["admin", "metawatch", "pager", "app"];

/// Returns `user.conf` with shared alerts, and the user `pager` of the manual.
fn accounts() -> String {
    let page = fs::read_to_string(root().join("docs/consumers.md")).unwrap();
    let pager = page.split("```").find(|block| block.contains("user: pager")).unwrap();
    let pager = pager.trim_start_matches("text").replace("change-me", "pager");
    sharing_alerts().replacen("users: [", &format!("users: [{pager}"), 1)
}

#[tokio::test]
async fn readme_commands_show_crash_to_each_user() {
    if ["nats", "jq"].iter().any(|program| Command::new(program).arg("--version").output().is_err()) {
        return skipped("the README's commands for the nats CLI, which need nats and jq");
    }
    let written: Vec<String> =
        commands("README.md").into_iter().filter(|it| it.starts_with("nats ")).collect();
    let [events, open_now] = &written[..] else { panic!("{written:?}") };
    let mut cluster = with_accounts_of(&accounts()).await;
    let (dir, url, mut place) = (cluster.dir(), cluster.url("s1"), Server::new());
    let command = |user: &str, line: &str| {
        shell(&dir.join(user), &[("system", json!({"url": url, "user": user, "password": user}))], line)
    };
    let list_open_alerts =
        async |user: &str| tokio::process::Command::from(command(user, open_now)).output().await.unwrap();
    let log = |user: &str| dir.join(format!("{user}.events"));
    let _listeners =
        USERS.map(|user| Process::spawn(command(user, events), &log(user), &mut place.reaper).unwrap());
    let unwatched = list_open_alerts("app").await;
    assert!(
        !unwatched.status.success() && String::from_utf8_lossy(&unwatched.stderr).contains("no heartbeat"),
        "{unwatched:?}"
    );

    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let (program, credentials) =
        (Path::new(env!("CARGO_BIN_EXE_metawatch")), ["--user", "metawatch", "--password", "metawatch"]);
    let _watcher = Sidecar::start(&cluster, program, "watcher", &url, &credentials).unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.kill("s3").unwrap();
    for user in USERS {
        eventually(async || {
            let events = fs::read_to_string(log(user)).unwrap();
            let open = String::from_utf8(list_open_alerts(user).await.stdout).unwrap();
            assert!(events.lines().chain(open.lines()).all(|line| line.len() <= 160), "{events}{open}");
            let is_shown = events.lines().any(|line| line.starts_with("firing critical c1: s3 "))
                && open.lines().any(|line| line.starts_with("firing critical META_001 c1: s3 "));
            (is_shown, json!([user, events, open]))
        })
        .await;
    }
}
