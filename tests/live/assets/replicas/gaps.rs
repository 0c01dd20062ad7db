//! Tests replicas whose message counts differ.
//!
//! A difference can be a gap, where a replica is missing messages that it should have, or harmless leftovers
//! such as deleted messages that a crash brought back. The main test has both in one cluster, because a rule
//! that refused every stop, or none, would pass a test with only one kind.

use std::collections::BTreeSet;
use std::fs;
use std::ops::RangeInclusive;
use std::time::Duration;

use async_nats::{HeaderMap, Request};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Site, set};
use crate::cluster::Layout;
use crate::cluster::application::{Application, names};
use crate::fixtures::commands::{ADMIN, allowed, connect, eventually, next_event, refused, run_json};

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
/// An interest stream with short-lived consumers. A race makes its replicas differ intermittently.
const NOTICES: &str = "NOTICES";
/// A KV bucket with history, in which a crash brings purged revisions back.
const BUCKET: &str = "KV_PRICES";
/// The servers' MQTT session stream, in which a crash brings closed sessions back.
const SESSIONS: &str = "$MQTT_sess";
/// A stream from which s2 and s3 lose the same block file.
const TRACKS: &str = "TRACKS";
/// A stream below its size limit, from which s2 loses the first block file.
const LEDGER: &str = "LEDGER";
/// A stream with one message per subject, in which a crash brings deleted tasks back.
const TASKS: &str = "TASKS";
/// A busy stream whose `max_age` was raised. Its replicas differ because each applied the change at a
/// different time.
const RAISED: &str = "RAISED";
/// The number of messages that are pending for the durable consumer of an interest stream.
const BACKLOG: u64 = 50;

#[tokio::test]
async fn ok_to_stop_tells_missing_messages_from_harmless_extras() {
    let extra = "mqtt { host: 127.0.0.1, port: -1, stream_replicas: 3 }\n".to_owned();
    let mut site = Site::start(Layout { extra, ..Layout::cluster(3) }, "2.12.8").await;
    // Connect to s1, the only server that this test never stops.
    site.app = Application(connect(&site.cluster.url("s1"), "app").await);
    let mut clients = site.busy_interest_stream(NOTICES, "file").await;
    clients.spawn(churn_consumers(site.app.clone()));
    site.revive_deleted_messages_on_s2().await;
    let _readings = site.raise_max_age().await;

    join_all(SERVERS.map(|server| site.expect_stop_allowed(server))).await;
    site.expect_impact(&[], &[]).await;
    site.expect_strict_unknown().await;

    site.stream_with_small_blocks(TRACKS, 3).await;
    site.stream_with_small_blocks(LEDGER, 3).await;
    site.lose_blocks("s3", &[(TRACKS, 2)]).await;
    site.lose_blocks("s2", &[(TRACKS, 2), (LEDGER, 1)]).await;
    let (orders, _publisher) = site.empty_a_replica_on_s2().await;
    let orders = orders.as_str();
    let [complete, second, third] = site.counts(TRACKS).await;
    assert!(
        second < complete && second == third,
        "the servers made other holes: {complete}, {second}, {third}"
    );

    // Start the watcher only now, so that it sees the harmless differences and the real gaps together. Any
    // false alert would then fire no later than the correct one.
    let (_watcher, mut events) = site.watch("s1", orders).await;
    site.expect_blocking("s1", TRACKS, &format!("s3 is missing {} messages", complete - third)).await;
    site.expect_gaps("s1", &[orders, TRACKS, LEDGER]).await;
    site.expect_gaps("s3", &[orders, LEDGER]).await;
    let impact = site.expect_impact(&[], &[orders, TRACKS, LEDGER]).await;
    let on_s2 = names_where(&impact["no_margin"], |it| it["reason"].to_string().contains("s2"));
    assert_eq!(on_s2, set(&[orders, TRACKS, LEDGER]), "{impact:#}");
    let ignored = [orders, TRACKS, LEDGER].map(|stream| format!("--ignore APP/{stream}")).join(" ");
    allowed(&site.urls, ADMIN, &format!("s1 {ignored}")).await;
    next_event(&mut events, |event| {
        let blames = |stream| event["check"] == "META_107" && event.to_string().contains(stream);
        assert!(![NOTICES, BUCKET, SESSIONS, TASKS, RAISED].into_iter().any(blames), "{event:#}");
        // The alert must list all three streams and point to the rebuild procedure.
        [orders, TRACKS, LEDGER, "explain rebuild"].into_iter().all(blames)
    })
    .await;
    // Stopping s2 must be allowed so that it can be rebuilt: s1 is complete, and s1 and s3 form a quorum.
    site.expect_stop_allowed("s2").await;
}

