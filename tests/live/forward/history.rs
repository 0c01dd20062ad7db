//! Tests the incident history of real watchers, as used by `metawatch history`, the service endpoint and
//! `forward`.

use std::collections::BTreeSet;

use metawatch::subscriber::State;

use super::*;
use crate::fixtures::accounts::with_accounts;

/// Returns the output of `metawatch history`, or its error.
async fn history(cluster: &Cluster, more: &[&str]) -> Result<String, String> {
    let mut command = Command::new(BINARY);
    command.args(["history", "--user", "admin", "--password", "admin", "--server", &cluster.urls()]);
    let output = command.args(more).env_clear().env("XDG_CONFIG_HOME", "/nowhere").output().await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Waits until the history shows all these incidents as resolved, and returns all its incidents.
async fn closed(cluster: &Cluster, ids: &[String]) -> Vec<Value> {
    let mut reported = Err(String::new());
    let polling = async {
        loop {
            reported = history(cluster, &["--format", "json"]).await;
            if let Ok(json) = &reported {
                let listed =
                    serde_json::from_str::<Value>(json).unwrap()["incidents"].as_array().unwrap().clone();
                if ids
                    .iter()
                    .all(|id| listed.iter().any(|one| one["incident"] == *id && one["ended"].is_string()))
                {
                    return listed;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let listed = tokio::time::timeout(LONG, polling).await;
    listed.unwrap_or_else(|_| panic!("{ids:?}: {reported:?}"))
}

impl Mock {
    /// Waits for the first webhook request about `incident` in this state, and returns its body.
    async fn first(&self, incident: &str, state: &str) -> Value {
        let mut count = 0;
        loop {
            let (_, body) = self.sent(count + 1).await.swap_remove(count);
            if body["incident"] == incident && body["state"] == state {
                return body;
            }
            count += 1;
        }
    }
}

#[tokio::test]
async fn history_survives_replacing_all_watchers() {
    let mut cluster = three().await;
    assert!(history(&cluster, &[]).await.unwrap_err().contains("no watcher is running"));
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let start = |cluster: &Cluster, name: &str| {
        let flags = ["--flap-window", "0s"];
        (name.to_owned(), Sidecar::start(cluster, Path::new(BINARY), name, &cluster.urls(), &flags).unwrap())
    };
    let mut watchers: Vec<_> = ["a", "b", "c"].map(|name| start(&cluster, name)).into();
    watch.expect_heartbeat("all", |beat| beat.watchers == 3 && beat.status == Status::Ok).await;
    let mut crashes = Vec::new();
    for replacement in ["d", "e", "f"] {
        let server = cluster
            .follower(crashes.last().map_or("", |(server, _): &(String, String)| server))
            .await
            .unwrap();
        cluster.kill(&server).unwrap();
        let is_new = |incident: &String| crashes.iter().all(|(_, known)| known != incident);
        let firing = watch
            .expect("a crash", |event| {
                event.check == "META_001" && event.state == State::Firing && is_new(&event.incident)
            })
            .await
            .event;
        // Replace one of the original watchers, preferably the active one. Its replacement starts without
        // state files.
        let active =
            watchers.iter().position(|(name, _)| *name == firing.monitor.name && name.as_str() < "d");
        watchers.remove(active.unwrap_or(0));
        watchers.push(start(&cluster, replacement));
        cluster.boot(&server).unwrap();
        closed(&cluster, std::slice::from_ref(&firing.incident)).await;
        crashes.push((server, firing.incident.clone()));
    }
    let ids: Vec<String> = crashes.iter().map(|(_, id)| id.clone()).collect();
    let listed = closed(&cluster, &ids).await;
    assert_eq!(
        listed.iter().map(|one| one["incident"].as_str()).collect::<BTreeSet<_>>().len(),
        listed.len()
    );
    let pages = listed.iter().filter(|one| one["check"] == "META_001" && one["severity"] == "critical");
    assert_eq!(pages.clone().count(), 3, "{listed:#?}");
    for (one, (server, _)) in pages.zip(&crashes) {
        assert!(
            one["name"] == *server && one["cause"] == "crashed" && one["duration_ms"].is_u64(),
            "{one:#}"
        );
    }

    // With no other watcher left, a restarted watcher must restore the history from its own file.
    watchers.truncate(1);
    let (name, last) = &mut watchers[0];
    let file = cluster.dir().join(format!("{name}.state.incidents"));
    closed(&cluster, &ids).await;
    last.signal("TERM").unwrap();
    last.wait().unwrap();
    last.restart().unwrap();
    closed(&cluster, &ids).await;
    let text = history(&cluster, &["--since", "1h"]).await.unwrap();
    assert_eq!(text.matches("UTC  critical   META_001").count(), 3, "{text}");
    let admin = cluster.admin().await.unwrap();
    for (body, has_it) in [("", true), (r#"{"since":"0s"}"#, false)] {
        let reply = admin.request("metawatch.history", body.into()).await.unwrap();
        let reply: Value = serde_json::from_slice(&reply.payload).unwrap();
        assert_eq!(reply.to_string().contains(&ids[0]), has_it, "{reply:#}");
    }

    last.kill().unwrap();
    std::fs::write(&file, &std::fs::read(&file).unwrap()[..500]).unwrap();
    last.restart().unwrap();
    assert!(closed(&cluster, &[]).await.iter().all(|one| one["incident"] != ids[0]));
    assert_eq!(last.log().matches("It has been moved aside").count(), 1, "only the history: {}", last.log());
}

#[tokio::test]
async fn forwarder_fetches_missed_events() {
    let mut cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let credentials = ["--user", "metawatch", "--password", "metawatch", "--inbox-prefix", "_METAWATCH"];
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &credentials).unwrap();
    watch.expect_status(Status::Ok).await;
    let (late, away) = (Mock::default(), Mock::default());
    let hooks = [late.listen().await, away.listen().await].map(|address| format!("http://{address}/"));
    let state = cluster.dir().join("forward");
    let with_state = ["--webhook", &hooks[1], "--state", state.to_str().unwrap()];
    let least = [("NATS_USER", "metawatch"), ("NATS_PASSWORD", "metawatch")];
    let forwarder = Forwarder::start_in(&cluster, &with_state, &least);
    let has_asked = || std::fs::read_to_string(&state).is_ok_and(|text| text.contains("\"known_until\":{\""));
    crate::forward_restart::wait_until(has_asked).await;
    forwarder.kill().await;

    let server = cluster.follower("").await.unwrap();
    cluster.kill(&server).unwrap();
    let incident = watch.expect_peer(&server, State::Firing).await.event.incident;
    let _late = Forwarder::start_in(&cluster, &["--webhook", &hooks[0]], &least);
    late.first(&incident, "firing").await;
    cluster.boot(&server).unwrap();
    late.first(&incident, "resolved").await;
    let _back = Forwarder::start_in(&cluster, &with_state, &least);
    for (mock, is_over) in [(late, false), (away, true)] {
        let page = mock.first(&incident, "firing").await;
        let (head, _) = mock.sent(1).await.into_iter().find(|(_, body)| *body == page).unwrap();
        assert_eq!(head.contains("metawatch-already-over: true"), is_over, "{head}");
        assert!(page["cause"]["kind"] == "crashed" && page["group"]["online"] == 2, "{page:#}");
        assert!(page["advice"][0]["do"].is_string(), "{page:#}");
        assert_eq!(mock.first(&incident, "resolved").await["reason"], "recovered");
    }
}
