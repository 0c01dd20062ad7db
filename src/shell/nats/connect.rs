//! Connects to the servers, reconnects after a loss, and reports what happens to the connection.
//!
//! *Configured* servers come from the user's settings, and *advertised* servers from a server's `INFO`. A
//! *probe* is a short-lived extra connection that tests a server before the main connection moves there.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ServerAddr};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{sleep, timeout};

mod account;
mod advertised;
mod credential_source;
mod diagnose;
mod dial;
mod discovery;
mod event;
mod failover_handle;
mod first_server;
mod greeting;
mod inbox;
mod lookup;
mod no_failover;
mod probe;
mod rejection;
mod servers;
mod servers_file;
mod tls;
mod tls_policy;

pub(crate) use event::{LinkEvent, Operation};

use crate::base::failure::{Failure, FailureKind};
use crate::base::rejection::{Attempt, Rejection};
use crate::observe::epoch::REPLIES_MAX;
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use advertised::InfoSource;
use credential_source::CredentialSource;
pub(crate) use credential_source::{jwt_expiry, jwt_user};
use dial::Dialer;
use event::ConnectionState;
pub(crate) use failover_handle::FailoverHandle;
use lookup::{LOOKUP_MAX, look_up};
use servers::DisconnectReason;
use servers_file::ServersFile;
pub(crate) use tls::{authorities, public_authorities, tls_config_builder};

/// How long to wait for a server before trying the next. A server that accepts the connection but stays
/// silent for longer is frozen or far away. Other NATS clients use the same limit (nats.go,
/// `DefaultTimeout`). After an attempt has timed out, the next waits longer, up to the configured timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The capacity of a subscription. It fits the `JSZ` and `STATSZ` replies of the largest epoch, so the client
/// never drops a reply that the epoch could use.
const SUBSCRIPTION_CAPACITY: usize = 2 * REPLIES_MAX;
/// The size of the client's read buffer. The client reads up to 128 times before we can handle a reply, so
/// this limits the backlog during a burst to 2 MiB.
const READ_BYTES: u16 = 16 << 10;

/// The interval from which `listen` and `forward` derive their ping interval, as a watcher does from
/// `--interval`. It is short, so that they leave a frozen server before the alert about that server is
/// published.
const SUBSCRIBER_INTERVAL: Duration = Duration::from_secs(1);

/// How many connection events may wait to be read.
const EVENT_CAPACITY: usize = 256;

/// What to do when no server can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Try every server once, each within the configured timeout, and then fail. For one-shot commands.
    Once,
    /// Try forever, and log once why it fails. For a watcher, which may start before its server does.
    Forever,
}

/// A NATS connection that reconnects automatically until it is dropped.
#[derive(Debug)]
pub(crate) struct Link {
    /// The client. It reconnects without a limit, whatever the reason of the loss, unless it is a sibling.
    pub(crate) client: Client,
    /// The events of the connection; the first one is `Connected`. When nobody reads them, events are
    /// dropped.
    pub(crate) events: mpsc::Receiver<LinkEvent>,
    pub(super) state: Arc<ConnectionState>,
}

impl Link {
    /// Fails over from a server in lame duck mode, if another server is known. Returns whether it did.
    pub(crate) async fn leave(&self) -> bool {
        self.failover_handle().leave(DisconnectReason::LameDuck, None).await
    }

    pub(crate) fn failover_handle(&self) -> FailoverHandle {
        FailoverHandle { client: self.client.clone(), state: Arc::clone(&self.state) }
    }

    /// Runs a task in the background until `events` is dropped.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        task: impl FnOnce(FailoverHandle) -> F,
    ) {
        let (sender, task) = (self.state.events.clone(), task(self.failover_handle()));
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = task => {}
            }
        });
    }

    /// Starts the background tasks of a long-lived connection. They discover new servers, fail over from a
    /// server in lame duck mode, refresh DNS names and track rejected credentials.
    pub(crate) fn start_maintenance(&self) {
        self.spawn(FailoverHandle::maintain);
        self.spawn(FailoverHandle::resolve_names);
        self.spawn(FailoverHandle::track_rejection);
    }
}

