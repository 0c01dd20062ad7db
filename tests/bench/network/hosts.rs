//! Hosts that are network namespaces, joined by a bridge.
//!
//! The benchmark first runs itself again in namespaces of its own, for the network and for processes. So it
//! changes nothing on the machine, and the kernel removes every link, rule and process when it ends, however
//! it ends.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use futures_util::{Stream, StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;

/// The host number of the benchmark's own namespace, where the receivers and clients run. Other hosts count
/// from 1.
pub(crate) const OUTSIDE: usize = 254;
/// A second address in that namespace, for proxies whose packets must be dropped apart from the clients'.
pub(crate) const PROXY: usize = 253;
/// The environment variable that identifies the network namespace in which the benchmark was started.
const STARTED_IN: &str = "BENCH_STARTED_IN";
/// The environment variable that tells a child process which test case (trial) to run, by index.
const TRIAL: &str = "BENCH_TRIAL";
/// The minimum delay between starting two trials, because startup uses the most CPU.
const START_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) fn address(host: usize) -> String {
    format!("10.42.0.{host}")
}

fn mac_address(host: usize) -> String {
    format!("02:00:00:00:00:{host:02x}")
}

/// Returns the `ip` commands that give a host permanent ARP entries for the others. All namespaces share one
/// limit for dynamic entries, which several superclusters at once would exceed.
fn neighbours(host: usize, size: usize) -> String {
    let entry = |other| format!("neighbour add {} lladdr {} dev eth0\n", address(other), mac_address(other));
    (1..=size).filter(|other| *other != host).map(entry).collect()
}

fn own_namespace() -> io::Result<PathBuf> {
    fs::read_link("/proc/self/ns/net")
}

/// Whether this is the process that [`run_isolated`] has started.
pub(crate) fn is_isolated() -> io::Result<bool> {
    let own = own_namespace()?;
    Ok(std::process::id() == 1 && env::var_os(STARTED_IN).is_some_and(|outer| outer != own))
}

/// Returns a command that runs this program again, with the same arguments, in new namespaces.
fn isolated_command() -> io::Result<Command> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]).arg(env::current_exe()?);
    command.args(env::args_os().skip(1)).env(STARTED_IN, own_namespace()?).kill_on_drop(true);
    Ok(command)
}

/// Runs [`isolated_command`], and returns an error if the child process fails.
pub(crate) async fn run_isolated() -> io::Result<()> {
    if isolated_command()?.status().await?.success() {
        return Ok(());
    }
    Err(io::Error::other("the run has failed, as said above"))
}

/// Runs one trial through [`isolated_command`], and returns the result that it prints as JSON.
pub(crate) async fn run_trial<T: DeserializeOwned>(index: usize) -> io::Result<T> {
    let mut command = isolated_command()?;
    // SIGKILL would leave a frozen disk frozen, so the trial ends itself when its stdin closes.
    command.env(TRIAL, index.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(false);
    let mut child = command.spawn()?;
    let _alive = child.stdin.take();
    let output = child.wait_with_output().await?;
    serde_json::from_slice(&output.stdout).map_err(|_| io::Error::other("the trial did not finish"))
}

/// Runs as many trials at a time as their weights, which add up to `jobs`, allow. Yields each index and result as
/// the trial ends.
pub(crate) fn run_trials<T: DeserializeOwned>(
    weights: Vec<usize>,
    jobs: usize,
) -> impl Stream<Item = (usize, io::Result<T>)> {
    let shared = Arc::new((Mutex::new(()), Semaphore::new(jobs)));
    let trial = move |(index, weight): (usize, usize)| {
        let shared = shared.clone();
        async move {
            let turn = shared.0.lock().await;
            let _running = shared.1.acquire_many(weight.min(jobs) as u32).await;
            sleep(START_INTERVAL).await;
            drop(turn);
            (index, run_trial(index).await)
        }
    };
    stream::iter(weights).enumerate().map(trial).buffer_unordered(jobs)
}

/// Waits until the process that called [`run_trial`] has ended. Never returns in any other process.
pub(crate) async fn abandoned() -> io::Result<()> {
    if env::var_os(TRIAL).is_none() {
        return std::future::pending().await;
    }
    let mut stdin = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    stdin.read(&mut [0]).await.map(drop)
}

/// Returns the trial for which [`run_trial`] has started this process.
pub(crate) fn own_trial<T>(trials: &[T]) -> io::Result<&T> {
    let trial = env::var(TRIAL).ok().and_then(|index| trials.get(index.parse::<usize>().ok()?));
    trial.ok_or_else(|| io::Error::other(format!("{TRIAL} names no trial")))
}

/// A firewall rule that drops a percentage of the packets from one host to another.
#[derive(Clone, Copy)]
pub(crate) struct Rule {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) percent: u8,
}