#[tokio::test]
async fn incomplete_r5_replica_blocks_stopping_other_servers() {
    let mut site = Site::start(Layout::cluster(5), "2.12.8").await;
    site.app = Application(connect(&site.cluster.url("s1"), "app").await);
    site.stream_with_small_blocks(TRACKS, 5).await;
    allowed(&site.urls, ADMIN, "s5").await;
    site.lose_blocks("s2", &[(TRACKS, 2)]).await;
    allowed(&site.urls, ADMIN, "s2").await;
    site.expect_blocking("s5", TRACKS, "s2 is missing").await;
}

#[tokio::test]
async fn replica_missing_unconsumed_jobs_blocks_server_stop() {
    const JOBS: &str = "JOBS";
    let mut site = Site::start(Layout::cluster(3), "2.12.8").await;
    site.app = Application(connect(&site.cluster.url("s3"), "app").await);
    let config = json!({"num_replicas": 3, "retention": "workqueue", "max_bytes": 120_000,
        "max_age": 604_800_000_000_000_u64});
    site.stream(JOBS, config, 800).await;
    let config = json!({"durable_name": "worker", "ack_policy": "explicit"});
    site.api(&format!("CONSUMER.CREATE.{JOBS}.worker"), json!({"stream_name": JOBS, "config": config})).await;
    site.lose_blocks("s2", &[(JOBS, 2)]).await;
    site.move_consumer_off_s2(JOBS).await;
    let [total, incomplete, _] = site.counts(JOBS).await;
    let block = total - incomplete;
    site.expect_blocking("s1", JOBS, &format!("s2 is missing {block} messages")).await;

    // Consume all but the last 20 messages of the block that s2 lost. s2 then merely seems to start at a
    // later sequence, but the missing messages must still block the stop.
    site.consume(JOBS, 1..=2 * block - 20).await;
    site.expect_blocking("s1", JOBS, "s2 is missing 20 messages").await;

    site.consume(JOBS, 2 * block - 19..=2 * block).await;
    allowed(&site.urls, ADMIN, "s1").await;
    site.restart("s1").await;
    allowed(&site.urls, ADMIN, "s2").await;
    site.consume(JOBS, 2 * block + 1..=total).await;
}

