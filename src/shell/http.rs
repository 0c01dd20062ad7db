//! The HTTP server of `metawatch run --listen`: the status page and its data, Prometheus metrics and health
//! probes.
//!
//! It runs on its own thread and receives a snapshot after each epoch, so that no client can delay the
//! watcher. It serves only `GET` and `HEAD`, and limits the number of connections, the size of headers, and
//! the time to send a request or read a response.

mod body;
mod routes;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use http_body_util::Either;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tokio_io_timeout::TimeoutWriter;

use crate::base::failure::{Failure, FailureKind};
use crate::base::stamp::Stamp;
use crate::present::status::access;
use crate::present::status::vitals::Vitals;
use crate::present::status_document::StatusDocument;
use crate::shell::clock::Clock;
use body::StatusSnapshot;
use routes::Site;

/// How long a client may take to send a request, or the next one on the same connection.
const REQUEST_TIME: Duration = Duration::from_secs(10);
/// How long a write may stall before the client's connection is closed.
const WRITE_TIME: Duration = Duration::from_secs(10);
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// The largest request head, in bytes: all headers and the path.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// How long to wait after a connection could not be accepted (too many open files).
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// How many connections are served at once. Each needs about 20 kB.
const CONNECTIONS_MAX: usize = 256;

/// Whether a connection is streaming `/events` to a status page.
type IsLive = Arc<AtomicBool>;

/// The address to listen on, and the names of this host.
#[derive(Clone, Debug)]
pub(crate) struct HttpOptions {
    /// The address to listen on.
    pub(crate) listen: SocketAddr,
    /// The names of this host that a browser may use, besides its IP addresses. If there are none, other hosts
    /// get only the metrics and the probes.
    pub(crate) hosts: Vec<String>,
}

/// A running server. Dropping it stops the server.
#[derive(Debug)]
pub(crate) struct HttpServer {
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests listen on port 0"))]
    pub(crate) address: SocketAddr,
    snapshots: Option<watch::Sender<Arc<StatusSnapshot>>>,
    vitals: watch::Sender<Option<(Stamp, Vitals)>>,
    clock: Clock,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Starts the server. Until the first snapshot is published, the status page shows that it is waiting.
    ///
    /// # Errors
    ///
    /// If the port is in use or privileged, or the address doesn't belong to this host.
    pub(crate) fn start(options: HttpOptions) -> Result<Self, Failure> {
        let HttpOptions { listen, hosts } = options;
        let failed = |error: std::io::Error| cannot_listen(listen, &error);
        let listener = TcpListener::bind(&*access::bind_addresses(listen)).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let (snapshots, receiver) = watch::channel(Arc::new(StatusSnapshot::default()));
        let (vitals, latest) = watch::channel(None);
        let clock = Clock::new();
        let is_shared = !hosts.is_empty();
        let site = Arc::new(Site::new(receiver, latest, address.ip(), hosts, clock));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let thread = std::thread::Builder::new().name("http".to_owned()).spawn(move || {
            runtime.block_on(serve(listener, site));
            // Clients that are still connected are dropped.
            runtime.shutdown_background();
        });
        tracing::info!("status page at http://{address}/");
        match (address.ip().is_loopback(), is_shared) {
            (true, _) => {}
            (false, false) => {
                tracing::info!("other hosts get only metrics and probes, because --listen-host is not set");
            }
            (false, true) => tracing::warn!(
                hint = "put an authenticating proxy in front of it, or listen on 127.0.0.1",
                "anyone who can reach {address} can read the status of the system"
            ),
        }
        Ok(Self { address, snapshots: Some(snapshots), vitals, clock, thread: Some(thread.map_err(failed)?) })
    }

    pub(crate) fn serve(&self, document: StatusDocument) {
        if let Some(snapshots) = &self.snapshots {
            snapshots.send_replace(Arc::new(StatusSnapshot::new(document)));
        }
    }

    /// Records the watcher's current health for `/healthz` and `/readyz`. Both fail if this isn't called for
    /// too long.
    pub(crate) fn beat(&self, vitals: Vitals) {
        self.vitals.send_replace(Some((self.clock.now(), vitals)));
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        // Dropping the sender stops the accept loop, and with it the thread.
        drop(self.snapshots.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the status page thread panicked");
        }
    }
}

fn cannot_listen(address: SocketAddr, error: &std::io::Error) -> Failure {
    let port = address.port();
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds have no hint of their own")]
    let hint = match error.kind() {
        std::io::ErrorKind::AddrInUse => format!(
            "choose another port for --listen, or find the program that is using it: `ss -ltnp 'sport = :{port}'`"
        ),
        std::io::ErrorKind::PermissionDenied => "choose a port above 1023 for --listen".to_owned(),
        std::io::ErrorKind::AddrNotAvailable => {
            format!("choose an address of this host for --listen, or the port alone: --listen {port}")
        }
        _ => "choose another address for --listen".to_owned(),
    };
    Failure::new(FailureKind::Io, format!("cannot listen on {address}: {error}"), hint)
}

/// Accepts connections until the [`HttpServer`] is dropped.
async fn serve(listener: TcpListener, site: Arc<Site>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "the status page cannot be served"),
    };
    let mut connections = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            () = site.closed() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) = accepted else {
            sleep(ACCEPT_AGAIN).await;
            continue;
        };
        let live = IsLive::default();
        let serving = tokio::spawn(connection(stream, peer.ip(), Arc::clone(&site), Arc::clone(&live)));
        make_room(&mut connections);
        connections.push_back((serving.abort_handle(), live));
    }
}

/// At [`CONNECTIONS_MAX`], closes the oldest connection, which is the first in `open`. If new connections were
/// rejected instead, a client with many idle connections could block health probes and scrapes. Event streams are
/// spared, because they have their own limit.
fn make_room(open: &mut VecDeque<(AbortHandle, IsLive)>) {
    open.retain(|(task, _)| !task.is_finished());
    if open.len() >= CONNECTIONS_MAX {
        let idle = open.iter().position(|(_, live)| !live.load(Ordering::Relaxed));
        if let Some((task, _)) = open.remove(idle.unwrap_or_default()) {
            task.abort();
        }
    }
}

/// Serves one connection until it ends.
async fn connection(stream: TcpStream, peer: IpAddr, site: Arc<Site>, live: IsLive) {
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(WRITE_TIME));
    let service = service_fn(|request| {
        let response = site.response(&request, peer);
        live.fetch_or(matches!(response.body(), Either::Right(_)), Ordering::Relaxed);
        async move { Ok::<_, std::convert::Infallible>(response) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIME)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(Box::pin(stream)), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a status page connection failed");
    }
}
