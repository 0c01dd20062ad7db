//! Measures how long after a fault metawatch alerts, and how long the nats CLI takes to report a critical
//! state.
//!
//! Each fault is measured in several rounds. A round injects the fault, waits for the alert, and repairs the
//! fault.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use metawatch::subscriber::{State, Status};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::tiny_disk::can_mount;
use crate::cluster::watch::{Seen, Watch, Watching};
use crate::cluster::{Cluster, LONG, Layout, Mode, User, binary};
use crate::figures::{Samples, print_line, progress};
use crate::tools;

/// How often the nats CLI runs its check.
const POLL: Duration = Duration::from_millis(500);
/// The pause after resuming a frozen server, before the next measurement. The server's late replies make
/// metawatch wait longer for every server during the next few polls.
const CALM_AFTER_FREEZE: Duration = Duration::from_secs(10);
/// The default of `--interval`.
const INTERVAL: Duration = Duration::from_secs(2);

/// The nats-server version for the full-disk fault. Later versions don't reliably disable JetStream when the
/// disk is full.
const FILLED_VERSION: &str = "2.10.25";

/// The suffix that a renamed server gets.
const RENAMED: &str = "renamed";

/// A fault that is injected into one server or into all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    StopFollower,
    KillFollower,
    KillLeader,
    KillSeenByJszAlone,
    FreezeFollower,
    FreezeLeader,
    FreezeOwn,
    PartitionFollower,
    SwitchOff,
    FillDisk,
    RenameAll,
}

impl Fault {
    const ALL: [Self; 11] = [
        Self::StopFollower,
        Self::KillFollower,
        Self::KillLeader,
        Self::KillSeenByJszAlone,
        Self::FreezeFollower,
        Self::FreezeLeader,
        Self::FreezeOwn,
        Self::PartitionFollower,
        Self::SwitchOff,
        Self::FillDisk,
        Self::RenameAll,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::StopFollower => "orderly stop of a follower (SIGTERM)",
            Self::KillFollower => "crash of a follower (kill -9)",
            Self::KillLeader => "crash of the leader (kill -9)",
            Self::KillSeenByJszAlone => "crash of a follower, with the right to ask JSZ alone",
            Self::FreezeFollower => "frozen follower (SIGSTOP)",
            Self::FreezeLeader => "frozen leader (SIGSTOP)",
            Self::FreezeOwn => "the frozen server is the one we talk to",
            Self::PartitionFollower => "partition of a follower",
            Self::SwitchOff => "JetStream of a follower switched off by a reload",
            Self::FillDisk => "full disk of a follower, which switches JetStream off (2.10.25)",
            Self::RenameAll => "all servers renamed at once",
        }
    }

    /// Returns the table cell for how many seconds nats-server takes to set its own `offline` flag. Measuring
    /// that takes minutes, so these values were measured once, on 2.10 to 2.15.
    fn flagged_after(self) -> &'static str {
        match self {
            Self::StopFollower => "< 0.6",
            Self::KillFollower | Self::KillLeader | Self::KillSeenByJszAlone => "142–239",
            Self::FreezeFollower | Self::FreezeLeader | Self::FreezeOwn | Self::PartitionFollower => {
                "140–240"
            }
            Self::SwitchOff | Self::FillDisk => "never: the server answers",
            // Renaming all servers loses the quorum, so there is no leader to mark the old names as offline.
            Self::RenameAll => "—",
        }
    }

    /// Returns the code of the check that must fire: META_006 for a lost quorum, or META_001 for an offline
    /// peer.
    fn check(self) -> &'static str {
        if self == Self::RenameAll { "META_006" } else { "META_001" }
    }

    fn layout(self) -> Layout {
        let layout = Layout::cluster(3);
        match self {
            Self::PartitionFollower => layout.proxied(),
            Self::KillSeenByJszAlone => layout.user(jsz_alone()),
            Self::FillDisk => {
                let mut layout = layout.version(Some(FILLED_VERSION));
                layout.nodes[2].tiny_disk = true;
                layout
            }
            Self::StopFollower
            | Self::KillFollower
            | Self::KillLeader
            | Self::FreezeFollower
            | Self::FreezeLeader
            | Self::FreezeOwn
            | Self::SwitchOff
            | Self::RenameAll => layout,
        }
    }

    /// Injects the fault. If the fault doesn't take effect immediately, returns the time at which it did.
    async fn make(self, cluster: &mut Cluster, victim: &str) -> io::Result<Option<Instant>> {
        match self {
            Self::FillDisk => return fill(cluster, victim).await.map(Some),
            Self::SwitchOff => {
                cluster.set_jetstream(victim, false);
                cluster.reload(victim)
            }
            Self::StopFollower => cluster.stop(victim).await,
            Self::KillFollower | Self::KillLeader | Self::KillSeenByJszAlone => cluster.kill(victim),
            Self::FreezeFollower | Self::FreezeLeader | Self::FreezeOwn => cluster.freeze(victim),
            Self::PartitionFollower => {
                cluster.routes(victim, Mode::Hold);
                Ok(())
            }
            Self::RenameAll => rename_all(cluster, |name| format!("{name}-{RENAMED}")),
        }
        .map(|()| None)
    }

    fn repair(self, cluster: &mut Cluster, victim: &str) -> io::Result<()> {
        match self {
            // A restart also repairs a full disk, because each start mounts a new, empty one.
            Self::FillDisk | Self::SwitchOff => {
                cluster.set_jetstream(victim, true);
                cluster.kill(victim)?;
                cluster.boot(victim)
            }
            Self::StopFollower | Self::KillFollower | Self::KillLeader | Self::KillSeenByJszAlone => {
                cluster.boot(victim)
            }
            Self::FreezeFollower | Self::FreezeLeader | Self::FreezeOwn => cluster.thaw(victim),
            Self::PartitionFollower => {
                cluster.routes(victim, Mode::Pass);
                Ok(())
            }
            Self::RenameAll => {
                let old = |name: &str| name.trim_end_matches(RENAMED).trim_end_matches('-').to_owned();
                rename_all(cluster, old)
            }
        }
    }
}

