//! An application with a client on every server. Each client uses every stream and consumer of its domain,
//! and records when they fail. It runs on its own thread, because mounting a disk blocks the script's.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, ConnectOptions, Message};
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::ack_log::AckLog;
use super::layout::Server;
use super::pause;
use super::record::{API, Asset, Recorder, Span};
use super::streams::Stream;
use super::system::ensure;
use crate::cluster::application::Application;
use crate::cluster::background::Background;
use crate::network::hosts::address;

const TIMEOUT: Duration = Duration::from_secs(2);
const PUBLISH_EVERY: f64 = 1.0;
/// Consumers read half as fast as the publishers write, so a working one always has a message to deliver.
const PULL_EVERY: f64 = 2.0;
const AUDIT_EVERY: f64 = 3.0;

/// Returns a client that stays with one server.
pub(super) async fn connect(server: &Server, user: &str, password: &str) -> io::Result<Application> {
    let options = ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned())
        .ignore_discovered_servers()
        .retry_on_initial_connect()
        .ping_interval(TIMEOUT)
        .connection_timeout(TIMEOUT)
        .reconnect_delay_callback(|_| Duration::from_millis(250));
    options.connect(format!("{}:4222", address(server.host))).await.map(Application).map_err(io::Error::other)
}

pub(super) struct Workload {
    pub(super) clients: Vec<(Server, Application)>,
    /// Pauses the job that creates and deletes a stream, which leaves the meta log idle.
    pub(super) is_job_paused: AtomicBool,
    logs: BTreeMap<String, Mutex<AckLog>>,
    next_number: AtomicU64,
    recorder: Recorder,
}

impl Workload {
    pub(super) async fn connect(
        servers: Vec<Server>,
        streams: &[Stream],
        recorder: &Recorder,
        thread: &Background,
    ) -> io::Result<Arc<Self>> {
        let mut clients = Vec::new();
        for server in servers {
            let own = server.clone();
            // A client's I/O runs on the thread that created it.
            let (sender, client) = tokio::sync::oneshot::channel();
            thread.spawn(async move { drop(sender.send(connect(&own, "app", "APP_PASSWORD").await)) });
            clients.push((server, client.await.map_err(io::Error::other)??));
        }
        let logs = streams.iter().map(|it| (it.name.clone(), Mutex::new(AckLog::new(&it.name)))).collect();
        let (is_job_paused, next_number) = Default::default();
        Ok(Arc::new(Self { clients, is_job_paused, logs, next_number, recorder: recorder.clone() }))
    }