/// As after a power cut, all Raft logs are set back, and only s3 has kept the latest messages.
#[tokio::test]
async fn outdated_replica_blocks_stops_until_it_is_rebuilt() {
    let mut site = Site::start(Layout::cluster(3), "2.15.1").await;
    site.app = Application(connect(&site.cluster.url("s1"), "app").await);
    let publish = async |site: &Site, count| site.app.fill(&[(TRACKS.to_owned(), 0)], count).await.unwrap();
    let with_all_stopped = async |site: &mut Site, script: &str| {
        site.counts(TRACKS).await;
        for server in SERVERS {
            site.cluster.stop(server).await.unwrap();
        }
        let mut shell = tokio::process::Command::new("sh");
        assert!(
            shell.args(["-ec", script]).current_dir(site.cluster.dir()).status().await.unwrap().success()
        );
        ["s1", "s2"].into_iter().for_each(|server| site.cluster.boot(server).unwrap());
        site.holders(TRACKS).await;
    };
    site.stream(TRACKS, json!({"num_replicas": 3}), 100).await;
    with_all_stopped(&mut site, "for s in s1 s2 s3; do cp -a $s/js $s/old; done").await;
    site.cluster.boot("s3").unwrap();
    publish(&site, 100).await;
    let set_back = "rm -r s3/old/jetstream/APP; mv s3/js/jetstream/APP s3/old/jetstream
        for s in s1 s2 s3; do rm -r $s/js; mv $s/old $s/js; done";
    with_all_stopped(&mut site, set_back).await;
    // The proof is a message that is newer than the old ones by more than any clock skew.
    sleep(Duration::from_secs(6)).await;
    site.app.request_with_retry(TRACKS, &json!("new")).await.unwrap();
    let (_watcher, mut events) = site.watch("s1", TRACKS).await;
    site.cluster.boot("s3").unwrap();
    next_event(&mut events, |event| event.to_string().contains("hold different messages")).await;

    publish(&site, 200).await;
    assert_eq!(site.counts(TRACKS).await, [301; 3]);
    for server in SERVERS {
        site.expect_blocking(server, TRACKS, "s3 is missing messages that another replica has, and holds")
            .await;
    }
    let blocks = site.cluster.stream_dir("s3", TRACKS).join("msgs");
    let has_new_message = || {
        let mut files = fs::read_dir(&blocks).unwrap().filter_map(|file| fs::read(file.ok()?.path()).ok());
        files.any(|bytes| String::from_utf8_lossy(&bytes).contains("\"new\""))
    };
    assert!(!has_new_message());
    allowed(&site.urls, ADMIN, &format!("s3 --ignore APP/{TRACKS}")).await;
    site.cluster.stop("s3").await.unwrap();
    fs::remove_dir_all(site.cluster.stream_dir("s3", TRACKS)).unwrap();
    site.cluster.boot("s3").unwrap();
    allowed(&site.urls, ADMIN, "s1").await;
    eventually(async || (has_new_message(), json!("s3 still lacks the new message"))).await;
}

/// Assertions on the results of `ok-to-stop`.
impl Site {
    async fn expect_stop_allowed(&self, server: &str) {
        let response = allowed(&self.urls, ADMIN, server).await;
        // Later restarts can remove the differences in these streams, so compare with the servers' current
        // states.
        let states = self.states(RAISED).await;
        let differs = states.iter().any(|state| state["first_seq"] != states[0]["first_seq"]);
        assert_eq!(names(&response["differing"]).contains(RAISED), differs, "{states:?}: {response:#}");
        for stream in [BUCKET, SESSIONS, TASKS] {
            let counts = self.counts(stream).await;
            let differs = counts.iter().any(|count| *count != counts[0]);
            assert_eq!(
                names(&response["differing"]).contains(stream),
                differs,
                "{stream} has {counts:?}: {response:#}"
            );
        }
    }

    /// Checks that `--strict` reports an unknown result for s2, because message counts cannot prove that its
    /// extra messages are unneeded.
    async fn expect_strict_unknown(&self) {
        eventually(async || {
            let (code, response) = run_json(&self.urls, ADMIN, "ok-to-stop s2 --strict").await;
            assert_ne!(code, 0, "{response:#}");
            let uncertain = names_where(&response["changing"], |it| it["may_have_holes"] == true);
            (code == 3 && uncertain.is_superset(&set(&[BUCKET, SESSIONS, TASKS])), response)
        })
        .await;
        allowed(&self.urls, ADMIN, &format!("s3 --strict --ignore APP/{NOTICES} --ignore APP/{RAISED}"))
            .await;
    }

    /// Waits until exactly these streams block stopping `server`, each because of a gap on s2.
    async fn expect_gaps(&self, server: &str, streams: &[&str]) {
        eventually(async || {
            let response = refused(&self.urls, ADMIN, server).await;
            let with_gaps =
                names_where(&response["blocking"], |it| it["because"].to_string().contains("s2 is missing"));
            (with_gaps == set(streams) && with_gaps == names(&response["blocking"]), response)
        })
        .await;
    }
}

