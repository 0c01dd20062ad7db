//! Translates the client's connection events into typed ones, and chooses the server for each reconnect.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{
    ClientError, ConnectErrorKind, Event, ReconnectToServer, Server, ServerAddr, ServerError, ServerInfo,
};
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use crate::doctor::Operation;

use super::dial::Dialer;
use super::servers::{Candidate, DisconnectReason, LostConnection, ServerPool};
use super::{RESPONSE_TIMEOUT, diagnose};
use crate::base::rejection::Rejection;

/// Something that happened to the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkEvent {
    /// Connected, for the first time or again.
    Connected,
    /// The connection is lost; the client is reconnecting.
    Disconnected,
    /// The server denied a publish or a subscription. The error is asynchronous, so the original call
    /// succeeds.
    PermissionDenied {
        /// The operation that was denied.
        operation: Operation,
        /// The subject that was denied.
        subject: String,
    },
    /// A subscription was not read fast enough, and messages were dropped.
    SlowConsumer,
    /// The server rejected the credentials, on the current connection or during a reconnect.
    AuthorizationViolation,
    /// The server is about to stop and asks its clients to go elsewhere.
    LameDuck,
    /// The connection was closed on our side.
    Closed,
    /// Anything else, as the server or the client reported it.
    Error(String),
}

impl LinkEvent {
    /// Whether this kind of event can arrive in floods, which must not displace one-off events such as a
    /// disconnect.
    fn is_noise(&self) -> bool {
        matches!(self, Self::SlowConsumer | Self::Error(_) | Self::PermissionDenied { .. })
    }
}

/// How many connection attempts must fail before the reason is logged. A few failures are normal,
/// because a restart takes a second or two.
const FAILURES_BEFORE_LOGGING: usize = 7;
/// The capacity of the channel that broadcasts the subjects of permissions violations.
const DENIALS_MAX: usize = 16;

/// The state of a connection, shared by its owner and the callbacks of the client. It passes on the client's
/// connection events, chooses the next server after a loss, and logs once per outage what is wrong.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    /// The sender of the connection's events, with which background tasks also detect that it was dropped.
    pub(super) events: mpsc::Sender<LinkEvent>,
    /// Whether the last reconnect failed to authenticate.
    rejected: AtomicBool,
    /// Whether all servers or only some reject our credentials. Cleared by a successful connection.
    pub(super) rejection: watch::Sender<Option<Rejection>>,
    /// Wakes the task that tests our credentials on every server and updates `rejection`. Notified when a
    /// server rejects them, or when reconnects keep failing.
    pub(super) reconnect_failed: Notify,
    /// Notified after a reconnect, to wake the task that updates `rejection` if it is sleeping.
    pub(super) reconnected: Notify,
    /// Whether the reason for the failing reconnects has been logged during this outage.
    has_logged_failure: AtomicBool,
    /// The send time of the oldest unanswered request. Receiving any message clears it.
    unanswered: Mutex<Option<Instant>>,
    pub(super) dialer: Dialer,
    /// Whether the server is in lame duck mode. Receivers are also notified of every connect and disconnect.
    pub(super) lame_duck: watch::Sender<bool>,
    /// Broadcasts the denied subjects to tasks that don't own the connection's event queue.
    pub(super) denials: broadcast::Sender<String>,
    servers: Mutex<ServerPool>,
    /// How many events were dropped because the queue was full.
    dropped: AtomicU64,
}

impl ConnectionState {
    pub(super) fn new(events: mpsc::Sender<LinkEvent>, dialer: Dialer) -> Self {
        Self {
            events,
            rejected: AtomicBool::new(false),
            rejection: watch::Sender::new(None),
            reconnect_failed: Notify::new(),
            reconnected: Notify::new(),
            has_logged_failure: AtomicBool::new(false),
            unanswered: Mutex::new(None),
            lame_duck: watch::Sender::new(false),
            denials: broadcast::Sender::new(DENIALS_MAX),
            servers: Mutex::new(ServerPool::new(&dialer.config.servers, dialer.remembered())),
            dialer,
            dropped: AtomicU64::new(0),
        }
    }

    /// Records that a request was sent. If nothing is [received](Self::record_received) for a ping interval
    /// and the connection is then lost, the server is assumed to be frozen or partitioned, and is retried
    /// last.
    #[expect(clippy::disallowed_methods, reason = "a timer of the shell, not a time of the core")]
    pub(crate) fn record_request(&self) {
        self.unanswered().get_or_insert_with(Instant::now);
    }

