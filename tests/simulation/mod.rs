//! Seeded random histories of servers and watchers, in virtual time. They are unit tests of the library, so
//! that they can use its private inputs and outputs: `cargo test --lib simulation::`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod digest;
mod domains;
mod election;
mod gaps;
mod gate;
mod grey;
mod known_failures;
pub(crate) mod model;
#[allow(dead_code, reason = "the tests of the scenarios use the rest")]
pub(crate) mod player;
mod restored_groups;
mod schedules;
mod sidecars;
mod virtual_system;

use std::ops::Range;

/// Returns the random seeds of a test: `few` of them, or `all` with `ALL_SEEDS=1`. `SEEDS` sets another
/// number, and `FIRST_SEED` the first one.
fn seeds(few: u64, all: u64) -> Range<u64> {
    let usual = crate::support::tries(few, all);
    let first = number("FIRST_SEED").unwrap_or(0);
    first..first + number("SEEDS").unwrap_or(usual)
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().and_then(|value| value.parse().ok())
}
