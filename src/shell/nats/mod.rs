//! Connections to the servers, and everything that is sent or received on them.

pub(crate) mod admin;
pub(crate) mod ask_watcher;
mod asset_snapshot;
pub mod collect;
pub mod config;
pub mod connect;
pub(crate) mod failover;
pub mod follow_up;
pub(crate) mod gate_reports;
pub(crate) mod health;
pub(crate) mod inventory;
pub mod listen;
pub mod peer_channel;
pub(crate) mod poller;
pub mod publish;
mod request;
pub mod service;
pub(crate) mod stop_gate;

#[cfg(test)]
pub(crate) mod fake_server;
