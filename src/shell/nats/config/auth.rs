//! Chooses the credentials from the sources of settings ("layers"). In order of priority, those are flags,
//! `METAWATCH_…` variables, `NATS_…` variables and the nats CLI context.

use super::flags::{Layer, Setting, SettingSource};
use super::secret::{self, NSC_HINT, invalid};
use super::server::{self, UrlCredentials};
use super::{Auth, EmbeddedCredentials, Layers, SecretSource};
use crate::base::failure::Failure;

/// The settings that each select an authentication method. If one source, such as a context, sets several,
/// the first in this list wins.
pub(super) const AUTH_SETTINGS: [Setting; 6] =
    [Setting::User, Setting::Creds, Setting::Nkey, Setting::UserJwt, Setting::Token, Setting::Nsc];

/// Fallback credentials, for settings that can be interpreted in more than one way. They are tried if the
/// server rejects the primary credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AlternativeAuth {
    pub(crate) auth: Auth,
    pub(crate) token: Option<SecretSource>,
    /// How these fallback credentials were derived, such as "after expanding $VAR in the context". If they
    /// work, this is logged with `hint`, which explains how to make the settings unambiguous.
    pub(crate) how: &'static str,
    pub(crate) hint: &'static str,
}

impl Layers<'_> {
    /// Returns the credentials from the highest-priority source (flags, variables or context) that has any,
    /// even if they are only in a server URL. A token from the same source is returned too, for auth
    /// callouts.
    pub(super) fn auth(
        &self,
        embedded: &EmbeddedCredentials,
    ) -> Result<(Auth, Option<SecretSource>), Failure> {
        for (index, layer) in self.layers.iter().enumerate() {
            let given: Vec<_> =
                AUTH_SETTINGS.into_iter().filter_map(|key| Some((key, layer.get(key)?))).collect();
            // Contexts and `NATS_…` variables are shared with the nats CLI, which allows several methods and
            // picks one by precedence. In our own flags and variables, several methods are a mistake.
            let is_ours = matches!(layer.source, SettingSource::Flags | SettingSource::OwnVariables);
            match (given.as_slice(), embedded) {
                ([(_, first), (key, second), ..], _) if is_ours && *key != Setting::Token => {
                    let both = format!("both {} and {}", first.name, second.name);
                    return Err(invalid(&both, "are set", "use only one authentication method"));
                }
                ([(key, _), ..], _) => {
                    let auth = self.credentials(*key, layer)?;
                    let token = self.token(layer).filter(|_| !matches!(auth, Auth::Token(_)));
                    return Ok((auth, token.transpose()?));
                }
                ([], Some((from, credentials))) if *from == index => {
                    return Ok((self.embedded(credentials, layer)?, None));
                }
                ([], _) => {}
            }
        }
        let alone = [
            (Setting::Password, "is set without a user", "add --user NAME, or use --token"),
            (
                Setting::UserSeed,
                "is set without a JWT",
                "add --jwt JWT, or use --nkey if you only have a seed",
            ),
        ];
        for (key, what, hint) in alone {
            // `NATS_SEED` without a JWT isn't an error, because it may have been set for another program.
            let is_foreign =
                |layer: &Layer| key == Setting::UserSeed && layer.source == SettingSource::NatsVariables;
            let mut layers = self.layers.iter().filter(|layer| !is_foreign(layer));
            if let Some(written) = layers.find_map(|layer| layer.get(key)) {
                return Err(invalid(written.name, what, hint));
            }
        }
        Ok((Auth::Nothing, None))
    }

    fn embedded(&self, credentials: &UrlCredentials, layer: &Layer) -> Result<Auth, Failure> {
        let UrlCredentials { user, password } = credentials.clone();
        self.user(user.into(), password.map(SecretSource::from), layer)
    }

    /// Whether every server given by a flag or variable is also in the context.
    fn uses_only_context_servers(&self) -> bool {
        let servers = |layer: &Layer| layer.get(Setting::Server).map(|it| server::parse(it.name, it.value));
        let Some(named) = self.layers.iter().filter(|layer| !layer.is_context()).find_map(servers) else {
            return true;
        };
        let own = self.layers.iter().filter(|layer| layer.is_context()).find_map(servers);
        matches!((named, own), (Ok(named), Some(Ok(own))) if named.addresses.iter().all(|one| own.addresses.contains(one)))
    }

    fn token(&self, layer: &Layer) -> Option<Result<SecretSource, Failure>> {
        Some(secret::secret(layer.get(Setting::Token)?, self.env))
    }

    /// Returns the fallback credentials to try after a rejection, one set for each other way of interpreting
    /// ambiguous settings.
    pub(super) fn alternative_auth(
        &self,
        embedded: &EmbeddedCredentials,
        auth: &Auth,
        token: Option<&SecretSource>,
    ) -> Vec<AlternativeAuth> {
        let others = [self.merged(embedded, auth), self.expanded(embedded)].into_iter().flatten();
        others.filter(|other| (&other.auth, other.token.as_ref()) != (auth, token)).collect()
    }

    /// Returns fallback credentials that combine flags, variables and the context as the nats CLI does: a
    /// token from one source is sent with the credentials from another, and `NATS_JWT` yields to other
    /// methods. A context's secrets are still sent only to its own servers.
    fn merged(&self, embedded: &EmbeddedCredentials, auth: &Auth) -> Option<AlternativeAuth> {
        let elsewhere = !self.uses_only_context_servers();
        let layers = || self.layers.iter().filter(move |layer| !(layer.is_context() && elsewhere));
        let jwt_from = layers().find(|layer| layer.has(Setting::UserJwt)).map(|layer| &layer.source);
        let (gives_way, token) = match auth {
            Auth::Token(token) => (true, Some(token.clone())),
            Auth::Jwt { .. } => (jwt_from == Some(&SettingSource::NatsVariables), None),
            Auth::Nothing | Auth::Password { .. } | Auth::Nkey(_) | Auth::Creds(_) => (false, None),
        };
        let in_address = embedded.iter().filter(|(from, _)| !(self.layers[*from].is_context() && elsewhere));
        let in_address =
            in_address.filter_map(|(from, credentials)| self.embedded(credentials, &self.layers[*from]).ok());
        let given = AUTH_SETTINGS
            .into_iter()
            .filter_map(|key| self.credentials(key, layers().find(|layer| layer.has(key))?).ok());
        let mut candidates = in_address.chain(given);
        Some(AlternativeAuth {
            auth: if gives_way {
                candidates.find(|credentials| !matches!(credentials, Auth::Token(_)))?
            } else {
                auth.clone()
            },
            token: token.or_else(|| layers().find_map(|layer| self.token(layer))?.ok()),
            how: "after combining flags, variables and the context",
            hint: "set all of the credentials in one of these places",
        })
    }

    /// Returns fallback credentials in which `$VAR` is expanded in the context's secrets. The nats CLI
    /// doesn't expand variables there.
    fn expanded(&self, embedded: &EmbeddedCredentials) -> Option<AlternativeAuth> {
        let mut layers = self.layers.clone();
        layers.iter_mut().for_each(|layer| layer.expand_variables = layer.is_context());
        let (auth, token) = Layers { layers, env: self.env }.auth(embedded).ok()?;
        let (how, hint) =
            ("after expanding $VAR in the context", "use env://VAR, which the nats CLI also supports");
        Some(AlternativeAuth { auth, token, how, hint })
    }

    /// Returns the credentials for `key`, which is one of [`AUTH_SETTINGS`].
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other settings are no logins")]
    fn credentials(&self, key: Setting, layer: &Layer) -> Result<Auth, Failure> {
        let Some(written) = layer.get(key) else { return Ok(Auth::Nothing) };
        match key {
            Setting::Creds => secret::material(written, self.env).map(Auth::Creds),
            Setting::Nkey => secret::material(written, self.env).map(Auth::Nkey),
            Setting::Token => secret::secret(written, self.env).map(Auth::Token),
            Setting::UserJwt => {
                let seed = self.companion(Setting::UserSeed, layer).transpose()?;
                Ok(Auth::Jwt { jwt: secret::secret(written, self.env)?, seed })
            }
            Setting::User => self.user(secret::secret(written, self.env)?, None, layer),
            Setting::Nsc => Err(invalid(written.name, "is deprecated and not supported", NSC_HINT)),
            _ => Ok(Auth::Nothing),
        }
    }

    /// Returns the credentials for a user name. As in the nats CLI, a user without a password is sent as a
    /// token.
    fn user(
        &self,
        user: SecretSource,
        password: Option<SecretSource>,
        layer: &Layer,
    ) -> Result<Auth, Failure> {
        Ok(match password.map(Ok).or_else(|| self.companion(Setting::Password, layer)).transpose()? {
            Some(password) => Auth::Password { user, password },
            None => Auth::Token(user),
        })
    }

    /// Returns the password for the user in `layer`, or the seed for its JWT. A flag or variable can override
    /// a context's secret, but a context's secret is never combined with a user or JWT from another layer.
    fn companion(&self, key: Setting, layer: &Layer) -> Option<Result<SecretSource, Failure>> {
        let mut fitting = self.layers.iter().filter(|other| !other.is_context() || layer.is_context());
        Some(secret::secret(fitting.find_map(|other| other.get(key))?, self.env))
    }
}
