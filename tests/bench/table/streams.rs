//! The application's streams and consumers, which are the same in every row.

use serde_json::{Value, json};

use super::layout::{Layout, Server};

#[derive(Clone)]
pub(super) struct Stream {
    pub(super) name: String,
    pub(super) domain: &'static str,
    pub(super) config: Value,
    pub(super) replicas: usize,
    pub(super) is_busy: bool,
    /// The durable consumers. `one` has one replica, and `all` as many as the stream.
    pub(super) consumers: &'static [&'static str],
}

impl Stream {
    /// Whether an acknowledged delivery removes the message.
    pub(super) fn is_queue(&self) -> bool {
        !self.config["retention"].is_null()
    }

    /// Returns how many messages the stream starts with, so that its consumers always have a backlog.
    pub(super) fn initial_messages(&self) -> u64 {
        match &*self.name {
            "MIRROR" => 0,
            "ARCHIVE" => 600,
            _ => 50,
        }
    }

    pub(super) fn consumer_request(&self, name: &str) -> Value {
        json!({"stream_name": self.name, "config": {"durable_name": name, "ack_policy": "explicit",
            "ack_wait": 5_000_000_000_u64, "num_replicas": usize::from(name == "one")}})
    }
}

pub(super) fn busy_on(server: &str) -> String {
    format!("BUSY_{}", server.to_uppercase())
}

pub(super) fn idle_on(server: &str) -> String {
    format!("IDLE_{}", server.to_uppercase())
}

pub(super) fn all(layout: Layout) -> Vec<Stream> {
    let servers: Vec<Server> = layout.servers().into_iter().filter(|server| !server.is_spare).collect();
    let home = servers.iter().find(|server| server.site == layout.home()).expect("the site has servers");
    let stream = |name: &str, server: &Server, replicas, is_busy, consumers, mut config: Value| {
        (config["name"], config["num_replicas"]) = (json!(name), json!(replicas));
        if name != "MIRROR" {
            config["subjects"] = json!([format!("{name}.>")]);
        }
        config["placement"] = match replicas {
            1 => json!({"tags": [server.name]}),
            2 => json!({"cluster": server.site, "tags": [name]}),
            _ => json!({"cluster": server.site}),
        };
        Stream { name: name.to_owned(), domain: server.domain, config, replicas, is_busy, consumers }
    };
    let bucket = json!({"max_msgs_per_subject": 1, "discard": "new", "allow_direct": true,
        "allow_rollup_hdrs": true, "deny_delete": true});
    let mut streams = vec![
        stream("R2_FILE", home, 2, true, &[], json!({})),
        stream("R2_MEMORY", home, 2, true, &[], json!({"storage": "memory"})),
        stream("R3_FILE", home, 3, true, &["all", "one"], json!({})),
        stream("R3_MEMORY", home, 3, true, &["all"], json!({"storage": "memory"})),
        stream("QUEUE", home, 3, true, &["all"], json!({"retention": "workqueue"})),
        stream("INTEREST", home, 3, true, &["all"], json!({"retention": "interest"})),
        stream("KV_BUCKET", home, 3, true, &[], bucket),
        stream("MIRROR", home, 3, false, &[], json!({"mirror": {"name": "R3_FILE"}})),
        // With `max_bytes` below 128 kB, the messages span several block files of 32 kB.
        stream("ARCHIVE", home, 3, false, &[], json!({"max_bytes": 120_000, "discard": "new"})),
    ];
    for server in &servers {
        streams.push(stream(&busy_on(&server.name), server, 1, true, &["all"], json!({})));
        streams.push(stream(&idle_on(&server.name), server, 1, false, &[], json!({})));
    }
    streams
}
