//! The flags for where alerts are published, and when they count as delivered.

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};

use crate::shell::nats::config::{ConnectFlags, Secret, parse_server_flag};
use crate::watcher::daemon::Mode;

const HEADING: &str = "Where alerts go";

impl ValueEnum for Mode {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Core, Self::JetStream]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::Core => PossibleValue::new("core").help(
                "When the server has received it. Only clients that are subscribed at that moment get it",
            ),
            Self::JetStream => PossibleValue::new("jetstream")
                .help("When a JetStream stream has acknowledged it; until then it is sent again"),
        })
    }
}

/// How and where alerts and heartbeats are published. Without a flag for the connection they go over the one
/// that watches, into its account: the system account.
#[derive(Clone, Debug, Args)]
pub(super) struct DeliveryFlags {
    /// When an alert counts as delivered
    #[arg(long, env = "METAWATCH_PUBLISH_MODE", help_heading = HEADING)]
    #[arg(value_name = "MODE", value_enum, default_value_t = Mode::Core)]
    pub(super) publish_mode: Mode,
    /// Publish alerts with this nats CLI context (a name or a path), in its account
    #[arg(long, env = "METAWATCH_ALERT_CONTEXT", help_heading = HEADING, value_name = "NAME")]
    alert_context: Option<String>,
    /// Publish through these servers [default: the monitored servers]
    #[arg(long, env = "METAWATCH_ALERT_SERVER", help_heading = HEADING, value_name = "URLS")]
    #[arg(value_parser = parse_server_flag)]
    alert_server: Option<Secret>,
    /// Publish as this user
    #[arg(long, env = "METAWATCH_ALERT_USER", help_heading = HEADING, value_name = "NAME")]
    alert_user: Option<Secret>,
    /// Password of that user, or where to find it, as with --password
    #[arg(long, env = "METAWATCH_ALERT_PASSWORD", help_heading = HEADING, value_name = "PASSWORD")]
    alert_password: Option<Secret>,
    /// Token for publishing, or where to find it, as with --password
    #[arg(long, env = "METAWATCH_ALERT_TOKEN", help_heading = HEADING, value_name = "TOKEN")]
    alert_token: Option<Secret>,
    /// Publish with this credentials file
    #[arg(long, env = "METAWATCH_ALERT_CREDS", help_heading = HEADING, value_name = "FILE")]
    alert_creds: Option<Secret>,
    /// Publish with the NKey seed in this file
    #[arg(long, env = "METAWATCH_ALERT_NKEY", help_heading = HEADING, value_name = "FILE")]
    alert_nkey: Option<Secret>,
    /// User JWT for publishing, or where to find it, as with --password
    #[arg(long, env = "METAWATCH_ALERT_JWT", help_heading = HEADING, value_name = "JWT")]
    alert_jwt: Option<Secret>,
    /// Seed for --alert-jwt, or where to find it
    #[arg(long, env = "METAWATCH_ALERT_SEED", help_heading = HEADING, value_name = "SEED")]
    alert_seed: Option<Secret>,
    /// Client certificate for publishing, PEM; needs --alert-tlskey
    #[arg(long, env = "METAWATCH_ALERT_TLSCERT", help_heading = HEADING, value_name = "FILE")]
    alert_tlscert: Option<String>,
    /// Private key of that certificate, PEM
    #[arg(long, env = "METAWATCH_ALERT_TLSKEY", help_heading = HEADING, value_name = "FILE")]
    alert_tlskey: Option<String>,
    /// CA certificates to trust when publishing, PEM
    #[arg(long, env = "METAWATCH_ALERT_TLSCA", help_heading = HEADING, value_name = "FILE")]
    alert_tlsca: Option<String>,
    /// Perform the TLS handshake before the server sends INFO, when publishing
    #[arg(long, env = "METAWATCH_ALERT_TLSFIRST", help_heading = HEADING)]
    alert_tlsfirst: bool,
    /// Inbox prefix for acknowledgements [default: _INBOX]
    #[arg(long, env = "METAWATCH_ALERT_INBOX_PREFIX", help_heading = HEADING, value_name = "PREFIX")]
    alert_inbox_prefix: Option<String>,
}

impl DeliveryFlags {
    /// Returns the flags of the separate connection for alerts, if there are any.
    pub(super) fn connection(&self) -> Option<ConnectFlags> {
        // An empty variable counts as not set.
        let secret = |value: &Option<Secret>| value.clone().filter(|value| !value.expose().is_empty());
        let text = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
        let flags = ConnectFlags {
            server: secret(&self.alert_server),
            user: secret(&self.alert_user),
            password: secret(&self.alert_password),
            token: secret(&self.alert_token),
            creds: secret(&self.alert_creds),
            nkey: secret(&self.alert_nkey),
            jwt: secret(&self.alert_jwt),
            seed: secret(&self.alert_seed),
            tlscert: text(&self.alert_tlscert),
            tlskey: text(&self.alert_tlskey),
            tlsca: text(&self.alert_tlsca),
            tlsfirst: self.alert_tlsfirst,
            context: text(&self.alert_context),
            inbox_prefix: text(&self.alert_inbox_prefix),
            ..ConnectFlags::default()
        };
        flags.is_any().then_some(flags)
    }
}
