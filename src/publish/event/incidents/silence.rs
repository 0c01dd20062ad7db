//! When a listener reports that the heartbeats of a system are missing.

use std::time::Duration;

use super::Incidents;
use super::senders::{self, FIRST_HEARTBEAT_TIMEOUT, System};

/// A caller that checks for overdue heartbeats later than this was suspended or busy ...
const LATE: Duration = Duration::from_millis(100);
/// ... and needs this long to receive everything that arrived in the meantime.
const CATCH_UP: Duration = Duration::from_secs(3);

/// A silence: no heartbeats arrive, so nobody watches that system, or its watchers cannot be heard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quiet {
    /// The system; `None` for watchers of versions without system ids, and if nobody was ever heard.
    pub system: Option<String>,
    /// When it was last heard; `None` if nobody was ever heard.
    pub since: Option<Duration>,
    /// How long the silence has lasted.
    pub duration: Duration,
}

impl Incidents {
    /// Handles the heartbeat of a blind watcher of this system. It ends no incident, and puts off the report of a
    /// silence only for a while.
    pub(crate) fn blind_heartbeat(&mut self, id: &Option<String>, interval: Duration, now: Duration) {
        if id.is_none() && !self.follows(id) {
            // It has an id as soon as it sees servers, and nothing would end the silence of a system without one.
            self.unidentified.get_or_insert_with(|| System::new(now, interval)).record_blind_heartbeat(now);
        } else if self.follows(id) || self.has_room() {
            let system = self.systems.entry(id.clone()).or_insert_with(|| System::new(now, interval));
            system.ids.extend(id.clone());
            system.record_blind_heartbeat(now);
        }
    }

    /// When to call [`Self::quiet`] if no heartbeat arrives before.
    pub fn quiet_at(&self) -> Option<Duration> {
        self.overdue_at().map(|at| at.max(self.caught_up_at))
    }

    /// When the next heartbeat is overdue.
    fn overdue_at(&self) -> Option<Duration> {
        if self.systems.is_empty() {
            return (!self.initial_silence_reported).then_some(self.first_heartbeat_deadline());
        }
        self.systems
            .values()
            .filter(|system| !system.quiet)
            .map(|system| system.overdue_at(self.extra_wait))
            .min()
    }

    /// When the first heartbeat is overdue.
    fn first_heartbeat_deadline(&self) -> Duration {
        let overdue_at = self.unidentified.as_ref().map_or(Duration::ZERO, System::quiet_at);
        overdue_at.max(FIRST_HEARTBEAT_TIMEOUT).max(senders::timeout_for_interval(self.announced_interval))
    }

    /// Returns the systems whose heartbeats are overdue. Each is reported once, until it is heard again.
    /// A caller that comes later than [`Self::quiet_at`] was suspended, for example on a host that slept, and
    /// heartbeats may still wait to be received. Then nothing is reported yet, and `quiet_at` moves a bit.
    pub fn quiet(&mut self, now: Duration) -> Vec<Quiet> {
        if let Some(at) = self.overdue_at() {
            // Only once per silence, so that a caller that is always late gets a report, too.
            if at > self.caught_up_at && now.saturating_sub(at) > LATE {
                self.caught_up_at = now.saturating_add(CATCH_UP);
            }
            if now < self.caught_up_at {
                return Vec::new();
            }
        }
        if self.systems.is_empty() {
            if self.initial_silence_reported || now < self.first_heartbeat_deadline() {
                return Vec::new();
            }
            self.initial_silence_reported = true;
            return vec![Quiet { system: None, since: None, duration: now }];
        }
        while self.follow_renaming(|system| !system.quiet && now >= system.quiet_at()).is_some() {}
        self.follow_upgrades(now);
        let overdue = |system: &&mut System| !system.quiet && now >= system.quiet_at();
        let mut quiet = Vec::new();
        for (id, system) in &mut self.systems {
            if overdue(&system) {
                system.quiet = true;
                let (since, duration) = (Some(system.last), now.saturating_sub(system.last));
                quiet.push(Quiet { system: id.clone(), since, duration });
            }
        }
        quiet
    }
}
