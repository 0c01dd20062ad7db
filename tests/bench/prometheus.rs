//! Runs a real Prometheus with the alerting rules and the Docker Compose example's configuration from
//! `examples/deploy`.

use std::path::Path;
use std::{fs, io};

use tokio::process::Child;

use crate::cluster::process::free_port;
use crate::tools::{Tool, on_path};

/// Which components page for an offline server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sources {
    /// The shipped configuration, which drops the Prometheus alerts that duplicate the forwarders' alerts.
    Forwarders,
    /// The configuration of a user who has not copied the relabel rule that drops the duplicates.
    ForwardersAndRules,
}

/// A running Prometheus. The process is killed on drop.
pub(crate) struct Prometheus {
    _process: Child,
}

impl Prometheus {
    /// Starts Prometheus in `dir`, with the configuration and alerting rules from the directory `deploy`.
    pub(crate) fn start(
        dir: &Path,
        deploy: &Path,
        sources: Sources,
        watchers: &[String],
        alertmanagers: &[String],
    ) -> io::Result<Self> {
        let program =
            on_path("prometheus").ok_or_else(|| io::Error::other("there is no prometheus on PATH"))?;
        let configuration: String = fs::read_to_string(deploy.join("compose/prometheus.yml"))?
            .replace("metawatch:7778", &watchers.join("\", \""))
            .replace("alertmanager:9093", &alertmanagers.join("\", \""))
            .replace("/etc/prometheus/", "")
            .split_inclusive('\n')
            .filter(|line| sources == Sources::Forwarders || !line.contains("action: drop"))
            .collect();
        fs::write(dir.join("prometheus.yml"), configuration)?;
        fs::copy(deploy.join("metawatch.rules.yml"), dir.join("metawatch.rules.yml"))?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let arguments =
            ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address", &address];
        let process = Tool::new("Prometheus", &program, &arguments).command(dir).current_dir(dir).spawn()?;
        Ok(Self { _process: process })
    }
}
