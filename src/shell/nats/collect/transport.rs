//! The collector's connection to NATS: it sends and receives, and decides nothing.

use std::sync::atomic::Ordering;

use async_nats::connection::State;
use async_nats::{Message, Subscriber};
use futures_util::{FutureExt, StreamExt};
use tokio::task::coop::unconstrained;

use crate::observe::wire::{ADVISORIES, ELECTIONS};
use crate::shell::nats::connect::{Link, LinkEvent};

/// A message or a connection event from the transport.
#[derive(Debug)]
pub(crate) enum Incoming {
    /// A message on the inbox.
    Reply(Message),
    /// A server event: a shutdown, lame duck mode, or a storage or membership advisory.
    ServerEvent(Message),
    /// A meta group has elected a leader.
    Elected(Message),
    /// Something happened to the connection.
    Link(LinkEvent),
}

/// What the collector subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subscription {
    /// The replies: `<inbox>.*.*`.
    Inbox,
    /// `$SYS.SERVER.*.SHUTDOWN`.
    Shutdown,
    /// `$SYS.SERVER.*.LAMEDUCK`.
    Lameduck,
    /// `$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED`.
    Elected,
    /// `$JS.EVENT.ADVISORY.SERVER.*`.
    Advisories,
}

/// The connection to the servers. Tests use their own implementation.
pub(crate) trait Transport {
    /// Waits for the next message or connection event. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Incoming>;
    /// Returns a message or connection event that has already arrived, without waiting.
    fn ready(&mut self) -> Option<Incoming>;
    /// Publishes a request. Returns whether the client accepted it.
    fn ask(&mut self, subject: &str, payload: &str, reply: String) -> impl Future<Output = bool>;
    /// Subscribes, or resubscribes after a permission denial.
    fn listen(&mut self, subscription: Subscription) -> impl Future<Output = ()>;
    /// Fails over from a server in lame duck mode, if another server is known. Returns whether it did.
    fn leave(&mut self) -> impl Future<Output = bool>;
    /// Returns how many connection events were dropped because their queue was full.
    fn dropped(&self) -> u64;
    /// Whether there is a connection now.
    fn connected(&self) -> bool;
    /// Returns how many times the client has connected. Callers compare the number to detect a reconnect.
    fn generation(&self) -> u64;
    /// Returns the ID of the connected server; empty when not known.
    fn server_id(&self) -> String;
    /// Returns the name of the connected server; empty when not known.
    fn server_name(&self) -> String;
    /// Returns the prefix of the reply subjects.
    fn inbox(&self) -> &str;
}

/// The transport over a NATS connection.
#[derive(Debug)]
pub(crate) struct NatsTransport {
    pub(super) link: Link,
    inbox: String,
    /// One entry for each of [`Subscription::ALL`].
    subscribers: [Option<Subscriber>; 5],
}

impl NatsTransport {
    /// Takes over the connection. It has no subscriptions yet.
    pub(crate) fn new(link: Link) -> Self {
        let inbox = link.client.new_inbox();
        Self { link, inbox, subscribers: Default::default() }
    }
}

impl Transport for NatsTransport {
    async fn next(&mut self) -> Incoming {
        let [replies, shutdowns, lameducks, elections, advisories] = &mut self.subscribers;
        let incoming = tokio::select! {
            // Handle connection events first, because a disconnect or a permission denial changes how the
            // collector interprets the messages that follow.
            biased;
            Some(event) = self.link.events.recv() => return Incoming::Link(event),
            message = next_message(replies) => Incoming::Reply(message),
            message = next_message(shutdowns) => Incoming::ServerEvent(message),
            message = next_message(lameducks) => Incoming::ServerEvent(message),
            message = next_message(advisories) => Incoming::ServerEvent(message),
            message = next_message(elections) => Incoming::Elected(message),
        };
        self.link.state.record_received();
        incoming
    }

    fn ready(&mut self) -> Option<Incoming> {
        if let Ok(event) = self.link.events.try_recv() {
            return Some(Incoming::Link(event));
        }
        // Fast path for replies, which arrive in thousands: skip the other subscriptions, and bypass tokio's
        // cooperative budget. Otherwise the client would read replies faster than this task handles them.
        let replies = self.subscribers[Subscription::Inbox as usize].as_mut();
        let reply = replies.and_then(|replies| unconstrained(replies.next()).now_or_never().flatten());
        let Some(message) = reply else { return self.next().now_or_never() };
        self.link.state.record_received();
        Some(Incoming::Reply(message))
    }

    async fn ask(&mut self, subject: &str, payload: &str, reply: String) -> bool {
        self.link.state.record_request();
        let sent =
            self.link.client.publish_with_reply(subject.to_owned(), reply, payload.to_owned().into()).await;
        sent.inspect_err(|error| tracing::debug!(%error, subject, "a request could not be sent")).is_ok()
    }

    async fn listen(&mut self, subscription: Subscription) {
        let subscribed = self.link.client.subscribe(subscription.subject(&self.inbox)).await;
        self.subscribers[subscription as usize] =
            subscribed.inspect_err(|error| tracing::warn!(%error, ?subscription, "cannot subscribe")).ok();
    }

    async fn leave(&mut self) -> bool {
        self.link.leave().await
    }

    fn dropped(&self) -> u64 {
        self.link.state.dropped()
    }

    fn connected(&self) -> bool {
        self.link.client.connection_state() == State::Connected
    }

    fn generation(&self) -> u64 {
        self.link.client.statistics().connects.load(Ordering::Relaxed)
    }

    fn server_id(&self) -> String {
        self.link.client.server_info().server_id
    }

    fn server_name(&self) -> String {
        self.link.client.server_info().server_name
    }

    fn inbox(&self) -> &str {
        &self.inbox
    }
}

impl Subscription {
    /// The variants, in the order of their declaration.
    pub(super) const ALL: [Self; 5] =
        [Self::Inbox, Self::Shutdown, Self::Lameduck, Self::Elected, Self::Advisories];

    /// Returns the subject to subscribe to.
    pub(super) fn subject(self, inbox: &str) -> String {
        match self {
            Self::Inbox => format!("{inbox}.*.*"),
            Self::Shutdown => "$SYS.SERVER.*.SHUTDOWN".to_owned(),
            Self::Lameduck => "$SYS.SERVER.*.LAMEDUCK".to_owned(),
            Self::Elected => ELECTIONS.to_owned(),
            Self::Advisories => ADVISORIES.to_owned(),
        }
    }
}

/// Returns the next message. Waits forever without a subscription, or when the client has ended.
pub(crate) async fn next_message(subscriber: &mut Option<Subscriber>) -> Message {
    if let Some(subscriber) = subscriber
        && let Some(message) = subscriber.next().await
    {
        return message;
    }
    std::future::pending().await
}