/// Returns a user with the fewest possible permissions.
fn jsz_alone() -> User {
    let all = |subjects: &[&str]| subjects.iter().map(|subject| (*subject).to_owned()).collect();
    User {
        account: "SYS",
        name: "jsz",
        publish: all(&["$SYS.REQ.SERVER.PING.JSZ", "metawatch.>"]),
        subscribe: all(&["_METAWATCH.>", "metawatch.>"]),
    }
}

/// Fills a server's disk. Returns the time at which the server first reported JetStream as disabled.
async fn fill(cluster: &Cluster, victim: &str) -> io::Result<Instant> {
    let client = cluster.admin().await?;
    let filter = format!(r#"{{"server_name":"{victim}"}}"#);
    let is_off = async {
        loop {
            let asked = client.request("$SYS.REQ.SERVER.PING.JSZ", filter.clone().into());
            let reply = tokio::time::timeout(Duration::from_millis(500), asked).await;
            let off = |payload: &[u8]| payload.windows(15).any(|part| part == br#""disabled":true"#);
            if matches!(reply, Ok(Ok(reply)) if off(&reply.payload)) {
                return Instant::now();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let (off, filled) = tokio::join!(tokio::time::timeout(LONG, is_off), cluster.fill(victim));
    filled?;
    // Delete the stream, or the restarted server would fill its new disk by catching up from the other
    // replicas.
    let app = cluster.client("app").await?;
    app.publish("$JS.API.STREAM.DELETE.FILL", "".into()).await.map_err(io::Error::other)?;
    app.flush().await.map_err(io::Error::other)?;
    off.map_err(io::Error::other)
}

/// Kills every server and starts it again under another name with its stored data.
fn rename_all(cluster: &mut Cluster, new: impl Fn(&str) -> String) -> io::Result<()> {
    let names = cluster.names();
    for name in &names {
        cluster.kill(name)?;
    }
    let dir = cluster.dir();
    for name in &names {
        std::fs::rename(dir.join(name), dir.join(new(name)))?;
        cluster.rename(name, &new(name))?;
    }
    Ok(())
}

/// Whether the full-disk fault can run here. It needs permission to mount a disk, and nats-server
/// `FILLED_VERSION`.
fn can_be_filled() -> bool {
    can_mount() && binary::nats_server(Some(FILLED_VERSION)).is_ok()
}

/// The results of all rounds of one fault.
#[derive(Debug, Default)]
struct Row {
    suspected: Samples,
    critical: Samples,
    nats: Samples,
    /// The output of the nats CLI when it first reported a critical state, in the last round.
    nats_output: String,
}

struct CliOutput {
    at: Instant,
    line: String,
}

/// Runs every fault whose label contains `only`.
pub(crate) async fn run(rounds: usize, only: &str, nats: Option<&Path>) -> io::Result<()> {
    if nats.is_none() {
        progress("faults: there is no nats CLI to compare with");
    }
    let mut rows = Vec::new();
    for fault in Fault::ALL.into_iter().filter(|fault| fault.label().contains(only)) {
        if fault == Fault::FillDisk && !can_be_filled() {
            progress("faults: no disk can be filled: that takes a mount and nats-server 2.10.25");
            continue;
        }
        rows.push((fault, measure(fault, rounds, nats).await?));
    }
    print_line(&format!(
        "seconds from a fault to … (3 servers; median, and max in brackets, of {rounds} rounds)\n"
    ))?;
    print_line(
        "| fault | metawatch: suspected | metawatch: critical | `nats server check meta` ¹: critical | the servers' `offline` flag ² |",
    )?;
    print_line("|---|---|---|---|---|")?;
    for (fault, row) in &rows {
        let cell = |samples: &Samples| match samples.count() {
            0 => "—".to_owned(),
            count if count < rounds => {
                format!("{:.1} ({:.1}) in {count} rounds", samples.median(), samples.max())
            }
            _ => format!("{:.1} ({:.1})", samples.median(), samples.max()),
        };
        print_line(&format!(
            "| {} | {} | {} | {} | {} |",
            fault.label(),
            cell(&row.suspected),
            cell(&row.critical),
            cell(&row.nats),
            fault.flagged_after()
        ))?;
    }
    print_line("\nThe times of metawatch are taken at a subscriber of its alerts.")?;
    print_line(
        "¹ `--expect 3 --lag-critical 10 --seen-critical 10s`, asked twice a second through a server that stays.",
    )?;
    print_line("² not measured in this run: a constant, measured on nats-server 2.10 to 2.15.")?;
    let asked = rows.iter().filter(|(_, row)| !row.nats_output.is_empty());
    for (fault, row) in asked {
        print_line(&format!("  {}: the nats CLI first said «{}»", fault.label(), row.nats_output))?;
    }
    Ok(())
}

async fn measure(fault: Fault, rounds: usize, nats: Option<&Path>) -> io::Result<Row> {
    progress(&format!("faults: {}: starting three servers …", fault.label()));
    // Skip the nats CLI for `RenameAll`, which also renames the server that the CLI would query.
    let nats = nats.filter(|_| fault != Fault::RenameAll);
    let mut cluster = Cluster::start(fault.layout()).await?;
    // metawatch and the nats CLI connect to the server `stays`, which is kept healthy unless the fault
    // targets their own server.
    let mut stays = cluster.names().into_iter().next().unwrap_or_default();
    let servers = if fault == Fault::FreezeOwn { cluster.urls() } else { cluster.url(&stays) };
    let _watcher = start_watcher(fault, &cluster, &servers)?;
    let mut watch = cluster.observe(Watching { servers, ..Watching::default() }).await?;
    let mut row = Row::default();
    for round in 0..rounds {
        let victim = victim(fault, &cluster, &stays).await?;
        if victim == stays {
            stays = cluster.names().into_iter().find(|name| *name != victim).unwrap_or_default();
        }
        if let Some(nats) = nats {
            wait_for_nats_code(nats, &cluster, &stays, 0).await?;
        }
        watch.expect_status(Status::Ok).await;
        // Vary the delay in each round, so that the faults are spread evenly over the poll interval.
        tokio::time::sleep(INTERVAL * (2 * round as u32 + 1) / (2 * rounds as u32)).await;
        let begun = Instant::now();
        let begun = fault.make(&mut cluster, &victim).await?.unwrap_or(begun);
        let (firing, nats_critical) = {
            let asked = async {
                match nats {
                    Some(nats) => wait_for_nats_code(nats, &cluster, &stays, 2).await.map(Some),
                    None => Ok(None),
                }
            };
            tokio::join!(expect(fault, &mut watch, &victim, State::Firing), asked)
        };
        let suspected = suspected(&mut watch, begun, &firing);
        let nats_critical = nats_critical?;
        let after = |at: Option<Instant>| {
            at.map_or("–".to_owned(), |at| {
                format!("{:.2} s", at.saturating_duration_since(begun).as_secs_f64())
            })
        };
        progress(&format!(
            "faults: {}: round {}: metawatch suspects after {}, critical after {}, the nats CLI after {}",
            fault.label(),
            round + 1,
            after(suspected),
            after(Some(firing.at)),
            after(nats_critical.as_ref().map(|printed| printed.at))
        ));
        row.record(begun, suspected, firing.at, nats_critical);
        fault.repair(&mut cluster, &victim)?;
        expect(fault, &mut watch, &victim, State::Resolved).await;
        cluster.wait_until_healthy().await?;
        if matches!(fault, Fault::FreezeFollower | Fault::FreezeLeader | Fault::FreezeOwn) {
            tokio::time::sleep(CALM_AFTER_FREEZE).await;
        }
    }
    Ok(row)
}

fn start_watcher(fault: Fault, cluster: &Cluster, servers: &str) -> io::Result<Sidecar> {
    let (interval, repeated) = (format!("{}s", INTERVAL.as_secs()), tools::flags_for_repeated_faults());
    let mut flags = vec!["--interval", &interval];
    flags.extend(repeated.iter().map(String::as_str));
    if fault == Fault::KillSeenByJszAlone {
        flags.extend(["--user", "jsz", "--password", "jsz", "--inbox-prefix", "_METAWATCH"]);
    }
    Sidecar::start(cluster, &tools::metawatch()?, "metawatch", servers, &flags)
}

async fn expect(fault: Fault, watch: &mut Watch, victim: &str, state: State) -> Seen {
    if fault.check() == "META_001" {
        return watch.expect_peer(victim, state).await;
    }
    let what = format!("{} {}", fault.check(), state.as_str());
    watch.expect(&what, |event| event.check == fault.check() && event.state == state).await
}

/// Returns the arrival time of the alert's first `suspected` event, or `None` if the alert fired without one.
fn suspected(watch: &mut Watch, begun: Instant, firing: &Seen) -> Option<Instant> {
    let suspected = |seen: &&Seen| {
        let (seen_of, fired_of) = (&seen.event, &firing.event);
        let same = (&seen_of.check, &seen_of.peer) == (&fired_of.check, &fired_of.peer);
        seen.at >= begun && seen_of.state == State::Suspected && same
    };
    watch.seen().iter().find(suspected).map(|seen| seen.at)
}

impl Row {
    fn record(
        &mut self,
        begun: Instant,
        suspected: Option<Instant>,
        firing: Instant,
        nats: Option<CliOutput>,
    ) {
        if let Some(suspected) = suspected {
            self.suspected.push(suspected.saturating_duration_since(begun));
        }
        self.critical.push(firing.saturating_duration_since(begun));
        if let Some(printed) = nats {
            self.nats.push(printed.at.saturating_duration_since(begun));
            self.nats_output = printed.line;
        }
    }
}

/// Chooses the server to inject the fault into. It avoids `stays`, to which metawatch and the nats CLI are
/// connected, unless the fault targets their own server.
async fn victim(fault: Fault, cluster: &Cluster, stays: &str) -> io::Result<String> {
    match fault {
        Fault::KillLeader | Fault::FreezeLeader => led_by_another(cluster, stays).await,
        // Only s3 has the small disk. Move leadership away from it, because a leader with a full disk may
        // stop storing messages without disabling JetStream.
        Fault::FillDisk => led_by_another(cluster, "s3").await.map(|_| "s3".to_owned()),
        Fault::FreezeOwn => {
            let own = cluster.server_of("metawatch").await?;
            led_by_another(cluster, &own).await.map(|_| own)
        }
        Fault::StopFollower
        | Fault::KillFollower
        | Fault::KillSeenByJszAlone
        | Fault::FreezeFollower
        | Fault::SwitchOff
        | Fault::PartitionFollower
        | Fault::RenameAll => cluster.follower(stays).await,
    }
}

/// Makes `server` step down if it is the leader, and returns the leader.
async fn led_by_another(cluster: &Cluster, server: &str) -> io::Result<String> {
    let deadline = Instant::now() + LONG;
    while Instant::now() < deadline {
        match cluster.leader().await? {
            leader if leader != server => return Ok(leader),
            _ => cluster.step_down().await?,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(io::Error::other(format!("{server} does not stop leading")))
}

/// Polls the nats CLI until it exits with this code, and returns the time and its output.
async fn wait_for_nats_code(
    nats: &Path,
    cluster: &Cluster,
    through: &str,
    code: i32,
) -> io::Result<CliOutput> {
    let (tool, home) = (tools::check_meta(nats, &cluster.url(through)), cluster.dir());
    let deadline = Instant::now() + LONG;
    let mut polls = tokio::time::interval(POLL);
    while Instant::now() < deadline {
        polls.tick().await;
        let output = tool.command(&home).stdout(Stdio::piped()).output().await?;
        if output.status.code() == Some(code) {
            let text = String::from_utf8_lossy(&output.stdout);
            let verdict = text.split('|').next().unwrap_or_default();
            let line = verdict.split_whitespace().collect::<Vec<_>>().join(" ");
            return Ok(CliOutput { at: Instant::now(), line });
        }
    }
    Err(io::Error::other(format!("{} does not end with {code} within {LONG:?}", tool.label)))
}
