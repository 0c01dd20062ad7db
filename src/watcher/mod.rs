//! The logic of `metawatch run`, as state machines that do no I/O.
//!
//! `daemon` decides when to poll, publish and save. `election` decides which of several watchers is active.

pub(crate) mod daemon;
pub(crate) mod election;
