//! The streams for `bench stops`: 43 in three accounts, which receive about 230 messages a second.

use serde_json::{Value, json};

pub(super) const ACCOUNTS: [&str; 3] = ["app", "shop", "lab"];

/// The servers' account configuration, whose exports let SHOP and LAB mirror the streams of APP.
pub(super) const ACCOUNTS_SECTION: &str = r#"
IMPORTS: [
  { service: { account: APP, subject: "$JS.API.CONSUMER.>" }, to: "JS.app.API.CONSUMER.>" }
  { service: { account: APP, subject: "$JS.FC.>" } }
  { stream: { account: APP, subject: "deliver.>" } }
]
accounts {
  SYS { users: [{ user: admin, password: admin }] }
  APP { jetstream: enabled, users: [{ user: app, password: app }], exports: [
    { service: "$JS.API.CONSUMER.>", response: stream }, { service: "$JS.FC.>" }, { stream: "deliver.>" }
  ] }
  SHOP { jetstream: enabled, users: [{ user: shop, password: shop }], imports: $IMPORTS }
  LAB { jetstream: enabled, users: [{ user: lab, password: lab }], imports: $IMPORTS }
}
system_account: SYS
"#;

const SECOND: u64 = 1_000_000_000;

/// What the publisher of a stream sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Messages that the stream must keep: until they are consumed or indefinitely, depending on its
    /// retention policy. One in ten has the subject `rare`.
    Kept,
    /// Like `Kept`, but the stream must keep only the messages on the subject `rare`.
    RareKept,
    /// Messages on 50 subjects, which may expire.
    Passing,
    /// KV traffic: one frequently updated key, some keys that get deleted and purged, and new keys that must
    /// be kept.
    Keys,
    /// Object store traffic. Each object has two chunks, and replaces an older object.
    Objects,
    Rollups,
    /// Messages with times to live of 2 to 20 s, and some without.
    Ttls,
    /// 20 messages at the start, which must be kept.
    Once,
    /// Like `Once`, and then the stream is sealed.
    Sealed,
    /// No publisher, because the stream mirrors or sources another stream.
    Copied,
    None,
}

/// What the client of a consumer does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Worker {
    Reliable,
    /// The client needs a second delivery for some messages, and never acknowledges one in 20.
    Failing,
    Absent,
}

pub(super) struct Spec {
    pub(super) name: &'static str,
    pub(super) config: Value,
    pub(super) traffic: Traffic,
    /// How many messages are published per second.
    pub(super) rate: u32,
    pub(super) consumers: Vec<(Value, Worker)>,
}

impl Spec {
    fn new(name: &'static str, traffic: Traffic, rate: u32, mut config: Value) -> Self {
        config["name"] = json!(name);
        config["num_replicas"] = json!(config["num_replicas"].as_u64().unwrap_or(3));
        if traffic != Traffic::Copied {
            config["subjects"] = json!([format!("{name}.>")]);
        }
        Self { name, config, traffic, rate, consumers: Vec::new() }
    }

    /// Returns the stream's configuration with ten times its age, size or count limit; `None` if it has no
    /// such limit.
    pub(super) fn with_raised_limit(&self) -> Option<Value> {
        let limit = ["max_age", "max_bytes", "max_msgs"].into_iter().find(|it| self.config[it].is_u64())?;
        let mut config = self.config.clone();
        config[limit] = json!(10 * self.config[limit].as_u64()?);
        Some(config)
    }

    fn read_by(mut self, name: &str, worker: Worker, subject: Option<&str>) -> Self {
        let mut config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": 2 * SECOND});
        match worker {
            Worker::Reliable => {}
            Worker::Failing => config["max_deliver"] = json!(3),
            Worker::Absent => config["pause_until"] = json!("2100-01-01T00:00:00Z"),
        }
        if let Some(subject) = subject {
            config["filter_subject"] = json!(format!("{}.{subject}", self.name));
        }
        self.consumers.push((config, worker));
        self
    }
}

