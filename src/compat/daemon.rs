//! Backward-compatible methods of `Daemon`.

use crate::base::stamp::Stamp;
use crate::decide::impact::InventoryOptions;
use crate::publish::replicated_state::ReplicatedState;
use crate::watcher::daemon::{AuxStateContents, Config, Daemon, Effect, Input, Options, Output, Wake};

impl Daemon {
    /// Creates a watcher that continues from the `restored` state. It has no grace period for planned stops,
    /// keeps no inventory of streams, and saves only the main state file.
    pub fn new(options: Options, restored: Option<ReplicatedState>, now: Stamp) -> Self {
        let inventory = InventoryOptions { every: None, ..InventoryOptions::default() };
        Self::start(
            Config { options, planned_grace: None, inventory, retired: [].into(), has_new_addresses: false },
            restored,
            AuxStateContents::new(),
            now,
        )
    }

    /// Handles one input and returns the effects, which must be carried out in order.
    pub fn handle(&mut self, wake: Wake, now: Stamp) -> Vec<Effect> {
        // A daemon that was created with `new` only produces `Output::Effect`, so nothing is dropped here.
        let effect = |output| if let Output::Effect(effect) = output { Some(effect) } else { None };
        self.process(Input::Wake(wake), now).into_iter().filter_map(effect).collect()
    }
}
