//! The connection as flags of the `nats` CLI, for commands that are suggested to the user. They contain no
//! secret.

use std::path::Path;

use async_nats::ServerAddr;

use super::{Auth, ConnectConfig, DEFAULT_INBOX, DEFAULT_SERVER, Env, SecretSource};
use crate::decide::advice::shell_quoted;
use crate::publish::event::PREFIX;

/// What the `nats` CLI has to know about contexts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CliContext {
    /// There is none.
    Absent,
    /// There is one that must not be used.
    Ignored,
    /// The selected one has the login, but may name the servers of another system.
    Selected,
    /// The login is from this context.
    Used {
        /// Its name or its path.
        name: String,
        /// Whether the servers are from it, too.
        servers: bool,
    },
}

impl ConnectConfig {
    /// Returns the flags with which the `nats` CLI reaches the same servers as the same user: a context, or
    /// else the servers, the user name and the paths of files. A password or a token is left out; the CLI
    /// takes it from its variables.
    pub fn login(&self) -> String {
        let servers: Vec<&str> = self.servers.iter().map(ServerAddr::as_url_str).collect();
        let servers = servers.join(",");
        let mut flags = Vec::new();
        match &self.cli_context {
            CliContext::Used { name, servers: true } => return flag("context", name),
            CliContext::Used { name, servers: false } => {
                return format!("{} {}", flag("context", name), flag("server", &servers));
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
        flags.extend(self.tls.ca.as_deref().map(|path| file("tlsca", path)));
        if let Some((cert, key)) = &self.tls.client {
            flags.extend([file("tlscert", cert), file("tlskey", key)]);
        }
        if self.tls.first {
            flags.push("--tlsfirst".to_owned());
        }
        flags.join(" ")
    }

    /// Returns the flags for suggested commands of the `nats` CLI, which go to a `server` that answers. They contain
    /// our own login only if that is an admin's.
    pub(crate) fn advice_flags(&self, server: Option<&ServerAddr>, is_admin: bool) -> String {
        let mut config = self.clone();
        if let Some(server) = server.filter(|server| self.servers != [(*server).clone()]) {
            // The CLI would verify the certificate against an advertised IP address, which few contain.
            let is_usable = self.servers.contains(server) || !(self.tls.required() || server.tls_required());
            config.servers = if is_usable { vec![server.clone()] } else { config.servers };
            if let CliContext::Used { servers, .. } = &mut config.cli_context {
                *servers = false;
            }
        }
        let config = if is_admin { config } else { config.without_credentials() };
        config.flags_with_secret().join(" ")
    }

    /// Returns the flags for suggested commands of metawatch, which ask the watchers under `prefix`.
    pub(crate) fn own_flags(&self, prefix: &str) -> String {
        let mut flags = self.flags_with_secret();
        flags.extend((self.inbox_prefix != DEFAULT_INBOX).then(|| flag("inbox-prefix", &self.inbox_prefix)));
        flags.extend((prefix != PREFIX).then(|| flag("prefix", prefix)));
        flags.join(" ")
    }

    /// Returns the connection for commands that anybody may read. It keeps a login only if the name of a context or
    /// of a file is all that a command needs.
    pub(crate) fn for_public_display(&self) -> Self {
        let is_in_a_file =
            matches!(self.auth, Auth::Creds(SecretSource::File(_)) | Auth::Nkey(SecretSource::File(_)));
        if is_in_a_file || self.authenticates_by_context() {
            self.clone()
        } else {
            self.without_credentials()
        }
    }

    /// Whether a command with the flags of this connection logs in by itself.
    pub(crate) fn has_credentials(&self) -> bool {
        self.auth != Auth::Nothing || self.authenticates_by_context()
    }

    fn authenticates_by_context(&self) -> bool {
        matches!(self.cli_context, CliContext::Used { .. })
    }

    /// Returns the connection for a reader with a login of their own, in the selected context or in variables.
    fn without_credentials(&self) -> Self {
        let mut config = self.clone();
        // Without another login, the certificate is the login.
        config.tls.client.take_if(|_| self.auth == Auth::Nothing);
        (config.auth, config.secret_in_shell) = (Auth::Nothing, None);
        if config.cli_context != CliContext::Absent {
            config.cli_context = CliContext::Selected;
        }
        config
    }

    /// Returns the flags of [`Self::login`], and where the shell finds the password or the token. Without a password,
    /// the name of a user would be sent as a token.
    fn flags_with_secret(&self) -> Vec<String> {
        let name = if matches!(self.auth, Auth::Token(_)) { "token" } else { "password" };
        let secret = self.secret_in_shell.as_ref().filter(|_| !self.authenticates_by_context());
        let flags = [self.login()].into_iter().chain(secret.map(|secret| format!("--{name} {secret}")));
        flags.filter(|flags| !flags.is_empty()).collect()
    }
}

/// Returns the word with which a shell gets the password or the token of a login. `None` if it has neither, or if both
/// programs read its variable anyway.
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
    // Naming a variable such as USER would give away a password that happens to be the same.
    let is_for_secrets = |name: &&str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && ["PASS", "TOKEN", "SECRET"].iter().any(|word| name.to_ascii_uppercase().contains(word))
    };
    Some(match env.names_of(text).find(is_for_secrets) {
        Some(name) => format!("\"${name}\""),
        // It was given as text, which must not be shown. The shell then says what is missing.
        None => format!("\"${{{usual}:?set it first}}\""),
    })
}

fn flag(name: &str, value: &str) -> String {
    format!("--{name} {}", shell_quoted(value))
}

fn file(name: &str, path: &Path) -> String {
    flag(name, &path.to_string_lossy())
}
