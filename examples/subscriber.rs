//! Pages for metawatch's critical alerts, and when nobody is watching. The rules are in the library's `Pager`.
//!
//! `cargo run --example subscriber -- nats://user:password@127.0.0.1:4222,127.0.0.1:4223`

use std::io::{self, Write};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event, ServerAddr};
use futures_util::StreamExt;
use metawatch::subscriber::{PageChange, Pager};
use tokio::time::MissedTickBehavior;

const SECOND: Duration = Duration::from_secs(1);

type Error = Box<dyn std::error::Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = connect(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:4222".to_owned())).await?;
    let mut heartbeats = client.subscribe("metawatch.heartbeat").await?;
    writeln!(io::stdout(), "listening")?;

    // The time is counted in ticks, so that a pause of this process does not look like missing heartbeats.
    let mut ticks = tokio::time::interval(SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut pager, mut now) = (Pager::default(), Duration::ZERO);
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

/// Connects in the background, with the login of the first address. So the pager runs even if no server is up.
async fn connect(servers: &str) -> Result<Client, Error> {
    let servers = servers.split(',').map(str::parse).collect::<io::Result<Vec<ServerAddr>>>()?;
    // With the default pings it would stay on a frozen server for minutes.
    let mut options = ConnectOptions::new().ping_interval(SECOND).connection_timeout(2 * SECOND);
    if let (Some(user), Some(password)) = (servers[0].username(), servers[0].password()) {
        options = options.user_and_password(user.to_owned(), password.to_owned());
    }
    let options = options.event_callback(|event: Event| async move {
        writeln!(io::stderr(), "{event}").ok();
    });
    Ok(options.retry_on_initial_connect().max_reconnects(None).connect(&servers[..]).await?)
}
