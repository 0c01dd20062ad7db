//! Connections to the servers, and everything that is sent or received on them.

pub(crate) mod admin;
pub(crate) mod ask_watcher;
pub(crate) mod asset_snapshot;
pub(crate) mod collect;
pub(crate) mod config;
pub(crate) mod connect;
pub(crate) mod connections;
pub(crate) mod failover;
pub(crate) mod follow_up;
pub(crate) mod gate_reports;
pub(crate) mod health;
pub(crate) mod inventory;
mod inventory_exchange;
pub(crate) mod listen;
pub(crate) mod peer_channel;
pub(crate) mod poller;
pub(crate) mod publish;
mod renewed_link;
mod request;
pub(crate) mod service;
pub(crate) mod stop_gate;

#[cfg(test)]
pub(crate) mod fake_server;
