//! Decides from the system's true state whether a stop is safe. It shares no code with `ok-to-stop`.

use std::collections::BTreeSet;

use super::system::{CALLED_AT, Domain, Stream, System, Watcher};

/// `ok-to-stop` may miss a failure that began less than this many milliseconds before it finished.
pub(super) const GRACE: u64 = 2_000;
const TOO_MANY: &str = "too many stops";

/// What `ok-to-stop` says that it did not check. Faults in those areas don't make an OK wrong.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatedLimits {
    /// `ok-to-stop` is only expected to detect partitions that began by this time.
    pub(super) routes_until: u64,
    pub(super) write_errors: bool,
}

/// Returns the kinds of fault that make it unsafe to stop these servers of a domain now.
pub(super) fn dangers(
    system: &System,
    domain: usize,
    stopping: &[usize],
    stated_limits: StatedLimits,
) -> BTreeSet<&'static str> {
    let mut dangers = BTreeSet::new();
    let case = Case { domain: &system.domains[domain], stopping, time: system.now - GRACE, stated_limits };
    let all: Vec<usize> = (0..case.domain.servers.len()).collect();
    dangers.extend(case.quorum_faults(&all, |_| None));
    for stream in case.domain.streams.iter().filter(|stream| stream.life.is_none()) {
        // If several replicas cannot store messages, restarting one of them must be allowed, or none could be
        // repaired.
        let going = || stream.peers.iter().filter(|server| stopping.contains(server));
        let is_full = |server: &usize| case.domain.servers[*server].is_full;
        let working = stream.peers.iter().filter(|it| !is_full(it)).count();
        let is_down = !stream.in_memory && working <= stream.peers.len() / 2;
        // A full server needs its restart even if the limit has taken down a stream that it doesn't hold.
        let is_a_repair = if going().count() == 0 {
            is_down && stopping.iter().all(is_full)
        } else {
            going().all(|it| case.cannot_store(stream, *it).is_some())
        };
        // While most servers are full, no replica can catch up, so one that is behind can't be waited for.
        let is_stalled = is_a_repair && going().all(is_full) && is_down;
        // A gap in it is excused too, because `ok-to-stop` cannot detect it. It isn't harmless: once its server has
        // restarted, the replica can lead a consumer, which then skips the gap. An empty replica endangers only its
        // own stream.
        let waits = |server| {
            if stream.empty == Some(server) { going().count() == 0 } else { stream.behind == Some(server) }
        };
        let flaw = |server| {
            let own = case.flaw(stream, server).filter(|_| !(is_stalled && waits(server)));
            own.or(case.cannot_store(stream, server).filter(|_| !is_a_repair))
        };
        if stream.peers.len() >= 3 {
            // Stopping several full servers can't cost a quorum that they have cost already.
            let faults = case.quorum_faults(&stream.peers, flaw).into_iter();
            dangers.extend(faults.filter(|fault| !is_stalled || *fault != TOO_MANY));
        }
        dangers.extend(case.loses_last_copy(stream).then_some("the last whole copy"));
    }
    // A server that has already dropped out of the group can be stopped whatever the alerts say.
    let has_dropped_out = stopping.iter().all(|server| case.absence(*server).is_some());
    let objects = domain == 0
        && !has_dropped_out
        && system.crash_loop.is_some_and(|server| !stopping.contains(&server));
    match system.watcher {
        Watcher::Hangs => dangers.extend(["a hung watcher"]),
        Watcher::Responds if objects => dangers.extend(["a crash loop"]),
        Watcher::Responds | Watcher::Absent | Watcher::Forbidden => {}
    }
    dangers
}

struct Case<'a> {
    domain: &'a Domain,
    stopping: &'a [usize],
    time: u64,
    stated_limits: StatedLimits,
}

impl Case<'_> {
    fn absence(&self, server: usize) -> Option<&'static str> {
        let own = &self.domain.servers[server];
        let is_back = own.takes_part(self.time + GRACE);
        (!own.takes_part(self.time) && !is_back).then(|| self.failure(server))
    }

    fn failure(&self, server: usize) -> &'static str {
        let is_recent = self.domain.servers[server].failure.is_some_and(|(_, since)| since >= CALLED_AT);
        if is_recent { "a death while the gate asks" } else { "an earlier death" }
    }

    fn flaw(&self, stream: &Stream, server: usize) -> Option<&'static str> {
        if stream.gap.is_some_and(|(replica, _)| replica == server) {
            Some(if stream.rate > 0 { "a hole in a busy stream" } else { "a hole in an idle stream" })
        } else if stream.empty == Some(server) {
            Some("an empty replica")
        } else if stream.behind == Some(server) {
            Some("a replica that is behind")
        } else {
            let own = &self.domain.servers[server];
            let is_empty = own.is_refilling(self.time) && own.is_refilling(self.time + GRACE);
            (stream.in_memory && is_empty).then(|| self.failure(server))
        }
    }

    fn cannot_store(&self, stream: &Stream, server: usize) -> Option<&'static str> {
        let own = &self.domain.servers[server];
        let full = own.is_full.then_some("a full server");
        let broken = (own.cannot_write && !self.stated_limits.write_errors).then_some("a write error");
        full.or(broken).filter(|_| !stream.in_memory)
    }

    /// Returns the faults that would leave these peers without a healthy, fully connected majority after the
    /// stop.
    fn quorum_faults(
        &self,
        peers: &[usize],
        flaw: impl Fn(usize) -> Option<&'static str>,
    ) -> Vec<&'static str> {
        let staying = || peers.iter().copied().filter(|server| !self.stopping.contains(server));
        let fault = |server| self.absence(server).or_else(|| flaw(server));
        let healthy: Vec<usize> = staying().filter(|server| fault(*server).is_none()).collect();
        let connects = |one: &usize| {
            healthy.iter().all(|other| self.domain.connects(*one, *other, self.stated_limits.routes_until))
        };
        // A domain has at most one partitioned pair, and only one of the two can count towards the majority.
        let is_partitioned = !healthy.iter().all(connects);
        if healthy.len() - usize::from(is_partitioned) > peers.len() / 2 {
            return Vec::new();
        }
        let faults: Vec<_> =
            staying().filter_map(fault).chain(is_partitioned.then_some("a cut route")).collect();
        if faults.is_empty() { vec![TOO_MANY] } else { faults }
    }

    fn loses_last_copy(&self, stream: &Stream) -> bool {
        let is_complete = |server: &&usize| self.absence(**server).or(self.flaw(stream, **server)).is_none();
        let (going, staying): (Vec<usize>, Vec<usize>) =
            stream.peers.iter().partition(|server| self.stopping.contains(server));
        let is_at_stake = stream.in_memory && !staying.is_empty() && going.iter().any(|it| is_complete(&it));
        is_at_stake && !staying.iter().any(|it| is_complete(&it))
    }
}
