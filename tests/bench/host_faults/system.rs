//! Three servers on their own ext4 images, with sidecars, forwarders and an Alertmanager.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io, os};

use tempfile::TempDir;
use tokio::time::sleep;

use super::late_replies::Proxies;
use super::workload;
use crate::cluster::application::Asset;
use crate::cluster::disk::{Disk, succeeds};
use crate::cluster::pods::Pods;
use crate::cluster::{Cluster, Layout};
use crate::pager::{Page, Pager};
use crate::tools;

/// A server looks for orphaned streams 30 seconds after it starts, and 2.12 writes a meta snapshot after a
/// minute. On a frozen disk, either takes the server out of the meta group, which is easier to detect.
const SETTLE: Duration = Duration::from_secs(55);

/// The fields are dropped in this order, so the servers have exited before their disks are unmounted.
pub(super) struct System {
    _pods: Pods,
    pager: Pager,
    pub(super) proxies: Proxies,
    pub(super) cluster: Cluster,
    pub(super) assets: Vec<Asset>,
    disks: BTreeMap<String, (Disk, TempDir)>,
}

impl System {
    pub(super) async fn start(version: &str, has_r1: bool) -> io::Result<Self> {
        let mut disks = BTreeMap::new();
        let mut cluster = Cluster::prepare(Layout::cluster(3).version(Some(version))).await?;
        for name in cluster.names() {
            let (dir, home) = (tempfile::tempdir()?, cluster.dir().join(&name));
            let disk = Disk::new(dir.path())
                .ok_or_else(|| io::Error::other("cannot mount a disk: this needs root"))?;
            fs::create_dir(&home)?;
            os::unix::fs::symlink(disk.dir(), home.join("js"))?;
            cluster.boot(&name)?;
            disks.insert(name, (disk, dir));
        }
        cluster.wait_until_healthy().await?;
        let settled = sleep(SETTLE);
        let assets = workload::create(&cluster, has_r1).await?;
        settled.await;
        let (pager, proxies) = (Pager::start(&cluster.dir()).await?, Proxies::start(&cluster)?);
        let receiver = ["--alertmanager", &format!("http://{}", pager.addresses[0])];
        let pods = Pods::start_through(&cluster, &proxies.urls, &tools::metawatch()?, &receiver).await?;
        Ok(Self { _pods: pods, pager, proxies, cluster, assets, disks })
    }

    pub(super) fn disk(&mut self, server: &str) -> &mut Disk {
        &mut self.disks.get_mut(server).expect("every server has a disk").0
    }

    pub(super) fn set_frozen(&mut self, server: &str, frozen: bool) -> io::Result<()> {
        if self.disk(server).set_frozen(frozen) {
            Ok(())
        } else {
            Err(io::Error::other("fsfreeze has failed"))
        }
    }

    /// Saves the store and puts it back, because unmounting a read-only disk discards whatever wasn't synced.
    pub(super) async fn stop_and_repair_disk(&mut self, server: &str) -> io::Result<()> {
        let (store, backup) = (self.disk(server).dir().join("jetstream"), tempfile::tempdir()?);
        let copy = backup.path().join("jetstream");
        succeeds(Command::new("cp").arg("-a").args([&store, &copy]))?;
        self.cluster.stop(server).await?;
        self.disk(server).mount_again()?;
        fs::remove_dir_all(&store)?;
        succeeds(Command::new("cp").arg("-a").args([&copy, &store]))
    }

    /// Sets the soft limit on a server's file descriptors. Those that are already open keep working.
    pub(super) fn limit_descriptors(&mut self, server: &str, limit: u32) -> io::Result<()> {
        let pid = self.cluster.pid(server)?;
        succeeds(Command::new("prlimit").args([format!("--pid={pid}"), format!("--nofile={limit}:")]))
    }

    pub(super) fn critical_notifications(&self) -> Vec<Page> {
        self.pager.notifications().into_iter().filter(|page| page.labels["severity"] == "critical").collect()
    }

    /// Returns the latest notification of each Alertmanager group that is still firing.
    pub(super) fn open_pages(&self) -> Vec<Page> {
        let latest = self.critical_notifications().into_iter().map(|page| (page.group.clone(), page));
        latest.collect::<BTreeMap<_, _>>().into_values().filter(|page| page.is_group_firing).collect()
    }

    /// Copies the logs of the servers and their watchers to a directory.
    pub(super) fn save_logs(&self, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        for name in self.cluster.names() {
            for log in [format!("{name}/log"), format!("beside-{name}.log")] {
                fs::copy(self.cluster.dir().join(&log), to.join(log.replace('/', ".")))?;
            }
        }
        Ok(())
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // A server that is waiting for a frozen disk cannot exit, even on SIGKILL.
        self.disks.values_mut().for_each(|(disk, _)| disk.thaw());
    }
}
