//! `metawatch impact`, and the flags of `run` about the inventory.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::place::{Added, Place};
use super::runtime::block_on;
use super::settings::{instance, monitor};
use crate::alert::AlertRules;
use crate::decide::impact::InventoryOptions;
use crate::observe::inventory::{PEERS_MAX, is_too_large};
use crate::pipeline::Settings;
use crate::report::{json, selection};
use crate::rules::Rules;
use crate::shell::cli::values;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::nats::inventory;
use crate::shell::one_shot::{self, Observation, ObserveUntil};
use crate::shell::report::{self, Out};
use crate::tools::asset_reports::ImpactList;

pub(super) const COMMAND: Added =
    Added { name: "impact", flags: ImpactFlags::augment_args, connects: true, failure: 1, run };

const HELP: &str = "\
Examples:
  metawatch impact
  metawatch impact --format json | jq -r '.unavailable[].stream'

What only offline servers hold is known only to a running watcher, which this
command asks. Without one it says \"at least\".";

#[derive(Clone, Copy, Default, ValueEnum)]
pub(super) enum Format {
    /// For people
    #[default]
    Text,
    /// One JSON object
    Json,
}

/// List the streams and consumers that offline servers hurt
#[derive(Args, Default)]
#[command(after_help = HELP)]
struct ImpactFlags {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Only this meta group: a domain, or default; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    group: Vec<String>,
    /// First part of the subjects of the watchers
    #[arg(long, env = "METAWATCH_PREFIX", hide_env_values = true)]
    #[arg(value_name = "SUBJECT", default_value = crate::event::PREFIX, value_parser = values::prefix)]
    prefix: String,
}

fn run(place: &Place<'_>, out: &mut Out) -> Result<u8, Failure> {
    let (flags, config) = (place.flags::<ImpactFlags>()?, place.config()?);
    let (monitor, prefix) = (monitor(config.name.clone(), instance()), flags.prefix.clone());
    let settings = Settings { rules: Rules::default(), life: AlertRules::default(), monitor, prefix };
    let mut progress = |message: &str| {
        if !place.quiet {
            report::note(message);
        }
    };
    let list = block_on(async {
        let how = ObserveUntil::UntilSettled { progress: &mut progress };
        let Observation { mut step, alerts, .. } = one_shot::observe(&config, settings, how).await?;
        selection::only_groups(&mut step, &flags.group)?;
        if is_too_large(&step.view) {
            let message = format!("an inventory covers at most {PEERS_MAX} peers");
            return Err(Failure::new(FailureKind::Input, message, "choose meta groups with --group"));
        }
        let reports = inventory::look(&config, &flags.prefix, &step, &alerts).await;
        if reports.is_empty() {
            let message = "no member of a meta group has listed its streams";
            return Err(Failure::new(FailureKind::NoReply, message, "`metawatch view` shows who answers"));
        }
        Ok(ImpactList::new(&step.view, &reports))
    })?;
    out.write(&match flags.format {
        Format::Text => list.text(),
        Format::Json => json::document(&list, out.is_terminal())?,
    })?;
    Ok(0)
}

#[derive(Args, Default)]
pub(super) struct InventoryFlags {
    /// Longest time between two inventories of streams and consumers, or off [default: 5m]
    #[arg(long, env = "METAWATCH_INVENTORY", hide_env_values = true, help_heading = "Alerts")]
    #[arg(value_name = "DURATION|off", value_parser = inventory_options)]
    inventory: Option<InventoryOptions>,
    /// Count hurt streams and consumers, but leave their names out of alerts and views
    #[arg(long, env = "METAWATCH_NO_ASSET_NAMES", hide_env_values = true, help_heading = "Alerts")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    no_asset_names: bool,
}

impl InventoryFlags {
    pub(super) fn options(&self) -> InventoryOptions {
        InventoryOptions { names: !self.no_asset_names, ..self.inventory.unwrap_or_default() }
    }
}

fn inventory_options(text: &str) -> Result<InventoryOptions, String> {
    let every =
        (text != "off").then(|| values::between(text, Duration::from_secs(1), Duration::from_secs(86_400)));
    Ok(InventoryOptions { every: every.transpose()?, ..InventoryOptions::default() })
}
