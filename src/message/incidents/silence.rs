//! Decides when to report that a system's heartbeats are missing.
//!
//! A subscriber whose host was asleep wakes up to find every deadline passed, while heartbeats may be waiting
//! in its socket. It gets time to read them first, so that it doesn't report a healthy watcher as silent.

use std::time::Duration;

use super::Incidents;
use super::senders::{self, FIRST_HEARTBEAT_TIMEOUT, System};

/// If the caller misses a heartbeat deadline by more than this, we assume that it was suspended or busy.
const LATE: Duration = Duration::from_millis(100);
/// How long a suspended caller gets to read the heartbeats that arrived in the meantime.
const CATCH_UP: Duration = Duration::from_secs(3);

/// A report of missing heartbeats: the system is not being monitored, or its watchers are unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quiet {
    /// The system ID; `None` if its watchers send none, or if no heartbeat has ever arrived.
    pub system: Option<String>,
    /// When the last heartbeat arrived; `None` if none ever has.
    pub since: Option<Duration>,
    /// How long the silence has lasted.
    pub duration: Duration,
}

impl Incidents {
    /// Handles a heartbeat from a watcher that sees no meta group. Such a heartbeat resolves no incident, and
    /// delays the report of missing heartbeats only for a limited time.
    pub(crate) fn blind_heartbeat(&mut self, id: &Option<String>, interval: Duration, now: Duration) {
        if id.is_none() && !self.follows(id) {
            // Don't track this watcher as a system without an ID. It will send an ID once it sees servers,
            // and the entry without an ID would then be reported as silent forever.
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

    /// Returns the time at which the next heartbeat becomes overdue.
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

    fn first_heartbeat_deadline(&self) -> Duration {
        let overdue_at = self.unidentified.as_ref().map_or(Duration::ZERO, System::quiet_at);
        overdue_at.max(FIRST_HEARTBEAT_TIMEOUT).max(senders::timeout_for_interval(self.announced_interval))
    }

    /// Returns the systems whose heartbeats are overdue. Each silence is reported once. If this is called
    /// later than [`Self::quiet_at`], the caller was probably suspended, for example on a sleeping host, and
    /// may have unread heartbeats. In that case nothing is reported yet, and `quiet_at` is postponed by 3
    /// seconds.
    pub fn quiet(&mut self, now: Duration) -> Vec<Quiet> {
        if let Some(at) = self.overdue_at() {
            // Give a late caller time to read its backlog (`CATCH_UP`) only once per silence. Otherwise a
            // caller that is always late would never learn that heartbeats are missing.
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
        let is_overdue = |system: &System| !system.quiet && now >= system.quiet_at();
        while self.follow_renaming(is_overdue).is_some() {}
        self.follow_unnamed(now);
        let mut quiet = Vec::new();
        for (id, system) in &mut self.systems {
            if is_overdue(system) {
                system.quiet = true;
                let (since, duration) = (Some(system.last), now.saturating_sub(system.last));
                quiet.push(Quiet { system: id.clone(), since, duration });
            }
        }
        quiet
    }
}
