//! Renders the connection settings as command-line flags, for the commands that metawatch suggests. The flags
//! never contain a secret.

use std::path::Path;

use async_nats::ServerAddr;

use super::{Auth, ConnectConfig, DEFAULT_INBOX, DEFAULT_SERVER, Env, SecretSource, Tls, urls};
use crate::decide::advice::shell_quoted;
use crate::message::PREFIX;

/// Which context flags a `nats` command in our advice needs in order to reach the same servers as metawatch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CliContext {
    /// No context is involved.
    Absent,
    /// A context exists but must not be used, so the command needs `--no-context`.
    Ignored,
    /// Whoever runs the suggested command authenticates with their own default context. That context may
    /// point to another NATS system, so the command needs `--server`.
    Selected,
    /// The credentials come from this context.
    Used {
        /// The name or path of the context.
        name: String,
        /// Whether the servers also come from the context.
        servers: bool,
        /// The TLS settings from flags and variables, without which the command might not use TLS.
        own_tls: Tls,
    },
}

impl ConnectConfig {
    /// Returns the flags with which the `nats` CLI reaches the same servers as the same user: a context, or
    /// else the servers, the user name and the paths of files. A password or a token is left out; the CLI
    /// takes it from its variables.
    pub(crate) fn login(&self) -> String {
        let servers = urls(&self.servers).join(",");
        // The list may have been narrowed to a `nats://` address, which on its own would allow plain text.
        let servers = if self.list_requires_tls { servers.replace("nats://", "tls://") } else { servers };
        let mut flags = Vec::new();
        match &self.cli_context {
            CliContext::Used { name, servers: has_servers, own_tls } => {
                flags.push(flag("context", name));
                flags.extend((!has_servers).then(|| flag("server", &servers)));
                flags.extend(tls_flags(own_tls));
                return flags.join(" ");
            }
            CliContext::Ignored => flags.push("--no-context".to_owned()),
            CliContext::Selected | CliContext::Absent => {}
        }
        if servers != DEFAULT_SERVER || self.cli_context == CliContext::Selected {
            flags.push(flag("server", &servers));
        }
        match &self.auth {
            Auth::Password { user: SecretSource::Text(user), .. } => flags.push(flag("user", user.expose())),
            Auth::Creds(SecretSource::File(path)) => flags.push(file("creds", path)),
            Auth::Nkey(SecretSource::File(path)) => flags.push(file("nkey", path)),
            Auth::Nothing
            | Auth::Password { .. }
            | Auth::Token(_)
            | Auth::Jwt { .. }
            | Auth::Creds(_)
            | Auth::Nkey(_) => {}
        }
        flags.extend(tls_flags(&self.tls));
        flags.join(" ")
    }

    /// Returns the flags for suggested `nats` commands, pointing them at `server`, which is known to respond.
    /// Those commands need admin permissions, so our own credentials are included only if `is_admin` is set.
    pub(crate) fn advice_flags(&self, server: Option<&ServerAddr>, is_admin: bool) -> String {
        let mut config = self.clone();
        if let Some(server) = server.filter(|server| self.servers != [(*server).clone()]) {
            // With TLS, don't suggest an advertised address. The CLI would verify the certificate against the
            // IP address, which few certificates contain.
            let is_usable = self.servers.contains(server) || !self.requires_tls(server);
            config.servers = if is_usable { vec![server.clone()] } else { config.servers };
            if let CliContext::Used { servers, .. } = &mut config.cli_context {
                *servers = false;
            }
        }
        let config = if is_admin { config } else { config.without_credentials() };
        config.flags_with_secret().join(" ")
    }

    /// Returns the flags for suggested metawatch commands, which query the watchers under `prefix`.
    pub(crate) fn own_flags(&self, prefix: &str) -> String {
        let mut flags = self.flags_with_secret();
        flags.extend((self.inbox_prefix != DEFAULT_INBOX).then(|| flag("inbox-prefix", &self.inbox_prefix)));
        flags.extend((prefix != PREFIX).then(|| flag("prefix", prefix)));
        flags.join(" ")
    }

