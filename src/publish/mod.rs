//! The events and heartbeats that subscribers receive, and the state that makes their delivery reliable.
//!
//! Events stay in the `outbox` until they are delivered. `replicated_state` carries them and the open alerts
//! across a restart or a takeover, and `history` records past incidents.

pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod outbox;
pub(crate) mod replicated_state;
pub(crate) mod system;
