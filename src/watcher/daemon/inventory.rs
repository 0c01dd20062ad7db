//! Maintains the inventory of streams and consumers. The active watcher refreshes it, and every watcher keeps
//! a copy.

use super::aux_state::AuxDocuments;
use super::{AuxState, Effect};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::decide::impact::{HealthResponses, InventoryKeeper};
use crate::observe::inventory::{Inventories, RefreshResult};
use crate::observe::view::ClusterView;

#[derive(Clone, Debug, Default)]
pub(super) struct KeptInventory {
    /// Whether the inventories changed while this watcher wasn't active. It saves them if it takes over before
    /// the active watcher has sent newer ones.
    is_unsaved: bool,
}

impl KeptInventory {
    /// Returns the effects that are due. `view` is the current view, if there is one.
    pub(super) fn advance(
        &mut self,
        keeper: &mut InventoryKeeper,
        view: Option<&ClusterView>,
        is_active: bool,
        documents: &mut AuxDocuments<'_>,
        now: Stamp,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if keeper.options.every.is_none() {
            return effects;
        }
        effects.extend(self.exchange(keeper, is_active, documents, now).map(Effect::ServeInventories));
        if let Some(view) = view.filter(|_| is_active) {
            effects.extend(keeper.due(view, now).map(Box::new).map(Effect::RefreshAssets));
            effects.extend(keeper.due_health_round(view, now).map(Effect::CheckHealth));
        }
        effects
    }

    /// Adopts a stream inventory that was loaded from disk or received from another watcher, or else saves
    /// and shares our own. Returns the inventories if they have changed.
    fn exchange(
        &mut self,
        keeper: &mut InventoryKeeper,
        is_active: bool,
        documents: &mut AuxDocuments<'_>,
        now: Stamp,
    ) -> Option<Inventories> {
        if let Some(arrived) = documents.take(AuxState::Inventory) {
            keeper.adopt(arrived, now);
            self.is_unsaved = false;
            return Some(keeper.inventories().clone());
        }
        if let Some(displaced) = documents.take_displaced_inventory() {
            keeper.add_displaced(displaced);
        }
        let has_changed = keeper.take_changed();
        self.is_unsaved |= has_changed;
        let must_save = self.is_unsaved && is_active;
        let inventories = (has_changed || must_save).then(|| keeper.inventories().clone())?;
        if must_save {
            self.is_unsaved = false;
            documents.keep(AuxState::Inventory, &inventories);
        } else {
            // No watcher is active while all servers are down, and this one may restart before they return.
            documents.save(AuxState::Inventory, &inventories);
        }
        Some(inventories)
    }
}

pub(super) fn record_health_checks(
    keeper: &mut InventoryKeeper,
    answers: HealthResponses,
    lines: &mut Vec<Line>,
    now: Stamp,
) {
    for (run, answer) in &answers.by_server {
        if let Err(why) = &answer.check {
            lines.push(Line::debug(format!("cannot check the health of server {run}: {why}")));
        }
    }
    keeper.health_checked(answers, now);
}

/// Stores the result of a refresh. Returns whether it can change the impact in an open alert.
pub(super) fn record_refresh(
    keeper: &mut InventoryKeeper,
    refreshed: RefreshResult,
    lines: &mut Vec<Line>,
    now: Stamp,
) -> bool {
    let failure = refreshed.failures.first().map(|why| format!("the inventory is incomplete: {why}"));
    let RefreshResult { group, inventory, .. } = &refreshed;
    let assets: u64 = inventory.placements.iter().map(|it| it.totals()).map(|(a, b)| a + b).sum();
    lines.push(Line::debug(format!("the inventory of {group} has {assets} streams and consumers")));
    let is_first = !keeper.reports().contains_key(group);
    // Warn only at the second failed inventory refresh in a row, because one failure is normal when a
    // server stops.
    let lasts = keeper.refreshed(refreshed, now) == 2;
    lines.extend(failure.map(|text| if lasts { Line::warn(text) } else { Line::debug(text) }));
    is_first || assets > 0
}

#[cfg(test)]
mod tests;
