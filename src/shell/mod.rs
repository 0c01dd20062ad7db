//! All I/O: NATS connections, files, HTTP, the terminal and the command line. The decisions are made in
//! [`crate::daemon`] and [`crate::pipeline`].
//!
//! A panic in any task or thread terminates the process (see `commands::panic`). A `JoinError` therefore
//! always means that the task was cancelled, and detached tasks need no supervisor.

pub mod atomic_file;
pub mod clock;
mod disk;
pub mod failure;
mod log_queue;
mod text_file;

pub(crate) mod nats;
pub use nats::{collect, config, connect, follow_up, listen, peer_channel, publish, service};

pub(crate) mod files;
#[cfg(feature = "cli")]
pub use files::{offline, replay};
pub use files::{record, state_file};

mod host;
pub mod http;
pub mod service_manager;

// The I/O loops that execute the decisions of the pure state machines.
pub mod daemon;
pub mod doctor;
pub mod forward;
pub mod one_shot;

#[cfg(feature = "cli")]
pub(crate) mod terminal;
#[cfg(feature = "cli")]
pub use terminal::{report, watch};

// The command line.
#[cfg(feature = "cli")]
pub mod cli;
#[cfg(feature = "cli")]
pub mod commands;
#[cfg(all(unix, feature = "cli"))]
pub mod demo;

#[path = "../../tests/shell/mod.rs"]
#[cfg(all(test, unix, feature = "cli"))]
mod tests;
