//! Seeded random histories of servers and watchers, in virtual time.

mod domains;
pub(crate) mod election;
mod grey;
pub(crate) mod model;
pub(crate) mod schedules;
pub(crate) mod sidecars;
pub(crate) mod virtual_system;
