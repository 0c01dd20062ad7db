//! Maintains the inventory of streams and consumers. The active watcher refreshes it, and every watcher keeps
//! a copy.

use super::{AuxState, Daemon, EPOCHS_APART_MIN, Effect, Line};
use crate::base::stamp::Stamp;
use crate::decide::impact::{HealthResponses, HealthRound};
use crate::observe::inventory::{Inventories, InventoryRefresh, RefreshResult};

impl Daemon {
    pub(super) fn advance_inventory(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        if self.pipeline.keeper().options.every.is_some() {
            effects.extend(self.exchange_inventories(now).map(Effect::ServeInventories));
            effects.extend(self.due_refresh(now).map(Box::new).map(Effect::RefreshAssets));
            effects.extend(self.due_health_round(now).map(Effect::CheckHealth));
        }
    }

    /// Adopts a stream inventory that was loaded from disk or received from another watcher, or else saves
    /// and shares our own. Returns the inventories if they have changed.
    fn exchange_inventories(&mut self, now: Stamp) -> Option<Inventories> {
        if let Some(arrived) = self.take_aux_state(AuxState::Inventory) {
            self.pipeline.keeper().adopt(arrived, now);
            self.is_inventory_unsaved = false;
            return Some(self.pipeline.keeper().inventories().clone());
        }
        let has_changed = self.pipeline.keeper().take_changed();
        self.is_inventory_unsaved |= has_changed;
        let must_save = self.is_inventory_unsaved && self.is_active(now);
        let inventories = (has_changed || must_save).then(|| self.pipeline.keeper().inventories().clone())?;
        if must_save {
            self.is_inventory_unsaved = false;
            self.keep_aux_state(AuxState::Inventory, &inventories);
        } else {
            // No watcher is active while all servers are down, and this one may restart before they return.
            self.save_aux_state(AuxState::Inventory, &inventories);
        }
        Some(inventories)
    }

    fn due_refresh(&mut self, now: Stamp) -> Option<InventoryRefresh> {
        self.current(now).filter(|_| self.is_active(now))?;
        self.pipeline.keeper().due(&self.last.as_ref()?.view, now)
    }

    fn due_health_round(&mut self, now: Stamp) -> Option<HealthRound> {
        self.current(now).filter(|_| self.is_active(now))?;
        self.pipeline.keeper().due_health_round(&self.last.as_ref()?.view, now)
    }

    pub(super) fn handle_health_checks(&mut self, answers: HealthResponses, now: Stamp) {
        for (run, answer) in answers.iter().flatten() {
            let failure = answer.check.as_ref().err();
            self.lines.extend(
                failure.map(|why| Line::debug(format!("cannot check the health of server {run}: {why}"))),
            );
        }
        self.pipeline.keeper().health_checked(answers, now);
    }

    pub(super) fn handle_refresh(&mut self, refreshed: RefreshResult, now: Stamp) {
        let failure = refreshed.failures.first().map(|why| format!("the inventory is incomplete: {why}"));
        let RefreshResult { group, inventory, .. } = &refreshed;
        let assets: u64 = inventory.placements.iter().map(|it| it.totals()).map(|(a, b)| a + b).sum();
        self.lines.push(Line::debug(format!("the inventory of {group} has {assets} streams and consumers")));
        let is_first = !self.pipeline.assets().contains_key(group);
        // Warn only at the second failed inventory refresh in a row, because one failure is normal when a
        // server stops.
        let lasts = self.pipeline.keeper().refreshed(refreshed, now) == 2;
        self.lines.extend(failure.map(|text| if lasts { Line::warn(text) } else { Line::debug(text) }));
        if (is_first || assets > 0) && self.pipeline.alert_table().active().next().is_some() {
            self.bring_forward(self.opened.plus(EPOCHS_APART_MIN), now);
        }
    }
}

#[cfg(test)]
mod tests;
