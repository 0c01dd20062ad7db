//! Checks that the shipped Prometheus and Alertmanager configurations page when no forwarder is running. Only
//! their addresses and paths are changed.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use metawatch::subscriber::Status;
use tokio::process::{Child, Command};

use super::{deployed, filled, program, until};
use crate::cluster::watch::Watching;
use crate::fixtures::forward::{Forwarder, Mock};
use crate::fixtures::http::free_address;
use crate::fixtures::three;

/// Starts a program in `directory` with this configuration. It is killed when the returned value is dropped.
fn start(program: &Path, directory: &Path, config: &str, flags: &[&str]) -> Child {
    let file = directory.join(program.file_name().unwrap()).with_extension("yml");
    fs::write(&file, config).unwrap();
    let mut command = Command::new(program);
    command.arg("--config.file").arg(&file).args(flags).current_dir(directory).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[tokio::test]
async fn lost_quorum_pages_without_forwarders() {
    let Some(prometheus) = program("prometheus") else { return };
    let Some(alertmanager) = program("prometheus-alertmanager") else { return };
    let mut cluster = three().await;
    let (metrics, prometheus_at, alertmanager_at) = (free_address(), free_address(), free_address());
    let mut watch = cluster.watch(Watching { listen: Some(metrics), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;

    let (pager, shipped) = (Mock::default(), |file| fs::read_to_string(deployed(file)).unwrap());
    let config = shipped("alertmanager.yml").replace("127.0.0.1:5001", &pager.listen().await);
    let address = format!("--web.listen-address={alertmanager_at}");
    let flags = [&address, "--cluster.listen-address=", "--storage.path=alertmanager"];
    let _alertmanager = start(&alertmanager, &cluster.dir(), &config, &flags);
    let config = shipped("compose/prometheus.yml")
        .replace("metawatch:7778", &metrics.to_string())
        .replace("alertmanager:9093", &alertmanager_at.to_string())
        .replace("/etc/prometheus/", deployed("").to_str().unwrap());
    let address = format!("--web.listen-address={prometheus_at}");
    let _prometheus = start(&prometheus, &cluster.dir(), &config, &[&address, "--storage.tsdb.path=tsdb"]);

    let flags = ["--alertmanager", &format!("http://{alertmanager_at}"), "--state", "none"];
    for forwarder in [Forwarder::start(&cluster, &flags), Forwarder::start(&cluster, &flags)] {
        forwarder.wait_for_log("forwarding to alertmanager").await;
        forwarder.kill().await;
    }
    until(alertmanager_at, "/-/ready", "ready", |status, _| status == 200).await;
    let healthy = format!("/api/v1/query?query={}", filled("metawatch_status == 0"));
    until(prometheus_at, &healthy, "a healthy system", |_, body| body.contains("metawatch_status")).await;

    cluster.kill("s2").unwrap();
    cluster.kill("s3").unwrap();
    let (_, notification) = pager.sent(1).await.remove(0);
    assert_eq!(notification["commonLabels"]["alertname"], "MetawatchQuorumLost", "{notification}");
    assert_eq!(notification["receiver"], "pager", "{notification}");
    assert_eq!(notification["status"], "firing", "{notification}");
}