/// Connects a subscriber of the alerts and heartbeats under `prefix`.
pub(crate) async fn connect_subscriber(
    config: &ConnectConfig,
    retry: Retry,
    prefix: &str,
    on_failure: impl Fn(&Failure),
) -> Result<Link, Failure> {
    let link = connect_reporting(&config.watching_every(SUBSCRIBER_INTERVAL), retry, on_failure).await?;
    if retry == Retry::Once {
        link.start_maintenance();
    }
    let subject = format!("{prefix}.heartbeat");
    link.spawn(|failover_handle| failover_handle.follow_heartbeats(subject));
    Ok(link)
}

/// Connects to one of the servers in `config`.
///
/// An unusable credentials or TLS file fails immediately in both modes, because no server can fix it.
/// Otherwise [`Retry::Forever`] retries until the future is dropped.
pub(crate) async fn connect(config: &ConnectConfig, retry: Retry) -> Result<Link, Failure> {
    connect_reporting(config, retry, |_| {}).await
}

/// Connects like [`connect`], and passes each failure to `on_failure` before it tries again.
pub(crate) async fn connect_reporting(
    config: &ConnectConfig,
    retry: Retry,
    on_failure: impl Fn(&Failure),
) -> Result<Link, Failure> {
    let word = |failure| config.role.word(failure);
    let prefix = config.role.prefix();
    let mut dialer = Dialer::new(config).await.map_err(word)?;
    if retry == Retry::Forever {
        dialer.remember(ServersFile::open(config, &dialer.credential_source).await);
    }
    let mut logged: Option<FailureKind> = None;
    let (clock, mut slow_attempts) = (Clock::new(), SlowAttempts::default());
    for attempt in 2.. {
        let (limit, began) = (connect_timeout(config, retry, slow_attempts.count), clock.now());
        let failure = match round_with_inbox(&dialer, limit).await {
            Ok((link, earlier_failure)) => {
                let server = server_label(&link.client);
                match earlier_failure {
                    _ if logged.is_some() => tracing::warn!(server, "{prefix}connected"),
                    Some(failure) => {
                        let reason = word(failure).to_string();
                        tracing::warn!(server, reason, "{prefix}connected to a fallback server");
                    }
                    None => {}
                }
                if retry == Retry::Forever {
                    link.start_maintenance();
                    link.spawn(FailoverHandle::warn_of_no_failover);
                    link.spawn(FailoverHandle::forget_retired);
                }
                return Ok(link);
            }
            Err(failure) => word(failure),
        };
        if retry == Retry::Once {
            return Err(failure);
        }
        slow_attempts.record(clock.now().since(began) >= limit.address);
        on_failure(&failure);
        // Log only when the kind of failure changes, for example from an unreachable server to rejected
        // credentials.
        if logged != Some(failure.kind()) {
            tracing::warn!(reason = %failure, hint = failure.hint(), "{prefix}not connected; retrying");
            logged = Some(failure.kind());
        }
        sleep(pause(attempt, failure.kind() == FailureKind::Credentials)).await;
        dialer.renew().await;
    }
    unreachable!("the attempts never run out")
}

/// Returns the backoff before a connection attempt. Attempts are counted from the disconnect, and the first
/// is not delayed.
///
/// The backoff is capped at one second, because the usual cause is a restart of the local server. The cap is
/// higher if the credentials were rejected, because the server logs every rejection.
pub(crate) fn pause(attempt: usize, rejected: bool) -> Duration {
    let Some(step) = attempt.checked_sub(2) else { return Duration::ZERO };
    let doublings = u32::try_from(step).unwrap_or(u32::MAX).min(10);
    let longest = if rejected { Duration::from_secs(5) } else { Duration::from_secs(1) };
    (Duration::from_millis(50) * 2_u32.pow(doublings)).min(longest)
}

/// The time limits of an attempt to connect.
#[derive(Clone, Copy, Debug)]
struct ConnectTimeout {
    /// The timeout for each IP address of a server, however many there are. It also applies to reconnects.
    address: Duration,
    /// How long a connection attempt runs before an attempt on the next server starts in parallel.
    head_start: Duration,
}

