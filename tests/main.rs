//! Integration tests that use captured responses, recordings of real clusters, scripted scenarios and the
//! CLI, plus a few end-to-end tests on real servers. The other tests with real servers are in `tests/live`.
//!
//! `UPDATE=1 cargo test --test metawatch` rewrites the golden files. Review the diff before you commit it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "cli")]
#[expect(unreachable_pub, dead_code, unused_imports, reason = "the live tests use the rest of the harness")]
#[path = "support/cluster/mod.rs"]
mod cluster;
mod core;
#[cfg(feature = "cli")]
#[allow(dead_code, reason = "the live tests use the rest")]
#[path = "support/fixtures/mod.rs"]
mod fixtures;
/// The simulations run inside the library. Other tests share their model of the servers.
#[allow(dead_code, reason = "the simulations use the rest")]
mod simulation {
    pub(crate) mod model;
    pub(crate) mod player;
}
#[cfg(feature = "cli")]
mod stories;
#[allow(dead_code, reason = "the simulations use the rest")]
mod support;
