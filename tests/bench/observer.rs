//! An independent observer that records what really happened to the servers. It polls each server four times
//! a second over a direct connection.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::task::JoinSet;

use crate::cluster::Cluster;

const POLL_EVERY: Duration = Duration::from_millis(250);
/// The timeout of a request, after which the server is polled again.
const WAIT_LIMIT: Duration = Duration::from_secs(1);
/// A server that has not responded for this long counts as down, whatever the reason. Shorter pauses must not
/// page.
pub(crate) const AWAY: Duration = Duration::from_millis(3_500);
/// A period without a leader counts as an outage, rather than an ordinary election, if it lasts this long.
const LEADERLESS: Duration = Duration::from_secs(9);
/// How long after an outage ends an alert still counts as correct, because the watcher may have raised it
/// during the outage.
const SLACK: Duration = Duration::from_secs(2);
/// How often this process checks whether it has been stalled.
const TICK: Duration = Duration::from_millis(20);
/// If this process's timer fires this much too late, the delay counts as a stall of the benchmark rather than
/// of a server.
const LATE: Duration = Duration::from_millis(250);

/// A period in which a server was down or did not respond.
#[derive(Clone, Debug)]
pub(crate) struct Away {
    pub(crate) name: String,
    pub(crate) from: Instant,
    pub(crate) until: Instant,
    /// Whether the server was shut down cleanly.
    pub(crate) announced: bool,
}

/// The outages and leaderless periods that really occurred, against which the alerts are checked.
#[derive(Clone, Debug)]
pub(crate) struct Truth {
    away: Vec<Away>,
    /// The periods without a leader.
    leaderless: Vec<(Instant, Instant)>,
    longest: Duration,
    longest_leaderless: Duration,
    led: Instant,
    led_stalled: Duration,
    /// The total time for which this process was stalled.
    stalled: Duration,
}

impl Truth {
    fn new() -> Self {
        Self {
            away: Vec::new(),
            leaderless: Vec::new(),
            longest: Duration::ZERO,
            longest_leaderless: Duration::ZERO,
            led: Instant::now(),
            led_stalled: Duration::ZERO,
            stalled: Duration::ZERO,
        }
    }

    /// Adds the outages that the benchmark caused deliberately.
    pub(crate) fn with(mut self, away: &[Away]) -> Self {
        self.away.extend(away.iter().cloned());
        self
    }

    /// Whether a real outage justifies an alert at time `at`. `about` is the alert's server, or `None` for
    /// the meta group.
    pub(crate) fn explains(&self, about: Option<&str>, at: Instant) -> bool {
        let covers = |from: Instant, until: Instant| from <= at && at <= until + SLACK;
        let mut away = self.away.iter().filter(|away| covers(away.from, away.until));
        match about {
            Some(name) => away.any(|away| away.name == name),
            None => {
                let two = away.next().is_some_and(|first| away.any(|other| other.name != first.name));
                two || self.leaderless.iter().any(|(from, until)| covers(*from, *until))
            }
        }
    }

    fn record_response(&mut self, name: &str, asked: Instant, stalled: Duration, leads: bool) {
        let now = Instant::now();
        let silent = now.duration_since(asked).saturating_sub(self.stalled.saturating_sub(stalled));
        self.longest = self.longest.max(silent);
        if silent >= AWAY {
            let name = name.to_owned();
            self.away.push(Away { name, from: asked, until: now, announced: false });
        }
        if leads {
            let stalled = self.stalled.saturating_sub(self.led_stalled);
            let unled = now.duration_since(self.led).saturating_sub(stalled);
            self.longest_leaderless = self.longest_leaderless.max(unled);
            if unled >= LEADERLESS {
                self.leaderless.push((self.led, now));
            }
            (self.led, self.led_stalled) = (now, self.stalled);
        }
    }

    pub(crate) fn summary(&self) -> String {
        format!(
            "asked on its own, no server was silent for longer than {:.1} s, and somebody led after {:.1} s at the latest",
            self.longest.as_secs_f64(),
            self.longest_leaderless.as_secs_f64()
        )
    }
}

/// Polls the servers until it is dropped.
pub(crate) struct Observer {
    truth: Arc<Mutex<Truth>>,
    _tasks: JoinSet<()>,
}

impl Observer {
    pub(crate) async fn start(cluster: &Cluster) -> io::Result<Self> {
        let truth = Arc::new(Mutex::new(Truth::new()));
        let mut tasks = JoinSet::new();
        tasks.spawn(record_stalls(Arc::clone(&truth)));
        for name in cluster.names() {
            let client = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into())
                .retry_on_initial_connect()
                .ignore_discovered_servers()
                .reconnect_delay_callback(|_| Duration::from_millis(100))
                .connect(cluster.url(&name))
                .await
                .map_err(io::Error::other)?;
            tasks.spawn(poll_server(name, client, Arc::clone(&truth)));
        }
        Ok(Self { truth, _tasks: tasks })
    }

    pub(crate) fn truth(&self) -> Truth {
        self.truth.lock().expect("nobody panics here").clone()
    }
}

/// Records stalls of this process. If it is starved of CPU, replies seem late although the servers were not
/// silent.
async fn record_stalls(truth: Arc<Mutex<Truth>>) {
    loop {
        let before = Instant::now();
        tokio::time::sleep(TICK).await;
        let late = before.elapsed().saturating_sub(TICK);
        if late >= LATE {
            truth.lock().expect("nobody panics here").stalled += late;
        }
    }
}

async fn poll_server(name: String, client: async_nats::Client, truth: Arc<Mutex<Truth>>) {
    let filter = format!(r#"{{"server_name":"{name}"}}"#);
    let stalled = || truth.lock().expect("nobody panics here").stalled;
    let mut unanswered = None;
    loop {
        let (asked, before) = *unanswered.get_or_insert_with(|| (Instant::now(), stalled()));
        let request = client.request("$SYS.REQ.SERVER.PING.JSZ", filter.clone().into());
        if let Ok(Ok(reply)) = tokio::time::timeout(WAIT_LIMIT, request).await {
            let reply: Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
            let leads = reply["data"]["meta_cluster"]["leader"] == name.as_str();
            truth.lock().expect("nobody panics here").record_response(&name, asked, before, leads);
            unanswered = None;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
