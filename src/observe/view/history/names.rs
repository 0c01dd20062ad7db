//! Keeps peer names across restarts, so that an alert says "s3" instead of showing a peer ID.
//!
//! Servers store only the IDs of their peers. After all of them have restarted, none can name a peer that
//! stays away. An ID is a hash of the name, so a saved name is right at any age and in any group. It only
//! labels a peer that the servers list, and never adds a peer to a group.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::name::{Name, PeerId};
use crate::observe::view::mesh::MESH_MAX;

/// At most this many peer names are kept. The names of servers that no longer exist give way to newer ones.
const NAMES_MAX: usize = 2 * MESH_MAX;

#[derive(Clone, Debug, Default)]
pub(in crate::observe::view) struct RestoredNames(BTreeMap<PeerId, Name>);

impl RestoredNames {
    pub(in crate::observe::view) fn get(&self, peer: PeerId) -> Option<&Name> {
        self.0.get(&peer)
    }

    /// Merges in saved names. Existing names are kept, because the watcher that saved these may have known
    /// fewer.
    pub(super) fn add(&mut self, saved: &BTreeSet<Name>) {
        let names = self.merged_with(saved.iter());
        self.0 = names.into_iter().map(|name| (PeerId::of_server(name.as_str()), name)).collect();
    }

    /// Returns the `newer` names, plus as many restored names as fit within [`NAMES_MAX`].
    pub(super) fn merged_with<'a>(&'a self, newer: impl Iterator<Item = &'a Name>) -> BTreeSet<Name> {
        let mut names = BTreeSet::new();
        for name in newer.chain(self.0.values()) {
            if names.len() == NAMES_MAX {
                break;
            }
            names.insert(name.clone());
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::base::stamp::Stamp;
    use crate::observe::view::History;

    /// Restores a saved state whose timestamp is decades old.
    fn restore(history: &mut History, mut copy: Value) {
        (copy["at_ns"], copy["stopped"], copy["groups"]) = (json!(0), json!(false), json!({}));
        history.restore_runs(serde_json::from_value(copy).unwrap(), Stamp::new(0, 1 << 60));
    }

    fn knows(history: &History, name: &str) -> bool {
        history.restored_names.get(PeerId::of_server(name)).is_some_and(|known| known.as_str() == name)
    }

    #[test]
    fn saved_peer_names_are_kept_until_limit_is_reached() {
        let mut history = History::default();
        for copy in [json!({"names": ["old"]}), json!({}), json!({"names": ["other"]})] {
            restore(&mut history, copy);
            assert!(knows(&history, "old"));
        }
        let newer: Vec<String> = (0..NAMES_MAX).map(|number| format!("s{number}")).collect();
        restore(&mut history, json!({"names": newer}));
        assert!(newer.iter().all(|name| knows(&history, name)) && !knows(&history, "old"));
    }
}
