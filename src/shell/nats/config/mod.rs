//! The connection settings, resolved from flags, environment variables and nats CLI contexts.
//!
//! A value comes from the first layer that has it: flag, `METAWATCH_…` variable, `NATS_…` variable, context.
//! Credentials count as one value, so `--creds` also overrides the user and password in a context.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_nats::ServerAddr;

mod auth;
mod cli_flags;
mod connection_role;
mod context;
mod flags;
mod secret;
mod server;
mod shown;
#[cfg(test)]
mod tests;

pub(crate) use flags::{ConnectFlags, parse_server_flag};
pub use secret::Env;
pub(crate) use secret::{Secret, SecretSource, resolve_secret, unreadable};
pub(crate) use server::urls;
pub(crate) use shown::shown_path;

use crate::base::duration::parse_duration;
use crate::base::failure::Failure;
use crate::base::subject::is_subject;
use crate::doctor::Connection;
use crate::doctor::rights::SHIPPED_INBOX;
use auth::{AUTH_SETTINGS, AlternativeAuth};
use cli_flags::CliContext;
use context::ContextChoice;
use flags::{Layer, Setting, SettingSource};
use secret::{ConfigValue, invalid};
use server::UrlCredentials;

const DEFAULT_SERVER: &str = "nats://127.0.0.1:4222";
const DEFAULT_INBOX: &str = "_INBOX";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_PING_INTERVAL: Duration = Duration::from_secs(2);
/// The poll interval is clamped to this range when the ping interval is derived from it.
const PING_BASE_MIN: Duration = Duration::from_secs(1);
const PING_BASE_MAX: Duration = Duration::from_secs(2);

/// Everything that is needed to connect. Its `Debug` output contains no secret.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConnectConfig {
    /// The servers, in the order in which they are tried. There is at least one, and no URL contains
    /// credentials.
    pub(crate) servers: Vec<ServerAddr>,
    /// An address to try before `servers`, usually one that another connection is already using. It may have
    /// been advertised by the cluster instead of configured.
    pub(crate) preferred: Option<ServerAddr>,
    /// The state file, next to which a long-running process saves the advertised servers.
    pub(crate) state_file: Option<PathBuf>,
    /// Whether the user has been found to be an admin of the system account.
    pub(crate) is_admin: bool,
    /// The credentials.
    pub(crate) auth: Auth,
    /// A token that is sent in addition to the credentials, for auth callouts.
    pub(crate) token: Option<SecretSource>,
    /// The credentials to try if the server rejects `auth`.
    pub(crate) alternative_auth: Vec<AlternativeAuth>,
    /// The TLS settings.
    pub(crate) tls: Tls,
    /// Whether the configured list has a `tls://` or `wss://` address, which requires TLS for all servers.
    /// This stays set when `servers` is narrowed to one address. `nats://` isn't rewritten to `tls://`,
    /// because the default state file is named after the addresses.
    pub(crate) list_requires_tls: bool,
    /// The prefix of the reply subjects.
    pub(crate) inbox_prefix: String,
    /// Whether the user's permissions require [`SHIPPED_INBOX`], the inbox prefix of our example
    /// configurations, instead of `_INBOX`. The first connection detects this for all clones of the
    /// configuration. `None` if a prefix was set explicitly.
    pub(crate) needs_shipped_inbox: Option<Arc<OnceLock<bool>>>,
    /// The name of the connection, as servers list it.
    pub(crate) name: String,
    /// How long to wait for a connection.
    pub(crate) timeout: Duration,
    /// How long the connection may be idle before the client sends a ping. It is closed after three such
    /// intervals without incoming data.
    pub(crate) ping_interval: Duration,
    /// What the connection is for.
    pub(crate) role: Connection,
    /// The nats CLI context that was used, if any.
    pub(crate) context: Option<String>,
    /// Which context flags a `nats` command in our advice needs in order to connect in the same way.
    pub(crate) cli_context: CliContext,
    /// A shell expression that stands for the password or token in suggested commands, such as
    /// `"$METAWATCH_PASSWORD"`.
    pub(crate) secret_in_shell: Option<String>,
}

