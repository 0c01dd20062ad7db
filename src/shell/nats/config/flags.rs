//! The connection flags, and the other sources ("layers") of the same settings: environment variables and
//! nats CLI contexts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::secret::{ConfigValue, Env, Secret};

/// The help heading of the connection flags. It is set on each flag, because clap would also apply a
/// struct-level heading to the flags of any struct that flattens this one.
const HEADING: &str = "Connection";

/// How to reach the servers, as given on the command line.
///
/// Every flag also has environment variables, which [`super::ConnectConfig::resolve`] looks up. The argument
/// parser can't do that, because it supports one variable per flag, and can't distinguish the two.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ConnectFlags {
    /// Server URLs, separated by commas; they can include credentials. One tls:// URL requires TLS for all
    /// [default: nats://127.0.0.1:4222] [env: METAWATCH_SERVER, NATS_URL]
    #[arg(help_heading = HEADING, long, short, value_name = "URLS")]
    #[arg(value_parser = parse_server_flag)]
    pub(crate) server: Option<Secret>,
    /// User name; without a password it is sent as a token [env: METAWATCH_USER, NATS_USER]
    #[arg(help_heading = HEADING, long, value_name = "NAME")]
    pub(crate) user: Option<Secret>,
    /// Password, or where to find it: env://NAME, data:;base64,TEXT, or file://PATH, which is read at every
    /// connect [env: METAWATCH_PASSWORD, NATS_PASSWORD]
    #[arg(help_heading = HEADING, long, value_name = "PASSWORD")]
    pub(crate) password: Option<Secret>,
    /// Token, or where to find it, as with --password [env: METAWATCH_TOKEN, NATS_TOKEN]
    #[arg(help_heading = HEADING, long, value_name = "TOKEN")]
    pub(crate) token: Option<Secret>,
    /// Credentials file, read at every connect [env: METAWATCH_CREDS, NATS_CREDS]
    #[arg(help_heading = HEADING, long, value_name = "FILE")]
    pub(crate) creds: Option<Secret>,
    /// File with an NKey seed, read at every connect [env: METAWATCH_NKEY, NATS_NKEY]
    #[arg(help_heading = HEADING, long, value_name = "FILE")]
    pub(crate) nkey: Option<Secret>,
    /// User JWT, or where to find it, as with --password; needs --seed [env: METAWATCH_JWT, NATS_JWT]
    #[arg(help_heading = HEADING, long, value_name = "JWT")]
    pub(crate) jwt: Option<Secret>,
    /// Seed for --jwt, or where to find it, as with --password [env: METAWATCH_SEED, NATS_SEED]
    #[arg(help_heading = HEADING, long, value_name = "SEED")]
    pub(crate) seed: Option<Secret>,
    /// Client certificate, PEM; needs --tlskey [env: METAWATCH_TLSCERT, NATS_CERT]
    #[arg(help_heading = HEADING, long, value_name = "FILE")]
    pub(crate) tlscert: Option<String>,
    /// Private key of the client certificate, PEM [env: METAWATCH_TLSKEY, NATS_KEY]
    #[arg(help_heading = HEADING, long, value_name = "FILE")]
    pub(crate) tlskey: Option<String>,
    /// CA certificates to trust instead of the system's, PEM; turns TLS on
    /// [env: METAWATCH_TLSCA, NATS_CA]
    #[arg(help_heading = HEADING, long, value_name = "FILE")]
    pub(crate) tlsca: Option<String>,
    /// Perform the TLS handshake before the server sends INFO (handshake_first) [env: METAWATCH_TLSFIRST]
    #[arg(help_heading = HEADING, long)]
    pub(crate) tlsfirst: bool,
    /// Name or path of a nats CLI context [env: METAWATCH_CONTEXT, NATS_CONTEXT]
    #[arg(help_heading = HEADING, long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Ignore the selected context of the nats CLI [env: METAWATCH_NO_CONTEXT]
    #[arg(help_heading = HEADING, long, conflicts_with = "context")]
    pub(crate) no_context: bool,
    /// Inbox prefix for replies [default: _INBOX] [env: METAWATCH_INBOX_PREFIX]
    #[arg(help_heading = HEADING, long, value_name = "PREFIX")]
    pub(crate) inbox_prefix: Option<String>,
    /// Name of the connection, as the servers list it [default: metawatch] [env: METAWATCH_CONNECTION_NAME]
    #[arg(help_heading = HEADING, long, value_name = "NAME")]
    pub(crate) connection_name: Option<String>,
    /// How long to wait for a connection [default: 5s] [env: METAWATCH_TIMEOUT, NATS_TIMEOUT]
    #[arg(help_heading = HEADING, long, value_name = "DURATION", value_parser = crate::base::duration::parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Parses `--server`. An empty list is a mistake (`--server "$URL"`), not a request for the default.
