//! The page about missing heartbeats: when it begins, what it says, and when it ends.

use std::time::Duration;

use super::link::LinkState;
use super::notice::{self, HeartbeatGap, Notice};
use super::{ALERTS_MAX, Forward, OpenIncident, is_quiet};
use crate::base::name::printable;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::State;
use crate::publish::event::Heartbeat;
use crate::publish::event::incidents::{Learned, Quiet};
use crate::watcher::daemon::Line;

/// If one system is heard and another has been silent for this long, the silent one is renamed or gone.
const GONE_AFTER: Duration = Duration::from_secs(24 * 3_600);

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
        self.unheard.remove(&heartbeat.system);
        let mut lines = Vec::new();
        // Also under another id, if that was reported before a restart.
        let aliases = heartbeat.system_aliases.iter().cloned().map(Some);
        let ids = aliases.chain([heartbeat.system.clone(), None]);
        let mut back: Vec<_> = ids.filter(|system| self.quiet_before.remove(system)).collect();
        if learned.back {
            back.extend([heartbeat.system.clone(), learned.formerly.clone(), None]);
        }
        for system in back {
            if self.quiet.remove(&system).is_some() {
                lines.push(Line::warn("heartbeats arrive again"));
                let notice = Notice::of_return(self.silence(system, now), now);
                lines.extend(self.take(notice, Some(State::Firing), now));
            }
        }
        if self.last_beats.len() >= ALERTS_MAX
            && let Some((system, _)) = self.last_beats.pop_first()
        {
            self.names.remove(&system);
        }
        // The heartbeat of a watcher that sees nothing names no cluster.
        if heartbeat.groups.iter().any(|group| !group.clusters.is_empty()) {
            self.names.insert(heartbeat.system.clone(), notice::system_name(heartbeat));
        }
        let sent_ns = parse_wall_ns(&heartbeat.timestamp).unwrap_or(now.wall_ns());
        self.last_beats.insert(heartbeat.system.clone(), sent_ns / 1_000_000);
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

    pub(super) fn silence(&self, system: Option<String>, now: Stamp) -> HeartbeatGap {
        let id = || printable(system.as_deref().unwrap_or_default()).into_owned();
        HeartbeatGap {
            name: self.names.get(&system).cloned().unwrap_or_else(id),
            after_ms: self.last_beats.get(&system).copied().unwrap_or(now.wall_ns() / 1_000_000),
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
        for (system, last) in self.quiet.clone() {
            let notice = Notice::of_quiet(self.silence(system, now), self.link.state, last, now);
            lines.extend(self.take(notice.revised(now), Some(State::Firing), now));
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
            if since.is_none() && !self.quiet_before.is_empty() {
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
            // So many can only be invented.
            if self.quiet.len() < ALERTS_MAX {
                self.quiet.insert(system.clone(), last);
            }
            lines.extend(self.take(Notice::of_quiet(self.silence(system, now), link, last, now), None, now));
        }
        lines
    }

    /// Ends the alerts about missing heartbeats for systems that are gone. `heard` is a system that is not.
    fn forget_systems(&mut self, heard: &Option<String>, now: Stamp) -> Vec<Line> {
        let gone_after = self.rules.keep.max(GONE_AFTER);
        let is_gone =
            |(system, last): &(&Option<String>, &Stamp)| *system != heard && now.since(**last) >= gone_after;
        let gone: Vec<_> =
            self.quiet.iter().filter(is_gone).map(|(system, last)| (system.clone(), *last)).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        let mut lines = self.give_up(now);
        for (system, last) in gone {
            self.quiet.remove(&system);
            self.quiet_before.remove(&system);
            let notice = Notice::of_gone(self.silence(system, now), last, now);
            lines.push(Line::warn(notice.summary()));
            lines.extend(self.take(notice, Some(State::Firing), now));
        }
        lines
    }

    /// Stops waiting for the heartbeats of a system that has another name now, or was given up.
    pub(super) fn forget_evidence(&mut self, now: Stamp) {
        let Self { evidence, incidents, quiet, rules, .. } = self;
        evidence.retain(|system| match quiet.get(system) {
            Some(last) => now.since(*last) < rules.keep,
            None => incidents.follows(system),
        });
    }

    /// Ends the open alerts of systems that nobody has watched for too long.
    pub(super) fn give_up(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut given_up: Vec<Option<String>> = self
            .quiet
            .iter()
            .filter(|(_, last)| now.since(**last) >= self.rules.keep)
            .map(|(system, _)| system.clone())
            .collect();
        if now.since(self.started) >= self.rules.keep {
            given_up.extend(std::mem::take(&mut self.unheard));
        }
        for system in given_up {
            let of_it = |followed: &OpenIncident| followed.system == system && !is_quiet(&followed.labels);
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