impl ConnectTimeout {
    fn in_turn(address: Duration) -> Self {
        Self { address, head_start: address }
    }
}

/// Counts the connection attempts that used up their timeout. Only these may lengthen it, because the client keeps
/// its timeout for every later failover.
#[derive(Default)]
struct SlowAttempts {
    count: u32,
    quick_failures: u32,
}

impl SlowAttempts {
    /// This many quick failures in a row reset the count, as when a booting host starts to refuse connections. One
    /// is not enough, because a load balancer can alternate between a slow server and stopped ones.
    const RESET_AFTER: u32 = 3;

    fn record(&mut self, has_timed_out: bool) {
        if has_timed_out {
            *self = Self { count: self.count.saturating_add(1), quick_failures: 0 };
        } else if self.quick_failures + 1 < Self::RESET_AFTER {
            self.quick_failures += 1;
        } else {
            *self = Self::default();
        }
    }
}

/// Returns the timeouts for a connection attempt, after `timed_out` attempts have used theirs up.
fn connect_timeout(config: &ConnectConfig, retry: Retry, timed_out: u32) -> ConnectTimeout {
    match retry {
        Retry::Once => {
            let servers = u32::try_from(config.servers.len()).unwrap_or(u32::MAX).max(1);
            ConnectTimeout { address: config.timeout, head_start: config.timeout / servers }
        }
        Retry::Forever => {
            ConnectTimeout::in_turn((RESPONSE_TIMEOUT * 2_u32.pow(timed_out.min(10))).min(config.timeout))
        }
    }
}

/// Connects to the first available server. If the user's permissions turn out to require a different inbox
/// prefix, connects again, because the prefix of an existing client can't be changed.
async fn round_with_inbox(
    dialer: &Dialer,
    connect_timeout: ConnectTimeout,
) -> Result<(Link, Option<Failure>), Failure> {
    let (mut link, earlier_failure) = round(dialer, connect_timeout).await?;
    if let Some(found) = dialer.config.inbox_to_find()
        && let Some(needs_shipped) = inbox::needs_shipped(&mut link).await
    {
        found.set(needs_shipped).ok();
        if needs_shipped {
            tracing::debug!(
                inbox = dialer.config.inbox(),
                "no permission for the default inbox; reconnecting"
            );
            let dialer = dialer.preferring(link.failover_handle().address());
            link = round(&dialer, connect_timeout).await?.0;
        }
    }
    Ok((link, earlier_failure))
}

/// Tries every server once. Returns the connection, and why any earlier servers failed.
async fn round(dialer: &Dialer, connect_timeout: ConnectTimeout) -> Result<(Link, Option<Failure>), Failure> {
    let mut failures = Vec::new();
    let ConnectConfig { servers, preferred, .. } = &*dialer.config;
    let others = servers.iter().filter(|server| Some(*server) != preferred.as_ref());
    let configured: Vec<ServerAddr> = preferred.iter().chain(others).cloned().collect();
    let authenticate = |server| authenticate_at_any_address(dialer, server, connect_timeout);
    let admitted = first_to_connect(
        &configured,
        dialer.remembered(),
        connect_timeout.head_start,
        authenticate,
        &mut failures,
    );
    let Some(link) = admitted.await else {
        let attempt = |(server, failure): &(ServerAddr, Failure)| match failure.rejection {
            Some(_) => Attempt::Rejected,
            None => Attempt::Failed { is_expected: configured.contains(server) },
        };
        let rejection = Rejection::of(&failures.iter().map(attempt).collect::<Vec<_>>());
        return Err(diagnose::combine_failures(failures).with_rejection(rejection));
    };
    // Add the advertised servers to the client's pool. This needs a timeout, because the call blocks if the
    // new connection has already dropped.
    let info = link.client.server_info();
    timeout(RESPONSE_TIMEOUT, link.failover_handle().learn(&info, InfoSource::Unverified)).await.ok();
    Ok((link, (!failures.is_empty()).then(|| diagnose::combine_failures(failures))))
}

