//! A service that acts on alerts, with typed events from the library. It pages whenever an incident opens,
//! catches up from the heartbeats, and pages when those stop.
//!
//! `cargo run --example subscriber -- nats://user:password@127.0.0.1:4222,127.0.0.1:4223`

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use async_nats::{Client, ConnectOptions, ServerAddr};
use futures_util::StreamExt;
use metawatch::alert::State;
use metawatch::check::Severity;
use metawatch::event::heartbeat::ActiveIncident;
use metawatch::event::incidents::{Incidents, Missed, Novelty, Quiet};
use metawatch::event::{AlertEvent, Heartbeat};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
#[expect(clippy::disallowed_methods, reason = "how long nothing is heard is counted on our own clock")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = connect(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:4222".to_owned())).await?;
    // All alerts. Only the critical ones are paged; `metawatch.critical.>` carries just those.
    let alerts = client.subscribe("metawatch.alert.>").await?;
    let mut messages = futures_util::stream::select(alerts, client.subscribe("metawatch.heartbeat").await?);
    client.flush().await?;
    say("listening")?;
    let (mut incidents, mut paged, started) = (Incidents::default(), BTreeSet::new(), Instant::now());
    loop {
        let quiet_in = incidents.quiet_at().unwrap_or(Duration::MAX).saturating_sub(started.elapsed());
        let Ok(message) = timeout(quiet_in, messages.next()).await else {
            for Quiet { system, .. } in incidents.quiet(started.elapsed()) {
                say(&format!("PAGE     metawatch is quiet: nobody watches {}", system.unwrap_or_default()))?;
            }
            continue;
        };
        let (message, now) = (message.ok_or("the connection is closed")?, started.elapsed());
        if let Ok(heartbeat) = serde_json::from_slice::<Heartbeat>(&message.payload) {
            let learned = incidents.heartbeat(&heartbeat, now);
            if learned.back {
                say(&format!(
                    "all well metawatch is heard again {}",
                    heartbeat.system.as_deref().unwrap_or_default()
                ))?;
            }
            for Missed { incident: one, .. } in learned.missed {
                let has_lost_quorum =
                    heartbeat.active.iter().any(|it| it.check == "META_006" && it.group == one.group);
                let words = format!("{} {}, since {}", one.check, one.name, one.since);
                page(&mut paged, &one, has_lost_quorum && one.check == "META_001", &words)?;
            }
        } else if let Ok(event) = serde_json::from_slice::<AlertEvent>(&message.payload)
            && let Novelty::News { .. } = incidents.event(&event, now)
        {
            // The typed event lacks the newer fields.
            let is_folded =
                serde_json::from_slice::<serde_json::Value>(&message.payload)?["quorum_incident"].is_string();
            page(&mut paged, &ActiveIncident::reported_by(&event), is_folded, &event.summary)?;
        }
    }
}

/// Connects with the login of the first address, and waits if no server is available yet.
async fn connect(servers: &str) -> io::Result<Client> {
    let servers = servers.split(',').map(str::parse).collect::<io::Result<Vec<ServerAddr>>>()?;
    loop {
        // With the default pings it would stay on a frozen server for minutes.
        let mut options = ConnectOptions::new().ping_interval(SECOND).connection_timeout(2 * SECOND);
        if let (Some(user), Some(password)) = (servers[0].username(), servers[0].password()) {
            options = options.user_and_password(user.to_owned(), password.to_owned());
        }
        match options.max_reconnects(None).connect(&servers[..]).await {
            Ok(client) => return Ok(client),
            Err(error) => writeln!(io::stderr(), "waiting for a server: {error}")?,
        }
        sleep(5 * SECOND).await;
    }
}

/// Pages when an incident begins to fire or becomes critical, and reports the end of a paged one. `is_folded` says
/// that the page about a lost quorum covers it.
fn page(paged: &mut BTreeSet<String>, one: &ActiveIncident, is_folded: bool, words: &str) -> io::Result<()> {
    let is_critical = one.state == State::Firing && one.severity == Severity::Critical;
    if is_critical && !is_folded && paged.insert(one.incident.clone()) {
        say(&format!("PAGE     {words}"))?;
    } else if one.state == State::Resolved && paged.remove(&one.incident) {
        say(&format!("all well {words}"))?;
    }
    Ok(())
}

fn say(line: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{}", line.trim_end())
}
