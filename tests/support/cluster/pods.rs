//! The layout of the Kubernetes guide: three servers with sidecars, and two forwarders behind a Service. All
//! of metawatch's authentications are counted.

use std::fs::{File, read_to_string};
use std::io;
use std::path::Path;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use metawatch::subscriber::Status;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::sidecar::Sidecar;
use super::slow_auth::{Backend, Frontend};
use super::watch::Watching;
use super::{Cluster, LONG};

/// The watchers, forwarders and proxies of one cluster. The lists are in the order of its servers.
pub struct Pods {
    pub backends: Vec<Arc<Backend>>,
    pub sidecars: Vec<Sidecar>,
    _forwarders: Vec<Child>,
    _frontends: Vec<Frontend>,
}

impl Pods {
    /// Starts everything, and waits until the cluster is reported healthy. The sidecar of the first server is
    /// active. `receiver` has the forwarders' flags.
    pub async fn start(cluster: &Cluster, program: &Path, receiver: &[&str]) -> io::Result<Self> {
        let backends: Vec<_> = cluster.names().iter().map(|name| Backend::new(&cluster.url(name))).collect();
        let frontend = |backend| Frontend::start(slice::from_ref(backend));
        let mut frontends = backends.iter().map(frontend).collect::<io::Result<Vec<_>>>()?;
        // A sidecar reaches its own server both through localhost and through the headless Service.
        let headless = frontends.iter().map(|it| it.url.as_str()).collect::<Vec<_>>().join(",");
        let (mut watch, mut sidecars) = (cluster.observe(Watching::default()).await?, Vec::new());
        for (name, backend) in cluster.names().iter().zip(&backends) {
            let localhost = frontend(backend)?;
            let (name, servers) = (format!("beside-{name}"), format!("{},{headless}", localhost.url));
            let flags = ["--interval", "2s", "--system", "prod"];
            sidecars.push(Sidecar::start(cluster, program, &name, &servers, &flags)?);
            frontends.push(localhost);
            let count = sidecars.len() as u64;
            watch.expect_heartbeat(&name, |beat| beat.watchers == count && beat.status == Status::Ok).await;
        }
        let (service, mut forwarders) = (Frontend::start(&backends)?, Vec::new());
        for number in 1..=2 {
            let log = cluster.dir().join(format!("forward-{number}.log"));
            let mut command = Command::new(program);
            command.args("forward --no-context --user admin --password admin --state none".split(' '));
            command.args(["--server", &service.url]).args(receiver).env_clear();
            forwarders.push(command.stderr(File::create(&log)?).kill_on_drop(true).spawn()?);
            let started = async {
                while !read_to_string(&log).unwrap_or_default().contains("forwarding to") {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(LONG, started).await?;
        }
        frontends.push(service);
        // Three seconds after it starts, a forwarder checks that it has a server to fail over to.
        for _ in 0..3 {
            watch.expect_status(Status::Ok).await;
        }
        Ok(Self { backends, sidecars, _forwarders: forwarders, _frontends: frontends })
    }

    /// Sets the time that an authentication takes on every server, and resets the counts.
    pub fn set_cost(&self, cost: Duration) {
        self.backends.iter().for_each(|backend| backend.set_cost(cost));
    }

    /// Returns the number of authentications at the busiest server.
    pub fn most_authentications(&self) -> usize {
        self.backends.iter().map(|backend| backend.authentications()).max().unwrap_or(0)
    }
}