    /// Records that a message was received, which shows that the server is responsive.
    pub(crate) fn record_received(&self) {
        *self.unanswered() = None;
    }

    fn unanswered(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unanswered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many connection events were dropped because their queue was full.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(super) fn servers(&self) -> MutexGuard<'_, ServerPool> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_disconnect_reason(&self) -> DisconnectReason {
        // Treat the server as frozen only if a request has gone unanswered for a whole ping interval. A
        // normal shutdown can also leave very recent requests unanswered.
        let reply_timeout = self.dialer.config.ping_interval;
        let unanswered = self.unanswered().take().is_some_and(|since| since.elapsed() >= reply_timeout);
        if unanswered { DisconnectReason::Silent } else { DisconnectReason::Closed }
    }

    /// Handles an event of the client.
    pub(super) fn receive(&self, event: Event) {
        let role = self.dialer.config.role;
        let prefix = role.prefix();
        if matches!(event, Event::Connected | Event::Disconnected | Event::LameDuckMode) {
            self.lame_duck.send_replace(event == Event::LameDuckMode);
        }
        match &event {
            Event::Connected => {
                self.rejected.store(false, Ordering::Relaxed);
                self.has_logged_failure.store(false, Ordering::Relaxed);
                self.rejection.send_if_modified(|rejection| rejection.take().is_some());
                self.reconnected.notify_waiters();
                self.log_reconnect();
            }
            // The client reports a failed reconnect attempt as this generic error.
            Event::ClientError(ClientError::Other(text)) => {
                self.rejected.store(is_auth_failure(text), Ordering::Relaxed);
                if is_auth_failure(text) {
                    self.reconnect_failed.notify_one();
                }
            }
            // The server no longer accepts our credentials. Don't log an error yet, because the reconnect may
            // find a renewed credentials file.
            Event::ServerError(ServerError::AuthorizationViolation) => self.servers().credentials_expired(),
            Event::ServerError(ServerError::Other(text)) if diagnose::is_auth_error(text) => {
                self.servers().credentials_expired();
            }
            // A disconnect isn't logged here, but with its reason during the reconnect.
            Event::Disconnected
            | Event::LameDuckMode
            | Event::Draining
            | Event::Closed
            | Event::SlowConsumer(_)
            | Event::ServerError(_)
            | Event::ClientError(_) => {}
        }
        // A failure to sign the nonce is a local problem, not a rejection by the server. `choose` logs it
        // instead.
        let rejected = matches!(&event, Event::ClientError(ClientError::Other(text)) if is_auth_failure(text) && !is_signing_failure(text));
        let Some(event) = translate(event) else { return };
        if rejected && !self.has_logged_failure.swap(true, Ordering::Relaxed) {
            let credential_source = self.dialer.credential_source.clone();
            tokio::spawn(async move {
                let failure = role.word(
                    credential_source.explain(diagnose::rejected(None, &credential_source.auth, role)).await,
                );
                tracing::error!(reason = %failure, hint = failure.hint(), "{prefix}authentication failed; retrying");
            });
        }
        tracing::debug!(?event, "connection");
        if let LinkEvent::PermissionDenied { subject, .. } = &event {
            self.denials.send(subject.clone()).ok();
        }
        // Reserve a quarter of the queue for one-off events, so that a flood of errors can't displace a
        // disconnect. Never block, because there may be no reader.
        let full = self.events.capacity() <= self.events.max_capacity() / 4;
        if (full && event.is_noise()) || self.events.try_send(event).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Chooses the server for the next reconnect from those that the client knows. `last` is the `INFO` of
    /// the previous server. Returns `None` before the first connection, which lets the client choose.
    ///
    /// This callback is the only place where we learn of a disconnect immediately, and why reconnects fail.
    pub(super) async fn choose(
        self: Arc<Self>,
        mut known: Vec<Server>,
        last: ServerInfo,
    ) -> Option<ReconnectToServer> {
        let (tries, last_tried, failures) = {
            let mut servers = self.servers();
            let last_tried = servers.current.clone()?;
            if self.dialer.is_sibling {
                return Some(ReconnectToServer { addr: last_tried, delay: Some(Duration::ZERO) });
            }
            servers.lost(self.take_disconnect_reason(), &last.server_name);
            let fallbacks = self.dialer.resolved.addresses_except(&servers.pool());
            known.retain(|server| !fallbacks.contains(&server.addr));
            let tries = servers.next(&known, self.rejected.load(Ordering::Relaxed))?;
            (tries, last_tried, servers.failed_attempts())
        };
        if failures > 0 {
            self.log_loss();
            let error = known.iter().find(|it| it.addr == last_tried).and_then(|it| it.last_error.as_deref());
            self.log_failure(&last_tried, failures, error.unwrap_or("unknown"));
        }
        let (server, addr) = self.first_to_respond(tries).await?;
        self.servers().begin(&server);
        Some(ReconnectToServer { addr, delay: Some(Duration::ZERO) })
    }

    /// Tests the servers in parallel, whereas the client would wait for each frozen or unreachable server in
    /// turn. Returns the first server that responds, and the address that reached it.
    async fn first_to_respond(self: &Arc<Self>, tries: Vec<Candidate>) -> Option<(ServerAddr, ServerAddr)> {
        let mut probes = JoinSet::new();
        for Candidate { server, after, needs_test } in tries {
            let this = self.clone();
            probes.spawn(async move {
                sleep(after).await;
                let dialer = &this.dialer;
                if !needs_test {
                    dialer.renew().await;
                    let address = dialer.fallback(&server).await.unwrap_or_else(|| server.clone());
                    return (server, address);
                }
                let by_name = dialer
                    .wait_for(&server, |count, error| this.log_failure(&server, count, &error.to_string()));
                let address = tokio::select! {
                    () = by_name => server.clone(),
                    address = dialer.wait_for_fallback(&server) => address,
                };
                (server.clone(), address)
            });
        }
        loop {
            match timeout(RESPONSE_TIMEOUT, probes.join_next()).await {
                Ok(first) => return first?.ok(),
                Err(_) => self.log_loss(),
            }
        }
    }

    fn log_reconnect(&self) {
        let mut servers = self.servers();
        let unlogged = servers.take_unlogged();
        if !servers.found() {
            return;
        }
        let (prefix, to) =
            (self.dialer.config.role.prefix(), servers.current.as_ref().map(ServerAddr::as_url_str));
        let Some(LostConnection { reason: disconnect, server, address }) = unlogged else {
            return tracing::info!(to, "{prefix}reconnected");
        };
        let (reason, what) = (disconnect.reason(), disconnect.what());
        if disconnect == DisconnectReason::Failback {
            tracing::info!(left = server, to, "{prefix}switched back because {reason}");
        } else {
            tracing::warn!(server, address, reason, to, "{prefix}{what}; reconnected");
        }
    }

    fn log_loss(&self) {
        if let Some(LostConnection { reason: disconnect, server, address }) = self.servers().take_unlogged() {
            let (prefix, reason, what) =
                (self.dialer.config.role.prefix(), disconnect.reason(), disconnect.what());
            tracing::warn!(server, address, reason, "{prefix}{what}; reconnecting");
        }
    }

    fn log_failure(&self, server: &ServerAddr, failures: usize, reason: &str) {
        if failures < FAILURES_BEFORE_LOGGING {
            return;
        }
        // Trigger a check for rejected credentials, because the client reports a rejected TLS certificate as
        // an ordinary connection failure.
        self.reconnect_failed.notify_one();
        if !self.has_logged_failure.swap(true, Ordering::Relaxed) {
            // The client appends advice to call a method such as `tls_optional()`, which our users cannot follow.
            let reason = reason.split_once("; tls_").map_or(reason, |(reason, _)| reason);
            let prefix = self.dialer.config.role.prefix();
            tracing::warn!(server = server.as_url_str(), reason, "{prefix}still not connected");
        }
    }
}

/// Whether this client error means that a reconnect failed to authenticate.
fn is_auth_failure(text: &str) -> bool {
    text == ConnectErrorKind::AuthorizationViolation.to_string() || is_signing_failure(text)
}

/// Whether this client error means that the nonce could not be signed, because a file is missing or invalid.
fn is_signing_failure(text: &str) -> bool {
    text == ConnectErrorKind::Authentication.to_string()
}

fn translate(event: Event) -> Option<LinkEvent> {
    Some(match event {
        Event::Connected => LinkEvent::Connected,
        Event::Disconnected => LinkEvent::Disconnected,
        Event::LameDuckMode => LinkEvent::LameDuck,
        Event::Draining => return None,
        Event::Closed => LinkEvent::Closed,
        Event::SlowConsumer(_) | Event::ServerError(ServerError::SlowConsumer(_)) => LinkEvent::SlowConsumer,
        Event::ServerError(ServerError::AuthorizationViolation) => LinkEvent::AuthorizationViolation,
        Event::ServerError(ServerError::Other(text)) => server_error(text),
        Event::ClientError(ClientError::Other(text)) if is_auth_failure(&text) => {
            LinkEvent::AuthorizationViolation
        }
        Event::ClientError(error) => LinkEvent::Error(error.to_string()),
    })
}

/// Converts a server's error message into a typed event. An unrecognized message becomes `LinkEvent::Error`.
fn server_error(text: String) -> LinkEvent {
    if diagnose::is_auth_error(&text) {
        return LinkEvent::AuthorizationViolation;
    }
    denied(&text).unwrap_or(LinkEvent::Error(text))
}

/// Parses `Permissions Violation for Publish to "subject"`, and the same for `Subscription`.
fn denied(text: &str) -> Option<LinkEvent> {
    let lower = text.to_ascii_lowercase();
    let operation = match lower.strip_prefix("permissions violation for ")? {
        rest if rest.starts_with("publish") => Operation::Publish,
        rest if rest.starts_with("subscription") => Operation::Subscribe,
        _ => return None,
    };
    // Take the subject from the original text instead of the lowercased copy, because subjects are
    // case-sensitive.
    let subject = text.split('"').nth(1)?.to_owned();
    Some(LinkEvent::PermissionDenied { operation, subject })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};

