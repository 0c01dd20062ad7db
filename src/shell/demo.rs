//! `metawatch demo`: breaks a real cluster on loopback, and shows what metawatch reports.
//!
//! The tests use [`binary`] and [`process`], too.

pub(crate) mod binary;
mod cluster;
pub(crate) mod process;
mod streams;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Subscriber};
use futures_util::StreamExt;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use crate::base::code::META_001;
use crate::base::failure::{Failure, FailureKind};
use crate::base::stamp::{Stamp, between, parse_wall_ns};
use crate::base::text::printable;
use crate::message::{CauseKind, Heartbeat, State, Status};
use crate::present::assessment;
use crate::present::text::style::{Tone, folded, width, wrapped};
use crate::shell::clock::Clock;
use crate::shell::terminal::report::Out;
use crate::subscriber::Event;
use cluster::{Cluster, USER, others};

/// The timeout for every wait in the demo. It is long enough for a slow, busy machine.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// How often to check that the child processes are still running.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The width of the text, in columns.
const WIDTH: usize = 80;

/// Runs the demo. With `keep`, the cluster then stays until this future is dropped.
///
/// # Errors
///
/// Fails if there is no nats-server, if one does not start, or if nothing is received for 90 s.
pub(crate) async fn show(keep: bool, out: &mut Out) -> Result<(), Failure> {
    let mut demo = Demo::start(out).await?;
    demo.stop_and_start().await?;
    demo.kill_the_leader().await?;
    if keep {
        return demo.keep_running().await;
    }
    let this = this_program();
    demo.print_heading("Next steps")?;
    for (words, description) in [
        ("demo --keep", "keep the cluster running to experiment"),
        ("check -h", "check your own NATS system"),
    ] {
        let line = format!("  {this} {words:<12}  {description}");
        let fits = width(&line) <= WIDTH;
        demo.print(&if fits {
            format!("{line}\n")
        } else {
            format!("  {this} {words}\n      {description}\n")
        })?;
    }
    demo.print("  To set up alerts for your own cluster, see \"Quick start\" in the manual.\n")
}

/// Returns the command that runs this program from the current directory.
fn this_program() -> String {
    let exe = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("metawatch"));
    let here = std::env::current_dir().ok();
    let below = here.as_deref().and_then(|here| exe.strip_prefix(here).ok());
    let on_path = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join("metawatch") == exe));
    if on_path { "metawatch".to_owned() } else { below.unwrap_or(&exe).display().to_string() }
}

fn failed(error: io::Error) -> Failure {
    match error.downcast() {
        Ok(binary::NoServer { reason, hint }) => Failure::new(FailureKind::Io, reason, hint),
        Err(error) => Failure::new(
            FailureKind::Io,
            error.to_string(),
            "check that this user may write to the temporary directory",
        ),
    }
}

/// A message that the subscriber receives.
enum Message {
    Alert(Box<Event>),
    Heartbeat(Box<Heartbeat>),
}

struct Demo<'a> {
    out: &'a mut Out,
    cluster: Cluster,
    clock: Clock,
    /// Kept because dropping it would end the connection.
    _client: Client,
    messages: Subscriber,
    /// The leader according to the last heartbeat.
    leader: String,
    /// The state, the cause and the number of unavailable assets in the last event that was printed.
    last_printed: Option<(State, Option<CauseKind>, usize)>,
}

