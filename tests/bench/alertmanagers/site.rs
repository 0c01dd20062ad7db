//! A site is one NATS system with a watcher and two forwarders. The forwarders post to all the Alertmanager
//! deployments in `SETUPS`, so that each deployment sees the same crashes.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io};

use metawatch::subscriber::Status;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::stories::{Action, Crash, Step};
use crate::cluster::process::free_port;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout};
use crate::figures::progress;
use crate::pager::{Page, Pager};
use crate::prometheus::{Prometheus, Sources};
use crate::tools::{self, Tool};

const MANUAL: &str = include_str!("../../../docs/planned-stops.md");
/// How long to wait after startup for the Alertmanagers' gossip to settle and for Prometheus to find its
/// targets.
const SETTLE: Duration = Duration::from_secs(20);
/// How long to wait for the last notification. This covers a server's startup, one `group_interval`, and the
/// time that the third Alertmanager waits for its peers.
const LAST_NOTIFICATION_WITHIN: Duration = Duration::from_secs(80);

pub(super) struct Setup {
    pub(super) name: &'static str,
    pub(super) instances: usize,
    pub(super) sources: Sources,
}

pub(super) const SETUPS: [Setup; 3] = [
    Setup { name: "one", instances: 1, sources: Sources::Forwarders },
    Setup { name: "one, the rules page too", instances: 1, sources: Sources::ForwardersAndRules },
    Setup { name: "three, the rules page too", instances: 3, sources: Sources::ForwardersAndRules },
];

pub(super) struct Outage {
    pub(super) crash: Crash,
    pub(super) server: String,
    pub(super) crashed: Instant,
    pub(super) returned: Instant,
    pub(super) next_crash: Option<Instant>,
}

/// The outages in one scenario, and the notifications that each Alertmanager setup sent.
pub(super) struct Record {
    pub(super) outages: Vec<Outage>,
    pub(super) notified: Vec<Vec<Page>>,
}

pub(super) struct Site {
    pagers: Vec<Pager>,
    _prometheuses: Vec<Prometheus>,
    _forwarders: Vec<Child>,
    _watcher: Sidecar,
    cluster: Cluster,
}

impl Site {
    /// Starts a system that keeps its quorum while `victims` servers are down.
    pub(super) async fn start(deploy: &Path, victims: usize) -> io::Result<Self> {
        let cluster = Cluster::start(Layout::cluster(2 * victims + 1)).await?;
        // Connect the watcher to the last server, which never crashes. `bench pages` measures the loss of a
        // watcher's own server.
        let (program, url) = (tools::metawatch()?, cluster.url(&cluster.names()[2 * victims]));
        let scraped = [format!("127.0.0.1:{}", free_port()?)];
        let flags = ["--interval", "2s", "--system", "prod", "--listen", &scraped[0]];
        let watcher = Sidecar::start(&cluster, &program, "run", &url, &flags)?;
        let route = fs::read_to_string(deploy.join("alertmanager.yml"))?;
        let (mut pagers, mut prometheuses, mut forwarders) = (Vec::new(), Vec::new(), Vec::new());
        for setup in SETUPS {
            let dir = cluster.dir().join(setup.name);
            fs::create_dir(&dir)?;
            let pager = Pager::start_cluster(&dir, setup.instances, &route).await?;
            prometheuses.push(Prometheus::start(&dir, deploy, setup.sources, &scraped, &pager.addresses)?);
            pagers.push(pager);
        }
        for state in ["forward-1.state", "forward-2.state"] {
            let arguments = ["forward", "--user=admin", "--password=admin", "--server", &url];
            let mut forward = Tool::new("forward", &program, &arguments).command(&cluster.dir());
            let addresses = pagers.iter().flat_map(|pager| &pager.addresses);
            forward.args(addresses.map(|address| format!("--alertmanager=http://{address}")));
            forwarders.push(forward.arg("--state").arg(cluster.dir().join(state)).spawn()?);
        }
        Ok(Self { pagers, _prometheuses: prometheuses, _forwarders: forwarders, _watcher: watcher, cluster })
    }

    pub(super) async fn play(mut self, steps: Vec<Step>) -> io::Result<Record> {
        self.cluster.observe(Watching::default()).await?.expect_status(Status::Ok).await;
        sleep(SETTLE).await;
        let leader = self.cluster.leader().await?;
        let followers: Vec<String> =
            self.cluster.names().into_iter().filter(|name| *name != leader).collect();
        let (mut outages, mut played) = (Vec::<Outage>::new(), Duration::ZERO);
        for Step { at, victim, action } in steps {
            sleep(at - played).await;
            played = at;
            let (server, now) = (followers[victim].clone(), Instant::now());
            let last = outages.iter_mut().rfind(|outage| outage.server == server);
            match action {
                Action::Kill(crash) => {
                    progress(&format!("  {at:.0?}: {server} crashes ({crash})"));
                    self.cluster.kill(&server)?;
                    last.into_iter().for_each(|outage| outage.next_crash = Some(now));
                    outages.push(Outage { crash, server, crashed: now, returned: now, next_crash: None });
                }
                Action::Boot => {
                    self.cluster.boot(&server)?;
                    last.into_iter().for_each(|outage| outage.returned = now);
                }
                Action::Silence => self.follow_manual("amtool silence add ", &server).await?,
                Action::EndSilence => self.follow_manual("amtool silence expire ", &server).await?,
                Action::RestartAlertmanager => {
                    for pager in &mut self.pagers {
                        pager.restart_oldest().await?;
                    }
                }
            }
        }
        sleep(LAST_NOTIFICATION_WITHIN).await;
        Ok(Record { outages, notified: self.pagers.iter().map(Pager::notifications).collect() })
    }

    /// Finds the command in the manual that starts with `words`, and runs it for `server` against each
    /// Alertmanager setup.
    async fn follow_manual(&self, words: &str, server: &str) -> io::Result<()> {
        let line = MANUAL.lines().find(|line| line.starts_with(words));
        let line = line.ok_or_else(|| io::Error::other(format!("the manual has no `{words}`")))?;
        for pager in &self.pagers {
            let line = line.replace("127.0.0.1:9093", &pager.addresses[0]).replace("s3", server);
            if !Command::new("sh").args(["-c", &line]).stdout(Stdio::null()).status().await?.success() {
                return Err(io::Error::other(format!("`{line}` has failed")));
            }
        }
        Ok(())
    }
}