    async fn dialer() -> Dialer {
        let config = ConnectConfig::resolve(&ConnectFlags::default(), &Env::default()).unwrap();
        Dialer::new(&ConnectConfig { ping_interval: Duration::from_secs(1), ..config }).await.unwrap()
    }

    fn from_server(text: &str) -> Option<LinkEvent> {
        translate(Event::ServerError(ServerError::Other(text.to_owned())))
    }

    #[test]
    fn server_errors_map_to_events() {
        let denied =
            |operation, subject: &str| LinkEvent::PermissionDenied { operation, subject: subject.to_owned() };
        for (text, event) in [
            (
                "Permissions Violation for Publish to \"$SYS.REQ.SERVER.PING.JSZ\"",
                denied(Operation::Publish, "$SYS.REQ.SERVER.PING.JSZ"),
            ),
            ("permissions violation for publish with reply of \"A.b\"", denied(Operation::Publish, "A.b")),
            (
                "Permissions Violation for Subscription to \"_INBOX.x.>\"",
                denied(Operation::Subscribe, "_INBOX.x.>"),
            ),
            (
                "Permissions Violation for Subscription to \"a\" using queue \"q\"",
                denied(Operation::Subscribe, "a"),
            ),
            (
                "Permissions Violation for Publish",
                LinkEvent::Error("Permissions Violation for Publish".into()),
            ),
            ("User Authentication Expired", LinkEvent::AuthorizationViolation),
            ("Account Authentication Expired", LinkEvent::AuthorizationViolation),
            ("Stale Connection", LinkEvent::Error("Stale Connection".into())),
        ] {
            assert_eq!(from_server(text), Some(event), "{text}");
        }
    }