/// Races connection attempts, and returns the first to succeed. Attempts on the `in_order` servers start
/// `head_start` apart. Attempts on the `in_parallel` servers then start all at once, because many of those
/// servers may no longer exist. Starting an attempt doesn't cancel earlier ones.
async fn first_to_connect<F: Future<Output = Result<Link, Failure>>>(
    in_order: &[ServerAddr],
    in_parallel: &[ServerAddr],
    head_start: Duration,
    authenticate: impl Fn(ServerAddr) -> F,
    failures: &mut Vec<(ServerAddr, Failure)>,
) -> Option<Link> {
    let all: Vec<&ServerAddr> = in_order.iter().chain(in_parallel).collect();
    let (mut attempts, mut unanswered, mut next) = (FuturesUnordered::new(), BTreeSet::new(), 0);
    let mut is_next_due = true;
    loop {
        if let Some(&server) = all.get(next).filter(|_| is_next_due) {
            let attempt = authenticate(server.clone());
            attempts.push(async move { (next, attempt.await) });
            unanswered.insert(next);
            next += 1;
        }
        let wait = if next <= in_order.len() { head_start } else { Duration::ZERO };
        let (place, outcome) = tokio::select! {
            biased;
            ended = attempts.next() => ended?,
            () = sleep(wait), if next < all.len() => {
                is_next_due = true;
                continue;
            }
        };
        // If the newest attempt has failed, try the next server immediately. If an older one has failed, the
        // newest still keeps its head start.
        is_next_due = place + 1 == next;
        unanswered.remove(&place);
        match outcome {
            Ok(link) => {
                let overtaken = unanswered.range(..place.min(in_order.len()));
                for server in overtaken.map(|place| all[*place]) {
                    failures.push((server.clone(), diagnose::timed_out(server, head_start)));
                }
                return Some(link);
            }
            Err(failure) => failures.push((all[place].clone(), failure)),
        }
    }
}

/// Connects to a server by host name. If the name resolves to several hosts, their IP addresses are also
/// tried in parallel after a short delay, and become failover targets.
///
/// The name is tried first, because a proxy may need it in the TLS handshake. The parallel attempts are
/// needed because the client spends the full timeout on each address in turn, and doesn't report which
/// address it is waiting for.
async fn authenticate_at_any_address(
    dialer: &Dialer,
    server: ServerAddr,
    connect_timeout: ConnectTimeout,
) -> Result<Link, Failure> {
    // Only configured host names are also tried by IP address. An advertised name may now belong to another
    // system, and connecting by IP address would skip `check_greeting`, which detects that.
    if !dialer.config.servers.contains(&server) {
        return authenticate(dialer, &server, connect_timeout).await;
    }
    let by_address = async {
        let addresses = dialer.resolved.resolve(&server).await;
        let head_start = connect_timeout.head_start.checked_div(u32::try_from(addresses.len()).ok()?)?;
        sleep(head_start).await;
        let authenticate_at = |address: ServerAddr| async move {
            let connect_timeout = ConnectTimeout { head_start, ..connect_timeout };
            authenticate(&dialer.preferring(Some(address.clone())), &address, connect_timeout).await
        };
        first_to_connect(&[], &addresses, head_start, authenticate_at, &mut Vec::new()).await
    };
    tokio::select! {
        outcome = authenticate(dialer, &server, connect_timeout) => outcome,
        Some(link) = by_address => Ok(link),
    }
}

/// Connects to one server. If it rejects the credentials, tries the fallbacks in `alternative_auth`, such as
/// a context's password with `$VAR` expanded.
async fn authenticate(
    dialer: &Dialer,
    server: &ServerAddr,
    connect_timeout: ConnectTimeout,
) -> Result<Link, Failure> {
    let auth_failure = match attempt(dialer, server, connect_timeout).await {
        Err(failure) if failure.kind() == FailureKind::Credentials => failure,
        outcome => return outcome,
    };
    for other in &dialer.config.alternative_auth {
        let mut dialer = dialer.clone();
        dialer.credential_source = CredentialSource { auth: other.auth.clone(), token: other.token.clone() };
        if let Ok(link) = attempt(&dialer, server, connect_timeout).await {
            let prefix = dialer.config.role.prefix();
            tracing::warn!(hint = other.hint, "{prefix}authenticated only {}", other.how);
            return Ok(link);
        }
    }
    Err(dialer.credential_source.explain(auth_failure).await)
}

