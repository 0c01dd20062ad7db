//! The page about missing heartbeats: when it begins, what it says, and when it ends.

use std::time::Duration;

use super::link::LinkState;
use super::notice::{self, HeartbeatGap, Notice};
use super::{Forward, OpenIncident};
use crate::base::name::printable;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::State;
use crate::publish::event::Heartbeat;
use crate::publish::event::incidents::{Learned, Quiet};
use crate::watcher::daemon::Line;

/// If one system is heard and another has been silent for this long, the silent one is renamed or gone.
const GONE_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// The open page about the missing heartbeats of a system.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    /// When the last heartbeat arrived.
    pub(super) since: Stamp,
    /// Whether the page was opened before our restart.
    pub(super) is_restored: bool,
}

impl Forward {
    /// Records the state of the connection on which alerts and heartbeats arrive.
    pub(crate) fn set_link(&mut self, link: LinkState, now: Stamp) {
        self.link.set(link, now);
        self.allow_for_takeover();
    }

    /// Records that the system of a heartbeat is watched.
    pub(super) fn hear_system(&mut self, heartbeat: &Heartbeat, learned: &Learned, now: Stamp) -> Vec<Line> {
        self.deaf = false;
        self.watchers = heartbeat.watchers;
        self.allow_for_takeover();
        self.systems.entry(&heartbeat.system).is_unheard = false;
        let mut lines = Vec::new();
        // Also under another id, if that was reported before a restart.
        let aliases = heartbeat.system_aliases.iter().cloned().map(Some);
        let ids = aliases.chain([heartbeat.system.clone(), None]);
        let mut back: Vec<_> = ids
            .filter(|id| self.systems.get(id).and_then(|it| it.silence).is_some_and(|it| it.is_restored))
            .collect();
        if learned.back {
            back.extend([heartbeat.system.clone(), learned.formerly.clone(), None]);
        }
        for system in back {
            if self.systems.get_mut(&system).and_then(|it| it.silence.take()).is_some() {
                lines.push(Line::warn("heartbeats arrive again"));
                let notice = Notice::of_return(self.heartbeat_gap(system, now), now);
                lines.extend(self.defer_end(notice, Some(State::Firing), now));
            }
        }
        let system = self.systems.entry(&heartbeat.system);
        // The heartbeat of a watcher that sees nothing names no cluster.
        if heartbeat.groups.iter().any(|group| !group.clusters.is_empty()) {
            system.name = Some(notice::system_name(heartbeat));
        }
        let sent_ns = parse_wall_ns(&heartbeat.timestamp).unwrap_or(now.wall_ns());
        system.last_beat_ms = Some(sent_ns / 1_000_000);
        lines.extend(self.forget_systems(&heartbeat.system, now));
        if learned.too_many {
            let text = "too many systems publish on these subjects: not all of them are followed".to_owned();
            lines.push(Line::warn(text).hint("use --prefix to listen to fewer"));
        }
        if let Some(other_sender) = &learned.other_sender {
            lines.push(Line::warn(crate::present::report::lines::other_sender(other_sender)));
        }
        lines
    }

    pub(super) fn heartbeat_gap(&self, system: Option<String>, now: Stamp) -> HeartbeatGap {
        let id = || printable(system.as_deref().unwrap_or_default()).into_owned();
        HeartbeatGap {
            name: self.systems.get(&system).and_then(|it| it.name.clone()).unwrap_or_else(id),
            after_ms: self
                .systems
                .get(&system)
                .and_then(|it| it.last_beat_ms)
                .unwrap_or(now.wall_ns() / 1_000_000),
            system,
        }
    }

    /// When to report missing heartbeats, unless one arrives before.
    pub(super) fn quiet_at(&self) -> Option<Stamp> {
        let overdue = self.incidents.quiet_at().filter(|_| !self.deaf)?;
        Some(self.started.plus(overdue))
    }

    /// Waits longer for heartbeats while another watcher may be taking over on our side of a cut. Its page about the
    /// lost quorum says more, and would be a further one. Beyond three watchers, only a reserve may be left.
    fn allow_for_takeover(&mut self) {
        self.incidents.extra_wait = Duration::from_secs(match self.watchers {
            _ if self.link.state != LinkState::Up => 0,
            0 | 1 => 0,
            2 | 3 => 5,
            4.. => 10,
        });
    }

