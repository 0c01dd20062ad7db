//! Stops servers when `ok-to-stop` allows it, and compares metawatch's results with what the application
//! observes.

use std::io;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::Finding;
use super::faults::Fault;
use super::system::{System, WINDOW};
use super::workload::Stream;
use crate::assets::run_json;
use crate::cluster::application::names;

/// The longest acceptable time between publish acks for a stream with three or more replicas.
pub(super) const GAP_MAX: Duration = Duration::from_secs(3);
/// The longest time that a stopped server is kept down while waiting for its streams to accept messages
/// again. It is enough for an election.
const DOWN_MAX: Duration = Duration::from_secs(12);
/// On a healthy system, `ok-to-stop` must succeed within this time.
const OPENS_WITHIN: Duration = Duration::from_secs(30);
const INVENTORY_WITHIN: Duration = Duration::from_secs(8);
/// How long `impact` may disagree with the application after a fault. By then, elections are over and leaders
/// without a quorum have stepped down.
const IMPACT_SETTLES: Duration = Duration::from_secs(30);

impl System<'_> {
    /// Injects one fault, and then restarts four servers as fast as `ok-to-stop` allows.
    pub(super) async fn round(&mut self, fault: Fault) -> io::Result<()> {
        // Delete the two oldest streams, so that streams of other kinds can replace them.
        for _ in 0..self.streams.len().min(2) {
            self.delete(0).await?;
        }
        self.settle().await?;
        let running = self.running();
        let server = self.pick(&running).unwrap_or_default();
        self.wait_for_gate(&server, true).await?;
        self.wait_for_inventory().await;
        let mut suspects = self.inject(fault).await?;
        let mut is_healthy = fault == Fault::None;
        for _ in 0..4 {
            // Prefer the servers with a replica of the affected stream, which are the most dangerous to stop.
            let running = self.running();
            suspects.retain(|server| running.contains(server));
            let server = suspects.pop().or_else(|| self.pick(&running)).unwrap_or_default();
            if let Some(result) = self.wait_for_gate(&server, is_healthy).await? {
                self.stop(&server, result).await?;
            }
            self.boot_all()?;
            is_healthy = false;
        }
        self.settle().await
    }

    /// Waits until the new streams are in the watcher's inventory, which is the only record of a stream whose
    /// servers are all down.
    async fn wait_for_inventory(&self) {
        let (file, begun) = (self.cluster.dir().join("watcher.state.inventory"), Instant::now());
        let has_all = |saved: String| self.streams.iter().all(|stream| saved.contains(&stream.name));
        while begun.elapsed() < INVENTORY_WITHIN && !std::fs::read_to_string(&file).is_ok_and(has_all) {
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Calls `ok-to-stop` until it succeeds: with the fault in place, then during recovery, and finally on
    /// the healthy system.
    async fn wait_for_gate(&mut self, server: &str, is_healthy: bool) -> io::Result<Option<Value>> {
        if !is_healthy {
            if self.running().len() < self.cluster.names().len() {
                let result = self.gate(server, Duration::from_secs(3)).await?;
                if result["code"] == 0 {
                    return Ok(Some(result));
                }
                self.boot_all()?;
            }
            let result = self.gate(server, Duration::from_secs(12)).await?;
            if result["code"] == 0 {
                return Ok(Some(result));
            }
            self.tally.refusals += 1;
            self.tally.log(&format!("{server} may not stop: {}", reasons(&result)));
            self.settle().await?;
        }
        let begun = Instant::now();
        let result = self.gate(server, OPENS_WITHIN).await?;
        self.tally.opened.push(begun.elapsed());
        if result["code"] == 0 {
            return Ok(Some(result));
        }
        self.evidence = json!({"answer": result, "servers": self.snapshot().await});
        self.note(
            Finding::Closed,
            &format!("all is healthy, but {server} may not stop: {}", reasons(&result)),
        );
        Ok(None)
    }

    /// Calls `ok-to-stop` as an operator would: if it refuses, retries with `--ignore` for the server's R1
    /// memory streams, which cannot survive any restart.
    async fn gate(&mut self, server: &str, wait: Duration) -> io::Result<Value> {
        let (urls, snapshot) = (self.cluster.urls(), self.snapshot().await);
        let is_doomed = |stream: &&Stream| {
            stream.in_memory && stream.replicas == 1 && snapshot.holders(&stream.name).contains(server)
        };
        let doomed: Vec<String> = self.streams.iter().filter(is_doomed).map(|it| it.name.clone()).collect();
        let (mut words, mut given_up) = (format!("ok-to-stop {server}"), Vec::new());
        if !doomed.is_empty() {
            let result = run_json(&urls, &words).await?;
            if result["code"] == 0 {
                return Ok(result);
            }
            words.extend(doomed.iter().map(|name| format!(" --ignore APP/{name}")));
            given_up = doomed;
        }
        words += &format!(" --wait {}s", wait.as_secs());
        // Check for lost messages only while `ok-to-stop` is running, so that the check cannot delay the
        // stop.
        let audit = async {
            self.audit().await;
            std::future::pending().await
        };
        let mut result =
            tokio::select! { result = run_json(&urls, &words) => result?, () = audit => Value::Null };
        result["given_up"] = json!(given_up);
        Ok(result)
    }

    async fn stop(&mut self, server: &str, result: Value) -> io::Result<()> {
        let (snapshot, by_lame_duck) = (self.snapshot().await, self.random.one_in(2));
        let (begun, mut watched) = (Instant::now(), Vec::new());
        for (index, stream) in self.streams.iter_mut().enumerate() {
            let is_held = snapshot.may_hold(server, &stream.name);
            if result["given_up"].as_array().is_some_and(|names| names.contains(&json!(stream.name))) {
                (stream.given_up, stream.broken) = (true, true);
            } else if is_held {
                stream.exposed = true;
                self.tally.covered.insert((stream.kind, stream.in_memory, stream.replicas));
            }
            let works = stream.ack_log.entries().acks.last().is_some_and(|at| begun - *at < GAP_MAX / 3);
            if stream.kind.is_written() && stream.replicas >= 3 && (is_held || works) {
                watched.push(index);
            }
        }
        let how = if by_lame_duck { "lame duck mode" } else { "SIGTERM" };
        self.tally.stops += 1;
        self.tally.log(&format!("stopping {server} by {how}"));
        self.evidence = json!({"answer": result, "servers": snapshot});
        if by_lame_duck {
            self.cluster.lame_duck(server)?;
            self.cluster.wait_for_exit(server).await?;
        } else {
            self.cluster.stop(server).await?;
        }
        let ended = Instant::now();
        let has_resumed = |stream: &Stream| stream.ack_log.entries().worked.get(&stream.name) > Some(&ended);
        while ended.elapsed() < DOWN_MAX && !watched.iter().all(|index| has_resumed(&self.streams[*index])) {
            sleep(Duration::from_millis(100)).await;
        }
        let gap = |index: usize| {
            let stream = &self.streams[index];
            (index, stream.ack_log.longest_gap(begun), has_resumed(stream))
        };
        for (index, gap, has_resumed) in watched.into_iter().map(gap).collect::<Vec<_>>() {
            self.tally.gaps.push(gap);
            let text =
                format!("{} had no ack for {gap:.1?} after {how} of {server}", self.streams[index].label());
            if !has_resumed {
                self.streams[index].broken = true;
                self.note(Finding::NoQuorum, &text);
            } else if gap > GAP_MAX {
                self.note(Finding::Slow, &text);
            }
        }
        if self.random.one_in(5) { self.compare_impact().await } else { Ok(()) }
    }

    /// Waits until `impact` lists exactly the streams and consumers that the application finds unavailable,
    /// in two consecutive comparisons.
    pub(super) async fn compare_impact(&mut self) -> io::Result<()> {
        let (begun, urls, mut agreed) = (Instant::now(), self.cluster.urls(), None);
        self.tally.impacts += 1;
        loop {
            // Allow more time for requests as the attempts go on, so that a slow machine doesn't keep making
            // working streams look unavailable.
            let window = WINDOW.max(begun.elapsed() / 3);
            let (result, found) = tokio::join!(run_json(&urls, "impact"), self.unavailable(window));
            let result = result.unwrap_or_else(|error| json!({"failed": error.to_string()}));
            let listed = names(&result["unavailable"]);
            let agrees = listed == found && result["failed"].is_null();
            if agrees && agreed.as_ref() == Some(&found) {
                return Ok(());
            }
            if !agrees && begun.elapsed() > IMPACT_SETTLES {
                let (extra, missing) = (&listed - &found, &found - &listed);
                let evidence = json!({"answer": result, "servers": self.snapshot().await});
                let admits = if result["complete"] == true { "" } else { "; it says \"at least\"" };
                let text = format!(
                    "`impact` lists {extra:?}, which work, and lacks {missing:?}, which fail{admits}"
                );
                self.tally.note(Finding::Impact, &text, &evidence, &self.cluster);
                return Ok(());
            }
            agreed = agrees.then_some(found);
        }
    }
}

pub(super) fn reasons(result: &Value) -> String {
    let first = [&result["blocking"][0], &result["changing"][0]].into_iter().find(|asset| asset.is_object());
    let asset = first.map(|asset| format!("; {} {}", asset["stream"], asset["because"]));
    format!("{}{}", result["summary"], asset.unwrap_or_default())
}
