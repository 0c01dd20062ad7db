//! Connections to the servers, and everything that is sent or received on them.

pub mod collect;
pub mod config;
pub mod connect;
pub mod follow_up;
pub mod listen;
pub mod peer_channel;
pub mod publish;
pub mod service;

#[cfg(test)]
pub(crate) mod fake_server;
