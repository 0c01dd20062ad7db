//! All I/O: NATS connections, files, HTTP, the terminal and the command line. The decisions are made in
//! the pure core.
//!
//! A panic in any task or thread terminates the process (see `commands::panic`). A `JoinError` therefore
//! always means that the task was cancelled, and detached tasks need no supervisor.

pub(crate) mod atomic_file;
pub(crate) mod clock;
mod disk;
mod log_queue;
mod text_file;

pub(crate) mod nats;

pub(crate) mod files;

mod host;
pub(crate) mod http;
pub(crate) mod service_manager;

// The I/O loops that execute the decisions of the pure state machines.
pub(crate) mod daemon;
pub(crate) mod doctor;
pub(crate) mod forward;
pub(crate) mod one_shot;

pub(crate) mod terminal;

/// The environment that the commands read.
pub mod config {
    pub use super::nats::config::Env;
}

// The command line.
pub(crate) mod cli;
pub mod commands;
#[cfg(unix)]
pub(crate) mod demo;

#[path = "../../tests/shell/mod.rs"]
#[cfg(all(test, unix))]
mod tests;
