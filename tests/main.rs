//! Tests that run the binary: on files, and in a few end-to-end stories on real servers. The other tests with
//! real servers are in `tests/live`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "cli")]
#[expect(unreachable_pub, dead_code, unused_imports, reason = "the live tests use the rest of the harness")]
#[path = "support/cluster/mod.rs"]
mod cluster;
#[cfg(feature = "cli")]
#[allow(dead_code, reason = "the live tests use the rest")]
#[path = "support/fixtures/mod.rs"]
mod fixtures;
#[cfg(feature = "cli")]
mod stories;
#[allow(dead_code, reason = "the simulations use the rest")]
mod support;
