//! Describes a refusal, and saves what is needed to investigate it.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use async_nats::Client;
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::cluster::Cluster;

pub(super) fn reasons(result: &Value) -> String {
    let first = [&result["blocking"][0], &result["changing"][0]].into_iter().find(|asset| asset.is_object());
    let asset = first.map(|asset| format!("; {} {}", asset["stream"], asset["because"]));
    format!("{}{}", result["summary"], asset.unwrap_or_default())
}

/// Saves the answer with the servers' `JSZ` and `RAFTZ` replies, and the logs.
pub(super) async fn save(dir: &Path, answer: &Value, admin: &Client, cluster: &Cluster) -> io::Result<()> {
    let (jsz, raftz) = tokio::join!(
        request_all(admin, "JSZ", json!({"consumer": true, "config": true})),
        request_all(admin, "RAFTZ", json!({"account": "APP"}))
    );
    fs::create_dir_all(dir)?;
    fs::write(
        dir.join("evidence.json"),
        format!("{:#}", json!({"answer": answer, "jsz": jsz, "raftz": raftz})),
    )?;
    for name in cluster.names() {
        fs::copy(cluster.dir().join(&name).join("log"), dir.join(format!("{name}.log")))?;
    }
    fs::copy(cluster.dir().join("watcher.log"), dir.join("watcher.log")).map(drop)
}

async fn request_all(admin: &Client, endpoint: &str, request: Value) -> Option<Vec<Value>> {
    let (inbox, subject) = (admin.new_inbox(), format!("$SYS.REQ.SERVER.PING.{endpoint}"));
    let mut messages = admin.subscribe(inbox.clone()).await.ok()?;
    admin.publish_with_reply(subject, inbox, request.to_string().into()).await.ok()?;
    let mut replies = Vec::new();
    while replies.len() < 3
        && let Ok(Some(message)) = timeout(Duration::from_secs(1), messages.next()).await
    {
        // There may be no replies, because nats-server 2.10.25 doesn't support `RAFTZ`.
        replies.push(serde_json::from_slice(&message.payload).ok()?);
    }
    Some(replies)
}
