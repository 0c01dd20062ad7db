//! `metawatch run`.

use super::impact::InventoryFlags;
use super::place::Place;
use super::planned;
use super::record::RecordFlags;
use super::runtime::{block_on, stop_signal};
use super::settings::{instance, life, monitor, rules};
use crate::pipeline::Settings;
use crate::rules::Rules;
use crate::shell::cli::RunFlags;
use crate::shell::config::ConnectConfig;
use crate::shell::daemon::{self, RunExtras, RunOptions};
use crate::shell::failure::Failure;
use crate::shell::service_manager::NotifyOptions;
use crate::shell::state_file::StateLocation;

/// Watches until SIGINT or SIGTERM.
pub(super) fn run(flags: &RunFlags, place: &Place<'_>) -> Result<(), Failure> {
    let (config, options) = run_options(flags, place)?;
    block_on(async {
        let extras = RunExtras {
            rotation: place.flags::<RecordFlags>()?.rotation(flags.record.is_some()),
            inventory: place.flags::<InventoryFlags>()?.options(),
            planned_grace: planned::grace(place)?,
        };
        daemon::run_with(&config, options, extras, stop_signal()).await
    })
}

/// Converts the flags of `metawatch run` into options.
pub(super) fn run_options(
    flags: &RunFlags,
    place: &Place<'_>,
) -> Result<(ConnectConfig, RunOptions), Failure> {
    let config = place.config()?;
    let settings = Settings {
        rules: Rules { interval: flags.interval, ..rules(&flags.rules) },
        life: life(&flags.life),
        monitor: monitor(config.name.clone(), instance()),
        prefix: flags.life.prefix.clone(),
    };
    let state = match &flags.state {
        Some(file) => StateLocation::named(file),
        None => StateLocation::usual(place.env, &config, &settings.prefix),
    };
    let alerts = flags.delivery.connection().map(|given| config.for_alerts(&given, place.env)).transpose()?;
    let (mode, record) = (flags.delivery.mode(), flags.record.clone());
    let system = flags.system.clone();
    let (page, notify) = (flags.page(), NotifyOptions::of(place.env));
    Ok((config, RunOptions { settings, system, state, alerts, mode, record, page, notify }))
}
