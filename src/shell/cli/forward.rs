//! The flags of `metawatch forward`, which configure the receivers.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values;
use crate::forward::ForwardRules;
use crate::shell::files::state_file::StateLocation;
use crate::shell::forward::ForwardOptions;
use crate::shell::nats::config::Secret;

/// The flags of `metawatch forward`.
#[derive(Clone, Debug, Args)]
pub struct ForwardFlags {
    /// Send to this Alertmanager; repeat it for every member of an Alertmanager cluster
    #[arg(long = "alertmanager", env = "METAWATCH_ALERTMANAGER", hide_env_values = true, value_name = "URL")]
    pub alertmanagers: Vec<Secret>,
    /// Send to this webhook; env://NAME and file://PATH keep its address secret; may be repeated
    #[arg(long = "webhook", env = "METAWATCH_WEBHOOK", hide_env_values = true, value_name = "URL")]
    pub webhooks: Vec<Secret>,
    /// Send this header to webhooks, as in 'Authorization: Bearer env://NAME'; file://PATH is read for every request
    #[arg(
        long = "webhook-header",
        env = "METAWATCH_WEBHOOK_HEADER",
        hide_env_values = true,
        value_name = "HEADER"
    )]
    pub webhook_headers: Vec<Secret>,
    /// Send this header to Alertmanagers, in the same format
    #[arg(long = "alertmanager-header", env = "METAWATCH_ALERTMANAGER_HEADER", hide_env_values = true)]
    #[arg(value_name = "HEADER")]
    pub alertmanager_headers: Vec<Secret>,
    /// Additional CA certificates to trust for receivers, PEM
    #[arg(long, env = "METAWATCH_RECEIVER_TLSCA", hide_env_values = true, value_name = "FILE")]
    pub receiver_tlsca: Option<PathBuf>,
    /// Forward only firing alerts and their resolutions, not suspected ones
    #[arg(long, env = "METAWATCH_ONLY_FIRING", hide_env_values = true)]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub only_firing: bool,
    /// How long alerts stay open after the watchers' heartbeats stop. They are then resolved as "not confirmed",
    /// and only MetawatchQuiet stays open
    #[arg(long, env = "METAWATCH_KEEP", hide_env_values = true, value_name = "DURATION")]
    #[arg(default_value = "1h", value_parser = values::positive)]
    pub keep: Duration,
    /// File that keeps undelivered events and open alerts across restarts; `none` keeps them in memory only
    /// [default: a file under $STATE_DIRECTORY, else $XDG_STATE_HOME, else ~/.local/state]
    #[arg(long, env = "METAWATCH_FORWARD_STATE", hide_env_values = true, value_name = "FILE|none")]
    pub state: Option<PathBuf>,
    /// Send a critical test alert (which pages people) to every receiver, call --ping-url, print the results, and exit
    #[arg(long)]
    pub test: bool,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX", hide_env_values = true)]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    pub prefix: String,
}

impl ForwardFlags {
    /// Splits a flag's comma-separated values into URLs, and drops empty entries.
    pub(crate) fn addresses(values: &[Secret]) -> Vec<Secret> {
        addresses(values).into_iter().filter(|address| !address.expose().is_empty()).collect()
    }

    /// Converts the flags into the forwarder's options, dropping empty URLs and headers.
    pub fn into_options(self) -> ForwardOptions {
        let given = |list: Vec<Secret>| list.into_iter().filter(|one| !one.expose().is_empty()).collect();
        ForwardOptions {
            prefix: self.prefix,
            rules: ForwardRules { only_firing: self.only_firing, keep: self.keep },
            alertmanagers: Self::addresses(&self.alertmanagers),
            webhooks: Self::addresses(&self.webhooks),
            alertmanager_headers: given(self.alertmanager_headers),
            webhook_headers: given(self.webhook_headers),
            tls_ca: self.receiver_tlsca,
            state: self.state.as_deref().map(StateLocation::named),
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
