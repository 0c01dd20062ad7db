//! What `forward` receives: alerts, heartbeats, and replies to its requests for missed events.

use std::time::Duration;

use async_nats::{Message, Subscriber};
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::base::failure::Failure;
use crate::base::rejection::Rejection;
use crate::base::text::printable;
use crate::doctor::forwarders;
use crate::doctor::rights::SHIPPED_INBOX;
use crate::forward::{ConnectionStatus, Forward};
use crate::message::{Event, Heartbeat};
use crate::shell::clock::Clock;
use crate::shell::daemon::log;
use crate::shell::nats::connect::{Link, LinkEvent, Operation};
use crate::shell::nats::listen::{handle_denied_subscription, read, subscribe, wait_until};
use crate::shell::nats::service::history::request;

/// How long to pause reading heartbeats while waiting for a watcher's incident history. Both reveal incidents
/// that the forwarder has missed, but only the history includes their cause and advice.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The subscriptions of one connection.
pub(super) struct Subscriptions {
    link: Link,
    rejection: watch::Receiver<Option<Rejection>>,
    prefix: String,
    alerts: Subscriber,
    heartbeats: Subscriber,
    /// A dummy subscription by which `doctor` recognizes a forwarder in the servers' subscription lists. It
    /// is read only so that stray messages don't pile up.
    marker: Subscriber,
    inbox: String,
    replies: Subscriber,
    /// When to stop waiting for a watcher's incident history; `None` if no such request is pending.
    reply_deadline: Option<Instant>,
    /// Whether the server has denied the history request, or the subscription to its inbox, on this
    /// connection.
    denied: bool,
}

/// An input from the NATS connection.
pub(super) enum FeedMessage {
    Link(LinkEvent),
    /// Servers have started or stopped rejecting the credentials. Holds the resulting connection status.
    Rejection(ConnectionStatus),
    Alert(Message),
    Heartbeat(Message),
    Reply(Message),
    NoReply,
}

impl FeedMessage {
    /// Returns the state of the connection, if this input changes it.
    pub(super) fn link(&self) -> Option<ConnectionStatus> {
        match self {
            Self::Link(LinkEvent::Connected) => Some(ConnectionStatus::Up),
            Self::Link(LinkEvent::Disconnected) => Some(ConnectionStatus::Lost),
            Self::Rejection(link) => Some(*link),
            // Other connection events don't change the status. In particular, if one server rejects our
            // credentials, another may still accept them.
            Self::Link(_) | Self::Alert(_) | Self::Heartbeat(_) | Self::Reply(_) | Self::NoReply => None,
        }
    }
}

/// Returns the subjects of alerts and of heartbeats.
pub(super) fn subjects(prefix: &str) -> (String, String) {
    (format!("{prefix}.alert.>"), format!("{prefix}.heartbeat"))
}

impl Subscriptions {
    pub(super) async fn open(link: Link, prefix: &str) -> Result<Self, Failure> {
        let ((alerts, heartbeats), inbox) = (subjects(prefix), link.client.new_inbox());
        let subscriptions = Self {
            alerts: subscribe(&link.client, &alerts).await?,
            heartbeats: subscribe(&link.client, &heartbeats).await?,
            marker: subscribe(&link.client, &forwarders::marker(prefix)).await?,
            replies: subscribe(&link.client, &inbox).await?,
            inbox,
            rejection: link.failover_handle().rejection(),
            link,
            prefix: prefix.to_owned(),
            reply_deadline: None,
            denied: false,
        };
        // Flush the subscriptions before the caller logs that forwarding has started. A failure is harmless,
        // because the client subscribes again when it reconnects.
        timeout(REPLY_TIMEOUT, subscriptions.link.client.flush()).await.ok();
        Ok(subscriptions)
    }

