//! `metawatch run`.

use std::time::Duration;

use clap::Args;

use super::invocation::Invocation;
use super::planned::PlannedFlags;
use super::record::RecordFlags;
use super::runtime::{block_on, stop_signal};
use super::settings::{instance, life, monitor, rules};
use crate::base::name::Name;
use crate::base::rules::Rules;
use crate::decide::impact::InventoryOptions;
use crate::pipeline::Settings;
use crate::shell::cli::{RunFlags, values};
use crate::shell::daemon::{self, RunConfig, RunOptions};
use crate::shell::disk;
use crate::shell::failure::Failure;
use crate::shell::files::state_file::StateLocation;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::service_manager::NotifyOptions;

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) flags: RunFlags,
    #[command(flatten)]
    pub(crate) watcher: WatcherFlags,
}

/// The flags of `run` that the released [`RunFlags`] cannot hold. `doctor` takes them, too.
#[derive(Debug, Default, Args)]
pub(crate) struct WatcherFlags {
    /// Refresh the inventory of streams and consumers at least this often. With `off`, alerts do not say which
    /// streams are affected, and nobody is paged for a stream's write errors, for deleted orphans, or for a
    /// total loss that an application hides by creating a stream [default: 5m]
    #[arg(long, env = "METAWATCH_INVENTORY", hide_env_values = true, help_heading = "Alerts")]
    #[arg(value_name = "DURATION|off", value_parser = inventory_options)]
    inventory: Option<InventoryOptions>,
    /// Count affected streams and consumers, but leave their names out of alerts and views
    #[arg(long, env = "METAWATCH_NO_ASSET_NAMES", hide_env_values = true, help_heading = "Alerts")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    no_asset_names: bool,
    /// Forget these meta groups and resolve their alerts, because they are gone for good. Use the names from
    /// their alerts, comma separated. A group that responds is still monitored
    #[arg(long, env = "METAWATCH_RETIRED", hide_env_values = true, help_heading = "Alerts")]
    #[arg(value_name = "GROUP", value_delimiter = ',')]
    retired: Vec<String>,
    #[command(flatten)]
    planned: PlannedFlags,
    #[command(flatten)]
    record: RecordFlags,
}

fn inventory_options(text: &str) -> Result<InventoryOptions, String> {
    let every =
        (text != "off").then(|| values::between(text, Duration::from_secs(1), Duration::from_secs(86_400)));
    Ok(InventoryOptions { every: every.transpose()?, ..InventoryOptions::default() })
}

/// Watches until SIGINT or SIGTERM.
pub(super) fn run(RunArgs { flags, watcher }: &RunArgs, invocation: &Invocation<'_>) -> Result<(), Failure> {
    let (config, options) = run_options(flags, invocation)?;
    let (state, connection) = (options.state.clone(), config.clone());
    let (prefix, system) = (options.settings.prefix.clone(), options.system.clone());
    let earlier_servers = disk::within(disk::OPEN_TIMEOUT, move || {
        let inherited = system.and_then(|system| state.inherit(&connection, &prefix, system.as_str()));
        inherited.or_else(|| state.given_servers())
    });
    let is_configured = |url: &String| config.servers.iter().any(|server| server.as_url_str() == url);
    let has_new_addresses = earlier_servers.flatten().is_some_and(|urls| !urls.iter().any(is_configured));
    block_on(async {
        let run = RunConfig {
            options,
            rotation: watcher.record.rotation(flags.record.is_some()),
            inventory: InventoryOptions {
                names: !watcher.no_asset_names,
                ..watcher.inventory.unwrap_or_default()
            },
            planned_grace: watcher.planned.grace(),
            retired: watcher
                .retired
                .iter()
                .map(|name| Name::new(name.trim()))
                .filter(|name| !name.is_empty())
                .collect(),
            has_new_addresses,
        };
        daemon::watch(&config, run, stop_signal()).await
    })
}

/// Converts the flags of `metawatch run` into options.
pub(super) fn run_options(
    flags: &RunFlags,
    invocation: &Invocation<'_>,
) -> Result<(ConnectConfig, RunOptions), Failure> {
    let config = invocation.config()?;
    let settings = Settings {
        rules: Rules { interval: flags.interval, ..rules(&flags.rules) },
        life: life(&flags.life),
        monitor: monitor(config.name.clone(), instance()),
        prefix: flags.life.prefix.clone(),
    };
    let state = match &flags.state {
        Some(file) => StateLocation::named(file),
        None => StateLocation::usual(invocation.env, &config, &settings.prefix),
    };
    let alerts =
        flags.delivery.connection().map(|given| config.for_alerts(&given, invocation.env)).transpose()?;
    let (mode, record) = (flags.delivery.mode(), flags.record.clone());
    let system = flags.system.clone();
    let (page, notify) = (flags.page(), NotifyOptions::of(invocation.env));
    Ok((config, RunOptions { settings, system, state, alerts, mode, record, page, notify }))
}
