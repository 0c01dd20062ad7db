//! The flag `--planned-grace`, which several commands share.

use std::time::Duration;

use clap::Args;

use super::place::Place;
use crate::shell::cli::values;
use crate::shell::failure::Failure;

#[derive(Args, Default)]
pub(super) struct PlannedFlags {
    /// For this long an announced stop is only a warning, unless a second peer fails or the quorum is lost; at
    /// most 1d [default: 0s]
    #[arg(long, env = "METAWATCH_PLANNED_GRACE", hide_env_values = true, value_name = "DURATION")]
    #[arg(help_heading = "Alerts")]
    #[arg(value_parser = |text: &str| values::between(text, Duration::ZERO, Duration::from_secs(86_400)))]
    planned_grace: Option<Duration>,
}

pub(super) fn grace(place: &Place<'_>) -> Result<Option<Duration>, Failure> {
    Ok(place.flags::<PlannedFlags>()?.planned_grace.filter(|grace| !grace.is_zero()))
}
