//! The contradictions between the replies of an epoch.

use std::collections::BTreeMap;

use super::GroupView;
use crate::name::join_some;
use crate::rules::SIZES_DIFFER_MIN;

/// At most this many contradictions are listed.
pub(super) const INCONSISTENT_MAX: usize = 32;

/// The contradictions between the replies of an epoch, in words.
#[derive(Default)]
pub(super) struct Inconsistencies {
    pub(super) all: Vec<String>,
    /// The contradictions that a person should look at.
    pub(super) warnings: Vec<String>,
    /// How many contradictions there were, including those that are not listed.
    pub(super) reported: usize,
}

impl Inconsistencies {
    /// Adds a contradiction from which nothing is concluded.
    pub(super) fn note(&mut self, says: String) {
        self.reported += 1;
        if self.all.len() < INCONSISTENT_MAX {
            self.all.push(says);
        }
    }

    /// Adds a contradiction that shows a fault of the system itself.
    pub(super) fn warn(&mut self, says: String) {
        self.reported += 1;
        if self.warnings.len() < INCONSISTENT_MAX {
            self.warnings.push(says.clone());
            self.all.insert(self.warnings.len() - 1, says);
            self.all.truncate(INCONSISTENT_MAX);
        }
    }

    /// Members that report different sizes do not agree on who is in the group. A change that is under way
    /// ends within a few epochs.
    pub(super) fn sizes_of(&mut self, group: &GroupView) {
        let Some((streak, reported)) = &group.sizes else { return };
        let mut by_size: BTreeMap<i64, Vec<String>> = BTreeMap::new();
        for (name, size) in reported {
            by_size.entry(*size).or_default().push(name.to_string());
        }
        let reported = by_size.into_iter().map(|(size, names)| format!("{size} by {}", join_some(names)));
        let says = format!(
            "the members of meta group {} report different sizes: {}",
            group.key,
            join_some(reported)
        );
        if streak.epochs == 1 || streak.duration() >= SIZES_DIFFER_MIN {
            self.warn(says);
        } else {
            self.note(says);
        }
    }
}