pub(crate) fn parse_server_flag(text: &str) -> Result<Secret, &'static str> {
    if text.trim().is_empty() { Err("the list of servers is empty") } else { Ok(text.into()) }
}

impl ConnectFlags {
    /// Whether any flag is given.
    pub(crate) fn is_any(&self) -> bool {
        !Layer::of_flags(self).values.is_empty()
    }
}

/// Identifies a connection setting, whether it comes from a flag, an environment variable or a context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    Server,
    User,
    Password,
    Token,
    Creds,
    Nkey,
    UserJwt,
    UserSeed,
    Nsc,
    ClientCert,
    ClientKey,
    TlsCa,
    TlsFirst,
    Context,
    NoContext,
    InboxPrefix,
    ConnectionName,
    Timeout,
}

/// The names of a setting: as a flag, as a variable of the nats CLI, and as a field of a context.
struct SettingNames(Setting, Option<&'static str>, Option<&'static str>, Option<&'static str>);

const TABLE: [SettingNames; 18] = [
    SettingNames(Setting::Server, Some("server"), Some("NATS_URL"), Some("url")),
    SettingNames(Setting::User, Some("user"), Some("NATS_USER"), Some("user")),
    SettingNames(Setting::Password, Some("password"), Some("NATS_PASSWORD"), Some("password")),
    SettingNames(Setting::Token, Some("token"), Some("NATS_TOKEN"), Some("token")),
    SettingNames(Setting::Creds, Some("creds"), Some("NATS_CREDS"), Some("creds")),
    SettingNames(Setting::Nkey, Some("nkey"), Some("NATS_NKEY"), Some("nkey")),
    SettingNames(Setting::UserJwt, Some("jwt"), Some("NATS_JWT"), Some("user_jwt")),
    SettingNames(Setting::UserSeed, Some("seed"), Some("NATS_SEED"), Some("user_seed")),
    SettingNames(Setting::Nsc, None, None, Some("nsc")),
    SettingNames(Setting::ClientCert, Some("tlscert"), Some("NATS_CERT"), Some("cert")),
    SettingNames(Setting::ClientKey, Some("tlskey"), Some("NATS_KEY"), Some("key")),
    SettingNames(Setting::TlsCa, Some("tlsca"), Some("NATS_CA"), Some("ca")),
    SettingNames(Setting::TlsFirst, Some("tlsfirst"), None, Some("tls_first")),
    SettingNames(Setting::Context, Some("context"), Some("NATS_CONTEXT"), None),
    SettingNames(Setting::NoContext, Some("no-context"), None, None),
    SettingNames(Setting::InboxPrefix, Some("inbox-prefix"), None, Some("inbox_prefix")),
    SettingNames(Setting::ConnectionName, Some("connection-name"), None, None),
    SettingNames(Setting::Timeout, Some("timeout"), Some("NATS_TIMEOUT"), None),
];

/// Returns the flags that also exist as `--alert-…`, for the alert connection.
pub(super) fn with_alert_variant() -> impl Iterator<Item = &'static str> {
    let shared = |key| matches!(key, Setting::NoContext | Setting::ConnectionName | Setting::Timeout);
    TABLE.iter().filter_map(move |&SettingNames(key, flag, ..)| flag.filter(|_| !shared(key)))
}

/// Where a set of connection settings comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SettingSource {
    Flags,
    /// The `METAWATCH_…` environment variables.
    OwnVariables,
    /// The `NATS_…` environment variables.
    NatsVariables,
    /// The context with this name.
    Context(String),
}

