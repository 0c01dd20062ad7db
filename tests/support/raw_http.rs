//! A raw HTTP client.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(60);

/// Sends raw bytes, and returns everything that the server sends until it closes the connection.
pub(crate) async fn send_raw(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    // Ignore write errors, because a server that rejects the request early may close the connection before
    // the write is complete.
    stream.write_all(request).await.ok();
    read_to_end(&mut stream).await
}

pub(crate) async fn read_to_end(stream: &mut TcpStream) -> String {
    let mut response = Vec::new();
    let mut part = [0; 4_096];
    let reading = async {
        while let Ok(count @ 1..) = stream.read(&mut part).await {
            response.extend_from_slice(&part[..count]);
        }
    };
    timeout(LONG, reading).await.expect("the server closes the connection");
    String::from_utf8_lossy(&response).into_owned()
}