    /// Waits for the next input. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> FeedMessage {
        tokio::select! {
            biased;
            Some(event) = self.link.events.recv() => FeedMessage::Link(event),
            Ok(()) = self.rejection.changed() => FeedMessage::Rejection(self.connection_status()),
            Some(message) = self.alerts.next() => FeedMessage::Alert(message),
            Some(message) = self.marker.next() => FeedMessage::Alert(message),
            Some(message) = self.replies.next() => FeedMessage::Reply(message),
            Some(message) = self.heartbeats.next(), if self.reply_deadline.is_none() => FeedMessage::Heartbeat(message),
            () = wait_until(self.reply_deadline) => FeedMessage::NoReply,
        }
    }

    fn connection_status(&self) -> ConnectionStatus {
        if self.link.client.connection_state() == async_nats::connection::State::Connected {
            return ConnectionStatus::Up;
        }
        self.rejection.borrow().map_or(ConnectionStatus::Lost, ConnectionStatus::Rejected)
    }

    /// Passes an input to `forward`, and queries the watchers' history if events may have been missed.
    pub(super) async fn handle(
        &mut self,
        input: FeedMessage,
        forward: &mut Forward,
        clock: Clock,
    ) -> Result<(), Failure> {
        let now = clock.now();
        let unreadable = |message: &Message, detail: String| {
            tracing::warn!(subject = %printable(&message.subject), detail, "cannot read a message");
        };
        if let Some(link) = input.link() {
            forward.set_connection_status(link, now);
        }
        let mut is_behind = false;
        match input {
            FeedMessage::Link(event) => {
                let (alerts, heartbeats) = subjects(&self.prefix);
                handle_denied_subscription(&event, &alerts, &heartbeats, &mut forward.are_heartbeats_denied)?;
                is_behind = self.handle_connection_event(&event).await?;
            }
            FeedMessage::Rejection(_) => {}
            FeedMessage::Alert(message) => {
                match (read::<Event>(&message.payload), str::from_utf8(&message.payload)) {
                    (Ok(event), Ok(raw)) => forward.handle_event(&event, raw, now).iter().for_each(log),
                    (Err(detail), _) => unreadable(&message, detail),
                    (_, Err(error)) => unreadable(&message, error.to_string()),
                }
            }
            FeedMessage::Heartbeat(message) => match read::<Heartbeat>(&message.payload) {
                Ok(heartbeat) => {
                    is_behind = forward.is_behind(&heartbeat, now);
                    forward.heartbeat(&heartbeat, now).iter().for_each(log);
                }
                Err(detail) => unreadable(&message, detail),
            },
            FeedMessage::Reply(message) => {
                self.reply_deadline = None;
                match serde_json::from_slice(&message.payload) {
                    Ok(excerpt) => forward.catch_up(&excerpt, now).iter().for_each(log),
                    Err(error) => tracing::debug!(%error, "no watcher has returned its history"),
                }
            }
            FeedMessage::NoReply => self.reply_deadline = None,
        }
        if is_behind && !self.denied {
            let (subject, body) = request(&self.prefix, &forward.query(now));
            let sent = timeout(
                REPLY_TIMEOUT,
                self.link.client.publish_with_reply(subject, self.inbox.clone(), body),
            );
            self.reply_deadline =
                matches!(sent.await, Ok(Ok(()))).then(|| clock.instant(now.plus(REPLY_TIMEOUT)));
        }
        Ok(())
    }

    /// Handles a connection event. Returns true if alerts may have been missed, as after a reconnect, so that
    /// the caller should request the watchers' incident history.
    async fn handle_connection_event(&mut self, event: &LinkEvent) -> Result<bool, Failure> {
        let LinkEvent::PermissionDenied { operation, subject } = event else {
            let has_gap = matches!(event, LinkEvent::Connected | LinkEvent::SlowConsumer);
            self.denied &= !has_gap;
            return Ok(has_gap && self.reply_deadline.is_none());
        };
        if *subject == self.inbox && !subject.starts_with(SHIPPED_INBOX) {
            self.inbox = format!("{SHIPPED_INBOX}.{subject}");
            self.replies = subscribe(&self.link.client, &self.inbox).await?;
            return Ok(true);
        }
        let requests = format!("{}.alerts", self.prefix);
        let is_ours = *subject == self.inbox || (*operation == Operation::Publish && *subject == requests);
        if is_ours && !std::mem::replace(&mut self.denied, true) {
            let hint =
                format!("allow this user to publish to {requests}, and to subscribe to its --inbox-prefix");
            tracing::warn!(
                subject,
                hint,
                "cannot query the watchers, so missed alerts lack their cause and advice"
            );
        }
        Ok(false)
    }
}
