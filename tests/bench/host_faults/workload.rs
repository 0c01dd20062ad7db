//! An application that publishes and reads throughout. It uses only durable consumers, so nothing is written to
//! the meta log.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use async_nats::ConnectOptions;
use serde_json::{Value, json};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::application::{Application, Asset};
use crate::cluster::{Cluster, LONG};

/// Creates streams with one consumer each. Every server leads the R3 stream that is named after it and that
/// stream's consumer, and holds an R1 stream if `has_r1` is set.
pub(super) async fn create(cluster: &Cluster, has_r1: bool) -> io::Result<Vec<Asset>> {
    let (app, mut assets) = (Application(cluster.client("app").await?), Vec::new());
    let mut add = async |name: &str, replicas: usize| {
        // A small limit gives the stream small blocks, so that the server keeps opening new files.
        let config = json!({"name": name, "num_replicas": replicas, "max_bytes": 100_000});
        app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &config).await?;
        let consumer = (format!("{name}/c"), replicas);
        assets.extend([(name.to_owned(), replicas), consumer.clone()]);
        app.create(&[consumer], "file").await
    };
    for server in cluster.names() {
        let name = format!("R3_{server}");
        add(&name, 3).await?;
        timeout(LONG, move_leader(&app, "STREAM", &name, &server)).await??;
        timeout(LONG, move_leader(&app, "CONSUMER", &format!("{name}.c"), &server)).await??;
    }
    let (mut without_r1, mut number) = (cluster.names(), 0);
    while has_r1 && !without_r1.is_empty() {
        number += 1;
        let name = format!("R1_{number}");
        add(&name, 1).await?;
        without_r1.retain(|server| !cluster.stream_dir(server, &name).exists());
    }
    Ok(assets)
}

async fn move_leader(app: &Application, kind: &str, name: &str, server: &str) -> io::Result<()> {
    let [info, step_down] = ["INFO", "LEADER.STEPDOWN"].map(|api| format!("$JS.API.{kind}.{api}.{name}"));
    let leads = |info: Value| info["cluster"]["leader"] == server;
    let limit = Duration::from_secs(2);
    while !app.request(&info, String::new(), limit).await.is_ok_and(leads) {
        app.request(&step_down, json!({"placement": {"preferred": server}}).to_string(), limit).await.ok();
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// The running application. It stops on drop.
pub(super) struct Workload {
    down: watch::Receiver<BTreeSet<String>>,
}

impl Workload {
    /// Connects to one server, and waits until all streams and consumers work.
    pub(super) async fn start(url: &str, assets: &[Asset]) -> io::Result<Self> {
        let (sender, mut down) = watch::channel(assets.iter().map(|(name, _)| name.clone()).collect());
        let (url, assets) = (url.to_owned(), assets.to_vec());
        // The application needs its own thread, because mounting another row's disks can block this one for
        // longer than a request may take.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().spawn(move || runtime.block_on(run(&url, &assets, &sender)))?;
        timeout(LONG, down.wait_for(BTreeSet::is_empty)).await?.map_err(io::Error::other)?;
        Ok(Self { down })
    }

    /// Returns the streams and consumers that failed in the latest attempt.
    pub(super) fn down(&self) -> Vec<String> {
        self.down.borrow().iter().cloned().collect()
    }
}

async fn run(url: &str, assets: &[Asset], down: &watch::Sender<BTreeSet<String>>) -> io::Result<()> {
    let options = ConnectOptions::with_user_and_password("app".into(), "app".into());
    let app = Application(options.connect(url).await.map_err(io::Error::other)?);
    while !down.is_closed() {
        for (stream, _) in assets.iter().filter(|(name, _)| !name.contains('/')) {
            app.0.publish(stream.clone(), vec![b'x'; 4_000].into()).await.ok();
        }
        down.send_replace(app.unavailable(assets).await);
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