/// Tries one server, at each of its addresses.
///
/// Each server gets its own client, because a client with several servers returns a single error that doesn't
/// name the server.
async fn attempt(
    dialer: &Dialer,
    server: &ServerAddr,
    connect_timeout: ConnectTimeout,
) -> Result<Link, Failure> {
    let (config, limit) = (&*dialer.config, connect_timeout.address);
    let dialer = dialer.within(limit);
    if let Err(error) = dialer.check_greeting(server).await {
        return Err(diagnose::failure(server, config, limit, &error));
    }
    let (sender, events) = mpsc::channel(EVENT_CAPACITY);
    // The test connections that look for a failover target get a short timeout, because the search may wait
    // for all of them, even for a frozen server.
    let probing = dialer.within(connect_timeout.head_start.max(RESPONSE_TIMEOUT).min(limit));
    // Don't pass `config.preferred` on to reconnects. That address skips the check that its server belongs to
    // our system, and may later be reassigned to another system.
    let state = Arc::new(ConnectionState::new(sender, probing.preferring(None)));
    // The client resolves the host without a timeout, and then applies one to each address (async-nats 0.53,
    // `try_connect_to_server`). Our own lookup runs concurrently, so slow DNS delays the attempt only once.
    let looked_up = OnceCell::new();
    let addresses = || looked_up.get_or_init(|| look_up(server));
    let giving_up = async {
        match addresses().await {
            Ok(addresses) => wait_for_failure(server, addresses, limit).await,
            Err(error) => diagnose::unknown_host(server, error),
        }
    };
    let outcome = tokio::select! {
        outcome = options(&dialer, &state).connect(server.clone()) => outcome,
        failure = giving_up => return Err(failure),
    };
    let failure = match outcome {
        Ok(client) => {
            state.servers().begin(server);
            return Ok(Link { client, events, state });
        }
        Err(error) => diagnose::failure(server, config, limit, &error),
    };
    if failure.kind() != FailureKind::Unreachable {
        return Err(failure);
    }
    Err(match addresses().await {
        Ok(addresses) if addresses.len() < 2 => failure,
        Ok(addresses) => rejection_at_any_address(&dialer, server, addresses).await.unwrap_or(failure),
        Err(error) => diagnose::unknown_host(server, error),
    })
}

/// Returns a failure once the connection attempt has timed out, or the port has turned out to serve HTTP.
async fn wait_for_failure(server: &ServerAddr, addresses: &[SocketAddr], limit: Duration) -> Failure {
    // An HTTP port also sends nothing at first. A working NATS server sends `INFO` immediately, so it never
    // receives the HTTP request.
    let speaks_http = async {
        sleep(limit / 2).await;
        match addresses.first().filter(|_| !server.is_websocket()) {
            Some(address) if responds_with_http(*address).await.unwrap_or(false) => {}
            Some(_) | None => std::future::pending().await,
        }
    };
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    match timeout(limit.saturating_mul(count).saturating_add(LOOKUP_MAX), speaks_http).await {
        Ok(()) => diagnose::http_port(server),
        Err(_) => diagnose::timed_out(server, limit),
    }
}

async fn responds_with_http(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut start = [0; 5];
    stream.read_exact(&mut start).await?;
    Ok(&start == b"HTTP/")
}

/// Returns the failure if any of a host's addresses rejects the credentials. The client reports only the
/// error for the last address, but a rejection is more useful than "connection refused".
async fn rejection_at_any_address(
    dialer: &Dialer,
    server: &ServerAddr,
    addresses: &[SocketAddr],
) -> Option<Failure> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    // These extra attempts only improve the error message, so all addresses share a single timeout.
    let (config, each) = (&*dialer.config, dialer.limit / count);
    for address in addresses {
        let single: ServerAddr = format!("{}://{address}", server.scheme()).parse().ok()?;
        let connecting = dialer.probe_address(&single);
        if let Ok(Err(error)) = timeout(each, connecting).await {
            let failure = diagnose::failure(&single, config, each, &error);
            if failure.kind() == FailureKind::Credentials {
                return Some(failure);
            }
        }
    }
    None
}