/// The authentication method and its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Auth {
    /// No credentials: the server requires none, has a `no_auth_user`, or identifies the client by its
    /// certificate.
    Nothing,
    /// A token.
    Token(SecretSource),
    /// A user with a password.
    Password {
        /// The name of the user.
        user: SecretSource,
        /// The password.
        password: SecretSource,
    },
    /// The seed of an NKey.
    Nkey(SecretSource),
    /// The text of a credentials file: a user JWT and its seed.
    Creds(SecretSource),
    /// A user JWT and its seed, given separately. A bearer JWT needs no seed.
    Jwt {
        /// The JWT.
        jwt: SecretSource,
        /// The seed that signs the server's nonce.
        seed: Option<SecretSource>,
    },
}

/// How to encrypt the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// The CA certificates to trust instead of the system's.
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate and its private key.
    pub(crate) client: Option<(PathBuf, PathBuf)>,
    /// Whether to perform the TLS handshake before the server sends `INFO`.
    pub(crate) first: bool,
}

impl Tls {
    /// Whether TLS is mandatory. Anyone who configures certificates expects encryption.
    pub(crate) fn required(&self) -> bool {
        self.first || self.ca.is_some() || self.client.is_some()
    }
}

impl ConnectConfig {
    /// Resolves flags, variables and the context. Reads the context file and `file://` secrets, nothing else.
    pub(crate) fn resolve(flags: &ConnectFlags, env: &Env) -> Result<Self, Failure> {
        let own = Layer::of_variables(SettingSource::OwnVariables, env);
        let nats = Layer::of_variables(SettingSource::NatsVariables, env);
        Self::of_layers(vec![Layer::of_flags(flags), own, nats], env, Connection::Watching)
    }

    /// Returns this configuration for a watcher that polls every `interval`: the connection is closed when
    /// nothing has arrived for 2.5 intervals (2.5 to 5 s).
    ///
    /// Besides the replies, the watcher receives its own messages twice per interval, so the connection
    /// survives a busy server that pauses for less than two intervals.
    #[must_use]
    pub(crate) fn watching_every(&self, interval: Duration) -> Self {
        let interval = interval.clamp(PING_BASE_MIN, PING_BASE_MAX);
        Self { ping_interval: interval * 5 / 6, ..self.clone() }
    }

    pub(crate) fn with_state_file(&self, state_file: Option<&Path>) -> Self {
        Self { state_file: state_file.map(Path::to_owned), ..self.clone() }
    }

    /// Whether the user has requested TLS for this address. The server can also require it.
    pub(crate) fn requires_tls(&self, server: &ServerAddr) -> bool {
        self.requires_tls_everywhere() || server::has_tls_scheme(server)
    }

    /// Whether the user has requested TLS for every address, whatever its scheme.
    pub(crate) fn requires_tls_everywhere(&self) -> bool {
        self.tls.required() || self.list_requires_tls
    }

    /// Returns the inbox prefix that is in use.
    pub(crate) fn inbox(&self) -> &str {
        let needs_shipped = self.needs_shipped_inbox.as_ref().and_then(|found| found.get()) == Some(&true);
        if needs_shipped && self.inbox_prefix == DEFAULT_INBOX { SHIPPED_INBOX } else { &self.inbox_prefix }
    }

    /// Returns the cell that records which inbox prefix the user may subscribe to. Returns `None` if that is
    /// already known, or if a prefix was set explicitly.
    pub(crate) fn inbox_to_find(&self) -> Option<&OnceLock<bool>> {
        let found = self.needs_shipped_inbox.as_deref();
        found.filter(|found| found.get().is_none() && self.inbox_prefix == DEFAULT_INBOX)
    }