    pub(super) fn log(&self, stream: &str) -> MutexGuard<'_, AckLog> {
        self.logs[stream].lock().expect("no holder of the lock panics")
    }

    pub(super) fn clients_in(&self, domain: &str) -> impl Iterator<Item = &(Server, Application)> + Clone {
        self.clients.iter().filter(move |(server, _)| server.domain == domain)
    }

    /// Starts all traffic. The job runs in `home`.
    pub(super) fn start(self: &Arc<Self>, streams: &[Stream], home: &Server, thread: &Background) {
        let add = |name: &str, domain: &str, in_memory, is_written| {
            let worked =
                self.clients_in(domain).map(|(it, _)| (it.name.clone(), self.recorder.now())).collect();
            let asset =
                Asset { domain: domain.to_owned(), in_memory, is_written, worked, ..Asset::default() };
            self.recorder.get().assets.insert(name.to_owned(), asset);
        };
        for stream in streams {
            let in_memory = stream.config["storage"] == "memory";
            add(&stream.name, stream.domain, in_memory, stream.is_busy);
            thread.spawn(self.clone().audit(stream.clone()));
            for (server, client) in self.clients_in(stream.domain).cloned() {
                for consumer in stream.consumers.iter().map(|name| format!("{}/{name}", stream.name)) {
                    add(&consumer, stream.domain, in_memory, true);
                    thread.spawn(self.clone().consume(
                        server.name.clone(),
                        client.clone(),
                        consumer,
                        stream.clone(),
                    ));
                }
                if stream.is_busy {
                    thread.spawn(self.clone().keep_publishing(server.name, client, stream.name.clone()));
                }
            }
        }
        for (server, client) in self.clients.iter().cloned() {
            add(&format!("{API}{}", server.domain), server.domain, false, true);
            thread.spawn(self.clone().use_api(server.clone(), client.clone()));
            thread.spawn(self.clone().exchange_core_messages(server, client));
        }
        thread.spawn(self.clone().create_and_delete(home.clone()));
    }

    /// Waits for the next multiple of this many seconds. Requests that are sent together cost the servers far
    /// less CPU time, so more rows can run at once.
    async fn tick(&self, seconds: f64) {
        pause(seconds - self.recorder.now() % seconds).await;
    }

    /// Records the result of a request that has just ended. Failures in a row become one span.
    fn note(&self, asset: &str, server: &str, sent: f64, has_worked: bool) {
        let (record, now) = (&mut *self.recorder.get(), self.recorder.now());
        let Some(Asset { failures, worked, .. }) = record.assets.get_mut(asset) else { return };
        let (failures, worked) =
            (failures.entry(server.to_owned()).or_default(), worked.entry(server.to_owned()).or_default());
        match failures.last_mut() {
            _ if has_worked => *worked = sent,
            Some(last) if last.0 > *worked => last.1 = now,
            _ => failures.push(Span(sent, now)),
        }
    }

    /// Publishes one message, and returns whether it was acknowledged.
    pub(super) async fn publish(&self, client: &Application, stream: &str) -> bool {
        let (number, sent) = (self.next_number.fetch_add(1, Relaxed), self.recorder.now());
        // A quarter of the bucket's messages overwrite one key, so no audit may expect them.
        let is_overwritten = stream == "KV_BUCKET" && number.is_multiple_of(4);
        let subject =
            format!("{stream}.{}", if stream == "KV_BUCKET" && !is_overwritten { number } else { 0 });
        let ack = request(client, &subject, format!("{number:100}")).await;
        let Some(sequence) = ack.unwrap_or_default()["seq"].as_u64() else { return false };
        let mut log = self.log(stream);
        log.consumed.extend(is_overwritten.then_some(number));
        log.add(sequence, number, Span(sent, self.recorder.now()), &mut self.recorder.get());
        true
    }

    async fn keep_publishing(self: Arc<Self>, server: String, client: Application, stream: String) {
        loop {
            let sent = self.recorder.now();
            self.note(&stream, &server, sent, self.publish(&client, &stream).await);
            self.tick(PUBLISH_EVERY).await;
        }
    }

    async fn consume(self: Arc<Self>, server: String, client: Application, consumer: String, stream: Stream) {
        let (client, next) = (client.0, format!("$JS.API.CONSUMER.MSG.NEXT.{}", consumer.replace('/', ".")));
        let inbox = client.new_inbox();
        let Ok(mut messages) = client.subscribe(inbox.clone()).await else { return };
        loop {
            // Late answers would otherwise pass for those of later pulls. Their messages are delivered again.
            while messages.next().now_or_never().flatten().is_some() {}
            let sent = self.recorder.now();
            let pull = async {
                is_connected(&client).then_some(())?;
                let request = r#"{"batch": 1, "no_wait": true}"#.into();
                client.publish_with_reply(next.clone(), inbox.clone(), request).await.ok()?;
                let message = messages.next().await?;
                if stream.is_queue() {
                    self.log(&stream.name).consumed.extend(number_in(&message));
                }
                client.request(message.reply?, "+ACK".into()).await.ok()
            };
            self.note(&consumer, &server, sent, timeout(TIMEOUT, pull).await.is_ok_and(|ack| ack.is_some()));
            self.tick(PULL_EVERY).await;
        }
    }

    /// Looks for lost messages through each client in turn, and records where the replicas are.
    async fn audit(self: Arc<Self>, stream: Stream) {
        let (name, subject) = (&stream.name, format!("$JS.API.STREAM.INFO.{}", stream.name));
        for (server, client) in self.clients_in(stream.domain).cycle() {
            let sent = self.recorder.now();
            let reply = request(client, &subject, r#"{"deleted_details": true}"#.to_owned()).await;
            let is_deleted =
                reply.as_ref().is_err_and(|error| error.to_string().contains("stream not found"));
            let info = reply.unwrap_or_default();
            let has_leader = info["cluster"]["leader"].is_string();
            if !stream.is_busy {
                self.note(name, &server.name, sent, has_leader);
            }
            if has_leader || is_deleted {
                self.log(name).audit(
                    &info["state"],
                    Span(sent, self.recorder.now()),
                    &mut self.recorder.get(),
                );
            }
            let followers =
                info["cluster"]["replicas"].as_array().into_iter().flatten().map(|it| &it["name"]);
            let holders = followers.chain([&info["cluster"]["leader"]]).filter_map(Value::as_str);
            let holders: BTreeSet<String> = holders.map(str::to_owned).collect();
            if let Some(asset) = self.recorder.get().assets.get_mut(name).filter(|_| has_leader)
                && asset.holders.last().is_none_or(|(_, last)| *last != holders)
            {
                asset.holders.push((sent, holders));
            }
            self.tick(if has_leader || is_deleted { AUDIT_EVERY } else { 1.0 }).await;
        }
    }

    /// Reads a whole stream, and compares each message with the one that was acknowledged.
    pub(super) async fn read_back(&self, client: &Application, stream: &str) -> io::Result<()> {
        let (inbox, mut numbers) = (client.0.new_inbox(), BTreeMap::new());
        let mut messages = client.0.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
        let config = json!({"ack_policy": "none", "deliver_subject": inbox, "mem_storage": true});
        let create = json!({"stream_name": stream, "config": config});
        client.request_with_retry(&format!("$JS.API.CONSUMER.CREATE.{stream}"), &create).await?;
        while let Some(message) = timeout(5 * TIMEOUT, messages.next()).await? {
            // The reply subject ends in the stream sequence, the consumer sequence, a time and the backlog.
            let tokens = Vec::from_iter(message.reply.iter().flat_map(|subject| subject.rsplit('.')));
            numbers.extend(tokens.get(3).and_then(|it| it.parse().ok()).zip(number_in(&message)));
            if tokens.first() == Some(&"0") {
                break;
            }
        }
        self.log(stream).compare(&numbers, self.recorder.now(), &mut self.recorder.get());
        Ok(())
    }

    async fn use_api(self: Arc<Self>, server: Server, client: Application) {
        loop {
            let sent = self.recorder.now();
            let names = request(&client, "$JS.API.STREAM.NAMES", String::new()).await;
            self.note(&format!("{API}{}", server.domain), &server.name, sent, names.is_ok());
            self.tick(PULL_EVERY).await;
        }
    }

    /// Sends 100 kB a second to the client of each other server.
    async fn exchange_core_messages(self: Arc<Self>, own: Server, client: Application) {
        let Ok(mut incoming) = client.0.subscribe(format!("core.{}", own.name)).await else { return };
        let payload = bytes::Bytes::from(vec![0; 25_000]);
        loop {
            tokio::select! {
                _ = incoming.next() => {}
                () = self.tick(1.0) => for (other, _) in self.clients_in(own.domain).flat_map(|it| [it; 4]) {
                    if other.name != own.name && is_connected(&client.0) {
                        client.0.publish(format!("core.{}", other.name), payload.clone()).await.ok();
                    }
                }
            }
        }
    }

    async fn create_and_delete(self: Arc<Self>, home: Server) {
        let config =
            json!({"name": "TEMP", "num_replicas": 3, "placement": {"cluster": home.site}}).to_string();
        for (_, client) in self.clients_in(home.domain).cycle() {
            if !self.is_job_paused.load(Relaxed) {
                request(client, "$JS.API.STREAM.DELETE.TEMP", String::new()).await.ok();
                request(client, "$JS.API.STREAM.CREATE.TEMP", config.clone()).await.ok();
                request(client, "TEMP", "a message".to_owned()).await.ok();
            }
            self.tick(AUDIT_EVERY).await;
        }
    }
}

fn is_connected(client: &Client) -> bool {
    client.connection_state() == State::Connected
}

/// Sends a request, unless the client is disconnected and would queue it.
async fn request(client: &Application, subject: &str, payload: String) -> io::Result<Value> {
    ensure(is_connected(&client.0), "disconnected")?;
    client.request(subject, payload, TIMEOUT).await
}

fn number_in(message: &Message) -> Option<u64> {
    serde_json::from_slice(&message.payload).ok()
}
