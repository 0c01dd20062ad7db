//! The messages that subscribers receive, and what must survive until they are delivered.

pub mod event;
pub(crate) mod history;
pub mod outbox;
pub mod replicated_state;
pub mod subscriber;
pub mod system;