impl<'a> Demo<'a> {
    async fn start(out: &'a mut Out) -> Result<Self, Failure> {
        let style = out.style;
        out.write(&format!(
            "{}\n\nStarting s1, s2, s3 and metawatch …\n",
            style.paint(
                Tone::Strong,
                "This demo shows what metawatch reports when three local NATS servers fail."
            )
        ))?;
        out.flush()?;
        let mut cluster = Cluster::start().map_err(failed)?;
        let clock = Clock::new();
        let urls = cluster.urls();
        let (client, messages) = subscribe(&urls, &mut cluster).await?;
        cluster.watch().map_err(failed)?;
        let mut demo = Self {
            out,
            cluster,
            clock,
            _client: client,
            messages,
            leader: String::new(),
            last_printed: None,
        };
        let heartbeat = demo.wait_until_healthy().await?;
        demo.print_wrapped(2, &format!("{}  {}", style.paint(Tone::Good, "OK"), summary_of(&heartbeat)))?;
        let created = timeout(WAIT_MAX, streams::create(&urls)).await;
        created.map_err(|_| timeout_failure(&demo.cluster))?;
        demo.print_wrapped(2, streams::DESCRIPTION)?;
        Ok(demo)
    }

    /// Stops a follower in an orderly way, as for maintenance.
    async fn stop_and_start(&mut self) -> Result<(), Failure> {
        let leader = self.leader.clone();
        let Some(name) = others(&leader).next() else { return Ok(()) };
        self.subscribe_avoiding(name).await?;
        let title = format!(
            "1. Stopping {name} with SIGTERM. It sends a shutdown event, so the alert fires \
                immediately."
        );
        self.print_wrapped(
            0,
            &format!("\nIs it safe to stop {name}? `metawatch ok-to-stop {name} --wait 1m` says:\n"),
        )?;
        self.run_and_print(&["ok-to-stop", name, "--wait", "1m"], &leader)?;
        // Give the watcher time to add the new streams to its inventory.
        tokio::time::sleep(2 * POLL_INTERVAL).await;
        self.print_heading(&title)?;
        let begun = self.clock.now();
        self.cluster.signal(name, "TERM").map_err(failed)?;
        self.print_events_until(name, State::Firing, begun).await?;
        self.print_wrapped(
            0,
            &format!("\nIs it safe to stop {leader} as well? `metawatch ok-to-stop {leader}` says:\n"),
        )?;
        self.run_and_print(&["ok-to-stop", &leader], &leader)?;
        self.start_again(name, begun).await
    }

    /// Kills the leader with SIGKILL, so that it sends no shutdown event.
    async fn kill_the_leader(&mut self) -> Result<(), Failure> {
        let name = self.leader.clone();
        self.subscribe_avoiding(&name).await?;
        let title = format!(
            "2. Killing the leader, {name}, with SIGKILL. NATS itself takes 2 to 4 minutes to mark it offline."
        );
        self.print_heading(&title)?;
        let begun = self.clock.now();
        self.cluster.signal(&name, "KILL").map_err(failed)?;
        self.print_events_until(&name, State::Firing, begun).await?;
        self.print_wrapped(
            0,
            "\nRunning `metawatch check`, which takes a few seconds to confirm the crash:\n",
        )?;
        let through = others(&name).next().unwrap_or_default();
        self.run_and_print(&["check"], through)?;
        self.start_again(&name, begun).await
    }

    /// Runs a metawatch command and prints its output. `through` names the server to connect to.
    fn run_and_print(&mut self, words: &[&str], through: &str) -> Result<(), Failure> {
        let output = self.cluster.run_command(words, through).map_err(failed)?;
        for line in folded(&output, WIDTH - 3).lines() {
            self.print(&format!("{}\n", format!("   {line}").trim_end()))?;
        }
        Ok(())
    }

    async fn start_again(&mut self, name: &str, stopped: Stamp) -> Result<(), Failure> {
        // First print the events that were queued while the last command ran, because they belong to the
        // outage.
        let now_ns = self.clock.now().wall_ns();
        loop {
            match self.next().await? {
                Message::Alert(event) if is_about(&event, name) => self.print_event(&event, stopped)?,
                Message::Heartbeat(heartbeat) if parse_wall_ns(&heartbeat.timestamp) >= Some(now_ns) => break,
                Message::Alert(_) | Message::Heartbeat(_) => {}
            }
        }
        self.print_wrapped(0, &format!("\n   Starting {name} again …\n"))?;
        let begun = self.clock.now();
        self.cluster.boot(name).map_err(failed)?;
        self.print_events_until(name, State::Resolved, begun).await?;
        self.wait_until_healthy().await.map(drop)
    }

