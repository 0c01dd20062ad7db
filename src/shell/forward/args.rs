//! The flags of `metawatch forward`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::shell::cli::values;
use crate::shell::nats::config::Secret;

/// The flags of `metawatch forward`.
#[derive(Debug, Args)]
pub(crate) struct ForwardArgs {
    /// Send to this Alertmanager; repeat it for every member of an Alertmanager cluster
    #[arg(long = "alertmanager", env = "METAWATCH_ALERTMANAGER", value_name = "URL")]
    pub(super) alertmanagers: Vec<Secret>,
    /// Send to this webhook; env://NAME and file://PATH keep its address secret; may be repeated
    #[arg(long = "webhook", env = "METAWATCH_WEBHOOK", value_name = "URL")]
    pub(super) webhooks: Vec<Secret>,
    /// Send this header to webhooks, as in 'Authorization: Bearer env://NAME'; file://PATH is read for every request
    #[arg(long = "webhook-header", env = "METAWATCH_WEBHOOK_HEADER", value_name = "HEADER")]
    pub(super) webhook_headers: Vec<Secret>,
    /// Send this header to Alertmanagers, in the same format
    #[arg(long = "alertmanager-header", env = "METAWATCH_ALERTMANAGER_HEADER")]
    #[arg(value_name = "HEADER", hide_short_help = true)]
    pub(super) alertmanager_headers: Vec<Secret>,
    /// Additional CA certificates to trust for receivers, PEM
    #[arg(long, env = "METAWATCH_RECEIVER_TLSCA", value_name = "FILE", hide_short_help = true)]
    pub(super) receiver_tlsca: Option<PathBuf>,
    /// Forward only firing alerts and their resolutions, not suspected ones
    #[arg(long, env = "METAWATCH_ONLY_FIRING", hide_short_help = true)]
    pub(super) only_firing: bool,
    /// How long alerts stay open after the watchers' heartbeats stop. They are then resolved as "not confirmed",
    /// and only MetawatchQuiet stays open
    #[arg(long, env = "METAWATCH_KEEP", value_name = "DURATION")]
    #[arg(default_value = "1h", value_parser = values::positive, hide_short_help = true)]
    pub(super) keep: Duration,
    /// File that keeps undelivered events and open alerts across restarts; `none` keeps them in memory only
    /// [default: a file under $STATE_DIRECTORY, else $XDG_STATE_HOME, else ~/.local/state]
    #[arg(long, env = "METAWATCH_FORWARD_STATE", value_name = "FILE|none", hide_short_help = true)]
    pub(super) state: Option<PathBuf>,
    /// Send a critical test alert (which pages people) to every receiver, call --ping-url, print the results, and exit
    #[arg(long)]
    pub(crate) test: bool,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    pub(super) prefix: String,
    /// Send to this Slack incoming webhook; env://NAME and file://PATH keep the URL secret; may be repeated
    #[arg(long, env = "METAWATCH_SLACK", value_name = "URL")]
    pub(super) slack: Vec<Secret>,
    /// Send critical alerts to the PagerDuty integration with this key, env://NAME or file://PATH; may be repeated
    #[arg(long, env = "METAWATCH_PAGERDUTY", value_name = "KEY")]
    pub(super) pagerduty: Vec<Secret>,
    /// Events API URL for another PagerDuty region, such as the one on events.eu.pagerduty.com
    #[arg(long, env = "METAWATCH_PAGERDUTY_URL", value_name = "URL", hide_short_help = true)]
    pub(super) pagerduty_url: Option<Secret>,
    /// Jinja template for the body: one for all webhooks, or one for each in the same order
    #[arg(long, env = "METAWATCH_WEBHOOK_TEMPLATE", value_name = "FILE|none", hide_short_help = true)]
    pub(super) webhook_template: Vec<PathBuf>,
    /// Send only critical alerts and their resolutions to webhooks and Slack, as for PagerDuty. Alertmanager still
    /// gets every alert
    #[arg(long, env = "METAWATCH_ONLY_CRITICAL")]
    pub(super) only_critical: bool,
    /// Ping this dead man's switch every minute. Pings pause while critical alerts cannot be delivered.
    /// env://NAME and file://PATH keep the URL secret
    #[arg(long, env = "METAWATCH_PING_URL", value_name = "URL", hide_short_help = true)]
    pub(super) ping_url: Option<Secret>,
    /// Link each alert to its runbook entry under this URL, which is a watcher's status page or a hosted copy of the
    /// manual's directory; `none` omits the links [default: this release's manual, if the build names a repository]
    #[arg(long, env = "METAWATCH_RUNBOOK_URL", value_name = "BASE|none", hide_short_help = true)]
    pub(super) runbook_url: Option<Secret>,
}

impl ForwardArgs {
    /// Splits the lists of URLs. An empty URL or header counts as not set.
    pub(crate) fn normalized(mut self) -> Self {
        let is_set = |value: &Secret| !value.expose().is_empty();
        for list in [&mut self.alertmanagers, &mut self.webhooks, &mut self.slack, &mut self.pagerduty] {
            *list = addresses(list).into_iter().filter(is_set).collect();
        }
        self.alertmanager_headers.retain(is_set);
        self.webhook_headers.retain(is_set);
        Self {
            pagerduty_url: self.pagerduty_url.filter(is_set),
            ping_url: self.ping_url.filter(is_set),
            runbook_url: self.runbook_url.filter(is_set),
            ..self
        }
    }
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