fn options(dialer: &Dialer, state: &Arc<ConnectionState>) -> ConnectOptions {
    let config = &dialer.config;
    let (on_event, on_loss) = (state.clone(), state.clone());
    dialer
        .options()
        .name(&config.name)
        .request_timeout(Some(config.timeout))
        // The client closes a connection at the third unanswered ping.
        .ping_interval(config.ping_interval)
        .subscription_capacity(SUBSCRIPTION_CAPACITY)
        .read_buffer_capacity(READ_BYTES)
        // The client keeps reconnecting even after it has been dropped, and takes 0 for no limit.
        .max_reconnects(dialer.is_sibling.then_some(1))
        .event_callback(move |event| {
            on_event.receive(event);
            std::future::ready(())
        })
        .reconnect_to_server_callback(move |known, last| on_loss.clone().choose(known, last))
}

/// Returns the name of the connected server for messages, or its ID if it has no name.
fn server_label(client: &Client) -> String {
    let info = client.server_info();
    if info.server_name.is_empty() { info.server_id } else { info.server_name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::config::{ConnectFlags, Env};

    /// A watcher's timeout grows each time that it is used up, whereas a command always uses the full timeout.
    #[test]
    fn connect_timeout_grows_only_when_retrying_forever() {
        let flags = |servers: &str| ConnectFlags { server: Some(servers.into()), ..ConnectFlags::default() };
        let config = |servers| ConnectConfig::resolve(&flags(servers), &Env::default());
        let config = config("a,b").expect("a configuration");
        let millis =
            |retry| [0, 1, 2, 99].map(|count| connect_timeout(&config, retry, count).address.as_millis());
        assert_eq!(millis(Retry::Forever), [2_000, 4_000, 5_000, 5_000]);
        assert_eq!(millis(Retry::Once), [5_000; 4]);
    }

    #[test]
    fn only_repeated_quick_failures_reset_timeout() {
        let mut slow = SlowAttempts::default();
        let counts = [true, false, false, true, false, false, false].map(|has_timed_out| {
            slow.record(has_timed_out);
            slow.count
        });
        assert_eq!(counts, [1, 1, 1, 2, 2, 2, 0]);
    }

    /// A load balancer closes connections until its servers have started, and the first server then stalls.
    #[tokio::test]
    async fn closed_connections_do_not_lengthen_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Some(listener.local_addr().unwrap().to_string().as_str().into());
        let config =
            ConnectConfig::resolve(&ConnectFlags { server, ..ConnectFlags::default() }, &Env::default())
                .unwrap();
        let (sender, mut failures) = mpsc::channel(8);
        let report = |failure: &Failure| sender.try_send(failure.to_string()).unwrap();
        let after_two_failures = async {
            for _ in 0..2 {
                loop {
                    tokio::select! {
                        _ = failures.recv() => break,
                        closed = listener.accept() => drop(closed),
                    }
                }
            }
            [failures.recv().await.unwrap(), failures.recv().await.unwrap()]
        };
        tokio::select! {
            _ = connect_reporting(&config, Retry::Forever, report) => panic!("there is no server"),
            [first, second] = after_two_failures => {
                assert!(first.ends_with("within 2s") && second.ends_with("within 4s"), "{first}; {second}");
            }
        }
    }

    #[test]
    fn reconnect_backoff_is_capped() {
        let millis =
            |rejected| [0, 1, 2, 3, 4, 6, 7, 9, 1000].map(|attempt| pause(attempt, rejected).as_millis());
        assert_eq!(millis(false), [0, 0, 50, 100, 200, 800, 1000, 1000, 1000]);
        assert_eq!(millis(true), [0, 0, 50, 100, 200, 800, 1600, 5000, 5000]);
    }
}