impl Rule {
    pub(crate) fn all(from: usize, to: usize) -> Self {
        Self { from, to, percent: 100 }
    }
}

/// The processes that keep the namespaces of the hosts alive.
pub(crate) struct Hosts(Vec<Child>);

impl Hosts {
    pub(crate) async fn start(size: usize) -> io::Result<Self> {
        // Delete the bridge, which still exists if this process has already tested another cluster size.
        Command::new("ip").args(["link", "delete", "switch"]).stderr(Stdio::null()).status().await?;
        let addresses = [OUTSIDE, PROXY].map(|host| format!("address add {}/24 dev switch\n", address(host)));
        let bridge = format!("link set lo up\nlink add switch up type bridge\n{}", addresses.concat());
        feed(Command::new("ip").args(["-batch", "-"]), &bridge).await?;
        let mut hosts = Self(Vec::new());
        for host in 1..=size {
            let mut command = Command::new("unshare");
            command.args(["--net", "sh", "-c", "echo; exec sleep infinity"]);
            let mut holder = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
            // The process prints a newline once it has entered its namespace.
            holder.stdout.take().ok_or_else(|| io::Error::other("no pipe"))?.read_u8().await?;
            let id = holder.id().unwrap_or_default();
            hosts.0.push(holder);
            let cable = format!("link add to{id} up master switch type veth peer name eth0 netns {id}\n");
            feed(Command::new("ip").args(["-batch", "-"]), &cable).await?;
            let own = format!(
                "link set lo up\nlink set eth0 address {} up\naddress add {}/24 dev eth0\n{}",
                mac_address(host),
                address(host),
                neighbours(host, size)
            );
            feed(hosts.command(host, "ip").args(["-batch", "-"]), &own).await?;
        }
        Ok(hosts)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns a command that runs on a host.
    pub(crate) fn command(&self, host: usize, program: impl AsRef<OsStr>) -> Command {
        if host == OUTSIDE {
            return Command::new(program);
        }
        let mut command = Command::new("nsenter");
        let id = self.0[host - 1].id().unwrap_or_default();
        command.arg(format!("--net=/proc/{id}/ns/net")).arg(program);
        command
    }

    /// Replaces the firewall rules with `rules`. Packets are dropped at the receiving host, so that the
    /// sender gets no error.
    pub(crate) async fn drop_packets(&self, rules: &[Rule]) -> io::Result<()> {
        let apply = async |host: usize| {
            let drop = |Rule { from, percent, .. }: &Rule| match percent {
                100 => format!("ip saddr {} drop\n", address(*from)),
                _ => format!("ip saddr {} numgen random mod 100 < {percent} drop\n", address(*from)),
            };
            let drops: String = rules.iter().filter(|rule| rule.to == host).map(drop).collect();
            let chain = format!("chain input {{\ntype filter hook input priority 0\n{drops}}}");
            let script = format!("flush ruleset\ntable ip faults {{\n{chain}\n}}\n");
            feed(self.command(host, "nft").args(["--file", "-"]), &script).await
        };
        futures_util::future::try_join_all((1..=self.count()).chain([OUTSIDE]).map(apply)).await.map(drop)
    }
}

/// Runs a command with this input.
async fn feed(command: &mut Command, input: &str) -> io::Result<()> {
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    child.stdin.take().ok_or_else(|| io::Error::other("no pipe"))?.write_all(input.as_bytes()).await?;
    if child.wait().await?.success() { Ok(()) } else { Err(io::Error::other(format!("refused: {input}"))) }
}
