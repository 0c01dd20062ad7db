//! Stops servers when the gate allows it, and compares what metawatch says with what the application finds.

use std::io;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::Finding;
use super::faults::Fault;
use super::system::{System, WINDOW};
use super::workload::Stream;
use crate::assets::ask;
use crate::cluster::application::names;

/// A stream of three or more replicas may be without an ack for this long.
pub(super) const GAP_MAX: Duration = Duration::from_secs(3);
/// A stopped server stays down until these streams take messages again, or this long. An election is shorter.
const DOWN_MAX: Duration = Duration::from_secs(12);
/// On a healthy system, the gate must open in this time.
const OPENS_WITHIN: Duration = Duration::from_secs(30);
const INVENTORY_WITHIN: Duration = Duration::from_secs(8);
/// By then elections are over, and leaders without a quorum have given up.
const IMPACT_SETTLES: Duration = Duration::from_secs(30);

impl System<'_> {
    /// Makes one fault, and then restarts four servers as fast as the gate allows.
    pub(super) async fn round(&mut self, fault: Fault) -> io::Result<()> {
        // The oldest streams make room for other kinds.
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
            // The other holders of the stream that was hit are the most dangerous to stop.
            let running = self.running();
            suspects.retain(|server| running.contains(server));
            let server = suspects.pop().or_else(|| self.pick(&running)).unwrap_or_default();
            if let Some(answer) = self.wait_for_gate(&server, is_healthy).await? {
                self.stop(&server, answer).await?;
            }
            self.boot_all()?;
            is_healthy = false;
        }
        self.settle().await
    }

    /// Gives the watcher some seconds to learn of new streams. Nobody else knows them once their servers are down.
    async fn wait_for_inventory(&self) {
        let (file, begun) = (self.cluster.folder().join("watcher.state.inventory"), Instant::now());
        let has_all = |saved: String| self.streams.iter().all(|stream| saved.contains(&stream.name));
        while begun.elapsed() < INVENTORY_WITHIN && !std::fs::read_to_string(&file).is_ok_and(has_all) {
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Asks with the fault in place, then while the system recovers, and at last when it is healthy.
    async fn wait_for_gate(&mut self, server: &str, is_healthy: bool) -> io::Result<Option<Value>> {
        if !is_healthy {
            if self.running().len() < self.cluster.names().len() {
                let answer = self.gate(server, Duration::from_secs(3)).await?;
                if answer["code"] == 0 {
                    return Ok(Some(answer));
                }
                self.boot_all()?;
            }
            let answer = self.gate(server, Duration::from_secs(12)).await?;
            if answer["code"] == 0 {
                return Ok(Some(answer));
            }
            self.tally.refusals += 1;
            self.tally.log(&format!("{server} may not stop: {}", reasons(&answer)));
            self.settle().await?;
        }
        let begun = Instant::now();
        let answer = self.gate(server, OPENS_WITHIN).await?;
        self.tally.opened.push(begun.elapsed());
        if answer["code"] == 0 {
            return Ok(Some(answer));
        }
        self.evidence = json!({"answer": answer, "servers": self.snapshot().await});
        self.note(
            Finding::Closed,
            &format!("all is healthy, but {server} may not stop: {}", reasons(&answer)),
        );
        Ok(None)
    }

    /// Asks as an operator would who gives up the only copies in memory, but only after a refusal.
    async fn gate(&mut self, server: &str, wait: Duration) -> io::Result<Value> {
        let (urls, snapshot) = (self.cluster.urls(), self.snapshot().await);
        let is_doomed = |stream: &&Stream| {
            stream.in_memory && stream.replicas == 1 && snapshot.holders(&stream.name).contains(server)
        };
        let doomed: Vec<String> = self.streams.iter().filter(is_doomed).map(|it| it.name.clone()).collect();
        let keep = if self.tally.has_flags { " --keep-messages" } else { "" };
        let (mut words, mut given_up) = (format!("ok-to-stop {server}{keep}"), Vec::new());
        if self.tally.has_flags && !doomed.is_empty() {
            let answer = ask(&urls, &words).await?;
            if answer["code"] == 0 {
                return Ok(answer);
            }
            words.extend(doomed.iter().map(|name| format!(" --ignore APP/{name}")));
            given_up = doomed;
        }
        words += &format!(" --wait {}s", wait.as_secs());
        // An audit must not delay the stop.
        let audit = async {
            self.audit().await;
            std::future::pending().await
        };
        let mut answer = tokio::select! { answer = ask(&urls, &words) => answer?, () = audit => Value::Null };
        answer["given_up"] = json!(given_up);
        Ok(answer)
    }

    async fn stop(&mut self, server: &str, answer: Value) -> io::Result<()> {
        let (snapshot, by_lame_duck) = (self.snapshot().await, self.random.one_in(2));
        let (begun, mut watched) = (Instant::now(), Vec::new());
        for (index, stream) in self.streams.iter_mut().enumerate() {
            let is_held = snapshot.may_hold(server, &stream.name);
            if answer["given_up"].as_array().is_some_and(|names| names.contains(&json!(stream.name))) {
                (stream.given_up, stream.broken) = (true, true);
            } else if is_held {
                stream.exposed = true;
                self.tally.covered.insert((stream.kind, stream.in_memory, stream.replicas));
            }
            let works = stream.ledger.entries().acks.last().is_some_and(|at| begun - *at < GAP_MAX / 3);
            if stream.kind.is_written() && stream.replicas >= 3 && (is_held || works) {
                watched.push(index);
            }
        }
        let how = if by_lame_duck { "lame duck mode" } else { "SIGTERM" };
        self.tally.stops += 1;
        self.tally.log(&format!("stopping {server} by {how}"));
        self.evidence = json!({"answer": answer, "servers": snapshot});
        if by_lame_duck {
            self.cluster.lame_duck(server)?;
            self.cluster.wait_for_end(server).await?;
        } else {
            self.cluster.stop(server).await?;
        }
        let ended = Instant::now();
        let has_resumed = |stream: &Stream| stream.ledger.entries().worked.get(&stream.name) > Some(&ended);
        while ended.elapsed() < DOWN_MAX && !watched.iter().all(|index| has_resumed(&self.streams[*index])) {
            sleep(Duration::from_millis(100)).await;
        }
        let gap = |index: usize| {
            let stream = &self.streams[index];
            (index, stream.ledger.longest_gap(begun), has_resumed(stream))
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

    /// Waits until `impact` lists exactly the assets that fail, twice in a row.
    pub(super) async fn compare_impact(&mut self) -> io::Result<()> {
        let (begun, urls, mut agreed) = (Instant::now(), self.cluster.urls(), None);
        self.tally.impacts += 1;
        loop {
            // A difference that lasts must not come from a slow machine.
            let window = WINDOW.max(begun.elapsed() / 3);
            let (answer, found) = tokio::join!(ask(&urls, "impact"), self.unavailable(window));
            let answer = answer.unwrap_or_else(|error| json!({"failed": error.to_string()}));
            let listed = names(&answer["unavailable"]);
            let agrees = listed == found && answer["failed"].is_null();
            if agrees && agreed.as_ref() == Some(&found) {
                return Ok(());
            }
            if !agrees && begun.elapsed() > IMPACT_SETTLES {
                let (extra, missing) = (&listed - &found, &found - &listed);
                let evidence = json!({"answer": answer, "servers": self.snapshot().await});
                let admits = if answer["complete"] == true { "" } else { "; it says \"at least\"" };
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

pub(super) fn reasons(answer: &Value) -> String {
    let first = [&answer["blocking"][0], &answer["changing"][0]].into_iter().find(|asset| asset.is_object());
    let asset = first.map(|asset| format!("; {} {}", asset["stream"], asset["because"]));
    format!("{}{}", answer["summary"], asset.unwrap_or_default())
}
