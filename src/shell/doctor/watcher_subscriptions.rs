//! Listens for other watchers while everything else is checked.

use async_nats::{Client, Message, Subscriber};
use futures_util::stream::{SelectAll, select_all};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::base::name::Name;
use crate::decide::watcher_report::{KnownGroup, WatcherReport};
use crate::publish::event::Heartbeat;
use crate::tools::doctor::watchers::Watchers;

/// The most messages that are read in total.
const MESSAGES_MAX: usize = 10_000;

/// The subscriptions to the messages of other watchers.
pub(super) struct WatcherSubscriptions {
    subscribers: SelectAll<Subscriber>,
    pub(super) watchers: Watchers,
    /// The system that the last heartbeat named.
    pub(super) system: Option<String>,
    /// The groups that it listed.
    pub(super) report: WatcherReport,
}

impl WatcherSubscriptions {
    /// Listens on the watching connection.
    pub(super) async fn listen(client: &Client, prefix: &str) -> Self {
        let subscriber = client.subscribe(format!("{prefix}.watcher.*")).await;
        let mut others = Self {
            subscribers: select_all(subscriber),
            watchers: Watchers::default(),
            system: None,
            report: WatcherReport::default(),
        };
        others.subscribe_to_heartbeats(client, prefix).await;
        others
    }

    /// Listens for heartbeats on this connection, too.
    pub(super) async fn subscribe_to_heartbeats(&mut self, client: &Client, prefix: &str) {
        if let Ok(subscriber) = client.subscribe(format!("{prefix}.heartbeat")).await {
            self.subscribers.push(subscriber);
        }
    }

    /// Handles what has arrived and what arrives until `until`. Waits for nothing more if enough is known,
    /// but what has arrived counts in any case: it may be from a second active watcher, or from another
    /// version.
    pub(super) async fn receive_until(&mut self, until: Instant) {
        for _ in 0..MESSAGES_MAX {
            let next = self.subscribers.next();
            let received = if self.watchers.tell_enough() {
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
            });
            self.report.groups = known.collect();
            self.system = heartbeat.and_then(|it| it.system);
        } else {
            self.watchers.message(&message.payload);
        }
    }
}