impl SettingSource {
    /// Returns the name of `key` in this source, for errors; `None` if it cannot be set there.
    fn name_of(&self, key: Setting) -> Option<String> {
        let &SettingNames(_, flag, variable, field) = TABLE.iter().find(|names| names.0 == key)?;
        match self {
            Self::Flags => flag.map(|flag| format!("--{flag}")),
            Self::OwnVariables => {
                flag.map(|flag| format!("METAWATCH_{}", flag.to_uppercase().replace('-', "_")))
            }
            Self::NatsVariables => variable.map(str::to_owned),
            Self::Context(context) => field.map(|field| format!("{field:?} of the context {context:?}")),
        }
    }

    /// Returns the fields of a context file that are read, with their settings.
    pub(super) fn fields() -> impl Iterator<Item = (Setting, &'static str)> {
        TABLE.iter().filter_map(|&SettingNames(key, .., field)| Some((key, field?)))
    }
}

/// The connection settings from one source, such as the flags or a context. An empty value counts as unset.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub(super) source: SettingSource,
    /// Whether to expand `$VAR` in secrets.
    pub(super) expand_variables: bool,
    /// The values, each with the name that its setting has in this source.
    values: BTreeMap<Setting, (String, Secret)>,
}

impl Layer {
    pub(super) fn new(source: SettingSource) -> Self {
        Self { source, expand_variables: false, values: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, key: Setting, value: &str) {
        if let Some(name) = self.source.name_of(key).filter(|_| !value.is_empty()) {
            self.values.insert(key, (name, value.into()));
        }
    }

    pub(super) fn has(&self, key: Setting) -> bool {
        self.values.contains_key(&key)
    }

    pub(super) fn get(&self, key: Setting) -> Option<ConfigValue<'_>> {
        let (name, value) = self.values.get(&key)?;
        Some(ConfigValue { name, value: value.expose(), expand_variables: self.expand_variables })
    }

    pub(super) fn is_context(&self) -> bool {
        matches!(self.source, SettingSource::Context(_))
    }

    /// Builds the layer of settings given as command-line flags.
    pub(super) fn of_flags(flags: &ConnectFlags) -> Self {
        let mut layer = Self::new(SettingSource::Flags);
        let timeout = flags.timeout.map(|timeout| humantime::format_duration(timeout).to_string());
        let values = [
            (Setting::Server, flags.server.as_ref().map(Secret::expose)),
            (Setting::User, flags.user.as_ref().map(Secret::expose)),
            (Setting::Password, flags.password.as_ref().map(Secret::expose)),
            (Setting::Token, flags.token.as_ref().map(Secret::expose)),
            (Setting::Creds, flags.creds.as_ref().map(Secret::expose)),
            (Setting::Nkey, flags.nkey.as_ref().map(Secret::expose)),
            (Setting::UserJwt, flags.jwt.as_ref().map(Secret::expose)),
            (Setting::UserSeed, flags.seed.as_ref().map(Secret::expose)),
            (Setting::ClientCert, flags.tlscert.as_deref()),
            (Setting::ClientKey, flags.tlskey.as_deref()),
            (Setting::TlsCa, flags.tlsca.as_deref()),
            (Setting::Context, flags.context.as_deref()),
            (Setting::InboxPrefix, flags.inbox_prefix.as_deref()),
            (Setting::ConnectionName, flags.connection_name.as_deref()),
            (Setting::TlsFirst, flags.tlsfirst.then_some("true")),
            (Setting::NoContext, flags.no_context.then_some("true")),
            (Setting::Timeout, timeout.as_deref()),
        ];
        for (key, value) in values {
            layer.set(key, value.unwrap_or_default());
        }
        layer
    }

    /// Builds a layer of settings from the `METAWATCH_…` or `NATS_…` environment variables, depending on
    /// `source`.
    pub(super) fn of_variables(source: SettingSource, env: &Env) -> Self {
        let mut layer = Self::new(source);
        for SettingNames(key, ..) in TABLE {
            let value = layer.source.name_of(key).and_then(|name| env.variable(&name));
            layer.set(key, value.unwrap_or_default());
        }
        layer
    }
}
