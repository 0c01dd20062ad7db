//! Measures `metawatch check` as a whole process, compared with a client that only asks, and with the nats
//! CLI.

use std::io;
use std::path::Path;
use std::time::Instant;

use crate::cluster::{Cluster, Layout};
use crate::figures::{Samples, ms, print_line, progress};
use crate::tools::{self, Tool};

const RUNS: usize = 20;
pub(crate) const SERVERS: usize = 3;

pub(crate) async fn run(nats: Option<&Path>) -> io::Result<()> {
    let metawatch = tools::metawatch()?;
    progress("check: starting three servers …");
    // Use new servers, because killed ones are still counted for minutes.
    let cluster = Cluster::start(Layout::cluster(SERVERS)).await?;
    let home = cluster.dir();
    let url = cluster.url("s1");
    let login = ["--user", "admin", "--password", "admin", "--server", &url];
    let mut tools = vec![
        Tool::new("bare client", &std::env::current_exe()?, &["bare", &url]),
        Tool::new("metawatch check", &metawatch, &[&["check", "--quiet"][..], &login].concat()),
    ];
    match nats {
        Some(nats) => {
            tools.push(tools::check_meta(nats, &url));
            let report = [&login[..], &["server", "report", "jetstream"]].concat();
            tools.push(Tool::new("nats server report jetstream", nats, &report));
        }
        None => progress("check: there is no nats CLI to compare with"),
    }
    progress(&format!("check: {RUNS} runs of each, in turn …"));
    let mut walls = vec![Samples::default(); tools.len()];
    for _ in 0..RUNS {
        for (tool, wall) in tools.iter().zip(&mut walls) {
            let begun = Instant::now();
            let status = tool.command(&home).status().await?;
            wall.push(begun.elapsed());
            if !status.success() {
                return Err(io::Error::other(format!("{}: {status}", tool.label)));
            }
        }
    }
    progress(&format!("check: {RUNS} runs of each for the CPU time …"));
    print_line(&format!(
        "one check of 3 healthy servers, whole process ({RUNS} runs each, in turn; CPU is user + system)"
    ))?;
    let (mut bare_cpu, bare_wall) = (None, walls[0].median());
    for (tool, wall) in tools.iter().zip(&walls) {
        let cpu = tools::cpu_of_runs(tool, &home, RUNS).await?;
        let base = *bare_cpu.get_or_insert(cpu);
        let (median, max) = (wall.median(), wall.max());
        print_line(&format!(
            "  {:<28}  wall median {:>9} ({:.2} × bare), max {:>9}   CPU mean {:>9} ({:.2} × bare)",
            tool.label,
            ms(median),
            median / bare_wall,
            ms(max),
            ms(cpu),
            cpu / base
        ))?;
    }
    Ok(())
}
