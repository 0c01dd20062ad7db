//! The connection flags, and the other sources ("layers") of the same settings: environment variables and
//! nats CLI contexts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::secret::{ConfigValue, Env, Secret};

/// The help heading of the connection flags. It is set on each flag, because clap would also apply a
/// struct-level heading to the flags of any struct that flattens this one.
#[cfg(feature = "cli")]
const HEADING: &str = "Connection";

/// How to reach the servers, as given on the command line.
///
/// Every flag also has environment variables, which [`super::ConnectConfig::resolve`] looks up. The argument
/// parser can't do that, because it supports one variable per flag, and can't distinguish the two.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ConnectFlags {
    /// Server URLs, separated by commas; they can include credentials. One tls:// URL requires TLS for all
    /// [default: nats://127.0.0.1:4222] [env: METAWATCH_SERVER, NATS_URL]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, short, value_name = "URLS"))]
    #[cfg_attr(feature = "cli", arg(value_parser = parse_server_flag))]
    pub(crate) server: Option<Secret>,
    /// User name; without a password it is sent as a token [env: METAWATCH_USER, NATS_USER]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "NAME"))]
    pub(crate) user: Option<Secret>,
    /// Password, or where to find it: env://NAME, data:;base64,TEXT, or file://PATH, which is read at every
    /// connect [env: METAWATCH_PASSWORD, NATS_PASSWORD]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "PASSWORD"))]
    pub(crate) password: Option<Secret>,
    /// Token, or where to find it, as with --password [env: METAWATCH_TOKEN, NATS_TOKEN]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "TOKEN"))]
    pub(crate) token: Option<Secret>,
    /// Credentials file, read at every connect [env: METAWATCH_CREDS, NATS_CREDS]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "FILE"))]
    pub(crate) creds: Option<Secret>,
    /// File with an NKey seed, read at every connect [env: METAWATCH_NKEY, NATS_NKEY]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "FILE"))]
    pub(crate) nkey: Option<Secret>,
    /// User JWT, or where to find it, as with --password; needs --seed [env: METAWATCH_JWT, NATS_JWT]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "JWT"))]
    pub(crate) jwt: Option<Secret>,
    /// Seed for --jwt, or where to find it, as with --password [env: METAWATCH_SEED, NATS_SEED]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "SEED"))]
    pub(crate) seed: Option<Secret>,
    /// Client certificate, PEM; needs --tlskey [env: METAWATCH_TLSCERT, NATS_CERT]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "FILE"))]
    pub(crate) tlscert: Option<String>,
    /// Private key of the client certificate, PEM [env: METAWATCH_TLSKEY, NATS_KEY]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "FILE"))]
    pub(crate) tlskey: Option<String>,
    /// CA certificates to trust instead of the system's, PEM; turns TLS on
    /// [env: METAWATCH_TLSCA, NATS_CA]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "FILE"))]
    pub(crate) tlsca: Option<String>,
    /// Perform the TLS handshake before the server sends INFO (handshake_first) [env: METAWATCH_TLSFIRST]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long))]
    pub(crate) tlsfirst: bool,
    /// Name or path of a nats CLI context [env: METAWATCH_CONTEXT, NATS_CONTEXT]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "NAME"))]
    pub(crate) context: Option<String>,
    /// Ignore the selected context of the nats CLI [env: METAWATCH_NO_CONTEXT]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, conflicts_with = "context"))]
    pub(crate) no_context: bool,
    /// Inbox prefix for replies [default: _INBOX] [env: METAWATCH_INBOX_PREFIX]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "PREFIX"))]
    pub(crate) inbox_prefix: Option<String>,
    /// Name of the connection, as the servers list it [default: metawatch] [env: METAWATCH_CONNECTION_NAME]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "NAME"))]
    pub(crate) connection_name: Option<String>,
    /// How long to wait for a connection [default: 5s] [env: METAWATCH_TIMEOUT, NATS_TIMEOUT]
    #[cfg_attr(feature = "cli", arg(help_heading = HEADING, long, value_name = "DURATION", value_parser = crate::base::duration::parse_duration))]
    pub(crate) timeout: Option<Duration>,
}

/// Parses `--server`. An empty list is a mistake (`--server "$URL"`), not a request for the default.
#[cfg(feature = "cli")]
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
struct SettingNames {
    key: Setting,
    flag: Option<&'static str>,
    variable: Option<&'static str>,
    field: Option<&'static str>,
}

const fn names(
    key: Setting,
    flag: Option<&'static str>,
    variable: Option<&'static str>,
    field: Option<&'static str>,
) -> SettingNames {
    SettingNames { key, flag, variable, field }
}

