//! The promises of metawatch, checked in one binary: with real replies, recordings of real clusters, scripted
//! and random histories, the command line, and live clusters.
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
mod simulation;
mod support;
