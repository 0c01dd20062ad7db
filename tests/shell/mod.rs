//! Tests of the I/O layer that need its private types.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod http;
mod stored;
