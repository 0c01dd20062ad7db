//! `metawatch run`.

mod delivery;
mod record;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::Invocation;
use super::runtime::{block_on, stop_signal};
use super::settings::{instance, life, monitor, rules};
use crate::base::failure::Failure;
use crate::base::name::Name;
use crate::base::rules::Rules;
use crate::decide::impact::InventoryOptions;
use crate::pipeline::Settings;
use crate::present::status::access;
use crate::publish::replicated_state::ReplicatedState;
use crate::publish::system::SystemId;
use crate::shell::cli::{LifeFlags, PlannedFlags, RuleFlags, values};
use crate::shell::daemon::{self, RunConfig};
use crate::shell::disk;
use crate::shell::files::record::Rotation;
use crate::shell::files::state_file::StateLocation;
use crate::shell::http::HttpOptions;
use crate::shell::nats::config::{ConnectConfig, Env};
use crate::shell::service_manager::NotifyOptions;
use delivery::DeliveryFlags;

/// The flags of `metawatch run`. `doctor` takes them too.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Poll interval; metawatch polls more often while it suspects a fault
    #[arg(long, env = "METAWATCH_INTERVAL", value_name = "DURATION")]
    #[arg(default_value = "2s", value_parser = values::interval)]
    interval: Duration,
    /// File that keeps open incidents across restarts; `none` keeps them in memory only [default: a file
    /// under $STATE_DIRECTORY, else $XDG_STATE_HOME, else ~/.local/state]
    #[arg(long, env = "METAWATCH_STATE", value_name = "FILE|none")]
    state: Option<PathBuf>,
    /// Name of the NATS system, shown in alerts. Use the same name for all its watchers
    /// [default: a generated ID that the watchers share]
    #[arg(long, env = "METAWATCH_SYSTEM", value_name = "NAME", value_parser = SystemId::parse)]
    system: Option<SystemId>,
    /// Append every poll to this file, as a recording for `metawatch replay`
    ///
    /// It grows by about 1 kB per server per poll, and may be a pipe. For logrotate, move the file and send
    /// SIGHUP. A slow or full disk pauses the recording, but never the watcher
    #[arg(long, env = "METAWATCH_RECORD", value_name = "FILE", hide_short_help = true)]
    record: Option<PathBuf>,
    /// Serve a status page, /metrics, /healthz and /readyz on this port of localhost. To serve the metrics and
    /// probes to other hosts, add an address, such as 0.0.0.0:7778, or [::]:7778 for both IPv4 and IPv6
    #[arg(long, env = "METAWATCH_LISTEN", value_name = "[ADDRESS:]PORT")]
    #[arg(help_heading = "Status page", value_parser = access::listen_address)]
    listen: Option<SocketAddr>,
    /// Serve the status page, with the stream names of all accounts, to every host that can reach the --listen
    /// address, and let browsers open it under this host name or an IP address. Not needed for Prometheus
    #[arg(long, env = "METAWATCH_LISTEN_HOST", value_name = "NAME")]
    #[arg(help_heading = "Status page", value_delimiter = ',', requires = "listen")]
    #[arg(value_parser = access::host_name)]
    listen_host: Vec<String>,
    #[command(flatten)]
    pub(crate) rules: RuleFlags,
    #[command(flatten)]
    life: LifeFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    /// Refresh the inventory of streams and consumers at least this often. With `off`, alerts do not say which
    /// streams are affected, and nobody is paged for a stream's write errors, for deleted orphans, or for a
    /// total loss that an application hides by creating a stream [default: 5m]
    #[arg(long, env = "METAWATCH_INVENTORY", help_heading = "Alerts")]
    #[arg(value_name = "DURATION|off", value_parser = inventory_options)]
    inventory: Option<InventoryOptions>,
    /// Count affected streams and consumers, but leave their names out of alerts and views
    #[arg(long, env = "METAWATCH_NO_ASSET_NAMES", help_heading = "Alerts")]
    no_asset_names: bool,
    /// Forget these meta groups and resolve their alerts, because they are gone for good. Use the names from
    /// their alerts, comma separated. A group that responds is still monitored
    #[arg(long, env = "METAWATCH_RETIRED", help_heading = "Alerts")]
    #[arg(value_name = "GROUP", value_delimiter = ',')]
    retired: Vec<String>,
    #[command(flatten)]
    planned: PlannedFlags,
    /// Disk space limit for --record, such as 500MB. At half of this size, FILE is rotated to FILE.1
    #[arg(long, value_name = "SIZE", value_parser = record::size, requires = "record")]
    #[arg(env = "METAWATCH_RECORD_MAX_SIZE", hide_short_help = true)]
    record_max_size: Option<u64>,
}

fn inventory_options(text: &str) -> Result<InventoryOptions, String> {
    let every =
        (text != "off").then(|| values::between(text, Duration::from_secs(1), Duration::from_hours(24)));
    Ok(InventoryOptions { every: every.transpose()?, ..InventoryOptions::default() })
}

/// Watches until SIGINT or SIGTERM.
pub(super) fn run(args: &RunArgs, invocation: &Invocation<'_>) -> Result<(), Failure> {
    let connection = invocation.config()?;
    let config = args.config(&connection, invocation.env)?;
    let has_new_addresses = inherit_state(&connection, &config).is_some_and(|earlier| {
        !connection.servers.iter().any(|it| earlier.iter().any(|url| url == it.as_url_str()))
    });
    block_on(async {
        #[cfg(unix)]
        record::reopen_on_hangup(&config.rotation, config.record.is_some());
        daemon::watch(&connection, &config, has_new_addresses, stop_signal()).await
    })
}

/// Takes over the state that this system's watcher left under other server addresses, if there is any. Returns
/// the addresses with which the watcher last ran.
fn inherit_state(connection: &ConnectConfig, config: &RunConfig) -> Option<Vec<String>> {
    let (state, connection) = (config.state.clone(), connection.clone());
    let (prefix, system) = (config.settings.prefix.clone(), config.system.clone());
    disk::within(disk::OPEN_TIMEOUT, move || {
        let inherited = system.and_then(|system| state.inherit(&connection, &prefix, system.as_str()));
        inherited.or_else(|| state.given_servers())
    })?
}

impl RunArgs {
    /// Returns the configuration of a watcher that polls on `connection`.
    pub(super) fn config(&self, connection: &ConnectConfig, env: &Env) -> Result<RunConfig, Failure> {
        let settings = Settings {
            rules: Rules { interval: self.interval, ..rules(&self.rules) },
            life: life(&self.life),
            monitor: monitor(connection.name.clone(), instance()),
            prefix: self.life.prefix.clone(),
        };
        let state = match &self.state {
            Some(file) => StateLocation::named(file),
            None => StateLocation::usual::<ReplicatedState>(env, connection, &settings.prefix, &[]),
        };
        let retired = self.retired.iter().map(|name| Name::new(name.trim())).filter(|name| !name.is_empty());
        Ok(RunConfig {
            settings,
            system: self.system.clone(),
            state,
            alerts: self.delivery.connection().map(|given| connection.for_alerts(&given, env)).transpose()?,
            mode: self.delivery.publish_mode,
            record: self.record.clone(),
            rotation: Rotation { max_bytes: self.record_max_size, ..Rotation::default() },
            page: self.listen.map(|listen| HttpOptions { listen, hosts: self.listen_host.clone() }),
            notify: NotifyOptions::of(env),
            inventory: InventoryOptions { names: !self.no_asset_names, ..self.inventory.unwrap_or_default() },
            planned_grace: self.planned.grace(),
            retired: retired.collect(),
        })
    }
}
