//! Decides whether the servers of a group have restarted together. A server gets a new ID at every start.
//!
//! Each caller compares with the IDs from its own point in time: the outage tracker with the group's last response,
//! the store tracker with the first IDs that the watcher knew, and the inventory with its last refresh.

use crate::base::name::Name;

/// How many of the compared servers must have restarted.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    All,
    AtLeast(u64),
}

/// `ids` yields the earlier and the current ID of each server for which both are known.
pub(crate) fn restarted_together<'a>(
    ids: impl Iterator<Item = (&'a Name, &'a Name)>,
    extent: Extent,
) -> bool {
    let mut are_new = ids.map(|(earlier, current)| earlier != current);
    match extent {
        Extent::All => are_new.all(|is_new| is_new),
        Extent::AtLeast(count) => are_new.filter(|is_new| *is_new).count() as u64 >= count,
    }
}
