//! Saves a pipeline's alerts, and restores them from a state file or from another watcher.

use super::{Pipeline, alerted_groups};
use crate::base::stamp::Stamp;
use crate::decide::alert::SavedAlert;
use crate::publish::event::Outgoing;
use crate::publish::replicated_state::{ReplicatedState, Restored};

impl Pipeline {
    /// Returns the current alerts and the undelivered events, for the state file and the other watchers.
    pub(crate) fn replicated_state<'a>(
        &self,
        waiting: impl DoubleEndedIterator<Item = &'a Outgoing>,
    ) -> ReplicatedState {
        let mut state = ReplicatedState::new(&self.alert_table, waiting, &self.settings.prefix);
        for alert in &mut state.alerts {
            alert.save_loss(&self.history.stores, self.keeper.inventories());
        }
        state.alerts.extend_from_slice(&self.unknown_alerts);
        ReplicatedState {
            system: self.system.id().map(str::to_owned),
            former_systems: self.system.former(),
            ..state
        }
    }

    /// Replaces the alerts with those from a state file or from the active watcher. Returns the undelivered
    /// events, and how many entries were rejected as invalid.
    pub(crate) fn adopt(&mut self, state: ReplicatedState, now: Stamp) -> (Vec<Outgoing>, usize) {
        let restored = self.restore(state, true, now);
        self.alert_table.replace(restored.alerts);
        self.history
            .forget_resolved_groups(&self.alert_table.active().map(|it| &it.identity.group).collect());
        (restored.waiting, restored.refused)
    }

    /// Takes everything from a replicated state except its alerts and undelivered events, which it returns.
    fn restore(&mut self, mut state: ReplicatedState, replaces_system: bool, now: Stamp) -> Restored {
        self.unknown_alerts = SavedAlert::take_unknown(&mut state.alerts, now);
        let invalid = self.learn_system(&state, replaces_system, now);
        for alert in &state.alerts {
            alert.restore_loss(&mut self.history.stores, now);
            let (group, losses) = alert.losses();
            self.keeper.inherit_losses(group, losses);
        }
        let mut restored = state.read(&self.settings.prefix, now);
        self.history.remember(alerted_groups(&restored.alerts), now);
        restored.alerts.iter().for_each(|alert| alert.restore_cluster(&mut self.history));
        restored.refused += invalid;
        self.rejected_entries = self.rejected_entries.saturating_add(restored.refused as u64);
        restored
    }

    /// Records the system IDs from a replicated state, and returns how many are invalid. If `replaces` is
    /// false, the state's ID is only recorded as a former ID of this system, and we keep our current ID.
    fn learn_system(&mut self, state: &ReplicatedState, replaces: bool, now: Stamp) -> usize {
        let system = &mut self.system;
        let former = state.former_systems.iter();
        let invalid =
            former.filter(|(id, until_ns)| system.learn_former(id, **until_ns, now).is_err()).count();
        let Some(id) = &state.system else { return invalid };
        let learned =
            if replaces { system.learn(id, now) } else { system.learn_former(id, now.wall_ns(), now) };
        invalid + usize::from(learned.is_err())
    }

    /// Merges the state of another watcher that was active at the same time because the two could not reach
    /// each other. Returns its undelivered events, and how many entries were rejected as invalid. If the two
    /// used different IDs for the system, this watcher keeps its own.
    ///
    /// Two kinds of events are left out, because subscribers already know of them: an event whose number this
    /// watcher has already used in the same incident, and an event of an incident that continues as part of
    /// another one.
    pub(crate) fn merge(&mut self, mut state: ReplicatedState, now: Stamp) -> (Vec<Outgoing>, usize) {
        state.alerts.append(&mut self.unknown_alerts);
        let mut restored = self.restore(state, self.system.id().is_none(), now);
        let reported = self.alert_table.sequences();
        self.alert_table.merge(restored.alerts);
        let part_of_others = self.alert_table.merged_incidents();
        restored.waiting.retain(|waiting| {
            let incident = waiting.event.incident.as_str();
            let is_new = reported.get(incident).is_none_or(|reported| *reported < waiting.event.seq);
            is_new && !part_of_others.contains(incident)
        });
        (restored.waiting, restored.refused)
    }

    /// Returns how many entries of saved and replicated states were rejected as invalid.
    pub(crate) fn rejected_entries(&self) -> u64 {
        self.rejected_entries
    }
}