    #[test]
    fn reconnect_auth_errors_are_recognized() {
        let client =
            |kind: ConnectErrorKind| translate(Event::ClientError(ClientError::Other(kind.to_string())));
        assert_eq!(client(ConnectErrorKind::AuthorizationViolation), Some(LinkEvent::AuthorizationViolation));
        assert_eq!(client(ConnectErrorKind::Authentication), Some(LinkEvent::AuthorizationViolation));
        std::assert_matches!(client(ConnectErrorKind::Io), Some(LinkEvent::Error(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn server_counts_as_frozen_only_if_reply_is_overdue() {
        let state = ConnectionState::new(mpsc::channel(1).0, dialer().await);
        state.record_request();
        assert_eq!(state.take_disconnect_reason(), DisconnectReason::Closed);
        state.record_request();
        tokio::time::advance(Duration::from_millis(600)).await;
        state.record_request();
        tokio::time::advance(Duration::from_millis(600)).await;
        assert_eq!(state.take_disconnect_reason(), DisconnectReason::Silent);
        state.record_request();
        state.record_received();
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(state.take_disconnect_reason(), DisconnectReason::Closed);
    }

    #[tokio::test]
    async fn disconnect_event_survives_flood_of_slow_consumer_events() {
        let (sender, mut events) = mpsc::channel(8);
        let state = ConnectionState::new(sender, dialer().await);
        for sid in 0..100 {
            state.receive(Event::SlowConsumer(sid));
        }
        state.receive(Event::Disconnected);
        let mut heard = Vec::new();
        while let Ok(event) = events.try_recv() {
            heard.push(event);
        }
        assert_eq!(heard.last(), Some(&LinkEvent::Disconnected));
        assert!(heard.len() < 8, "{heard:?}");
        assert_eq!(state.dropped() as usize, 101 - heard.len());
    }
}
