//! Measures metawatch's CPU and memory use, compared with a baseline ("bare") client that only requests and
//! reads the servers' replies.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};

use super::fleet::{Fleet, Network};
use super::system::Shape;
use super::{RealServer, figures, tools};
use figures::{Samples, print_line, progress};
use tools::Tool;

/// What is measured, and how often.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The fleet sizes to measure, as pairs of the number of servers and the meta group size.
    pub(crate) sizes: Vec<(usize, usize)>,
    pub(crate) epochs: u32,
    pub(crate) runs: usize,
    pub(crate) nats: Option<PathBuf>,
    pub(crate) shape: Shape,
    pub(crate) connections: usize,
}

const INTERVAL: Duration = Duration::from_secs(2);
/// The time excluded from the measurement, in which the watcher discovers the servers.
const WARM_UP: Duration = Duration::from_secs(6);

/// A process's CPU seconds per poll, and its peak memory.
struct Cost {
    cpu: f64,
    kib: u64,
}

pub(crate) async fn run(plan: &Plan) -> io::Result<()> {
    print_line(
        "`metawatch run --interval 2s`: CPU an epoch, beside a client that drops the same replies at the same time",
    )?;
    print_line("  servers  groups of   metawatch        bare      ratio   µs a server   memory")?;
    let mut checks = Vec::new();
    for (servers, group) in &plan.sizes {
        let shape = Shape { servers: *servers, group: *group, ..plan.shape.clone() };
        let real = RealServer::start().await?;
        let fleet =
            Fleet::start(&real.address(), ("admin", "admin"), &shape, Network::default(), plan.connections)?;
        real.wait_until_counted(servers + 1 - shape.dead).await?;
        progress(&format!("{servers} servers in groups of {group}: {} epochs …", plan.epochs));
        let (watcher, bare) = watch(&real, &shape, plan.epochs).await?;
        print_line(&format!(
            "  {servers:>7}  {group:>9}  {:>10}  {:>10}  {:>9.2}  {:>12.1}  {:>5.1} MiB",
            figures::ms(watcher.cpu),
            figures::ms(bare.cpu),
            watcher.cpu / bare.cpu,
            watcher.cpu * 1e6 / *servers as f64,
            watcher.kib as f64 / 1024.0,
        ))?;
        progress(&format!("{servers} servers in groups of {group}: checks …"));
        checks.push((*servers, *group, check(&real, &shape, plan).await?));
        drop(fleet);
    }
    print_line("one check, whole process (medians), each in turn")?;
    print_line(
        "  servers  groups of   program                              wall         CPU   × bare: wall, CPU",
    )?;
    for (servers, group, costs) in checks {
        let (base_wall, base_cpu) =
            costs.first().map_or((f64::NAN, f64::NAN), |(_, wall, cpu)| (*wall, *cpu));
        for (label, wall, cpu) in &costs {
            print_line(&format!(
                "  {servers:>7}  {group:>9}   {label:<28}  {:>11}  {:>10}   {:>12.2}  {:>5.2}",
                figures::ms(*wall),
                figures::ms(*cpu),
                wall / base_wall,
                cpu / base_cpu,
            ))?;
        }
        if let [_, _, (_, wall, cpu), (_, nats_wall, nats_cpu)] = &costs[..] {
            print_line(&format!(
                "                       check × nats server report     {:>10.3}  {:>10.3}",
                wall / nats_wall,
                cpu / nats_cpu
            ))?;
        }
    }
    Ok(())
}

