//! The faults that are injected into a healthy system just before a server is to be stopped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde_json::{Value, json};

use super::health::Snapshot;
use super::system::{REPLICAS, System};
use super::workload::{Kind, Stream};
use crate::cluster::application::Application;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// A server is killed and starts at once.
    Crash,
    /// A server is killed and stays down.
    Outage,
    /// Two servers are killed, and one of them starts again.
    TwoCrashes,
    Move,
    Scale,
    /// A replica is removed while its server is down. It may then still count towards the quorum, although
    /// `JSZ` no longer lists it.
    RemoveReplica,
    /// A server is killed, removed from the meta group, and replaced by an empty one.
    ReplaceServer,
    /// A server is killed, and restarts after losing a block file, half a block file, a stream or its whole
    /// store.
    Damage,
}

impl Fault {
    /// The faults to draw from. A fault that is listed twice occurs twice as often.
    pub(super) const DECK: [Self; 12] = [
        Self::None,
        Self::Crash,
        Self::Outage,
        Self::Damage,
        Self::Move,
        Self::Scale,
        Self::RemoveReplica,
        Self::TwoCrashes,
        Self::Damage,
        Self::Scale,
        Self::Outage,
        Self::ReplaceServer,
    ];
}

impl System<'_> {
    /// Injects a fault that affects a random stream. Returns the servers that held the stream's replicas.
    pub(super) async fn inject(&mut self, fault: Fault) -> io::Result<Vec<String>> {
        let index = self.target(fault);
        let (name, snapshot) = (self.streams[index].name.clone(), self.snapshot().await);
        let mut holders: Vec<String> = snapshot.holders(&name).into_iter().collect();
        self.random.shuffle(&mut holders);
        let server = holders.first().ok_or_else(|| io::Error::other(format!("nobody holds {name}")))?.clone();
        self.tally.log(&format!("{fault:?}: {} on {holders:?}", self.streams[index].label()));
        let mut killed = BTreeSet::new();
        killed.extend((!matches!(fault, Fault::None | Fault::Move | Fault::Scale)).then(|| server.clone()));
        killed.extend(holders.get(1).filter(|_| fault == Fault::TwoCrashes).cloned());
        killed.iter().try_for_each(|server| self.cluster.kill(server))?;
        for stream in &mut self.streams {
            let is_hit = stream.in_memory
                || fault == Fault::ReplaceServer
                || (stream.name == name && matches!(fault, Fault::Damage | Fault::RemoveReplica));
            let holders = snapshot.holders(&stream.name);
            stream.destroyed |= is_hit && holders.len() == stream.replicas && holders.is_subset(&killed);
        }
        match fault {
            Fault::None => {}
            Fault::Crash => self.cluster.boot(&server)?,
            Fault::Outage => self.compare_impact().await?,
            Fault::TwoCrashes => {
                self.cluster.boot(&server)?;
                self.compare_impact().await?;
            }
            Fault::Move => {
                let subject = format!("$JS.API.ACCOUNT.STREAM.MOVE.APP.{name}");
                self.admin.request_with_retry(&subject, &json!({"server": server})).await?;
            }
            Fault::Scale => self.scale(index).await?,
            Fault::RemoveReplica => {
                self.cluster.wait_until_healthy().await?;
                self.request(
                    self.app.clone(),
                    &format!("STREAM.PEER.REMOVE.{name}"),
                    json!({"peer": server}),
                )
                .await;
                self.cluster.boot(&server)?;
                // Without RAFTZ, the benchmark cannot see whether the stream has recovered, so it is
                // replaced.
                self.streams[index].broken |= !snapshot.shows_voters();
            }
            Fault::ReplaceServer => self.replace(&server).await?,
            Fault::Damage => {
                self.damage(&server, &name, &snapshot)?;
                self.cluster.boot(&server)?;
                self.compare_impact().await?;
                // Count lost messages now, so that they are blamed on the damage and not on the next stop.
                // The damaged replica may already have become the leader.
                self.audit().await;
            }
        }
        Ok(holders)
    }

    /// Returns the index of a stream that suits the fault, or 0 if none does.
    fn target(&mut self, fault: Fault) -> usize {
        let fits = |index: &usize| {
            let stream = &self.streams[*index];
            match fault {
                Fault::Damage => !stream.in_memory,
                Fault::Move => stream.replicas < 5,
                Fault::RemoveReplica | Fault::TwoCrashes => stream.replicas == 3,
                Fault::None | Fault::Crash | Fault::Outage | Fault::Scale | Fault::ReplaceServer => true,
            }
        };
        let fitting: Vec<usize> = (0..self.streams.len()).filter(fits).collect();
        // For disk damage, prefer a `Kind::Archive` stream, because only that kind has enough block files to
        // lose one from the middle.
        let archive = fitting.iter().find(|index| self.streams[**index].kind == Kind::Archive);
        archive.copied().filter(|_| fault == Fault::Damage).or_else(|| self.pick(&fitting)).unwrap_or(0)
    }

    /// Sends a JetStream API request that is part of a fault. An error is only logged, because the benchmark
    /// can continue with a partly injected fault.
    async fn request(&self, client: Application, api: &str, request: Value) {
        let reply =
            client.request(&format!("$JS.API.{api}"), request.to_string(), Duration::from_secs(5)).await;
        if let Err(error) = reply {
            self.tally.log(&format!("{api}: {error}"));
        }
    }

    async fn scale(&mut self, index: usize) -> io::Result<()> {
        let others: Vec<usize> =
            REPLICAS.into_iter().filter(|n| *n != self.streams[index].replicas).collect();
        let replicas = self.pick(&others).unwrap_or(3);
        let stream = &mut self.streams[index];
        self.app
            .request_with_retry(&format!("$JS.API.STREAM.UPDATE.{}", stream.name), &stream.config(replicas))
            .await?;
        stream.replicas = replicas;
        self.tally.log(&format!("scaled to {}", stream.label()));
        Ok(())
    }

    async fn replace(&mut self, server: &str) -> io::Result<()> {
        self.cluster.wait_until_healthy().await?;
        self.request(self.admin.clone(), "SERVER.REMOVE", json!({"peer": server})).await;
        self.compare_impact().await?;
        // Under its old name, the removed server could not rejoin for five minutes.
        self.cluster.rename(server, &format!("{server}n"))
    }

    fn damage(&mut self, server: &str, stream: &str, before: &Snapshot) -> io::Result<()> {
        let dir = self.cluster.stream_dir(server, stream);
        let block = self.pick(&blocks(&dir.join("msgs")));
        let what = match (self.random.below(6), block) {
            (0..3, Some(block)) => {
                fs::remove_file(&block).map(|()| format!("deleted {}", block.display()))?
            }
            (3, Some(block)) => {
                let file = fs::File::options().write(true).open(&block)?;
                file.set_len(file.metadata()?.len() / 2).map(|()| format!("halved {}", block.display()))?
            }
            (4, Some(_)) => fs::remove_dir_all(&dir).map(|()| format!("deleted {}", dir.display()))?,
            _ => self.cluster.wipe(server).map(|()| format!("deleted the store of {server}"))?,
        };
        self.tally.log(&what);
        let is_wiped = !self.cluster.dir().join(server).join("js").exists();
        let only_there =
            |stream: &&mut Stream| stream.replicas == 1 && before.holders(&stream.name).contains(server);
        self.streams.iter_mut().filter(only_there).for_each(|stream| stream.destroyed |= is_wiped);
        Ok(())
    }
}

fn blocks(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut blocks: Vec<PathBuf> =
        files.filter(|file| file.extension().is_some_and(|end| end == "blk")).collect();
    blocks.sort();
    blocks
}
