//! The one look at a system that `check` and `view` take.

use std::path::Path;
use std::time::Duration;

use super::place::Place;
use super::runtime::block_on;
use super::settings::{instance, monitor, one_shot_settings};
use crate::pipeline::Settings;
use crate::shell::cli::RuleFlags;
use crate::shell::failure::Failure;
use crate::shell::one_shot::{self, Observation, ObserveUntil};
use crate::shell::{offline, report};

/// How long to look.
#[derive(Clone, Copy)]
pub(super) enum Depth {
    /// One epoch.
    Once,
    /// Until every verdict is final, or until the deadline.
    Verdict(Option<Duration>),
}

/// Looks at the content of a file, or at the servers.
pub(super) fn observe(
    path: Option<&Path>,
    flags: &RuleFlags,
    place: &Place<'_>,
    depth: Depth,
) -> Result<Observation, Failure> {
    if let Some(path) = path {
        let settings = ending_at_once(one_shot_settings(flags, monitor(place.name(), "file")));
        return offline::observe(path, settings, &mut report::warn);
    }
    let config = place.config()?;
    let settings = ending_at_once(one_shot_settings(flags, monitor(config.name.clone(), instance())));
    let mut progress = |message: &str| {
        if !place.quiet {
            report::note(message);
        }
    };
    let (how, deadline) = match depth {
        Depth::Once => (ObserveUntil::Once, None),
        Depth::Verdict(deadline) => (ObserveUntil::UntilSettled { progress: &mut progress }, deadline),
    };
    block_on(one_shot::observe_within(&config, settings, how, deadline))
}

/// A look ends with the first good epoch, so its alerts do, too.
fn ending_at_once(mut settings: Settings) -> Settings {
    settings.life.resolve_after = 1;
    settings
}
