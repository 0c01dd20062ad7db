//! Counts the unannounced restarts in a group to detect crash loops. A server that crashes every minute and
//! is back within a second could otherwise look healthy in nearly every poll.
//!
//! A *run* is one lifetime of a server process, identified by its server ID. A *crash* is the end of a run
//! without a shutdown or lame duck announcement.

mod stops;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::ages::{HistoryTimes, TrackerFields};
use super::load::NewRun;
use super::{Answer, GroupView, PeerView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{ANNOUNCED_FLAG_MAX, Rules, SILENCE_MIN};
use crate::base::stamp::{Stamp, millis};
use crate::observe::epoch::EpochData;
use stops::Stops;

/// The number of crashes within [`LOOP_WINDOW`] that makes a crash loop. They can be crashes of one server,
/// or of successive leaders.
const LOOP_MIN: usize = 3;
/// A crash loop ends after this long without a restart.
pub(crate) const LOOP_WINDOW: Duration = Duration::from_mins(5);
/// At most this many restarts and announced stops are remembered.
const KEPT_MAX: usize = 32;
/// How long after its last confirmation a saved server ID is assumed to be current. A watcher confirms its
/// state file twice in that time.
const SAME_RUN_WITHIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(crate) struct Restarts {
    pub(crate) recent: VecDeque<Crash>,
    /// The IDs of the server processes that stopped on purpose, whose restarts are therefore not crashes.
    stopped: VecDeque<Name>,
    pub(crate) announced: Stops,
    last_loop: Option<CrashLoop>,
    /// The server IDs restored from saved state, as of when the watcher that saved them last confirmed that state.
    /// Each is kept until its server responds.
    earlier: BTreeMap<PeerId, LastRun>,
    /// The server processes that stopped responding without announcing a stop, as of the last epoch that they
    /// missed. Each counts as a crash once its server returns with a new ID, even if the watcher has restarted in
    /// between. An entry expires after [`LOOP_WINDOW`], because by then its crash may already have been counted
    /// and forgotten.
    silent: BTreeMap<PeerId, LastRun>,
    /// The server ID of each peer that was seen as leader, kept until the peer responds as a follower.
    leaders: BTreeMap<PeerId, Name>,
    /// When a leader was last replaced without crashing. Leader crashes before and after this time are not
    /// consecutive.
    leader_streak_ended: Option<Stamp>,
}

/// The last known server process of a peer, to compare with the ID in the peer's next response.
#[derive(Clone, Debug)]
struct LastRun {
    run: Name,
    /// Whether the process was the meta leader.
    led: bool,
    as_of: Stamp,
}

#[derive(Clone, Debug)]
pub(crate) struct Crash {
    /// How long the server was unreachable; zero if unknown.
    away: Duration,
    /// When the server first responded after the crash.
    pub(crate) at: Stamp,
    pub(crate) peer: PeerId,
    /// The server ID of the process that crashed.
    run: Name,
    pub(crate) cost_leader: bool,
    /// Whether one more failure at that time would have cost the group its quorum.
    pub(crate) cost_margin: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CrashLoop {
    pub(crate) since: Stamp,
    pub(crate) restarts: u64,
    /// The time of the loop's last restart or, if later, the last time at which one of the crashing servers
    /// was down.
    until: Stamp,
}

fn keep<T>(list: &mut VecDeque<T>, item: T) {
    list.push_back(item);
    list.retain_back(KEPT_MAX);
}

/// Whether `peer` is the last known leader (`leader`), or lost the leadership after `since`.
fn has_led_since(group: &GroupView, peer: PeerId, leader: Option<PeerId>, since: Option<Stamp>) -> bool {
    leader == Some(peer) || group.leader_changes.iter().any(|it| it.from.0 == peer && Some(it.at) > since)
}

/// Whether all the others flag a peer as offline sooner than they could notice a crash. That can be the only sign of
/// a clean stop, because nats-server 2.15.4 sends no `SHUTDOWN` to its own clients (measured), and a leader can be back
/// before another one has listed it.
fn is_flagged_early_by_all(peer: &PeerView, now: Stamp) -> bool {
    let (flags, lists) = peer.hearsay;
    flags > 0 && flags == lists && peer.last_heard.is_some_and(|at| now.since(at) <= ANNOUNCED_FLAG_MAX)
}

impl Restarts {
    pub(crate) fn running_loop(&self, now: Stamp) -> Option<CrashLoop> {
        self.last_loop.filter(|found| now.since(found.until) <= LOOP_WINDOW)
    }

    pub(crate) fn has_seen_a_loop(&self) -> bool {
        self.last_loop.is_some()
    }

    /// Returns the servers in a crash loop: each server that crashed three times and, if three consecutive
    /// leaders crashed, those leaders.
    pub(crate) fn looping(&self) -> BTreeSet<PeerId> {
        let of_leaders = || {
            self.recent.iter().filter(|crash| crash.cost_leader && Some(crash.at) >= self.leader_streak_ended)
        };
        // Outages that overlap count once, because one power cut can take down a leader and its successor.
        let (mut outages, mut back) = (0, None);
        for crash in of_leaders() {
            if back.is_none_or(|back| crash.at.since(back) >= crash.away) {
                (outages, back) = (outages + 1, Some(crash.at));
            }
        }
        let repeated = self.recent.iter().filter(|crash| self.crashes_of(crash.peer) >= LOOP_MIN);
        repeated.chain(of_leaders().filter(|_| outages >= LOOP_MIN)).map(|crash| crash.peer).collect()
    }

    pub(crate) fn crashes_of(&self, peer: PeerId) -> usize {
        self.recent.iter().filter(|crash| crash.peer == peer).count()
    }

    /// Whether this peer's crashes extend the current crash loop. True for every peer if the crashes that
    /// started the loop are no longer known.
    fn is_part_of_loop(&self, peer: PeerId) -> bool {
        let looping = self.looping();
        looping.is_empty() || looping.contains(&peer)
    }

    /// Whether a peer has crashed three times, and its uptime is still below twice the average time between
    /// those crashes.
    pub(crate) fn is_unstable(&self, peer: PeerId, now: Stamp) -> bool {
        let mut own = self.recent.iter().rev().filter(|crash| crash.peer == peer);
        let (Some(last), Some(third)) = (own.next(), own.nth(LOOP_MIN - 2)) else { return false };
        now.since(last.at) <= last.at.since(third.at).min(LOOP_WINDOW)
    }

    /// Records a stop announcement.
    pub(super) fn on_stop(&mut self, at: Stamp, peer: PeerId, run: &Name) {
        self.announced.on_stop(at, peer, run);
        self.mark_stopped(run);
    }

    /// Marks the server process with the ID `run` as stopped on purpose, so that its restart does not count
    /// as a crash.
    fn mark_stopped(&mut self, run: &Name) {
        if !self.stopped.contains(run) {
            keep(&mut self.stopped, run.clone());
        }
    }

    /// Checks one peer for a crash in this epoch. `new` is the last change of its server ID, and `leader` is
    /// the last known leader.
    pub(super) fn update(
        &mut self,
        group: &GroupView,
        peer: &PeerView,
        new: Option<&NewRun>,
        leader: Option<PeerId>,
        epoch: &EpochData,
        rules: &Rules,
    ) {
        let (is_ours, now) = (epoch.connected_to == Some(peer.id), epoch.closed);
        self.track_leader(group, peer, now);
        if peer.answer == Answer::None {
            // Without a quorum, the watcher may be partitioned, and its last known leader may be long out of
            // date.
            let led = !group.quorum_gone() && has_led_since(group, peer.id, leader, peer.last_heard);
            self.track_silence(peer, led, now);
            if peer.symptoms.flag_announced {
                self.on_flagged_stop(group, peer, now);
            } else if is_flagged_early_by_all(peer, now) {
                self.mark_stopped(&peer.server_id);
            }
            // Keep the crash loop open while a supervisor backs off before the next start (Kubernetes: up to
            // 5 minutes).
            let waits =
                self.recent.iter().any(|crash| crash.peer == peer.id && now.since(crash.at) <= LOOP_WINDOW);
            if let Some(found) = self.running_loop(now).filter(|_| waits && self.is_part_of_loop(peer.id)) {
                self.last_loop = Some(CrashLoop { until: now, ..found });
            }
        }
        let earlier = (peer.answer == Answer::Member).then(|| self.earlier.remove(&peer.id)).flatten();
        let silent = (peer.answer == Answer::Member).then(|| self.silent.remove(&peer.id)).flatten();
        let silent = silent.filter(|it| it.run != peer.server_id && now.since(it.as_of) <= LOOP_WINDOW);
        let new = new.filter(|new| new.at == now);
        let (run, cost_leader) = match (new, earlier) {
            (Some(new), _) if new.is_upgrade => {
                self.announced.on_upgrade(&new.after);
                return self.mark_stopped(&new.after);
            }
            // The server's last response is old, yet it missed no poll. So the watcher itself was not
            // polling, and may have missed a stop announcement.
            (Some(new), _)
                if !is_ours
                    && silent.is_none()
                    && now.since(new.last_heard) > rules.gap_max()
                    && peer.back_since < Some(new.last_heard) =>
            {
                return;
            }
            (Some(new), earlier) => {
                let led = || has_led_since(group, peer.id, leader, Some(new.last_heard));
                let led = silent.map_or_else(led, |silent| silent.led);
                (new.after.clone(), led || earlier.is_some_and(|earlier| earlier.led))
            }
            // The server ID differs from the saved one. Count that as a crash only for the server that we are
            // connected to, or one that we saw down. Any other may have restarted cleanly while no watcher
            // was listening.
            (None, Some(LastRun { run, led, .. }))
                if run != peer.server_id && (is_ours || peer.back_since.is_some()) =>
            {
                (run, led)
            }
            (None, _) => match silent {
                Some(LastRun { run, led, .. }) => (run, led),
                None => return,
            },
        };
        if !peer.symptoms.flag_announced {
            let cost_margin = group.quorum >= Some(group.answering.saturating_sub(1));
            let away = new.map_or(Duration::ZERO, |new| now.since(new.last_heard));
            self.on_crash(Crash { away, at: now, peer: peer.id, run, cost_leader, cost_margin });
        }
    }

    /// Records a clean stop that is known only from the leader's `offline` flag, which doesn't show which
    /// server process stopped.
    fn on_flagged_stop(&mut self, group: &GroupView, peer: &PeerView, now: Stamp) {
        let ago_ns = peer.row.as_ref().map_or(0, |row| row.active_ns.max(0));
        let at = Stamp::at_wall(now.wall_ns().saturating_sub(ago_ns), now);
        // If no peer responds, don't attribute the stop to the saved server ID: the leader's `offline` flag
        // is then stale, and may be older than that process.
        let earlier = (group.answering > 0).then(|| self.earlier.remove(&peer.id)).flatten();
        // Ignore a saved server ID that was last confirmed too long ago, because that process may have
        // crashed since. Attributing this stop to it would erase the crash and count the stop twice.
        let earlier = earlier.filter(|earlier| at.since(earlier.as_of) <= SAME_RUN_WITHIN);
        let run = earlier.as_ref().map_or(&peer.server_id, |earlier| &earlier.run);
        // Our own last reply can be just as outdated, if another watcher has seen that process replaced.
        if !self.recent.iter().any(|crash| crash.run == *run) {
            self.on_stop(at, peer.id, run);
        }
    }

    fn track_leader(&mut self, group: &GroupView, peer: &PeerView, now: Stamp) {
        if peer.answer != Answer::Member || group.authority.is_none() {
            return;
        }
        if peer.leader {
            self.leaders.retain(|id, _| group.peer(*id).is_some());
            self.leaders.insert(peer.id, peer.server_id.clone());
        } else if self.leaders.remove(&peer.id).is_some_and(|run| run == peer.server_id)
            && self.running_loop(now).is_none()
        {
            self.leader_streak_ended = Some(now);
        }
    }

    /// Records the server ID of a silent peer, so that a later restart counts as a crash. Skips peers that
    /// are known to be alive or announced their stop.
    fn track_silence(&mut self, peer: &PeerView, led: bool, now: Stamp) {
        if peer.has_other_sign_of_life() || peer.has_announced_stop() {
            self.silent.remove(&peer.id);
        } else if peer.symptoms.silence.is_some_and(|silence| silence.duration() >= SILENCE_MIN) {
            // Keep the saved server ID, because a watcher that restarted during the silence has never seen
            // it.
            let known =
                self.silent.get(&peer.id).filter(|it| peer.server_id.is_empty() || it.run == peer.server_id);
            let (run, led) = known.map_or((&peer.server_id, led), |known| (&known.run, known.led));
            self.add_silent(peer.id, LastRun { run: run.clone(), led, as_of: now });
        }
    }

    fn add_silent(&mut self, peer: PeerId, mut silent: LastRun) {
        self.silent.retain(|_, known| silent.as_of.since(known.as_of) <= LOOP_WINDOW);
        let known = self.silent.get(&peer);
        silent.led |= known.is_some_and(|known| known.run == silent.run && known.led);
        let is_wanted = known.map_or(self.silent.len() < KEPT_MAX, |known| known.as_of <= silent.as_of);
        if is_wanted && !silent.run.is_empty() {
            self.silent.insert(peer, silent);
        }
    }

    /// Records a peer's saved server ID, to compare with the ID in its next response.
    pub(super) fn expect_run(&mut self, peer: PeerId, run: Name, led: bool, confirmed: Stamp) {
        self.earlier.insert(peer, LastRun { run, led, as_of: confirmed });
    }

    fn on_crash(&mut self, crash: Crash) {
        if self.stopped.contains(&crash.run) || self.recent.iter().any(|known| known.run == crash.run) {
            return;
        }
        let peer = crash.peer;
        keep(&mut self.recent, crash);
        self.recent.make_contiguous().sort_by_key(|crash| crash.at);
        let Some(at) = self.recent.back().map(|last| last.at) else { return };
        if let Some(found) = self.running_loop(at) {
            if self.is_part_of_loop(peer) {
                let (restarts, until) = (found.restarts.saturating_add(1), found.until.max(at));
                self.last_loop = Some(CrashLoop { restarts, until, ..found });
            }
            return;
        }
        self.recent.retain(|earlier| at.since(earlier.at) <= LOOP_WINDOW);
        let looping = self.looping();
        let times: Vec<Stamp> =
            self.recent.iter().filter(|crash| looping.contains(&crash.peer)).map(|crash| crash.at).collect();
        if let [since, .., until] = times[..] {
            self.last_loop = Some(CrashLoop { since, restarts: times.len() as u64, until });
        }
    }

    pub(super) fn save(&self, now: Stamp) -> TrackerFields {
        let (mut fields, age) = (TrackerFields::default(), |at| millis(now.since(at)));
        let crash = |it: &Crash| (age(it.at), it.peer, it.cost_leader, it.cost_margin, it.run.clone());
        fields.put("restarts", self.recent.iter().map(crash).collect::<Vec<_>>());
        // A separate field, because older watchers could not parse `restarts` with longer tuples.
        fields.put("away_ms", self.recent.iter().map(|it| millis(it.away)).collect::<Vec<_>>());
        let silent = self.silent.iter().map(|(peer, it)| (*peer, it.run.clone(), it.led, age(it.as_of)));
        fields.put("silent_runs", silent.collect::<Vec<_>>());
        fields.put_time("row_ended_ms", self.leader_streak_ended, now);
        fields.put("stopped_runs", self.stopped.clone());
        fields.put("loop", self.last_loop.map(|it| (age(it.since), it.restarts, age(it.until))));
        self.announced.save(&mut fields, now);
        fields
    }

    pub(super) fn restore(fields: &TrackerFields, at: HistoryTimes) -> Self {
        let mut away = fields.get::<Vec<u64>>("away_ms").into_iter();
        let crash = |(age, peer, cost_leader, cost_margin, run)| Crash {
            away: Duration::from_millis(away.next().unwrap_or(0)),
            at: at.ago(age),
            peer,
            run,
            cost_leader,
            cost_margin,
        };
        let silent = |(peer, run, led, age)| (peer, LastRun { run, led, as_of: at.ago(age) });
        let last =
            |(since, restarts, until)| CrashLoop { since: at.ago(since), restarts, until: at.ago(until) };
        Self {
            recent: fields.get::<Vec<_>>("restarts").into_iter().take(KEPT_MAX).map(crash).collect(),
            stopped: Self::stops(fields),
            announced: Stops::restore(fields, at),
            last_loop: fields.get::<Option<_>>("loop").map(last),
            earlier: BTreeMap::new(),
            leaders: BTreeMap::new(),
            leader_streak_ended: fields.time("row_ended_ms", at),
            silent: fields.get::<Vec<_>>("silent_runs").into_iter().take(KEPT_MAX).map(silent).collect(),
        }
    }

    pub(super) fn stops(fields: &TrackerFields) -> VecDeque<Name> {
        fields.get::<Vec<Name>>("stopped_runs").into_iter().take(KEPT_MAX).collect()
    }

    /// Returns the saved IDs of the server processes that stopped responding without announcing a stop.
    pub(super) fn silent_runs(fields: &TrackerFields) -> Vec<Name> {
        let saved: Vec<(PeerId, Name, bool, u64)> = fields.get("silent_runs");
        saved.into_iter().map(|(_, run, ..)| run).collect()
    }

    /// Retracts the crashes for which another watcher received a stop announcement.
    fn retract(&mut self, stopped: &VecDeque<Name>) {
        let counted = self.recent.len() as u64;
        self.recent.retain(|crash| !stopped.contains(&crash.run));
        let retracted = counted - self.recent.len() as u64;
        match self.last_loop {
            _ if retracted == 0 => {}
            // The crash loop has more restarts than `recent` holds, so it cannot be recomputed. Only adjust
            // its count.
            Some(found) if found.restarts > counted => {
                self.last_loop = Some(CrashLoop { restarts: found.restarts - retracted, ..found });
            }
            Some(_) | None => {
                self.last_loop = None;
                std::mem::take(&mut self.recent).into_iter().for_each(|crash| self.on_crash(crash));
            }
        }
    }

    /// Adds the restarts that another watcher has counted.
    pub(super) fn add(&mut self, other: Self, now: Stamp) {
        other.stopped.iter().for_each(|run| self.mark_stopped(run));
        self.announced.add(other.announced);
        self.leader_streak_ended = self.leader_streak_ended.max(other.leader_streak_ended);
        self.retract(&other.stopped);
        other.silent.into_iter().for_each(|(peer, silent)| self.add_silent(peer, silent));
        for crash in other.recent {
            // If `recent` is full, older crashes were already counted and evicted.
            let is_forgotten = self.recent.len() == KEPT_MAX && crash.at <= self.recent[0].at;
            if now.since(crash.at) <= LOOP_WINDOW && !is_forgotten {
                self.on_crash(crash);
            }
        }
        if let Some(found) = other.last_loop.filter(|found| now.since(found.until) <= LOOP_WINDOW) {
            let own = self.running_loop(now).unwrap_or(found);
            self.last_loop = Some(CrashLoop {
                since: own.since.min(found.since),
                restarts: own.restarts.max(found.restarts),
                until: own.until.max(found.until),
            });
        }
    }
}
