//! The promises of metawatch, checked in one binary: with real replies, recordings of real clusters, scripted
//! histories, the command line, and live clusters.
//!
//! `UPDATE=1 cargo test --test metawatch` rewrites the golden files. Read the difference before you keep it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "cli")]
#[expect(unreachable_pub, reason = "the harness is shared with the examples")]
#[path = "support/cluster/mod.rs"]
mod cluster;
mod core;
#[cfg(feature = "cli")]
mod live;
/// The simulations run inside the library. Other tests share their model of the servers.
#[allow(dead_code, reason = "the simulations use the rest")]
mod simulation {
    pub(crate) mod model;
    pub(crate) mod player;
}
#[allow(dead_code, reason = "the simulations use the rest")]
mod support;
