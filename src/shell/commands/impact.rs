//! `metawatch impact`.

use clap::{Args, ValueEnum};

use super::Invocation;
use super::runtime::block_on;
use super::settings::{instance, monitor};
use crate::base::failure::{Failure, FailureKind};
use crate::base::rules::Rules;
use crate::decide::alert::AlertRules;
use crate::decide::inventory::{self, Collected};
use crate::decide::watcher_report::WatcherReport;
use crate::inspect::{Observation, listing};
use crate::observe::inventory::{PEERS_MAX, is_too_large};
use crate::pipeline::Settings;
use crate::present::asset_reports::ImpactList;
use crate::present::report::{json, selection};
use crate::present::text::names;
use crate::present::text::style::folded;
use crate::shell::cli::values;
use crate::shell::clock::Clock;
use crate::shell::nats::ask_watcher::report_for;
use crate::shell::nats::connections::Connections;
use crate::shell::one_shot::{self, ObservationResult, ObserveUntil};
use crate::shell::terminal::report::Out;

pub(super) const HELP: &str = "\
Examples:
  metawatch impact
  metawatch impact --format json | jq -r '.unavailable[].stream'

Streams whose replicas are all offline are known only to a running watcher,
which this command queries. Without one, the counts are marked \"at least\".

A stream is not listed during the few seconds in which it elects a leader. If a
stream was deleted just before its only server failed, it is listed until that
server returns.

It exits with 0 even if streams are down, and with 1 if it cannot list them.
For the JSON fields, run `metawatch schema impact`.";

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(super) enum ImpactFormat {
    /// Human-readable text
    #[default]
    Text,
    /// One JSON object
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct ImpactArgs {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ImpactFormat,
    /// Only this meta group: a domain, or default; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    group: Vec<String>,
    /// Subject prefix of the watchers (their --prefix)
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
}

pub(super) fn run(flags: &ImpactArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let config = invocation.config()?;
    let (monitor, prefix) = (monitor(config.name.clone(), instance()), flags.prefix.clone());
    let settings = Settings { rules: Rules::default(), life: AlertRules::default(), monitor, prefix };
    let screen = out.columns();
    let (list, names) = block_on(async {
        let how = ObserveUntil::UntilSettled { progress: &mut |message| invocation.note(message) };
        let ObservationResult { observation, connection, nats } =
            one_shot::observe_within(&config, settings, how, None, &flags.prefix).await?;
        let mut watcher = match nats {
            Some(nats) => report_for(&nats, &flags.prefix, &observation.step.view).await.unwrap_or_default(),
            None => WatcherReport::default(),
        };
        let Observation { step, alerts, .. } = observation.of_groups(&flags.group, Some(&watcher))?;
        let chosen = selection::ChosenGroups::new(&flags.group);
        watcher.groups.retain(|group| chosen.contains(group.name.as_str()));
        watcher.alerts.retain(|alert| chosen.contains(&alert.group));
        if is_too_large(&step.view) {
            let message = format!("cannot list the streams of more than {PEERS_MAX} peers at once");
            return Err(Failure::new(FailureKind::Input, message, "choose meta groups with --group"));
        }
        let mut servers = Connections::new(&connection, &flags.prefix, Clock::new());
        servers.at_once =
            inventory::servers_at_once(&step.view, !step.has_problem() && watcher.alerts.is_empty());
        let Collected { inventories, has_watcher } =
            inventory::collect(&mut servers, &step.view, &watcher.names).await;
        let reports = listing::reports(&step, &alerts, &inventories);
        if reports.is_empty() && watcher.unreachable().next().is_none() {
            let message = "no meta group peer returned its stream list";
            return Err(Failure::new(
                FailureKind::NoReply,
                message,
                "run `metawatch view` to see which servers are responding",
            ));
        }
        let list =
            ImpactList::new(&step.view, &reports).with_missing_groups(&watcher, &step.view, &inventories);
        let list = if has_watcher { list } else { list.without_watcher() };
        Ok((list, names::with_lost_sites(&step.view, &watcher, screen)))
    })?;
    out.write(&match flags.format {
        ImpactFormat::Text => {
            screen.map_or_else(|| list.text(), |columns| folded(&names.apply(&list.text()), columns))
        }
        ImpactFormat::Json => json::document(&list, out.is_terminal)?,
    })?;
    Ok(0)
}
