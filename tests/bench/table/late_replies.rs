//! Proxies for the client ports that delay one server's `JSZ` replies, as a long queue of monitoring requests
//! would. All other messages pass at once.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::layout::Server;
use crate::cluster::background::Background;
use crate::network::hosts::{OUTSIDE, address};

#[derive(Default)]
struct Delay {
    server: String,
    by: Duration,
    has_applied: AtomicBool,
}

impl Delay {
    /// Returns how long to hold a message, if it is one of the slow server's `JSZ` replies.
    fn apply(&self, message: &[u8]) -> Option<Duration> {
        let (text, sender) =
            (String::from_utf8_lossy(message), format!(r#"{{"server":{{"name":"{}""#, self.server));
        let applies = text.contains(&sender) && text.contains(r#""meta_cluster""#);
        self.has_applied.fetch_or(applies, Ordering::Relaxed);
        applies.then_some(self.by)
    }
}

pub(super) struct Proxies {
    delay: watch::Sender<Delay>,
}

impl Proxies {
    pub(super) fn address(server: &Server) -> String {
        format!("{}:{}", address(OUTSIDE), 4_300 + server.host)
    }

    pub(super) async fn start(servers: &[Server], thread: &Background) -> io::Result<Self> {
        let delay = watch::Sender::default();
        for server in servers {
            let listener = TcpListener::bind(Self::address(server)).await?.into_std()?;
            let (address, delay) = (format!("{}:4222", address(server.host)), delay.subscribe());
            thread.spawn(async move {
                let listener = TcpListener::from_std(listener).expect("a runtime with I/O");
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(relay(client, address.clone(), delay.clone()));
                }
            });
        }
        Ok(Self { delay })
    }

    pub(super) fn delay(&self, server: &str, by: Duration) {
        self.delay.send_replace(Delay { server: server.to_owned(), by, ..Delay::default() });
    }

    /// Whether a delay is set but has matched no reply, as would happen if the replies were compressed.
    pub(super) fn is_ineffective(&self) -> bool {
        let delay = self.delay.borrow();
        !delay.by.is_zero() && !delay.has_applied.load(Ordering::Relaxed)
    }
}

async fn relay(client: TcpStream, address: String, delay: watch::Receiver<Delay>) -> io::Result<()> {
    let server = TcpStream::connect(address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, to_client), (from_server, mut to_server)) =
        (client.into_split(), server.into_split());
    tokio::select! {
        sent = copy(&mut from_client, &mut to_server) => sent.map(drop),
        received = deliver(from_server, to_client, delay) => received,
    }
}

async fn deliver(
    server: OwnedReadHalf,
    client: OwnedWriteHalf,
    delay: watch::Receiver<Delay>,
) -> io::Result<()> {
    let (mut server, client, mut held) =
        (BufReader::new(server), Arc::new(Mutex::new(client)), JoinSet::new());
    loop {
        let message = read_message(&mut server).await?;
        let delay = delay.borrow().apply(&message);
        if let Some(delay) = delay {
            let client = Arc::clone(&client);
            held.spawn(async move {
                sleep(delay).await;
                client.lock().await.write_all(&message).await
            });
        } else {
            client.lock().await.write_all(&message).await?;
        }
    }
}

/// Reads one protocol line, together with its payload if it has one.
async fn read_message(server: &mut BufReader<OwnedReadHalf>) -> io::Result<Vec<u8>> {
    let mut line = String::new();
    if server.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let has_payload = line.starts_with("MSG ") || line.starts_with("HMSG ");
    let size = line.split_whitespace().last().and_then(|size| size.parse::<usize>().ok());
    let mut payload = vec![0; size.filter(|_| has_payload).map_or(0, |size| size + "\r\n".len())];
    server.read_exact(&mut payload).await?;
    Ok([line.into_bytes(), payload].concat())
}
