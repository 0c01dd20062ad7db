//! The flag `--planned-grace`, which several commands share.

use std::time::Duration;

use clap::Args;

use crate::shell::cli::values;

#[derive(Debug, Default, Args)]
pub(crate) struct PlannedFlags {
    /// Wait this long before a clean shutdown becomes critical, unless a second peer fails or the quorum is
    /// lost; at most 1d [default: 0s]
    #[arg(long, env = "METAWATCH_PLANNED_GRACE", value_name = "DURATION", help_heading = "Alerts")]
    #[arg(value_parser = |text: &str| values::between(text, Duration::ZERO, Duration::from_secs(86_400)))]
    planned_grace: Option<Duration>,
}

impl PlannedFlags {
    pub(super) fn grace(&self) -> Option<Duration> {
        self.planned_grace.filter(|grace| !grace.is_zero())
    }
}
