//! The connection as flags of the `nats` CLI, for commands that are suggested to the user. They contain no
//! secret.

use std::path::Path;

use async_nats::ServerAddr;

use super::{Auth, ConnectConfig, DEFAULT_SERVER, SecretSource};
use crate::advice::shell_quoted;

/// What the `nats` CLI has to know about contexts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CliContext {
    /// There is none.
    Absent,
    /// There is one that must not be used.
    Ignored,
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
            CliContext::Absent => {}
        }
        if servers != DEFAULT_SERVER {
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

    /// Returns the flags for suggested commands, which go to a `server` that answers. They contain our own login
    /// only if that is an admin's.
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
        if !is_admin {
            // Without another login, the certificate is the login.
            config.tls.client.take_if(|_| self.auth == Auth::Nothing);
            config.auth = Auth::Nothing;
            if config.cli_context != CliContext::Absent {
                config.cli_context = CliContext::Ignored;
            }
        }
        config.login()
    }
}

fn flag(name: &str, value: &str) -> String {
    format!("--{name} {}", shell_quoted(value))
}

fn file(name: &str, path: &Path) -> String {
    flag(name, &path.to_string_lossy())
}
