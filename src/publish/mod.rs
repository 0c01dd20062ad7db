//! The messages that subscribers receive, and what must survive until they are delivered.

pub mod event;
#[cfg_attr(not(feature = "cli"), allow(dead_code))]
pub(crate) mod history;
pub mod outbox;
pub mod replicated_state;
pub mod system;