    /// Builds the configuration from these layers of settings, plus the nats CLI context that they select.
    fn of_layers(layers: Vec<Layer>, env: &Env, role: Connection) -> Result<Self, Failure> {
        let mut layers = Layers { layers, env };
        let choice = layers.choice()?;
        // Any error is reported below, where the context's settings are read too.
        let own_tls = layers.tls().unwrap_or_default();
        layers.layers.extend(context::load(&choice, env, role.without_context())?);
        let (servers, credentials) = layers.servers()?;
        let list_requires_tls = servers.iter().any(server::has_tls_scheme);
        let (auth, token) = layers.auth(&credentials)?;
        let tls = layers.tls()?;
        Ok(Self {
            cli_context: layers.cli_context(&choice, &credentials, own_tls),
            secret_in_shell: cli_flags::secret_in_shell(&auth, env),
            servers: if tls.required() || list_requires_tls {
                servers.into_iter().map(server::encrypted).collect()
            } else {
                servers
            },
            preferred: None,
            state_file: None,
            is_admin: false,
            alternative_auth: layers.alternative_auth(&credentials, &auth, token.as_ref()),
            auth,
            token,
            tls,
            list_requires_tls,
            inbox_prefix: layers.inbox_prefix()?,
            needs_shipped_inbox: layers.get(Setting::InboxPrefix).is_none().then(Arc::default),
            name: layers
                .get(Setting::ConnectionName)
                .map_or(env!("CARGO_PKG_NAME"), |it| it.value)
                .to_owned(),
            timeout: layers.timeout()?,
            ping_interval: DEFAULT_PING_INTERVAL,
            role,
            context: layers.context().map(str::to_owned),
        })
    }

    /// Returns the configuration of the alert connection, which uses another account. If `flags` name neither
    /// servers nor a context, it inherits the servers and TLS settings from `self`. It never inherits the
    /// credentials, and environment variables don't apply.
    pub(crate) fn for_alerts(&self, flags: &ConnectFlags, env: &Env) -> Result<Self, Failure> {
        let flags = ConnectFlags { no_context: flags.context.is_none(), ..flags.clone() };
        let mut config =
            Self::of_layers(vec![Layer::of_flags(&flags)], env, Connection::Alerts).map_err(|failure| {
                let failure = Connection::Alerts.word(failure);
                Failure::new(failure.kind(), format!("the connection for alerts: {failure}"), failure.hint())
            })?;
        if flags.server.is_none() && flags.context.is_none() {
            config.servers.clone_from(&self.servers);
            config.list_requires_tls = self.list_requires_tls;
            if config.tls == Tls::default() {
                config.tls.clone_from(&self.tls);
            } else {
                config.servers = config.servers.into_iter().map(server::encrypted).collect();
            }
        }
        config.name = format!("{}-alerts", self.name);
        config.timeout = self.timeout;
        Ok(config)
    }
}

/// The sources of connection settings, highest priority first: flags, environment variables, and the context.
struct Layers<'a> {
    layers: Vec<Layer>,
    env: &'a Env,
}

/// The credentials in a server URL, with the index in [`Layers`] of the source that gave the URL.
type EmbeddedCredentials = Option<(usize, UrlCredentials)>;