    /// Returns the connection settings for commands suggested in public places, such as the status page.
    /// Credentials are kept only if they can be given as a context name or a file path.
    pub(crate) fn for_public_display(&self) -> Self {
        let is_in_a_file =
            matches!(self.auth, Auth::Creds(SecretSource::File(_)) | Auth::Nkey(SecretSource::File(_)));
        if is_in_a_file || self.authenticates_by_context() {
            self.clone()
        } else {
            self.without_credentials()
        }
    }

    /// Whether the flags for this configuration include credentials or a context.
    pub(crate) fn has_credentials(&self) -> bool {
        self.auth != Auth::Nothing || self.authenticates_by_context()
    }

    fn authenticates_by_context(&self) -> bool {
        matches!(self.cli_context, CliContext::Used { .. })
    }

    /// Returns the configuration for someone who supplies their own credentials, through their selected
    /// context or environment variables.
    fn without_credentials(&self) -> Self {
        let mut config = self.clone();
        // Without other credentials, the client certificate is what authenticates us, so omit it too.
        config.tls.client.take_if(|_| self.auth == Auth::Nothing);
        (config.auth, config.secret_in_shell) = (Auth::Nothing, None);
        if config.cli_context != CliContext::Absent {
            config.cli_context = CliContext::Selected;
        }
        config
    }

    /// Returns the flags of [`Self::login`], plus a shell expression for the password or token. Without a
    /// password, the user name would be sent as a token.
    fn flags_with_secret(&self) -> Vec<String> {
        let name = if matches!(self.auth, Auth::Token(_)) { "token" } else { "password" };
        let secret = self.secret_in_shell.as_ref().filter(|_| !self.authenticates_by_context());
        let flags = [self.login()].into_iter().chain(secret.map(|secret| format!("--{name} {secret}")));
        flags.filter(|flags| !flags.is_empty()).collect()
    }
}

/// Returns a shell expression for the password or token, such as `"$SYS_PASS"`. Returns `None` if there is no
/// such secret, or if it is in a variable that both metawatch and the nats CLI already read.
pub(super) fn secret_in_shell(auth: &Auth, env: &Env) -> Option<String> {
    let (secret, usual) = match auth {
        Auth::Password { password, .. } => (password, "NATS_PASSWORD"),
        Auth::Token(token) => (token, "NATS_TOKEN"),
        Auth::Nothing | Auth::Nkey(_) | Auth::Creds(_) | Auth::Jwt { .. } => return None,
    };
    let text = match secret {
        SecretSource::File(path) => {
            return Some(format!("\"$(cat {})\"", shell_quoted(&path.to_string_lossy())));
        }
        SecretSource::Text(text) => text,
    };
    if env.variable(usual) == Some(text.expose()) {
        return None;
    }
    // Only suggest variables whose names look secret. If the password happened to equal `$USER`, suggesting
    // that variable would reveal it.
    let is_for_secrets = |name: &&str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && ["PASS", "TOKEN", "SECRET"].iter().any(|word| name.to_ascii_uppercase().contains(word))
    };
    Some(match env.names_of(text).find(is_for_secrets) {
        Some(name) => format!("\"${name}\""),
        // The secret was passed literally and must not be shown. This expression makes the shell report that
        // the variable has to be set.
        None => format!("\"${{{usual}:?set it first}}\""),
    })
}

fn tls_flags(tls: &Tls) -> Vec<String> {
    let mut flags = Vec::new();
    flags.extend(tls.ca.as_deref().map(|path| file("tlsca", path)));
    if let Some((cert, key)) = &tls.client {
        flags.extend([file("tlscert", cert), file("tlskey", key)]);
    }
    if tls.first {
        flags.push("--tlsfirst".to_owned());
    }
    flags
}

fn flag(name: &str, value: &str) -> String {
    format!("--{name} {}", shell_quoted(value))
}

fn file(name: &str, path: &Path) -> String {
    flag(name, &path.to_string_lossy())
}
