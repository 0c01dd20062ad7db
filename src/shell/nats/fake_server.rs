//! A scripted NATS server: the test reads what the client sends, and writes the responses.

use async_nats::Client;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The server's end of the connection.
#[derive(Debug)]
pub(crate) struct FakeServer(BufReader<TcpStream>);

/// Starts a fake server, and connects a client to it.
pub(crate) async fn connect() -> (Client, FakeServer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let accepted = async {
        let (stream, _) = listener.accept().await.expect("a client");
        let mut server = FakeServer(BufReader::new(stream));
        server.send("INFO {\"max_payload\":1048576}\r\n").await;
        server.line("PING").await;
        server.send("PONG\r\n").await;
        server
    };
    let (client, server) = tokio::join!(async_nats::connect(address), accepted);
    (client.expect("a connection"), server)
}

impl FakeServer {
    /// Returns the next line from the client that starts with `begin`, skipping any others.
    pub(crate) async fn line(&mut self, begin: &str) -> String {
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).await.expect("a line") > 0, "the connection is closed");
            if line.starts_with(begin) {
                return line;
            }
        }
    }

    pub(crate) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.expect("a connection");
    }
}