fn bucket(history: u64) -> Value {
    json!({"max_msgs_per_subject": history, "discard": "new", "allow_direct": true, "allow_rollup_hdrs": true,
        "deny_delete": true})
}

/// Returns the streams of an account. Some use message TTLs or paused consumers, which nats-server 2.10
/// ignores. No interest stream uses memory storage, because a restarted replica of one would really be
/// missing messages.
pub(super) fn of(account: &str) -> Vec<Spec> {
    use Traffic::{Copied, Kept, Keys, Objects, Once, Passing, RareKept, Rollups, Sealed, Ttls};
    use Worker::{Absent, Failing, Reliable};
    let (interest, queue) = (json!({"retention": "interest"}), json!({"retention": "workqueue"}));
    let mut sessions = bucket(1);
    (sessions["max_age"], sessions["storage"]) = (json!(30 * SECOND), json!("memory"));
    let remote =
        json!({"name": "ORDERS", "external": {"api": "JS.app.API", "deliver": format!("deliver.{account}")}});
    let mut streams = vec![
        Spec::new("ORDERS", Kept, 4, json!({}))
            .read_by("all", Reliable, None)
            .read_by("paused", Absent, None),
        Spec::new("JOBS", Kept, 8, queue).read_by("worker", Failing, None),
        Spec::new("EVENTS", Kept, 8, interest.clone())
            .read_by("audit", Reliable, None)
            .read_by("mail", Failing, None),
        Spec::new("FANOUT", Kept, 4, interest).read_by("usual", Reliable, Some("usual")).read_by(
            "paused",
            Absent,
            Some("rare"),
        ),
        Spec::new("KV_LATEST", Keys, 10, bucket(1)),
        Spec::new("KV_HISTORY", Keys, 6, bucket(5)),
        Spec::new("KV_SESSIONS", Passing, 3, sessions),
        Spec::new("OBJ_FILES", Objects, 2, json!({"allow_rollup_hdrs": true, "discard": "new"})),
        Spec::new("RECENT", Passing, 10, json!({"max_age": 10 * SECOND})),
        match account {
            "app" => Spec::new("RING", Passing, 10, json!({"max_msgs": 100})),
            "shop" => Spec::new("SIZED", Passing, 10, json!({"max_bytes": 8_000})),
            _ => Spec::new("UNREAD", Passing, 10, json!({"retention": "interest", "max_age": 10 * SECOND}))
                .read_by("paused", Absent, None),
        },
    ];
    streams.extend(match account {
        "app" => [
            Spec::new("METRICS", Passing, 4, json!({"max_age": 20 * SECOND})),
            Spec::new("MIRROR", Copied, 0, json!({"mirror": {"name": "ORDERS"}})),
            Spec::new("SEALED", Sealed, 0, json!({})),
            Spec::new("NOTICES", RareKept, 10, json!({"retention": "interest"})).read_by(
                "paused",
                Absent,
                Some("rare"),
            ),
            Spec::new("LOG", Kept, 1, json!({"num_replicas": 1})),
        ]
        .into(),
        "shop" => [
            Spec::new("TOKENS", Ttls, 4, json!({"allow_msg_ttl": true})),
            Spec::new("REMOTE", Copied, 0, json!({"mirror": remote})),
            Spec::new("IDLE", Once, 0, json!({"storage": "memory"})),
            Spec::new("TASKS", Kept, 3, json!({"retention": "workqueue", "storage": "memory"}))
                .read_by("usual", Reliable, Some("usual"))
                .read_by("rare", Reliable, Some("rare")),
        ]
        .into(),
        _ => vec![
            Spec::new("STATE", Rollups, 3, json!({"allow_rollup_hdrs": true})),
            Spec::new("SOURCED", Copied, 0, json!({"sources": [remote, {"name": "KV_SESSIONS"}]})),
            Spec::new("OFFERS", Ttls, 8, json!({"retention": "workqueue", "allow_msg_ttl": true}))
                .read_by("new", Reliable, Some("new.*"))
                .read_by("paused", Absent, Some("key.*")),
            Spec::new("EMPTY", Traffic::None, 0, json!({})),
        ],
    });
    streams
}