fn names_where(list: &Value, is_expected: impl Fn(&&Value) -> bool) -> BTreeSet<String> {
    names(&list.as_array().into_iter().flatten().filter(is_expected).cloned().collect())
}

/// Workloads and fault injection. The servers' message counts confirm that a fault has taken effect.
impl Site {
    /// Creates an interest stream with a backlog, and publishes 60 messages a second that don't match its
    /// consumer's filter.
    async fn busy_interest_stream(&self, name: &str, storage: &str) -> JoinSet<()> {
        let config = json!({"num_replicas": 3, "retention": "interest", "storage": storage,
            "subjects": [format!("{name}.*")]});
        self.stream(name, config, 0).await;
        let wanted = format!("{name}.wanted");
        let config = json!({"durable_name": "worker", "ack_policy": "explicit", "filter_subject": wanted});
        self.api(&format!("CONSUMER.CREATE.{name}.worker"), json!({"stream_name": name, "config": config}))
            .await;
        // Wait until every replica has the consumer, because a replica without it sees no interest and would
        // skip the messages.
        eventually(async || {
            let states = self.states(name).await;
            (states.iter().all(|state| state["consumer_count"] == 1), json!(states))
        })
        .await;
        for number in 0..BACKLOG {
            self.app.request_with_retry(&wanted, &json!(number)).await.unwrap();
        }
        self.keep_publishing(format!("{name}.other"))
    }

    /// Pulls from the consumer `worker`, checks that it delivers exactly these sequences, and acknowledges
    /// them.
    async fn consume(&self, stream: &str, sequences: RangeInclusive<u64>) {
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.worker");
        for sequence in sequences {
            let request = Request::new().inbox(self.app.0.new_inbox());
            let ack = self.app.0.send_request(next.clone(), request).await.unwrap().reply.unwrap();
            assert_eq!(ack.split('.').nth(5), Some(&*sequence.to_string()), "{ack}");
            self.app.0.request(ack, "".into()).await.unwrap();
        }
    }

    fn keep_publishing(&self, subject: String) -> JoinSet<()> {
        let (client, mut clients) = (self.app.0.clone(), JoinSet::new());
        clients.spawn(async move {
            loop {
                client.publish(subject.clone(), "x".into()).await.unwrap();
                sleep(Duration::from_millis(16)).await;
            }
        });
        clients
    }

    async fn revive_deleted_messages_on_s2(&mut self) {
        let config = json!({"num_replicas": 3, "subjects": ["$KV.PRICES.>"], "max_msgs_per_subject": 5,
            "discard": "new", "allow_rollup_hdrs": true, "deny_delete": true});
        self.stream(BUCKET, config, 0).await;
        self.app.request_with_retry("$KV.PRICES.kept", &json!(0)).await.unwrap();
        let config = json!({"num_replicas": 3, "subjects": ["task.*"], "max_msgs_per_subject": 1});
        self.stream(TASKS, config, 0).await;
        self.app.request_with_retry("task.open", &json!(0)).await.unwrap();
        eventually(async || (self.mqtt_session("kept", false).await, json!("no MQTT session"))).await;
        eventually(async || {
            for number in 0..6 {
                self.mqtt_session(&format!("brief{number}"), true).await;
                self.write_and_purge(&format!("$KV.PRICES.{number}")).await;
                self.update_and_delete(&format!("task.{number}")).await;
            }
            join_all([BUCKET, SESSIONS, TASKS].map(|stream| self.counts(stream))).await;
            // Give the session deletions time to replicate. `counts` doesn't wait for them, because they
            // don't advance the stream's sequence.
            sleep(Duration::from_secs(1)).await;
            self.cluster.kill("s2").unwrap();
            self.cluster.boot("s2").unwrap();
            self.cluster.wait_until_healthy().await.unwrap();
            let counts = join_all([BUCKET, SESSIONS, TASKS].map(|stream| self.counts(stream))).await;
            (counts.iter().all(|[s1, s2, s3]| s2 > s1 && s1 == s3), json!({"no leftovers": counts}))
        })
        .await;
    }

