//! Measures the memory of `metawatch run` and the size of the binary.

use std::io;
use std::time::Duration;

use crate::cluster::{Cluster, Layout};
use crate::figures::{print_line, progress};
use crate::tools::{self, Tool};

/// How long the watcher needs to start and complete its first polls.
const START: Duration = Duration::from_secs(3);
const LASTS: Duration = Duration::from_secs(30);
/// The line in `/proc/<pid>/status` that shows resident memory.
const RESIDENT: &str = "VmRSS:";

pub(crate) async fn run() -> io::Result<()> {
    let metawatch = tools::metawatch()?;
    progress("memory: starting three servers …");
    let cluster = Cluster::start(Layout::cluster(3)).await?;
    let urls = cluster.urls();
    let arguments = ["run", "--interval", "1s", "--user", "admin", "--password", "admin", "--server", &urls];
    let tool = Tool::new("metawatch run", &metawatch, &arguments);
    let mut running = tool.command(&cluster.dir()).spawn()?;
    progress(&format!("memory: metawatch runs for {} s …", LASTS.as_secs()));
    tokio::time::sleep(START).await;
    let begin = tools::memory_kib(&running, RESIDENT)?;
    tokio::time::sleep(LASTS - START).await;
    let end = tools::memory_kib(&running, RESIDENT)?;
    running.kill().await?;
    let mib = |kib: u64| format!("{:.1} MiB", kib as f64 / 1024.0);
    print_line("`metawatch run --interval 1s` on 3 healthy servers")?;
    print_line(&format!(
        "  resident memory  {} after {} s, {} after {} s",
        mib(begin),
        START.as_secs(),
        mib(end),
        LASTS.as_secs()
    ))?;
    let size = std::fs::metadata(&metawatch)?.len();
    print_line(&format!("  the program      {:.1} MiB on disk", size as f64 / 1024.0 / 1024.0))
}
