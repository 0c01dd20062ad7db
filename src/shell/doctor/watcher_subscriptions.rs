//! Listens for running watchers while `doctor` performs its other checks.

use async_nats::{Client, Message, Subscriber};
use futures_util::stream::{SelectAll, select_all};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::base::name::Name;
use crate::decide::watcher_report::{KnownGroup, WatcherReport};
use crate::doctor::watchers::Watchers;
use crate::message::Heartbeat;

/// The maximum total number of messages to read.
const MESSAGES_MAX: usize = 10_000;

/// The subscriptions to the messages of other watchers.
#[derive(Default)]
pub(super) struct WatcherSubscriptions {
    subscribers: SelectAll<Subscriber>,
    pub(super) watchers: Watchers,
    /// The system name or ID from the last watcher heartbeat.
    pub(super) system: Option<String>,
    /// The meta groups that the last heartbeat listed.
    pub(super) report: WatcherReport,
}

impl WatcherSubscriptions {
    /// Subscribes to watcher messages and heartbeats on the polling connection.
    pub(super) async fn listen(client: &Client, prefix: &str) -> Self {
        let subscriber = client.subscribe(format!("{prefix}.watcher.*")).await;
        let mut others = Self { subscribers: select_all(subscriber), ..Self::default() };
        others.subscribe_to_heartbeats(client, prefix).await;
        others
    }

    pub(super) async fn subscribe_to_heartbeats(&mut self, client: &Client, prefix: &str) {
        if let Ok(subscriber) = client.subscribe(format!("{prefix}.heartbeat")).await {
            self.subscribers.push(subscriber);
        }
    }

    /// Handles messages until `until`, or until `is_enough` says so. Messages that are already
    /// queued are always handled, because they may reveal a second active watcher or a different version.
    pub(super) async fn receive_until(&mut self, until: Instant, is_enough: fn(&Watchers) -> bool) {
        for _ in 0..MESSAGES_MAX {
            let next = self.subscribers.next();
            let received = if is_enough(&self.watchers) {
                next.now_or_never()
            } else {
                timeout_at(until, next).await.ok()
            };
            let Some(Some(message)) = received else { return };
            self.handle_message(&message);
        }
    }

    fn handle_message(&mut self, message: &Message) {
        if message.subject.ends_with(".heartbeat") {
            self.watchers.heartbeat(&message.payload);
            let heartbeat: Option<Heartbeat> = serde_json::from_slice(&message.payload).ok();
            let groups = heartbeat.iter().flat_map(|it| &it.groups).filter(|group| !group.name.is_empty());
            let known = groups.map(|group| KnownGroup {
                name: Name::new(&group.name),
                domain: Name::new(&group.domain),
                answering: group.answering.unwrap_or(0),
                unreachable: None,
                inventory: None,
                removed_server_ids: Vec::new(),
            });
            self.report.groups = known.collect();
            self.system = heartbeat.and_then(|it| it.system);
        } else {
            self.watchers.message(&message.payload);
        }
    }
}
