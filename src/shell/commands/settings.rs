//! Converts command-line flags into the settings for checks and alerts.

use std::hash::BuildHasher;

use crate::base::rules::Rules;
use crate::decide::alert::AlertRules;
use crate::message::Monitor;
use crate::shell::cli::{LifeFlags, RuleFlags};

pub(super) fn monitor(name: String, instance: impl Into<String>) -> Monitor {
    Monitor { name, version: env!("CARGO_PKG_VERSION").to_owned(), instance: instance.into() }
}

/// Returns a random instance ID for this process.
pub(super) fn instance() -> String {
    // `RandomState` is seeded randomly, so the hash serves as a random number.
    let random = std::hash::RandomState::new().hash_one(std::process::id());
    format!("{random:016x}")
}

pub(super) fn rules(flags: &RuleFlags) -> Rules {
    Rules {
        lost_contact: flags.lost_contact,
        lost_contact_silent: flags.lost_contact_silent,
        basis: flags.basis,
        ghost_after: flags.ghost_after,
        checks: flags.limits.checks(),
        limits: flags.limits.limits(),
        ..Rules::default()
    }
}

pub(super) fn life(flags: &LifeFlags) -> AlertRules {
    AlertRules { resolve_after: flags.resolve_after, flap_window: flags.flap_window, remind: flags.remind }
}