/// Lets `metawatch run` and the baseline client poll the same simulated servers. Returns the CPU and memory
/// use of each.
async fn watch(real: &RealServer, shape: &Shape, epochs: u32) -> io::Result<(Cost, Cost)> {
    let metawatch = tools::metawatch()?;
    let home = real.dir();
    let url = real.url();
    let flags = ["--interval", "2s", "--user", "admin", "--password", "admin", "--server", &url];
    let arguments = [&["run", "--state", "none"][..], &flags].concat();
    let mut watcher = Tool::new("metawatch run", &metawatch, &arguments).command(&home).spawn()?;
    // Start the baseline client half an interval later, so that the two programs don't poll at the same time.
    tokio::time::sleep(INTERVAL / 2).await;
    let mut bare = bare(&["bare-again", &url, &expected_replies(shape).to_string()], &home)?.spawn()?;
    tokio::time::sleep(WARM_UP).await;
    let before = (cpu(&watcher)?, cpu(&bare)?);
    tokio::time::sleep(INTERVAL * epochs).await;
    let after = (cpu(&watcher)?, cpu(&bare)?);
    let cost = |before: f64, after: f64, child: &Child| {
        Ok::<_, io::Error>(Cost {
            cpu: (after - before) / f64::from(epochs),
            kib: tools::memory_kib(child, "VmHWM:")?,
        })
    };
    let costs = (cost(before.0, after.0, &watcher)?, cost(before.1, after.1, &bare)?);
    watcher.kill().await?;
    bare.kill().await?;
    Ok(costs)
}

/// Returns the expected number of replies: those of the fleet and the one of the real server.
fn expected_replies(shape: &Shape) -> usize {
    shape.servers - shape.dead + 1
}

fn bare(arguments: &[&str], home: &Path) -> io::Result<Command> {
    Ok(Tool::new("bare client", &std::env::current_exe()?, arguments).command(home))
}

/// Returns the median wall and CPU seconds of one run of the baseline clients, `metawatch check` and the nats
/// CLI, including process startup.
async fn check(real: &RealServer, shape: &Shape, plan: &Plan) -> io::Result<Vec<(&'static str, f64, f64)>> {
    let (url, home) = (real.url(), real.dir());
    let flags = ["--user", "admin", "--password", "admin", "--server", &url];
    let (own, count) = (std::env::current_exe()?, expected_replies(shape).to_string());
    let mut programs = vec![
        Tool::new("bare client", &own, &["bare-once", &url, &count]),
        Tool::new("bare client that parses JSON", &own, &["parse-once", &url, &count]),
        Tool::new("metawatch check", &tools::metawatch()?, &[&["check", "--quiet"][..], &flags].concat()),
    ];
    if let Some(nats) = &plan.nats {
        let report = [&flags[..], &["server", "report", "jetstream"]].concat();
        programs.push(Tool::new("nats server report jetstream", nats, &report));
    }
    let mut walls = vec![Samples::default(); programs.len()];
    let mut cpus = walls.clone();
    for _ in 0..plan.runs {
        for ((program, wall), cpu) in programs.iter().zip(&mut walls).zip(&mut cpus) {
            cpu.push(Duration::from_secs_f64(tools::cpu_of_runs(program, &home, 2).await?));
            let begun = Instant::now();
            let status = program.command(&home).status().await?;
            wall.push(begun.elapsed());
            let output = status.code();
            if output != Some(0) && shape.dead == 0 {
                progress(&format!("{} ends with {output:?}", program.label));
            }
        }
    }
    let costs = programs.iter().zip(walls).zip(cpus);
    Ok(costs.map(|((program, wall), cpu)| (program.label, wall.median(), cpu.median())).collect())
}

/// Returns the CPU seconds of all threads of a process, as counted by the scheduler.
fn cpu(child: &Child) -> io::Result<f64> {
    let id = child.id().ok_or_else(|| io::Error::other("a program has ended"))?;
    let mut nanoseconds = 0;
    for task in std::fs::read_dir(format!("/proc/{id}/task"))? {
        let output = std::fs::read_to_string(task?.path().join("schedstat"))?;
        nanoseconds +=
            output.split_whitespace().next().and_then(|time| time.parse::<u64>().ok()).unwrap_or(0);
    }
    Ok(nanoseconds as f64 / 1e9)
}