const TABLE: [SettingNames; 18] = [
    names(Setting::Server, Some("server"), Some("NATS_URL"), Some("url")),
    names(Setting::User, Some("user"), Some("NATS_USER"), Some("user")),
    names(Setting::Password, Some("password"), Some("NATS_PASSWORD"), Some("password")),
    names(Setting::Token, Some("token"), Some("NATS_TOKEN"), Some("token")),
    names(Setting::Creds, Some("creds"), Some("NATS_CREDS"), Some("creds")),
    names(Setting::Nkey, Some("nkey"), Some("NATS_NKEY"), Some("nkey")),
    names(Setting::UserJwt, Some("jwt"), Some("NATS_JWT"), Some("user_jwt")),
    names(Setting::UserSeed, Some("seed"), Some("NATS_SEED"), Some("user_seed")),
    names(Setting::Nsc, None, None, Some("nsc")),
    names(Setting::ClientCert, Some("tlscert"), Some("NATS_CERT"), Some("cert")),
    names(Setting::ClientKey, Some("tlskey"), Some("NATS_KEY"), Some("key")),
    names(Setting::TlsCa, Some("tlsca"), Some("NATS_CA"), Some("ca")),
    names(Setting::TlsFirst, Some("tlsfirst"), None, Some("tls_first")),
    names(Setting::Context, Some("context"), Some("NATS_CONTEXT"), None),
    names(Setting::NoContext, Some("no-context"), None, None),
    names(Setting::InboxPrefix, Some("inbox-prefix"), None, Some("inbox_prefix")),
    names(Setting::ConnectionName, Some("connection-name"), None, None),
    names(Setting::Timeout, Some("timeout"), Some("NATS_TIMEOUT"), None),
];

/// Returns the flags that also exist as `--alert-…`, for the alert connection.
pub(super) fn with_alert_variant() -> impl Iterator<Item = &'static str> {
    let shared = |key| matches!(key, Setting::NoContext | Setting::ConnectionName | Setting::Timeout);
    TABLE.iter().filter(move |names| !shared(names.key)).filter_map(|names| names.flag)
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
    pub(super) fn name_of(&self, key: Setting) -> Option<String> {
        let names = TABLE.iter().find(|names| names.key == key)?;
        match self {
            Self::Flags => names.flag.map(|flag| format!("--{flag}")),
            Self::OwnVariables => {
                names.flag.map(|flag| format!("METAWATCH_{}", flag.to_uppercase().replace('-', "_")))
            }
            Self::NatsVariables => names.variable.map(str::to_owned),
            Self::Context(context) => {
                names.field.map(|field| format!("{field:?} of the context {context:?}"))
            }
        }
    }

    /// Returns the fields of a context file that are read, with their settings.
    pub(super) fn fields() -> impl Iterator<Item = (Setting, &'static str)> {
        TABLE.iter().filter_map(|names| Some((names.key, names.field?)))
    }
}

/// The connection settings from one source, such as the flags or a context. An empty value counts as unset.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub(super) source: SettingSource,
    /// Whether to expand `$VAR` in secrets.
    pub(super) expand_variables: bool,
    values: BTreeMap<Setting, Secret>,
}

impl Layer {
    pub(super) fn new(source: SettingSource) -> Self {
        Self { source, expand_variables: false, values: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, key: Setting, value: impl Into<Secret>) {
        let value = value.into();
        if !value.expose().is_empty() {
            self.values.insert(key, value);
        }
    }

    pub(super) fn has(&self, key: Setting) -> bool {
        self.values.contains_key(&key)
    }

    /// If this layer sets `key`, calls `use_it` with the value and the setting's name for error messages.
    pub(super) fn with<T>(&self, key: Setting, use_it: impl FnOnce(ConfigValue<'_>) -> T) -> Option<T> {
        let value = self.values.get(&key)?.expose();
        let name = self.name_of(key);
        Some(use_it(ConfigValue { name: &name, value, expand_variables: self.expand_variables }))
    }

    pub(super) fn name_of(&self, key: Setting) -> String {
        self.source.name_of(key).unwrap_or_else(|| format!("{key:?}"))
    }

    pub(super) fn is_context(&self) -> bool {
        matches!(self.source, SettingSource::Context(_))
    }

    /// Builds the layer of settings given as command-line flags.
    pub(super) fn of_flags(flags: &ConnectFlags) -> Self {
        let mut layer = Self::new(SettingSource::Flags);
        let secrets = [
            (Setting::Server, &flags.server),
            (Setting::User, &flags.user),
            (Setting::Password, &flags.password),
            (Setting::Token, &flags.token),
            (Setting::Creds, &flags.creds),
            (Setting::Nkey, &flags.nkey),
            (Setting::UserJwt, &flags.jwt),
            (Setting::UserSeed, &flags.seed),
        ];
        for (key, value) in secrets {
            layer.set(key, value.clone().unwrap_or_default());
        }
        let texts = [
            (Setting::ClientCert, &flags.tlscert),
            (Setting::ClientKey, &flags.tlskey),
            (Setting::TlsCa, &flags.tlsca),
            (Setting::Context, &flags.context),
            (Setting::InboxPrefix, &flags.inbox_prefix),
            (Setting::ConnectionName, &flags.connection_name),
        ];
        for (key, value) in texts {
            layer.set(key, value.clone().unwrap_or_default());
        }
        for (key, set) in [(Setting::TlsFirst, flags.tlsfirst), (Setting::NoContext, flags.no_context)] {
            layer.set(key, if set { "true" } else { "" });
        }
        if let Some(timeout) = flags.timeout {
            layer.set(Setting::Timeout, humantime::format_duration(timeout).to_string());
        }
        layer
    }

    /// Builds a layer of settings from the `METAWATCH_…` or `NATS_…` environment variables, depending on
    /// `source`.
    pub(super) fn of_variables(source: SettingSource, env: &Env) -> Self {
        let mut layer = Self::new(source);
        for names in &TABLE {
            let value = layer.source.name_of(names.key).and_then(|name| env.variable(&name));
            layer.set(names.key, value.unwrap_or_default());
        }
        layer
    }
}