impl Layers<'_> {
    /// Returns the value from the highest-priority layer that sets `key`.
    fn get(&self, key: Setting) -> Option<ConfigValue<'_>> {
        self.layers.iter().find_map(|layer| layer.get(key))
    }

    /// Returns which context to use, according to the highest-priority layer that names or disables one.
    fn choice(&self) -> Result<ContextChoice, Failure> {
        for layer in &self.layers {
            if switch(layer.get(Setting::NoContext))? {
                return Ok(ContextChoice::Nothing);
            }
            if let Some(ConfigValue { name, value, .. }) = layer.get(Setting::Context) {
                return Ok(ContextChoice::Named { value: value.to_owned(), source: name.to_owned() });
            }
        }
        Ok(ContextChoice::Selected)
    }

    /// Returns the name of the context that is used.
    fn context(&self) -> Option<&str> {
        self.layers.iter().find_map(|layer| match &layer.source {
            SettingSource::Context(name) => Some(name.as_str()),
            SettingSource::Flags | SettingSource::OwnVariables | SettingSource::NatsVariables => None,
        })
    }

    /// Returns how a suggested `nats` command must treat contexts. By default the CLI uses the selected
    /// context, which may belong to a different system.
    fn cli_context(
        &self,
        choice: &ContextChoice,
        embedded: &EmbeddedCredentials,
        own_tls: Tls,
    ) -> CliContext {
        let Some(context) = self.context() else {
            let is_ignored = *choice == ContextChoice::Nothing && context::is_selected(self.env);
            return if is_ignored { CliContext::Ignored } else { CliContext::Absent };
        };
        let gives = |wanted: &dyn Fn(&Layer) -> bool| {
            self.layers.iter().any(|layer| !layer.is_context() && wanted(layer))
        };
        let is_embedded = embedded.as_ref().is_some_and(|(index, _)| !self.layers[*index].is_context());
        if is_embedded || gives(&|layer| AUTH_SETTINGS.iter().any(|key| layer.has(*key))) {
            return CliContext::Ignored;
        }
        let name = match choice {
            // Use the `--context` value instead of the context's name, because the value may be a file path.
            ContextChoice::Named { value, .. } => value.as_str(),
            ContextChoice::Selected | ContextChoice::Nothing => context,
        };
        CliContext::Used {
            name: name.to_owned(),
            servers: !gives(&|layer| layer.has(Setting::Server)),
            own_tls,
        }
    }

    /// Returns the servers, and any credentials in their URLs.
    fn servers(&self) -> Result<(Vec<ServerAddr>, EmbeddedCredentials), Failure> {
        let layer = self.layers.iter().position(|layer| layer.has(Setting::Server));
        let list = match self.get(Setting::Server) {
            Some(written) => server::parse(written.name, written.value)?,
            None => server::parse("the default", DEFAULT_SERVER)?,
        };
        Ok((list.addresses, layer.zip(list.credentials)))
    }

    fn tls(&self) -> Result<Tls, Failure> {
        let path = |written: ConfigValue<'_>| secret::path(written, self.env);
        let is_pair = |layer: &&Layer| layer.has(Setting::ClientCert) || layer.has(Setting::ClientKey);
        // Never combine a certificate from a flag or variable with a private key from the context, or vice
        // versa, because they are unlikely to match.
        let from_context = self.layers.iter().find(is_pair).is_some_and(Layer::is_context);
        let half = |key: Setting| {
            let mut fitting = self.layers.iter().filter(|layer| layer.is_context() == from_context);
            fitting.find_map(|layer| layer.get(key))
        };
        let client = match (half(Setting::ClientCert), half(Setting::ClientKey)) {
            (Some(cert), Some(key)) => Some((path(cert)?, path(key)?)),
            (None, None) => None,
            (Some(cert), None) => {
                let hint =
                    "pass the private key with --tlskey; if one file contains both, pass it to both flags";
                return Err(invalid(cert.name, "is set without its private key", hint));
            }
            (None, Some(key)) => {
                let hint = "pass the certificate with --tlscert";
                return Err(invalid(key.name, "is set without its certificate", hint));
            }
        };
        let ca = self.get(Setting::TlsCa).map(path).transpose()?;
        Ok(Tls { ca, client, first: switch(self.get(Setting::TlsFirst))? })
    }

    fn inbox_prefix(&self) -> Result<String, Failure> {
        let Some(written) = self.get(Setting::InboxPrefix) else { return Ok(DEFAULT_INBOX.to_owned()) };
        if !is_subject(written.value) {
            let hint = "use a subject such as _INBOX.metawatch, without wildcards or spaces";
            return Err(invalid(written.name, "is not a valid subject prefix", hint));
        }
        Ok(written.value.to_owned())
    }

    fn timeout(&self) -> Result<Duration, Failure> {
        let Some(written) = self.get(Setting::Timeout) else { return Ok(DEFAULT_TIMEOUT) };
        let parsed = parse_duration(written.value).ok().filter(|timeout| !timeout.is_zero());
        parsed
            .ok_or_else(|| invalid(written.name, "is not a duration", "use a value such as 5s, 500ms or 1m"))
    }
}

fn switch(written: Option<ConfigValue<'_>>) -> Result<bool, Failure> {
    let Some(written) = written else { return Ok(false) };
    match written.value.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(invalid(written.name, "is neither true nor false", "set it to true or false, or unset it")),
    }
}