    /// Raises `max_age` on a busy stream until its replicas start at different sequences. Returns the
    /// publisher.
    async fn raise_max_age(&self) -> JoinSet<()> {
        let config =
            |seconds: u64| json!({"name": RAISED, "num_replicas": 3, "max_age": seconds * 1_000_000_000});
        self.stream(RAISED, config(1), 0).await;
        let (publisher, update) =
            (self.keep_publishing(RAISED.to_owned()), format!("STREAM.UPDATE.{RAISED}"));
        eventually(async || {
            self.api(&update, config(1)).await;
            sleep(Duration::from_millis(1_500)).await;
            self.api(&update, config(3_600)).await;
            sleep(Duration::from_millis(500)).await;
            let states = self.states(RAISED).await;
            (states.iter().any(|state| state["first_seq"] != states[0]["first_seq"]), json!(states))
        })
        .await;
        publisher
    }

    /// Creates a stream with several block files. The server uses 32 kB blocks if `max_bytes` is below 128
    /// kB.
    async fn stream_with_small_blocks(&self, name: &str, replicas: usize) {
        self.stream(name, json!({"num_replicas": replicas, "max_bytes": 120_000}), 800).await;
    }

    /// Writes two revisions of a task and deletes the second. After a crash, the server restores the first
    /// revision, because the message that replaced it is gone.
    async fn update_and_delete(&self, task: &str) {
        self.app.request_with_retry(task, &json!("queued")).await.unwrap();
        let ack = self.app.request_with_retry(task, &json!("running")).await.unwrap();
        self.api(&format!("STREAM.MSG.DELETE.{TASKS}"), json!({"seq": ack["seq"], "no_erase": true})).await;
    }

    async fn write_and_purge(&self, key: &str) {
        for revision in 0..5 {
            self.app.request_with_retry(key, &json!(revision)).await.unwrap();
        }
        let mut headers = HeaderMap::new();
        headers.insert("KV-Operation", "PURGE");
        headers.insert("Nats-Rollup", "sub");
        self.app.0.publish_with_headers(key.to_owned(), headers, "".into()).await.unwrap();
    }

