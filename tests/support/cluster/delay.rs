//! A TCP proxy that simulates a long-distance connection by adding latency without limiting throughput.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::background::Background;

/// A set of proxies that share one round-trip time, which starts at zero.
pub struct Distance {
    round_trip: watch::Sender<Duration>,
    thread: Background,
}

impl Distance {
    pub fn start() -> io::Result<Self> {
        Ok(Self { round_trip: watch::Sender::default(), thread: Background::start()? })
    }

    /// Sets the simulated round-trip time in milliseconds, for existing connections too.
    pub fn set_millis(&self, round_trip: u64) {
        self.round_trip.send_replace(Duration::from_millis(round_trip));
    }

    /// Starts a proxy to a port of this machine, and returns its own port.
    pub fn proxy(&self, to: u16) -> io::Result<u16> {
        self.proxy_between("127.0.0.1:0", SocketAddr::from(([127, 0, 0, 1], to)))
    }

    /// Starts a proxy that listens on the address `from`, and returns its port.
    pub fn proxy_between(&self, from: &str, to: SocketAddr) -> io::Result<u16> {
        let listener = std::net::TcpListener::bind(from)?;
        listener.set_nonblocking(true)?;
        let (port, round_trip) = (listener.local_addr()?.port(), self.round_trip.subscribe());
        self.thread.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("a runtime with I/O");
            while let Ok((incoming, _)) = listener.accept().await {
                tokio::spawn(join(incoming, to, round_trip.clone()));
            }
        });
        Ok(port)
    }
}

async fn join(incoming: TcpStream, to: SocketAddr, round_trip: watch::Receiver<Duration>) -> io::Result<()> {
    let tcp_handshake = *round_trip.borrow() * 3 / 2;
    sleep(tcp_handshake).await;
    let outgoing = TcpStream::connect(to).await?;
    incoming.set_nodelay(true)?;
    outgoing.set_nodelay(true)?;
    let (from_incoming, to_incoming) = incoming.into_split();
    let (from_outgoing, to_outgoing) = outgoing.into_split();
    tokio::join!(
        pass(from_incoming, to_outgoing, &round_trip),
        pass(from_outgoing, to_incoming, &round_trip)
    );
    Ok(())
}

async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, round_trip: &watch::Receiver<Duration>) {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(65_536);
    let reading = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + *round_trip.borrow() / 2;
            if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, data)) = in_flight.recv().await {
            sleep_until(due).await;
            if to.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, writing);
}
