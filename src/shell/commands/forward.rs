//! `metawatch forward`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::invocation::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::{Failure, FailureKind};
use crate::forward::ForwardRules;
use crate::forward::answer::Meaning;
use crate::shell::cli::values;
use crate::shell::files::state_file::StateLocation;
use crate::shell::forward::{self, ForwardConfig};
use crate::shell::nats::config::{Env, Secret};
use crate::shell::terminal::report::{self, Out};

/// The flags of `metawatch forward`.
#[derive(Debug, Args)]
pub(crate) struct ForwardArgs {
    /// Send to this Alertmanager; repeat it for every member of an Alertmanager cluster
    #[arg(long = "alertmanager", env = "METAWATCH_ALERTMANAGER", value_name = "URL")]
    alertmanagers: Vec<Secret>,
    /// Send to this webhook; env://NAME and file://PATH keep its address secret; may be repeated
    #[arg(long = "webhook", env = "METAWATCH_WEBHOOK", value_name = "URL")]
    webhooks: Vec<Secret>,
    /// Send this header to webhooks, as in 'Authorization: Bearer env://NAME'; file://PATH is read for every request
    #[arg(long = "webhook-header", env = "METAWATCH_WEBHOOK_HEADER", value_name = "HEADER")]
    webhook_headers: Vec<Secret>,
    /// Send this header to Alertmanagers, in the same format
    #[arg(long = "alertmanager-header", env = "METAWATCH_ALERTMANAGER_HEADER")]
    #[arg(value_name = "HEADER", hide_short_help = true)]
    alertmanager_headers: Vec<Secret>,
    /// Additional CA certificates to trust for receivers, PEM
    #[arg(long, env = "METAWATCH_RECEIVER_TLSCA", value_name = "FILE", hide_short_help = true)]
    receiver_tlsca: Option<PathBuf>,
    /// Forward only firing alerts and their resolutions, not suspected ones
    #[arg(long, env = "METAWATCH_ONLY_FIRING", hide_short_help = true)]
    only_firing: bool,
    /// How long alerts stay open after the watchers' heartbeats stop. They are then resolved as "not confirmed",
    /// and only MetawatchQuiet stays open
    #[arg(long, env = "METAWATCH_KEEP", value_name = "DURATION")]
    #[arg(default_value = "1h", value_parser = values::positive, hide_short_help = true)]
    keep: Duration,
    /// File that keeps undelivered events and open alerts across restarts; `none` keeps them in memory only
    /// [default: a file under $STATE_DIRECTORY, else $XDG_STATE_HOME, else ~/.local/state]
    #[arg(long, env = "METAWATCH_FORWARD_STATE", value_name = "FILE|none", hide_short_help = true)]
    state: Option<PathBuf>,
    /// Send a critical test alert (which pages people) to every receiver, call --ping-url, print the results, and exit
    #[arg(long)]
    pub(super) test: bool,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
    /// Send to this Slack incoming webhook; env://NAME and file://PATH keep the URL secret; may be repeated
    #[arg(long, env = "METAWATCH_SLACK", value_name = "URL")]
    slack: Vec<Secret>,
    /// Send critical alerts to the PagerDuty integration with this key, env://NAME or file://PATH; may be repeated
    #[arg(long, env = "METAWATCH_PAGERDUTY", value_name = "KEY")]
    pagerduty: Vec<Secret>,
    /// Events API URL for another PagerDuty region, such as the one on events.eu.pagerduty.com
    #[arg(long, env = "METAWATCH_PAGERDUTY_URL", value_name = "URL", hide_short_help = true)]
    pagerduty_url: Option<Secret>,
    /// Jinja template for the body: one for all webhooks, or one for each in the same order
    #[arg(long, env = "METAWATCH_WEBHOOK_TEMPLATE", value_name = "FILE|none", hide_short_help = true)]
    webhook_template: Vec<PathBuf>,
    /// Send only critical alerts and their resolutions to webhooks and Slack, as for PagerDuty. Alertmanager still
    /// gets every alert
    #[arg(long, env = "METAWATCH_ONLY_CRITICAL")]
    only_critical: bool,
    /// Ping this dead man's switch every minute. Pings pause while critical alerts cannot be delivered.
    /// env://NAME and file://PATH keep the URL secret
    #[arg(long, env = "METAWATCH_PING_URL", value_name = "URL", hide_short_help = true)]
    ping_url: Option<Secret>,
}

impl ForwardArgs {
    /// Converts the flags into the forwarder's configuration. An empty URL or header counts as not set.
    fn into_config(self) -> ForwardConfig {
        let is_set = |value: &Secret| !value.expose().is_empty();
        let given = |list: Vec<Secret>| list.into_iter().filter(is_set).collect();
        ForwardConfig {
            prefix: self.prefix,
            rules: ForwardRules { only_firing: self.only_firing, keep: self.keep },
            alertmanagers: given(addresses(&self.alertmanagers)),
            webhooks: given(addresses(&self.webhooks)),
            alertmanager_headers: given(self.alertmanager_headers),
            webhook_headers: given(self.webhook_headers),
            tls_ca: self.receiver_tlsca,
            state: self.state.as_deref().map(StateLocation::named),
            slack: given(addresses(&self.slack)),
            pagerduty: given(addresses(&self.pagerduty)),
            pagerduty_url: self.pagerduty_url.filter(is_set),
            templates: self.webhook_template,
            only_critical: self.only_critical,
            ping_url: self.ping_url.filter(is_set),
        }
    }
}

/// Posts alerts to receivers until SIGINT or SIGTERM.
pub(super) fn run(args: ForwardArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let (is_test, config) = (args.test, args.into_config());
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

/// The prefixes that start a receiver's URL, or that point to where the URL is stored, such as `env://`.
const SCHEMES: [&str; 5] = ["http://", "https://", "env://", "file://", "data:"];

/// Splits comma-separated lists of URLs, as used in environment variables. A comma is a separator only if one
/// of [`SCHEMES`] follows it, because a URL can contain commas too.
fn addresses(values: &[Secret]) -> Vec<Secret> {
    let mut found: Vec<String> = Vec::new();
    for value in values {
        for (place, part) in value.expose().split(',').enumerate() {
            let begins = SCHEMES.iter().any(|scheme| part.trim_start().starts_with(scheme));
            match found.last_mut() {
                Some(last) if place > 0 && !begins => {
                    last.push(',');
                    last.push_str(part);
                }
                _ => found.push(part.trim().to_owned()),
            }
        }
    }
    found.into_iter().map(Secret::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_urls_but_keeps_embedded_commas() {
        for (values, found) in [
            (
                ["http://a:1,https://b/x", "http://c"].as_slice(),
                ["http://a:1", "https://b/x", "http://c"].as_slice(),
            ),
            (&["http://a, env://B"], &["http://a", "env://B"]),
            (&["https://ntfy.example/t?tags=warning,skull"], &["https://ntfy.example/t?tags=warning,skull"]),
            (&["data:;base64,aHR0cDovL2E=,http://b"], &["data:;base64,aHR0cDovL2E=", "http://b"]),
            (&["a", "b"], &["a", "b"]),
            (&[""], &[""]),
        ] {
            let values: Vec<Secret> = values.iter().copied().map(Secret::from).collect();
            let read = addresses(&values);
            assert_eq!(read.iter().map(Secret::expose).collect::<Vec<_>>(), found);
        }
    }
}
