//! Times the commands that people type, beside the `nats` CLI and another build.

use std::io;
use std::path::Path;
use std::time::Instant;

use crate::assets::{client_of, gate, start, until};
use crate::cluster::Cluster;
use crate::cluster::application::{Application, Asset};
use crate::cluster::sidecar::Sidecar;
use crate::figures::{Samples, ms, print_line, progress};
use crate::stops::clients;
use crate::support::Random;
use crate::tools::{self, Tool};

/// The numbers of idle streams, a third of them R3, and whether busy streams are added.
const SYSTEMS: [(usize, bool); 3] = [(30, false), (1_000, false), (300, true)];
/// The commands, with how many times each runs in a round. Those that wait for evidence vary less.
const COMMANDS: [(&str, usize); 4] = [("check", 5), ("impact", 5), ("ok-to-stop --any", 1), ("doctor", 1)];

pub(crate) async fn run(
    version: &str,
    rounds: usize,
    nats: Option<&Path>,
    other: Option<&Path>,
) -> io::Result<()> {
    print_line("| streams | watcher | program | command | median |\n|---|---|---|---|---|")?;
    let own = tools::metawatch()?;
    for (count, is_busy) in SYSTEMS {
        progress(&format!("commands: {count} streams …"));
        let cluster = start(3, version).await?;
        let app = Application(client_of(&cluster, "s1", "app").await?);
        let name =
            |number| if is_busy { format!("orders-eu-west-tenant-{number}") } else { format!("S{number}") };
        let streams: Vec<Asset> = (0..count).map(|it| (name(it), if it % 3 == 0 { 3 } else { 1 })).collect();
        app.create(&streams, "file").await?;
        let _busy = if is_busy { Some(clients::start(&app, "app").await?) } else { None };
        gate(&cluster, "s1").await?;
        let system = format!("{count}{}", if is_busy { ", and busy ones" } else { "" });
        let programs =
            Vec::from_iter(other.map(|other| ("other", other)).into_iter().chain([("this", &*own)]));
        time(&cluster, &format!("{system} | no"), rounds, &programs, nats).await?;
        let _watcher = Sidecar::start(&cluster, &own, "w", &cluster.urls(), &["--interval", "2s"])?;
        until("an inventory", || cluster.dir().join("w.state.inventory").exists().then_some(())).await?;
        time(&cluster, &format!("{system} | yes"), rounds, &programs, nats).await?;
    }
    Ok(())
}

async fn time(
    cluster: &Cluster,
    system: &str,
    rounds: usize,
    programs: &[(&'static str, &Path)],
    nats: Option<&Path>,
) -> io::Result<()> {
    let (url, mut timed) = (cluster.url("s1"), Vec::new());
    let tool = |label, program, command: &'static str| {
        let login = ["--server", &url, "--user", "admin", "--password", "admin"];
        Tool::new(label, program, &Vec::from_iter(command.split(' ').chain(login)))
    };
    if let Some(nats) = nats {
        timed.push(("server check meta", 5, Tool { label: "nats", ..tools::check_meta(nats, &url) }));
        timed.push(("server stream-check", 5, tool("nats", nats, "server stream-check")));
    }
    for (command, runs) in COMMANDS {
        timed.extend(programs.iter().map(|(label, program)| (command, runs, tool(label, program, command))));
    }
    // Shuffle the runs, or the servers' periodic work would always hit the same command.
    let mut order = Vec::from_iter((0..timed.len()).flat_map(|index| vec![index; timed[index].1 * rounds]));
    Random::new(1).shuffle(&mut order);
    let mut times = Vec::from_iter(timed.iter().map(|_| Samples::default()));
    for index in order {
        let ((command, _, tool), begun) = (&timed[index], Instant::now());
        let status = tool.command(&cluster.dir()).status().await?;
        times[index].push(begun.elapsed());
        // `doctor` exits with 1 for its warning that this user may change the cluster.
        if !status.success() && (*command, status.code()) != ("doctor", Some(1)) {
            progress(&format!("{} {command}: {status}", tool.label));
        }
    }
    timed.iter().zip(times).try_for_each(|((command, _, tool), times)| {
        print_line(&format!("| {system} | {} | `{command}` | {} |", tool.label, ms(times.median())))
    })
}
