//! What the commands print for scenarios, recordings and known outages. These are unit tests, because playing a
//! scenario takes private types.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod advice;
mod agreement;
mod cases;
mod contradictions;
mod mutations;
mod planned;
mod program;