    /// Prints the events about a peer until its alert is in this state.
    async fn print_events_until(&mut self, name: &str, wanted: State, begun: Stamp) -> Result<(), Failure> {
        loop {
            let Message::Alert(event) = self.next().await? else { continue };
            let is_of_this_step = (event.state == State::Resolved) == (wanted == State::Resolved);
            if is_about(&event, name) && is_of_this_step {
                self.print_event(&event, begun)?;
                if event.state == wanted {
                    return Ok(());
                }
            }
        }
    }

    /// Prints an alert event, unless its state, cause and number of unavailable streams and consumers are the
    /// same as in the last event printed.
    fn print_event(&mut self, event: &Event, begun: Stamp) -> Result<(), Failure> {
        let key = (event.state, event.cause.as_ref().map(|cause| cause.kind), event.unavailable().count());
        if self.last_printed.replace(key) == Some(key) {
            return Ok(());
        }
        let status = assessment::Status::of_event(event);
        let after = between(begun.wall_ns(), parse_wall_ns(&event.timestamp).unwrap_or(0)).as_secs_f64();
        let head = format!(
            "   {after:>4.1} s  {}  ",
            self.out.style.paint(status, &format!("{:<8}", status.as_str()))
        );
        let lines = wrapped(&printable(&event.summary), WIDTH - 21);
        let line_break = format!("\n{}", " ".repeat(21));
        self.print(&format!("{head}{}\n", lines.join(&line_break)))
    }

    /// Waits for a heartbeat that reports OK with all three peers online, and returns it.
    async fn wait_until_healthy(&mut self) -> Result<Heartbeat, Failure> {
        loop {
            let Message::Heartbeat(heartbeat) = self.next().await? else { continue };
            let group = heartbeat.groups.first();
            let all_online = group.is_some_and(|group| group.online == Some(3));
            if heartbeat.status == Status::Ok && all_online {
                self.leader = group.and_then(|group| group.leader.clone()).unwrap_or_default();
                return Ok(*heartbeat);
            }
        }
    }

    async fn next(&mut self) -> Result<Message, Failure> {
        let begun = self.clock.now();
        while self.clock.now().since(begun) < WAIT_MAX {
            if let Ok(Some(message)) = timeout(POLL_INTERVAL, self.messages.next()).await {
                let received = match message.subject.as_str() {
                    "metawatch.heartbeat" => {
                        serde_json::from_slice(&message.payload).map(Message::Heartbeat).ok()
                    }
                    subject if subject.starts_with("metawatch.alert.") => {
                        serde_json::from_slice(&message.payload).map(Message::Alert).ok()
                    }
                    _ => None,
                };
                if let Some(received) = received {
                    return Ok(received);
                }
            }
            check_processes(&mut self.cluster)?;
        }
        Err(timeout_failure(&self.cluster))
    }

    /// Reconnects the subscriber to a server other than `name`, so that it stays connected when `name` stops.
    async fn subscribe_avoiding(&mut self, name: &str) -> Result<(), Failure> {
        let urls: Vec<String> = others(name).filter_map(|other| self.cluster.url(other)).collect();
        (self._client, self.messages) = subscribe(&urls.join(","), &mut self.cluster).await?;
        Ok(())
    }

