//! A TCP proxy that counts authentications, and delays them like a server with bcrypt passwords and a CPU
//! limit.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::background::Background;

/// A server behind the proxy.
#[derive(Debug, Default)]
pub struct Backend {
    address: Mutex<String>,
    cost: Mutex<Duration>,
    started: AtomicUsize,
    waiting: AtomicUsize,
}

impl Backend {
    pub fn new(url: &str) -> Arc<Self> {
        Arc::new(Self { address: url.replace("nats://", "").into(), ..Self::default() })
    }

    /// Sends new connections to another server, as a changed DNS record does.
    pub fn move_to(&self, url: &str) {
        *self.address.lock().expect("nobody panics here") = url.replace("nats://", "");
    }

    /// Sets the time that an authentication takes if no other one is running, and resets the count.
    pub fn set_cost(&self, cost: Duration) {
        *self.cost.lock().expect("nobody panics here") = cost;
        self.started.store(0, Ordering::Relaxed);
    }

    /// Returns the number of `CONNECT` messages since the cost was set.
    pub fn authentications(&self) -> usize {
        self.started.load(Ordering::Relaxed)
    }

    /// Returns the number of authentications that are still running.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Shares the time among all running authentications. Like nats-server, it finishes each of them even if
    /// the client has left.
    async fn authenticate(self: Arc<Self>) {
        let mut remaining = *self.cost.lock().expect("nobody panics here");
        self.started.fetch_add(1, Ordering::Relaxed);
        self.waiting.fetch_add(1, Ordering::Relaxed);
        while !remaining.is_zero() {
            let since = Instant::now();
            sleep(Duration::from_millis(10)).await;
            remaining = remaining.saturating_sub(since.elapsed().div_f64(self.waiting() as f64));
        }
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }

    async fn relay(self: Arc<Self>, mut client: TcpStream, mut server: TcpStream) -> io::Result<u64> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.split(), server.split());
        let sending = async {
            let (mut from_client, mut line) = (BufReader::new(from_client), String::new());
            from_client.read_line(&mut line).await?;
            // Only the `PING` that follows is delayed, because a server stops its authentication timer as
            // soon as it has read `CONNECT`.
            to_server.write_all(line.as_bytes()).await?;
            if line.starts_with("CONNECT") {
                tokio::spawn(self.authenticate()).await?;
            }
            copy(&mut from_client, &mut to_server).await
        };
        tokio::select! {
            sent = sending => sent,
            received = copy(&mut from_server, &mut to_client) => received,
        }
    }
}

/// One address, which leads to each of its running servers in turn.
#[derive(Debug)]
pub struct Frontend {
    pub url: String,
    _thread: Background,
}

impl Frontend {
    pub fn start(backends: &[Arc<Backend>]) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let url = format!("nats://{}", listener.local_addr()?);
        let (thread, backends) = (Background::start()?, backends.to_vec());
        thread.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("a runtime with I/O");
            let mut rotation = backends.iter().cycle();
            while let Ok((client, _)) = listener.accept().await {
                for backend in rotation.by_ref().take(backends.len()) {
                    let address = backend.address.lock().expect("nobody panics here").clone();
                    if let Ok(server) = TcpStream::connect(address).await {
                        tokio::spawn(Arc::clone(backend).relay(client, server));
                        break;
                    }
                }
            }
        });
        Ok(Self { url, _thread: thread })
    }
}
