//! The one look at a system that `check` and `view` take.

use std::path::Path;
use std::time::Duration;

use super::place::Place;
use super::runtime::block_on;
use super::settings::{instance, monitor, one_shot_settings};
use crate::pipeline::Settings;
use crate::present::assets::Assets;
use crate::present::report::settled::SETTLED;
use crate::publish::event::PREFIX;
use crate::shell::cli::{RuleFlags, values};
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::Roamer;
use crate::shell::nats::inventory;
use crate::shell::one_shot::{self, Looked, ObserveUntil, Observed};
use crate::shell::{offline, report};

/// How long the streams and consumers may take. The verdict does not depend on them.
const ASSETS_WITHIN: Duration = Duration::from_secs(4);

#[derive(Debug, Default, clap::Args)]
pub(crate) struct AssetFlags {
    /// Do not ask which streams and consumers are affected, or still catch up
    #[arg(long, env = "METAWATCH_NO_IMPACT", hide_env_values = true, help_heading = "Impact")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    no_impact: bool,
    /// The --prefix of a running watcher, which is asked what it knows [default: metawatch]
    #[arg(long, env = "METAWATCH_PREFIX", hide_env_values = true, help_heading = "Impact")]
    #[arg(value_name = "SUBJECT", value_parser = values::prefix)]
    prefix: Option<String>,
}

impl AssetFlags {
    /// Returns the prefix under which to ask a watcher; `None` if the assets are not wanted.
    pub(super) fn wanted(&self) -> Option<String> {
        (!self.no_impact).then(|| self.prefix().to_owned())
    }

    pub(super) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or(PREFIX)
    }
}

/// Asks what is affected and what still catches up, in the time that is `left`.
pub(super) fn assets(
    seen: &Observed,
    flags: &AssetFlags,
    connection: Option<&ConnectConfig>,
    left: Option<Duration>,
) -> Result<Assets, Failure> {
    let limit = left.map_or(ASSETS_WITHIN, |left| left.min(ASSETS_WITHIN));
    let Some((config, prefix)) = connection.zip(flags.wanted()).filter(|_| !limit.is_zero()) else {
        return Ok(Assets::default());
    };
    block_on(async {
        let reports =
            tokio::time::timeout(limit, inventory::look(config, &prefix, &seen.outcome.step, &seen.alerts))
                .await;
        if reports.is_err() {
            report::warn("the servers did not list their streams in time: see `metawatch impact`");
        }
        Ok(Assets::new(&reports.unwrap_or_default(), &seen.outcome.step.view))
    })
}

/// How long to look.
#[derive(Clone, Copy)]
pub(super) enum Depth {
    /// One epoch.
    Once,
    /// Until every verdict is final, or until the deadline.
    Verdict(Option<Duration>),
}

/// Looks at the content of a file, or at the servers. Returns how to ask those further.
pub(super) fn observe(
    path: Option<&Path>,
    flags: &RuleFlags,
    place: &Place<'_>,
    depth: Depth,
) -> Result<(Observed, Option<ConnectConfig>), Failure> {
    observe_and_then(path, flags, place, depth, async |_| {})
}

/// Does the same as [`observe`], and `then` something on the connection of the look, if there is one.
pub(super) fn observe_and_then(
    path: Option<&Path>,
    flags: &RuleFlags,
    place: &Place<'_>,
    depth: Depth,
    then: impl AsyncFnOnce(&Roamer),
) -> Result<(Observed, Option<ConnectConfig>), Failure> {
    if let Some(path) = path {
        let settings = ending_at_once(one_shot_settings(flags, monitor(place.name(), "file")));
        return offline::read(path, settings, &mut report::warn).map(|seen| (seen, None));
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
    let Looked { mut seen, pipeline, connection, .. } = block_on(async {
        let looked = one_shot::observe_within(&config, settings, how, deadline).await?;
        if let Some(link) = &looked.link {
            then(link).await;
        }
        Ok(looked)
    })?;
    if deadline.is_some() {
        pipeline.conclude(&mut seen.outcome, SETTLED);
    }
    // The process ends soon, and then the system frees this memory at once.
    std::mem::forget(pipeline);
    Ok((seen, Some(connection)))
}

/// A look ends with the first good epoch, so its alerts do, too.
fn ending_at_once(mut settings: Settings) -> Settings {
    settings.life.resolve_after = 1;
    settings
}