    async fn keep_running(&mut self) -> Result<(), Failure> {
        let dir = self.cluster.dir().display().to_string();
        self.print(&format!(
            "\n{}\nIn another terminal:\n\n  \
               . {dir}/env\n  \
               metawatch view                      the state of each peer\n  \
               metawatch check                     check once, and set the exit code\n  \
               metawatch impact                    the streams and consumers that are affected\n  \
               metawatch ok-to-stop s2             whether it is safe to stop s2\n  \
               metawatch listen                    alerts as they are published\n  \
               nats sub 'metawatch.alert.>'        the same, with the nats CLI\n  \
               kill -9 $(cat $DEMO/s3.pid)         break something\n\n\
             Press Enter here to restart what you stopped, or Ctrl-C to end the demo.\n",
            self.out.style.paint(Tone::Strong, "The cluster keeps running.")
        ))?;
        let mut lines = BufReader::new(tokio::io::stdin()).lines();
        while let Ok(Some(_)) = lines.next_line().await {
            let started = self.cluster.restart_exited().map_err(failed)?;
            let text = if started.is_empty() {
                "all three servers are running".to_owned()
            } else {
                format!("started {}", started.join(", "))
            };
            self.print_wrapped(0, &text)?;
        }
        std::future::pending().await
    }

    fn print_wrapped(&mut self, indent: usize, text: &str) -> Result<(), Failure> {
        let blank = " ".repeat(indent);
        for (place, paragraph) in text.split('\n').enumerate() {
            if paragraph.is_empty() && place > 0 {
                continue;
            }
            let lines = wrapped(paragraph, WIDTH - indent);
            for line in if lines.is_empty() { vec![String::new()] } else { lines } {
                self.out.write(format!("{blank}{line}").trim_end())?;
                self.out.write("\n")?;
            }
        }
        self.out.flush()
    }

    fn print_heading(&mut self, title: &str) -> Result<(), Failure> {
        self.print_wrapped(0, &format!("\n{}", self.out.style.paint(Tone::Strong, title)))
    }

    fn print(&mut self, text: &str) -> Result<(), Failure> {
        self.out.write(text)?;
        self.out.flush()
    }
}

fn is_about(event: &Event, server: &str) -> bool {
    event.check == META_001 && event.peer.as_ref().and_then(|peer| peer.name.as_deref()) == Some(server)
}

fn summary_of(heartbeat: &Heartbeat) -> String {
    let numbers =
        heartbeat.groups.first().and_then(|group| Some((group.online?, group.size?, group.failures_left?)));
    let Some((online, size, left)) = numbers else { return printable(&heartbeat.summary).into_owned() };
    format!("{online} of {size} peers online, {}", crate::publish::event::failures_survived(left))
}

async fn subscribe(urls: &str, cluster: &mut Cluster) -> Result<(Client, Subscriber), Failure> {
    let clock = Clock::new();
    let begun = clock.now();
    while clock.now().since(begun) < WAIT_MAX {
        let options = ConnectOptions::with_user_and_password(USER.to_owned(), USER.to_owned());
        let servers: Vec<&str> = urls.split(',').collect();
        if let Ok(client) = options.name("metawatch-demo").connect(servers).await
            && let Ok(messages) = client.subscribe("metawatch.>").await
            && client.flush().await.is_ok()
        {
            return Ok((client, messages));
        }
        check_processes(cluster)?;
        tokio::time::sleep(POLL_INTERVAL / 4).await;
    }
    Err(timeout_failure(cluster))
}

/// Fails if a server or the watcher has exited.
fn check_processes(cluster: &mut Cluster) -> Result<(), Failure> {
    let Some((name, last)) = cluster.exited_process() else { return Ok(()) };
    let message = format!("{name} stopped unexpectedly; the last line of its log: {}", printable(&last));
    let hint = "if the version of nats-server is the cause, set NATS_SERVER to the path of another one";
    Err(Failure::new(FailureKind::Io, message, hint))
}

fn timeout_failure(cluster: &Cluster) -> Failure {
    let message = format!(
        "no message received from the cluster in {} for {} s",
        cluster.dir().display(),
        WAIT_MAX.as_secs()
    );
    Failure::new(FailureKind::NoReply, message, "try again when this machine is less busy")
}
