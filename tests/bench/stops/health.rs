//! Decides from the servers' replies whether a stream is healthy. It shares no code with `ok-to-stop`.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::workload::{Kind, Stream};

/// The `JSZ` and `RAFTZ` replies of the running servers.
#[derive(Default, Serialize)]
pub(super) struct Snapshot {
    jsz: Vec<Value>,
    raftz: Vec<Value>,
}

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

async fn request_all(admin: &Client, endpoint: &str, request: Value, servers: usize) -> Option<Vec<Value>> {
    let (inbox, subject) = (admin.new_inbox(), format!("$SYS.REQ.SERVER.PING.{endpoint}"));
    let mut messages = admin.subscribe(inbox.clone()).await.ok()?;
    admin.publish_with_reply(subject, inbox, request.to_string().into()).await.ok()?;
    let mut replies = Vec::new();
    while replies.len() < servers
        && let Ok(Some(message)) = timeout(Duration::from_secs(1), messages.next()).await
    {
        // There may be no replies, because nats-server 2.10.25 doesn't support `RAFTZ`.
        replies.push(serde_json::from_slice(&message.payload).ok()?);
    }
    Some(replies)
}

impl Snapshot {
    pub(super) async fn take(admin: &Client, servers: usize) -> Self {
        let (jsz, raftz) = tokio::join!(
            request_all(admin, "JSZ", json!({"consumer": true, "config": true}), servers),
            request_all(admin, "RAFTZ", json!({"account": "APP"}), servers)
        );
        Self { jsz: jsz.unwrap_or_default(), raftz: raftz.unwrap_or_default() }
    }

    pub(super) fn servers(&self) -> usize {
        self.jsz.len()
    }

    /// Whether `server` may hold a replica of `stream`: either it is known to, or it did not respond.
    pub(super) fn may_hold(&self, server: &str, stream: &str) -> bool {
        self.holders(stream).contains(server)
            || self.jsz.iter().all(|reply| reply["server"]["name"] != server)
    }

    pub(super) fn shows_voters(&self) -> bool {
        !self.raftz.is_empty()
    }

    /// Returns each replica of a stream or of a `STREAM/consumer`, with the name of its server.
    fn replicas(&self, asset: &str) -> Vec<(&str, &Value)> {
        let (stream, consumer) = asset.split_once('/').map_or((asset, None), |(a, b)| (a, Some(b)));
        let on = |reply| {
            let reply: &Value = reply;
            let accounts = each(&reply["data"]["account_details"]);
            let mut streams = accounts.flat_map(|account| each(&account["stream_detail"]));
            let mut own = streams.find(|own| own["name"] == stream)?;
            if let Some(consumer) = consumer {
                own = each(&own["consumer_detail"]).find(|own| own["name"] == consumer)?;
            }
            Some((reply["server"]["name"].as_str()?, own))
        };
        self.jsz.iter().filter_map(on).collect()
    }

    pub(super) fn holders(&self, stream: &str) -> BTreeSet<String> {
        self.replicas(stream).into_iter().map(|(server, _)| server.to_owned()).collect()
    }

    /// Returns what is wrong with a stream or its consumers.
    pub(super) fn problem(&self, stream: &Stream) -> Option<String> {
        let states = self.replicas(&stream.name).into_iter().map(|(_, own)| {
            let number = |field: &str| own["state"][field].as_u64().unwrap_or(0);
            // Ignore `last_seq` for an empty mirror, because only its leader reports a non-zero value.
            let is_empty_mirror = stream.kind == Kind::Mirror && number("messages") == 0;
            let last = if is_empty_mirror { 0 } else { number("last_seq") };
            (last, if stream.kind.drains() { 0 } else { number("messages") })
        });
        let states: BTreeSet<(u64, u64)> = states.collect();
        let of_consumer = |(name, own): &(String, usize)| {
            self.group_problem(name, if *own == 0 { stream.replicas } else { *own })
        };
        self.group_problem(&stream.name, stream.replicas)
            .or_else(|| stream.consumers.iter().find_map(of_consumer))
            .or_else(|| (states.len() > 1).then(|| format!("its replicas differ: {states:?}")))
    }

    fn group_problem(&self, asset: &str, size: usize) -> Option<String> {
        let replicas = self.replicas(asset);
        if replicas.len() != size {
            return Some(format!("{asset} has {} of {size} replicas", replicas.len()));
        }
        let leads = |server: &str| replicas.iter().all(|(_, own)| own["cluster"]["leader"] == server);
        let Some((_, leader)) = replicas.iter().find(|(server, _)| leads(server)) else {
            return Some(format!("{asset} has no leader"));
        };
        let followers: Vec<&Value> = each(&leader["cluster"]["replicas"]).collect();
        if followers.len() + 1 != size || followers.iter().any(|follower| follower["current"] != true) {
            return Some(format!("the followers of {asset} are not current"));
        }
        let group = leader["cluster"]["raft_group"].as_str().filter(|_| size > 1)?;
        let mut sizes = self.raftz.iter().filter_map(|reply| reply["data"]["APP"][group]["size"].as_u64());
        sizes.find(|voters| *voters != size as u64).map(|voters| format!("{asset} has {voters} voters"))
    }
}