    /// Updates the alerts about missing heartbeats when the connection was lost or is back.
    fn reword_silences(&mut self, now: Stamp) -> Vec<Line> {
        if !self.link.outdates_at().is_some_and(|at| now.has_reached(at)) {
            return Vec::new();
        }
        self.link.told = self.link.state;
        let mut lines = Vec::new();
        for (system, last) in self.systems.list(|it| Some(it.silence?.since)) {
            let notice = Notice::of_quiet(self.heartbeat_gap(system, now), self.link.state, last, now);
            lines.extend(self.defer_end(notice.revised(now), Some(State::Firing), now));
        }
        lines
    }

    pub(super) fn miss_heartbeats(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = self.reword_silences(now);
        if !self.quiet_at().is_some_and(|at| now.has_reached(at)) {
            return lines;
        }
        self.stop_repeating_ends();
        let link = self.link.state;
        for Quiet { system, since, .. } in self.incidents.quiet(now.since(self.started)) {
            // This was reported before a restart, and no heartbeat has been received since.
            if since.is_none() && self.systems.silences().any(|silence| silence.is_restored) {
                continue;
            }
            let last = since.map_or(self.started, |since| self.started.plus(since));
            lines.push(if link == LinkState::Up {
                let text = crate::present::report::lines::quiet(
                    system.as_deref(),
                    since.map(|_| last),
                    now.since(last),
                );
                Line::error(text).hint("check whether metawatch runs; open alerts stay open until it is back")
            } else {
                Line::error(link.headline()).hint("check the servers, and the network and login of forward")
            });
            self.link.told = link;
            self.systems.entry(&system).silence = Some(Silence { since: last, is_restored: false });
            lines.extend(self.defer_end(
                Notice::of_quiet(self.heartbeat_gap(system, now), link, last, now),
                None,
                now,
            ));
        }
        lines
    }

    /// Ends the alerts about missing heartbeats for systems that are gone. `heard` is a system that is not.
    fn forget_systems(&mut self, heard: &Option<String>, now: Stamp) -> Vec<Line> {
        let gone_after = self.rules.keep.max(GONE_AFTER);
        let mut gone = self.systems.list(|it| Some(it.silence?.since));
        gone.retain(|(system, last)| system != heard && now.since(*last) >= gone_after);
        if gone.is_empty() {
            return Vec::new();
        }
        let mut lines = self.give_up(now);
        for (system, last) in gone {
            self.systems.entry(&system).silence = None;
            let notice = Notice::of_gone(self.heartbeat_gap(system, now), last, now);
            lines.push(Line::warn(notice.summary()));
            lines.extend(self.defer_end(notice, Some(State::Firing), now));
        }
        lines
    }

    /// Stops waiting for the heartbeats of a system that has another name now, or was given up.
    pub(super) fn forget_evidence(&mut self, now: Stamp) {
        for (id, system) in self.systems.iter_mut() {
            let is_awaited = match system.silence {
                Some(silence) => now.since(silence.since) < self.rules.keep,
                None => self.incidents.follows(id),
            };
            if !is_awaited {
                system.evidence = None;
            }
        }
    }

    /// Ends the open alerts of systems that nobody has watched for too long.
    pub(super) fn give_up(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        let is_too_long = |since: Stamp| now.since(since) >= self.rules.keep;
        let mut given_up = Vec::new();
        for (id, system) in self.systems.iter_mut() {
            let was_never_heard = is_too_long(self.started) && std::mem::take(&mut system.is_unheard);
            if was_never_heard || system.silence.is_some_and(|silence| is_too_long(silence.since)) {
                given_up.push(id.clone());
            }
        }
        for system in given_up {
            let of_it = |followed: &OpenIncident| followed.system == system && !followed.identity.is_quiet();
            let over: Vec<String> = self
                .followed
                .iter()
                .filter(|(_, followed)| of_it(followed))
                .map(|(incident, _)| incident.clone())
                .collect();
            if !over.is_empty() {
                let text =
                    format!("{} open alerts are ended: nobody has watched them for too long", over.len());
                lines.push(Line::warn(text).hint("--keep sets how long they stay open"));
            }
            over.iter().for_each(|incident| self.leave(incident, now));
        }
        lines
    }
}
