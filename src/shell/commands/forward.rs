//! `metawatch forward`.

use std::path::PathBuf;

use super::invocation::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::forward::answer::Meaning;
use crate::shell::cli::ForwardFlags;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::forward::{self, ForwardConfig};
use crate::shell::nats::config::{Env, Secret};
use crate::shell::terminal::report::{self, Out};

#[derive(Debug, clap::Args)]
pub(crate) struct ForwardArgs {
    #[command(flatten)]
    pub(crate) flags: ForwardFlags,
    #[command(flatten)]
    pub(crate) receivers: ReceiverFlags,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct ReceiverFlags {
    /// Send to this Slack incoming webhook; env://NAME and file://PATH keep the URL secret; may be repeated
    #[arg(long, env = "METAWATCH_SLACK", hide_env_values = true, value_name = "URL")]
    slack: Vec<Secret>,
    /// Send critical alerts to the PagerDuty integration with this key, env://NAME or file://PATH; may be repeated
    #[arg(long, env = "METAWATCH_PAGERDUTY", hide_env_values = true, value_name = "KEY")]
    pagerduty: Vec<Secret>,
    /// Events API URL for another PagerDuty region, such as the one on events.eu.pagerduty.com
    #[arg(long, env = "METAWATCH_PAGERDUTY_URL", hide_env_values = true, value_name = "URL")]
    pagerduty_url: Option<Secret>,
    /// Jinja template for the body: one for all webhooks, or one for each in the same order
    #[arg(long, env = "METAWATCH_WEBHOOK_TEMPLATE", hide_env_values = true, value_name = "FILE|none")]
    webhook_template: Vec<PathBuf>,
    /// Send only critical alerts and their resolutions to webhooks and Slack, as for PagerDuty. Alertmanager still
    /// gets every alert
    #[arg(long, env = "METAWATCH_ONLY_CRITICAL", hide_env_values = true)]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    only_critical: bool,
    /// Ping this dead man's switch every minute. Pings pause while critical alerts cannot be delivered.
    /// env://NAME and file://PATH keep the URL secret
    #[arg(long, env = "METAWATCH_PING_URL", hide_env_values = true, value_name = "URL")]
    ping_url: Option<Secret>,
}

/// Posts alerts to receivers until SIGINT or SIGTERM.
pub(super) fn run(
    ForwardArgs { flags, receivers }: ForwardArgs,
    invocation: &Invocation<'_>,
    out: &mut Out,
) -> Result<u8, Failure> {
    let ReceiverFlags { slack, pagerduty, pagerduty_url, webhook_template, only_critical, ping_url } =
        receivers;
    let is_test = flags.test;
    let config = ForwardConfig {
        options: flags.into_options(),
        slack: ForwardFlags::addresses(&slack),
        pagerduty: ForwardFlags::addresses(&pagerduty),
        pagerduty_url: pagerduty_url.filter(|url| !url.expose().is_empty()),
        templates: webhook_template,
        only_critical,
        ping_url: ping_url.filter(|url| !url.expose().is_empty()),
    };
    if is_test {
        return test_receivers(&config, invocation.env, out);
    }
    block_on(forward::run(&invocation.config()?, &config, invocation.env, stop_signal())).map(|()| 0)
}

/// Posts a test alert to every receiver, calls the ping URL, and prints the results. Returns the exit code.
fn test_receivers(config: &ForwardConfig, env: &Env, out: &mut Out) -> Result<u8, Failure> {
    let mut code = 0;
    for (name, response, body) in block_on(forward::test(config, env))? {
        if response.meaning() == Meaning::Taken {
            out.write(&format!("{name} accepted the test alert\n"))?;
            continue;
        }
        let (why, _) = response.in_words();
        let body = if body.is_empty() { body } else { format!(". Response: {body}") };
        let message = format!("{name} did not accept the test alert: {why}{body}");
        let hint = "check the receiver's URL, its authentication header and its log";
        report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
        code = 1;
    }
    match block_on(forward::test_ping(config, env))? {
        Some((name, None)) => out.write(&format!("{name} accepted the ping\n"))?,
        Some((name, Some(why))) => {
            let hint = "compare --ping-url with the URL that the service shows";
            let message = format!("{name} did not accept the ping: {why}");
            report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
            code = 1;
        }
        None => {}
    }
    Ok(code)
}