    /// Connects with MQTT 3.1.1, subscribes, and disconnects, which ends a clean session. Returns whether
    /// that worked.
    async fn mqtt_session(&self, client: &str, is_clean: bool) -> bool {
        const CONNECT: u8 = 0x10;
        const WITH_CREDENTIALS: u8 = 0xc0;
        const ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];
        const RESUMED: [u8; 4] = [0x20, 2, 1, 0];
        const SUBSCRIBE: [u8; 8] = [0x82, 6, 0, 1, 0, 1, b'a', 0];
        const DISCONNECT: [u8; 2] = [0xe0, 0];
        let log = fs::read_to_string(self.cluster.dir().join("s1/log")).unwrap();
        let (_, address) = log.lines().find_map(|line| line.split_once("mqtt://")).unwrap();
        let text = |text: &str| [&[0, text.len() as u8], text.as_bytes()].concat();
        let options = vec![4, WITH_CREDENTIALS | (u8::from(is_clean) << 1), 0, 0];
        let body = [text("MQTT"), options, text(client), text("app"), text("app")].concat();
        let (mut socket, mut reply) = (TcpStream::connect(address).await.unwrap(), [0; 4]);
        socket.write_all(&[vec![CONNECT, body.len() as u8], body].concat()).await.unwrap();
        socket.read_exact(&mut reply).await.is_ok()
            && [ACCEPTED, RESUMED].contains(&reply)
            && socket.write_all(&SUBSCRIBE).await.is_ok()
            && socket.read_exact(&mut [0; 5]).await.is_ok()
            && socket.write_all(&DISCONNECT).await.is_ok()
            && socket.read_to_end(&mut Vec::new()).await.is_ok()
    }

    async fn lose_blocks(&mut self, server: &str, blocks: &[(&str, u32)]) {
        join_all(blocks.iter().map(|(stream, _)| self.counts(stream))).await;
        self.cluster.stop(server).await.unwrap();
        for (stream, block) in blocks {
            fs::remove_file(self.cluster.stream_dir(server, stream).join(format!("msgs/{block}.blk")))
                .unwrap();
        }
        self.cluster.boot(server).unwrap();
        self.cluster.wait_until_healthy().await.unwrap();
    }

    /// Creates busy interest streams with memory storage until restarting s2 leaves its replica empty. That
    /// usually happens to a follower of a new stream, but not to the leader. Returns the stream's name and
    /// its publisher.
    async fn empty_a_replica_on_s2(&mut self) -> (String, JoinSet<()>) {
        for name in (0..20).map(|number| format!("ORDERS{number}")) {
            let publisher = self.busy_interest_stream(&name, "memory").await;
            if self.holders(&name).await[0] != "s2" {
                self.restart("s2").await;
                self.cluster.wait_until_healthy().await.unwrap();
                if self.counts(&name).await[1] == 0 {
                    self.move_consumer_off_s2(&name).await;
                    return (name, publisher);
                }
            }
            self.api(&format!("STREAM.DELETE.{name}"), json!({})).await;
        }
        panic!("no restart has emptied a replica");
    }

    /// Moves the consumer's leader off s2. A consumer leader counts pending messages in its local replica, so
    /// on s2 its count would not reveal that s2 is missing messages.
    async fn move_consumer_off_s2(&self, stream: &str) {
        eventually(async || {
            let info = self.api(&format!("CONSUMER.INFO.{stream}.worker"), json!({})).await;
            if info["cluster"]["leader"] == "s2" {
                self.api(&format!("CONSUMER.LEADER.STEPDOWN.{stream}.worker"), json!({})).await;
            }
            (info["num_pending"].as_u64() >= Some(BACKLOG), info)
        })
        .await;
    }

    /// Waits until each replica has reached the stream's present sequence, and returns their numbers of
    /// messages.
    async fn counts(&self, stream: &str) -> [u64; 3] {
        self.holders(stream).await;
        let last = self.states(stream).await.iter().filter_map(|state| state["last_seq"].as_u64()).max();
        let states = eventually(async || {
            let states = self.states(stream).await;
            (states.iter().all(|state| state["last_seq"].as_u64() >= last.or(Some(1))), json!(states))
        });
        let states = states.await;
        [0, 1, 2].map(|index| states[index]["messages"].as_u64().unwrap())
    }

    /// Returns the stream state that each server reports for its own replica, or null if it has none.
    async fn states(&self, stream: &str) -> Vec<Value> {
        let admin = Application(connect(&self.cluster.url("s1"), "admin").await);
        let state = async |server| {
            let request = json!({"server_name": server, "account": "APP", "streams": true});
            let reply = admin.request_with_retry("$SYS.REQ.SERVER.PING.JSZ", &request).await.unwrap();
            let mut listed =
                reply["data"]["account_details"][0]["stream_detail"].as_array().into_iter().flatten();
            listed.find(|it| it["name"] == stream).map_or(Value::Null, |it| it["state"].clone())
        };
        join_all(SERVERS.map(&state)).await
    }
}

/// Keeps creating ephemeral consumers that read nothing and then expire.
async fn churn_consumers(app: Application) {
    let config = json!({"ack_policy": "explicit", "deliver_policy": "new",
        "filter_subject": format!("{NOTICES}.other"), "inactive_threshold": 300_000_000});
    let request = json!({"stream_name": NOTICES, "config": config}).to_string();
    loop {
        app.request(&format!("$JS.API.CONSUMER.CREATE.{NOTICES}"), request.clone(), Duration::from_secs(2))
            .await
            .ok();
        sleep(Duration::from_millis(700)).await;
    }
}
