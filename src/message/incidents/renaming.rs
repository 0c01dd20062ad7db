//! Tracks a system across a change of its ID.
//!
//! Suppose that the watchers restart with a new `--system`. Without this module, the subscriber would report
//! missing heartbeats for the old ID, and the incidents filed under it would never resolve.

use std::time::Duration;

use super::Incidents;
use super::senders::System;

impl Incidents {
    /// Moves a watcher and its incidents to `system`, if the watcher had no system ID before or its old
    /// system has gone silent. If the old system was reported as silent, returns its ID and heartbeat
    /// interval.
    pub(super) fn reassign_watcher(
        &mut self,
        instance: &str,
        system: &Option<String>,
    ) -> Option<(Option<String>, Duration)> {
        let moved = |(id, from): &(&Option<String>, &System)| {
            *id != system && (id.is_none() || from.quiet) && from.has_sender(instance)
        };
        let from = self.systems.iter().find(moved).map(|(id, _)| id.clone())?;
        for known in self.known.values_mut().filter(|known| known.system == from && known.by == instance) {
            known.system.clone_from(system);
        }
        let left = self.systems.get_mut(&from)?;
        let (quiet, promised) = (left.quiet, left.promised);
        if !left.forget(instance) {
            self.systems.remove(&from);
        }
        quiet.then_some((from, promised))
    }

    /// Merges two tracked systems if heartbeats without a system ID stopped just as heartbeats with an ID
    /// started, or the other way round. A watcher without saved state has no ID until it sees a meta group.
    pub(super) fn follow_unnamed(&mut self, now: Duration) {
        let mut same = None;
        for (old, system) in self.systems.iter().filter(|(_, system)| now >= system.quiet_at()) {
            let began = self.systems.iter().filter(|(_, other)| other.began > system.last && !other.quiet);
            let mut began = began.filter(|(new, _)| new.is_none() != old.is_none());
            if let (Some((new, _)), None) = (began.next(), began.next()) {
                same = Some((old.clone(), new.clone()));
            }
        }
        if let Some((old, new)) = same {
            self.join(&old, &new);
        }
    }

    /// Merges a silent system into its successor, which is the same system under a new ID. Returns the old
    /// ID.
    pub(super) fn follow_renaming(&mut self, is_silent: impl Fn(&System) -> bool) -> Option<Option<String>> {
        let renamed = |(old, silent): (&Option<String>, &System)| {
            let is_successor = |(new, system): &(&Option<String>, &System)| {
                let is_absorbed = || old.as_ref().is_some_and(|id| system.has_absorbed(id, silent));
                *new != old && (system.continues(silent) || is_absorbed())
            };
            let (new, _) = self.systems.iter().find(is_successor)?;
            Some((old.clone(), new.clone()))
        };
        let (old, new) = self.systems.iter().filter(|(_, system)| is_silent(system)).find_map(renamed)?;
        self.join(&old, &new);
        Some(old)
    }

    fn join(&mut self, old: &Option<String>, new: &Option<String>) {
        if let Some((old, new)) = self.systems.remove(old).zip(self.systems.get_mut(new)) {
            new.inherit_interval(&old);
        }
        self.reassign_incidents(old, new);
    }

    pub(super) fn reassign_incidents(&mut self, old: &Option<String>, new: &Option<String>) {
        for known in self.known.values_mut().filter(|known| known.system == *old) {
            known.system.clone_from(new);
        }
    }
}
