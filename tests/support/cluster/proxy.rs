//! A TCP proxy on a route. It can hold all data back without closing (a partition), or reset all connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::background::Background;

/// The behaviour of a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Forwards everything.
    Pass,
    /// Holds everything back. Nothing is lost: as with TCP, the data arrives after the partition ends, if the
    /// connection still exists then.
    Hold,
    /// Holds back only data from the server that opened the connection.
    HoldOutgoing,
    /// Holds back only data from the server that accepted the connection.
    HoldIncoming,
    /// Holds back only the dedicated route of the system account.
    HoldSystemAccount,
    /// Forwards everything after 150 to 300 ms, like a slow and uneven network.
    Slow,
    /// Resets existing connections, and new ones immediately.
    Reset,
}

/// One proxy, from its own port to the route listener of a server.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    mode: Arc<watch::Sender<Mode>>,
    /// The proxy has its own thread, because otherwise any blocking step of the test would stall the route.
    _thread: Background,
}

impl Proxy {
    /// Starts a proxy to a port of this machine.
    pub fn start(to: u16) -> std::io::Result<Self> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let mode = Arc::new(watch::channel(Mode::Pass).0);
        let modes = Arc::clone(&mode);
        let thread = Background::start()?;
        thread.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("a runtime with I/O");
            while let Ok((incoming, _)) = listener.accept().await {
                tokio::spawn(join(incoming, SocketAddr::from(([127, 0, 0, 1], to)), modes.subscribe()));
            }
        });
        Ok(Self { port, mode, _thread: thread })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sets the proxy's mode, for existing connections too.
    pub fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }
}

async fn join(incoming: TcpStream, to: SocketAddr, mut mode: watch::Receiver<Mode>) {
    // With zero linger, dropping the socket resets the connection instead of closing it gracefully.
    incoming.set_zero_linger().ok();
    if mode.wait_for(|mode| *mode != Mode::Hold).await.is_err() || *mode.borrow() == Mode::Reset {
        return;
    }
    let Ok(outgoing) = TcpStream::connect(to).await else { return };
    outgoing.set_zero_linger().ok();
    incoming.set_nodelay(true).ok();
    outgoing.set_nodelay(true).ok();
    let (from_incoming, to_incoming) = incoming.into_split();
    let (from_outgoing, to_outgoing) = outgoing.into_split();
    let is_system = AtomicBool::new(false);
    let there = pass(from_incoming, to_outgoing, mode.clone(), Mode::HoldOutgoing, &is_system);
    let back = pass(from_outgoing, to_incoming, mode.clone(), Mode::HoldIncoming, &is_system);
    tokio::select! {
        () = there => {}
        () = back => {}
        _ = mode.wait_for(|mode| *mode == Mode::Reset) => {}
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut mode: watch::Receiver<Mode>,
    held_by: Mode,
    is_system: &AtomicBool,
) {
    // The buffer is large because `Mode::Slow` forwards only one buffer per delay.
    let mut buffer = vec![0; 256 * 1024];
    let mut delays = 1_u32;
    loop {
        let read = from.read(&mut buffer).await;
        let start = &buffer[..read.as_ref().map_or(0, |length| (*length).min(2_000))];
        if start.starts_with(b"INFO") || start.starts_with(b"CONNECT") {
            is_system.fetch_or(
                String::from_utf8_lossy(start).contains(r#""route_account":"SYS""#),
                Ordering::Relaxed,
            );
        }
        let is_held = |mode: &Mode| {
            [Mode::Hold, held_by].contains(mode)
                || (*mode == Mode::HoldSystemAccount && is_system.load(Ordering::Relaxed))
        };
        if mode.wait_for(|mode| !is_held(mode)).await.is_err() {
            return;
        }
        match read {
            Ok(length) if length > 0 => {
                if *mode.borrow() == Mode::Slow {
                    // Sleep for a pseudo-random 150 to 300 ms. Later data waits in the socket, so it cannot
                    // overtake this buffer.
                    delays = delays.wrapping_mul(1_103_515_245).wrapping_add(12_345);
                    tokio::time::sleep(Duration::from_millis(150 + u64::from(delays >> 16) % 150)).await;
                }
                if to.write_all(&buffer[..length]).await.is_err() {
                    return;
                }
            }
            _ => return,
        }
    }
}
