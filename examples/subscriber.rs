//! An example pager for metawatch's critical alerts and missing heartbeats, built on the library's `Pager`.
//!
//! Set `NATS_USER` and `NATS_PASSWORD`, and list all servers in `NATS_URL`: `nats://host1:4222,nats://host2:4222`.
//! In operator mode, set `NATS_CREDS` to a credentials file instead of the user and password.
//! In the metawatch repository, run it with `cargo run --example subscriber`.

use std::env;
use std::io::{self, Write};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ServerAddr};
use futures_util::StreamExt;
use metawatch::subscriber::{PageChange, Pager};
use tokio::time::MissedTickBehavior;

const SECOND: Duration = Duration::from_secs(1);

type Error = Box<dyn std::error::Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let servers = env::args().nth(1).or(env::var("NATS_URL").ok());
    let client = connect(servers.as_deref().unwrap_or("127.0.0.1:4222")).await?;
    let mut heartbeats = client.subscribe("metawatch.heartbeat").await?;
    writeln!(io::stdout(), "listening")?;

    // Measure time in ticks, so that a pause of this process does not look like missing heartbeats.
    let mut ticks = tokio::time::interval(SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut pager, mut now) = (Pager::with_startup_grace(20 * SECOND), Duration::ZERO);
    loop {
        tokio::select! {
            _ = ticks.tick() => now += SECOND,
            Some(message) = heartbeats.next() => match serde_json::from_slice(&message.payload) {
                Ok(heartbeat) => pager.handle_heartbeat(&heartbeat, now),
                Err(error) => writeln!(io::stderr(), "not a heartbeat: {error}")?,
            },
        }
        while let Some(change) = pager.poll_change(now) {
            // Call your paging service here.
            if let PageChange::Opened { key, summary, .. } = change {
                writeln!(io::stdout(), "PAGE     {key} {summary}")?;
            } else if let PageChange::Ended { key, .. } = change {
                writeln!(io::stdout(), "all well {key}")?;
            }
        }
    }
}

/// Connects in the background and retries forever, so that the pager runs even if no server is reachable.
async fn connect(servers: &str) -> Result<Client, Error> {
    let servers = servers.split(',').map(str::parse).collect::<io::Result<Vec<ServerAddr>>>()?;
    let mut options = ConnectOptions::new()
        .retry_on_initial_connect()
        .max_reconnects(None)
        // With the default ping interval, the client would stay on a frozen server for minutes.
        .ping_interval(SECOND)
        // Keep attempts short, because the client may retry each address of the frozen server.
        .connection_timeout(2 * SECOND)
        .reconnect_delay_callback(|_| SECOND / 4)
        .event_callback(|event| async move {
            writeln!(io::stderr(), "{event}").ok();
        });
    if let (Some(user), Some(password)) = (servers[0].username(), servers[0].password()) {
        options = options.user_and_password(percent_decode(user)?, percent_decode(password)?);
    } else if let (Ok(user), Ok(password)) = (env::var("NATS_USER"), env::var("NATS_PASSWORD")) {
        options = options.user_and_password(user, password);
    }
    if let Some(file) = env::var_os("NATS_CREDS").filter(|file| !file.is_empty()) {
        // The file is read only once, so restart the pager after renewing the credentials.
        let loaded = options.credentials_file(&file).await;
        options = loaded.map_err(|error| format!("NATS_CREDS={}: {error}", file.to_string_lossy()))?;
    }
    Ok(options.connect(servers).await?)
}

/// Decodes a user name or password from a URL, in which `=` appears as `%3D`.
fn percent_decode(text: &str) -> Result<String, Error> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let byte = part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(byte.ok_or("in a URL, write % as %25")?);
        bytes.extend(part.bytes().skip(2));
    }
    Ok(String::from_utf8(bytes)?)
}
