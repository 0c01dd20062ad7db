//! The I/O that `check` and `view` share: polling the servers or reading a file, and listing the streams and
//! consumers ("assets").

use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use super::Invocation;
use super::runtime::block_on;
use super::settings::{instance, monitor, rules};
use crate::base::failure::Failure;
use crate::decide::alert::AlertRules;
use crate::decide::inventory::{self, Collected};
use crate::inspect::{Inspection, Observation};
use crate::message::PREFIX;
use crate::observe::inventory::Inventories;
use crate::pipeline::{Settings, Step};
use crate::present::report::CheckReport;
use crate::shell::cli::{RuleFlags, values};
use crate::shell::clock::Clock;
use crate::shell::files::offline;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::connections::Connections;
use crate::shell::one_shot::{self, ObservationResult, ObserveUntil};
use crate::shell::terminal::report;

#[derive(Debug, clap::Args)]
pub(crate) struct AssetFlags {
    /// Do not check which streams and consumers are affected or still catching up
    #[arg(long, env = "METAWATCH_NO_IMPACT", help_heading = "Impact")]
    no_impact: bool,
    /// The --prefix of a running watcher, which this command also queries [default: metawatch]
    #[arg(long, env = "METAWATCH_PREFIX", help_heading = "Impact")]
    #[arg(value_name = "SUBJECT", value_parser = values::prefix)]
    prefix: Option<String>,
}

impl AssetFlags {
    /// Returns the subject prefix for requesting a watcher's inventory, or `None` with `--no-impact`.
    pub(super) fn wanted(&self) -> Option<String> {
        (!self.no_impact).then(|| self.prefix().to_owned())
    }

    pub(super) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or(PREFIX)
    }
}

/// Lists the streams and consumers, unless `--no-impact` is given or there is no connection. `left` returns the
/// time remaining until `--deadline`.
pub(super) fn list(
    inspection: &Inspection,
    flags: &AssetFlags,
    connection: Option<&ConnectConfig>,
    left: impl Fn() -> Option<Duration>,
) -> Result<Option<Inventories>, Failure> {
    // Each request has its own timeout. There is no default overall limit, because the total time depends on
    // the latency and the number of accounts.
    let limit = || left().unwrap_or(Duration::MAX);
    let Some((config, prefix)) = connection.zip(flags.wanted()).filter(|_| left() != Some(Duration::ZERO))
    else {
        return Ok(None);
    };
    block_on(async {
        let mut servers = Connections::new(config, &prefix, Clock::new());
        servers.at_once = inventory::servers_at_once(inspection.view(), inspection.is_calm());
        let collected = inventory::collect(&mut servers, inspection.view(), &inspection.group_names);
        let Ok(Collected { inventories: mut listed, .. }) = timeout(limit(), collected).await else {
            report::warn("the servers did not list their streams in time: see `metawatch impact`");
            return Ok(Some(Inventories::new()));
        };
        let groups = inspection.groups_to_confirm(&listed);
        timeout(limit(), inventory::confirm(&mut servers, &groups, &mut listed)).await.ok();
        Ok(Some(listed))
    })
}

/// Adds this invocation's connection flags to the commands that a report suggests.
pub(super) fn with_connection(
    report: CheckReport,
    connection: Option<&ConnectConfig>,
    flags: &AssetFlags,
) -> CheckReport {
    let Some(config) = connection else { return report };
    let login = config.advice_flags(config.preferred.as_ref(), config.is_admin);
    report.with_flags(&login, &config.own_flags(flags.prefix()))
}

/// Evaluates the file at `path`, if given. Otherwise polls the servers, runs the `then` callback on the same
/// connection, and also returns the connection settings for further requests.
pub(super) fn observe_and_then(
    path: Option<&Path>,
    flags: &RuleFlags,
    invocation: &Invocation<'_>,
    how: ObserveUntil<'_>,
    deadline: Option<Duration>,
    prefix: &str,
    then: impl AsyncFnOnce(&FailoverHandle, &Step),
) -> Result<(Observation, Option<ConnectConfig>), Failure> {
    // Alerts resolve after one healthy epoch, because a one-shot command stops polling at that point.
    let life = AlertRules { resolve_after: 1, ..AlertRules::default() };
    let settings = |monitor| Settings { rules: rules(flags), life, monitor, prefix: PREFIX.to_owned() };
    if let Some(path) = path {
        let settings = settings(monitor(invocation.name(), "file"));
        return offline::read(path, settings, &mut report::warn).map(|observation| (observation, None));
    }
    let config = invocation.config()?;
    let settings = settings(monitor(config.name.clone(), instance()));
    block_on(async {
        let ObservationResult { observation, connection, nats } =
            one_shot::observe_within(&config, settings, how, deadline, prefix).await?;
        if let Some(nats) = &nats {
            then(nats, &observation.step).await;
        }
        Ok((observation, Some(connection)))
    })
}
