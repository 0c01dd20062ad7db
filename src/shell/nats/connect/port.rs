//! Distinguishes an HTTP port from a silent NATS server: both send nothing at first.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

/// Waits for `silent_for`, and then completes only if the address responds to an HTTP request.
///
/// The caller races this against its NATS connection attempt. A working NATS server sends `INFO` immediately,
/// so it never receives the HTTP request.
pub(super) async fn speaks_http(address: SocketAddr, silent_for: Duration) {
    sleep(silent_for).await;
    if !responds_with_http(address).await.unwrap_or(false) {
        pending::<()>().await;
    }
}

async fn responds_with_http(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut start = [0; 5];
    stream.read_exact(&mut start).await?;
    Ok(&start == b"HTTP/")
}
