//! Loads the credentials for each connect, and signs the server's nonce if necessary.

use async_nats::AuthError;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::base::failure::{Failure, FailureKind};
use crate::doctor::expiry::JwtExpiry;
use crate::doctor::permission_fix::JwtUser;
use crate::shell::clock::Clock;
use crate::shell::nats::config::{Auth, Secret, SecretSource, unreadable};
use crate::shell::text_file::{in_background, read_to_string};

/// The configured credentials. Their files are read again at every connect.
#[derive(Clone, Debug)]
pub(super) struct CredentialSource {
    pub(super) auth: Auth,
    /// A token that is sent in addition to the credentials, for auth callouts.
    pub(super) token: Option<SecretSource>,
}

/// The loaded credentials for one connect.
#[derive(Default)]
pub(super) struct Credentials {
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
    jwt: Option<String>,
    /// The NKey pair that signs the server's authentication nonce.
    pair: Option<KeyPair>,
}

impl CredentialSource {
    fn of(auth: Auth) -> Self {
        Self { auth, token: None }
    }

    /// Adds a likely cause to an authentication failure: an expired JWT, or a secret file that is empty or
    /// has stray whitespace. We still try such credentials first, because expiry depends on the server's
    /// clock, and whitespace may be part of the secret.
    pub(super) async fn explain(&self, auth_failure: Failure) -> Failure {
        if let Some(expired) = jwt_expiry(&self.auth).await.and_then(|it| it.expired(Clock::new().now())) {
            let hint =
                "renew the expired credentials with `nsc edit user --expiry`, then `nsc generate creds`";
            return Failure::new(auth_failure.kind(), format!("{auth_failure}: {expired}"), hint)
                .with_rejection(auth_failure.rejection);
        }
        let mut secrets: Vec<_> = self.token.iter().map(|token| ("token", token)).collect();
        match &self.auth {
            Auth::Token(token) => secrets.push(("token", token)),
            Auth::Password { user, password } => secrets.extend([("user", user), ("password", password)]),
            Auth::Nothing | Auth::Nkey(_) | Auth::Creds(_) | Auth::Jwt { .. } => {}
        }
        for (what, source) in secrets {
            let (SecretSource::File(path), Ok(text)) = (source, line(what, source).await) else { continue };
            let flaws = [
                (text.trim().is_empty(), "is empty"),
                (text.ends_with(char::is_whitespace), "has trailing whitespace"),
                (text.contains('\n'), "has several lines"),
                (text.starts_with(char::is_whitespace), "has leading whitespace"),
            ];
            if let Some((_, flaw)) = flaws.into_iter().find(|(found, _)| *found) {
                let message = format!("{auth_failure}: the {what} file {} {flaw}", path.display());
                let hint = format!(
                    "put only the {what} in the file, because everything except the final newline is sent"
                );
                return Failure::new(auth_failure.kind(), message, hint)
                    .with_rejection(auth_failure.rejection);
            }
        }
        auth_failure
    }

    /// Returns a fingerprint of the credentials, which stays the same when a JWT is renewed for the same key.
    /// It has only 16 bits, because it is saved to disk and must not help anyone guess a password.
    pub(super) async fn checksum(&self) -> String {
        let Credentials { user, password, token, jwt, pair } = self.credentials().await.unwrap_or_default();
        let parts = [user, password, token, pair.map(|pair| pair.public_key()).or(jwt)];
        let digest = Sha256::digest(parts.map(Option::unwrap_or_default).join("\0"));
        format!("{:02x}{:02x}", digest[0], digest[1])
    }

    /// Returns the authentication fields for `CONNECT`, with the nonce signed if there is a seed.
    pub(super) async fn connect_auth(&self, nonce: &[u8]) -> Result<async_nats::Auth, AuthError> {
        let Credentials { user, password, token, jwt, pair } =
            self.credentials().await.map_err(AuthError::new)?;
        let mut auth = async_nats::Auth::new();
        if let Some(pair) = pair {
            auth.signature = Some(pair.sign(nonce).map_err(|_| AuthError::new("cannot sign with the seed"))?);
            // Send the public key only without a JWT, because a JWT already contains it.
            auth.nkey = jwt.is_none().then(|| pair.public_key());
        }
        (auth.username, auth.password, auth.token, auth.jwt) = (user, password, token, jwt);
        Ok(auth)
    }

    /// Loads the credentials. Fails unless their files exist and have valid contents.
    pub(super) async fn credentials(&self) -> Result<Credentials, Failure> {
        let mut loaded = Credentials::default();
        match &self.auth {
            Auth::Nothing => {}
            Auth::Token(token) => loaded.token = Some(line("the token", token).await?),
            Auth::Password { user, password } => {
                loaded.user = Some(line("the user name", user).await?);
                loaded.password = Some(line("the password", password).await?);
            }
            Auth::Nkey(source) => loaded.pair = Some(seed_of("the NKey seed", source).await?),
            Auth::Creds(source) => {
                let text = read("the credentials", source).await?;
                let place = place("the credentials", source);
                // The packaged systemd units pass an empty file if the operator hasn't provided credentials.
                if text.expose().trim().is_empty() {
                    let hint =
                        "set --user and --password, or use a credentials file from `nsc generate creds`";
                    let message = format!("no credentials are set: {place} are empty");
                    return Err(Failure::new(FailureKind::Config, message, hint));
                }
                let jwt =
                    block(text.expose(), "NATS USER JWT").ok_or_else(|| no_block(&place, "user JWT"))?;
                let seed =
                    block(text.expose(), "USER NKEY SEED").ok_or_else(|| no_block(&place, "NKey seed"))?;
                (loaded.jwt, loaded.pair) = (Some(jwt.to_owned()), Some(pair(seed, &place)?));
            }
            Auth::Jwt { jwt, seed } => {
                let text = read("the user JWT", jwt).await?;
                let jwt = block(text.expose(), "NATS USER JWT").unwrap_or_else(|| text.expose().trim());
                loaded.jwt = Some(jwt.to_owned());
                if let Some(seed) = seed {
                    loaded.pair = Some(seed_of("the user seed", seed).await?);
                }
            }
        }
        if let Some(token) = &self.token {
            loaded.token = Some(line("the token", token).await?);
        }
        Ok(loaded)
    }
}

/// Decodes the claims of the user JWT, or returns `None` for other kinds of credentials.
async fn claims<T: serde::de::DeserializeOwned>(auth: &Auth) -> Option<T> {
    let jwt = CredentialSource::of(auth.clone()).credentials().await.ok()?.jwt?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?).ok()?).ok()
}

/// Returns the expiry of the user JWT, or `None` for other kinds of credentials.
pub(crate) async fn jwt_expiry(auth: &Auth) -> Option<JwtExpiry> {
    #[derive(Deserialize)]
    struct Claims {
        #[serde(default)]
        exp: u64,
    }
    let Claims { exp } = claims(auth).await?;
    Some(if exp == 0 { JwtExpiry::Never } else { JwtExpiry::At(exp) })
}

/// Returns the user that a JWT identifies, or `None` for other kinds of credentials.
pub(crate) async fn jwt_user(auth: &Auth) -> Option<JwtUser> {
    #[derive(Deserialize)]
    struct Claims {
        name: String,
        #[serde(rename = "iss")]
        issuer: String,
        nats: Nats,
    }
    #[derive(Deserialize)]
    struct Nats {
        issuer_account: Option<String>,
    }
    let Claims { name, issuer, nats } = claims(auth).await?;
    // Prefer `issuer_account`, because the JWT's issuer may be a signing key instead of the account itself.
    let account = nats.issuer_account.filter(|account| !account.is_empty()).unwrap_or(issuer);
    // The name and the account appear in a suggested shell command, so allow only safe characters.
    let is_plain = |text: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ['-', '_', '.'].contains(&c))
    };
    let or = |text: String, word: &str| if is_plain(&text) { text } else { word.to_owned() };
    Some(JwtUser { name: or(name, "NAME"), account: or(account, "ACCOUNT") })
}

async fn read(what: &str, source: &SecretSource) -> Result<Secret, Failure> {
    match source {
        SecretSource::Text(text) => Ok(text.clone()),
        SecretSource::File(path) => in_background(read_to_string, path)
            .await
            .map(Secret::from)
            .map_err(|error| unreadable(what, path, &error)),
    }
}

/// Reads a secret. The line end that editors add to a file is removed; a secret that is given directly is not
/// changed.
async fn line(what: &str, source: &SecretSource) -> Result<String, Failure> {
    let text = read(what, source).await?;
    Ok(match source {
        SecretSource::Text(_) => text.expose().to_owned(),
        SecretSource::File(_) => text.expose().trim_end_matches(['\r', '\n']).to_owned(),
    })
}

async fn seed_of(what: &str, source: &SecretSource) -> Result<KeyPair, Failure> {
    let text = read(what, source).await?;
    let place = place(what, source);
    let seed = seed_line(text.expose()).ok_or_else(|| bad_seed(&place))?;
    pair(seed, &place)
}

/// Describes where the secret comes from, without showing it.
fn place(what: &str, source: &SecretSource) -> String {
    match source {
        SecretSource::File(path) => format!("{what} in {}", path.display()),
        SecretSource::Text(_) => what.to_owned(),
    }
}

fn pair(seed: &str, place: &str) -> Result<KeyPair, Failure> {
    // nsc 2.16 creates such seeds for the users of a new operator, and the library cannot sign with them.
    if seed.starts_with("SUPQ") {
        let hint =
            "create the user with `nsc add user --alg ed25519`, which a post-quantum account accepts too";
        let message = format!("{place}: post-quantum (ML-DSA) user keys are not supported");
        return Err(Failure::new(FailureKind::Config, message, hint));
    }
    // Discard the library's error, which wouldn't help and might leak the seed.
    KeyPair::from_seed(seed).map_err(|_| bad_seed(place))
}

fn bad_seed(place: &str) -> Failure {
    let hint = "a user seed has 58 characters and begins with SU; create one with `nk -gen user`";
    Failure::new(FailureKind::Config, format!("{place}: no valid NKey seed"), hint)
}

fn no_block(place: &str, what: &str) -> Failure {
    let hint = "recreate the file with `nsc generate creds`, or use --nkey if you only have a seed";
    Failure::new(FailureKind::Config, format!("{place}: no {what}"), hint)
}

/// Returns the NKey seed in a file: from a `-----BEGIN … NKEY SEED-----` block, or else the first line that
/// looks like a seed.
fn seed_line(text: &str) -> Option<&str> {
    let bare = || text.lines().map(str::trim).find(|line| line.starts_with('S'));
    block(text, "NKEY SEED").or_else(bare)
}

/// Returns the first line after `-----BEGIN … title-----` that is not empty.
fn block<'a>(text: &'a str, title: &str) -> Option<&'a str> {
    let mut lines = text.lines().map(str::trim);
    lines.find(|line| line.starts_with("---") && line.contains("BEGIN") && line.contains(title))?;
    lines.find(|line| !line.is_empty()).filter(|line| !line.starts_with("---"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed() -> String {
        KeyPair::new_user().seed().expect("a seed")
    }

    async fn checked(auth: Auth) -> Result<(), Failure> {
        CredentialSource::of(auth).credentials().await.map(drop)
    }

    #[tokio::test]
    async fn validates_seed_and_creds_formats() {
        let seed = seed();
        let nkey = |text: String| Auth::Nkey(SecretSource::Text(Secret::from(text)));
        let creds = |text: String| Auth::Creds(SecretSource::Text(Secret::from(text)));
        let both = format!(
            "-----BEGIN NATS USER JWT-----\r\neyJ.a.b\r\n------END NATS USER JWT------\r\n\r\n\
             -----BEGIN USER NKEY SEED-----\r\n{seed}\r\n------END USER NKEY SEED------\r\n"
        );
        for (auth, fits) in [
            (nkey(seed.clone()), true),
            (nkey(format!("# mine\n  {seed}\n")), true),
            (nkey(both.clone()), true),
            (nkey("SUNONSENSE".into()), false),
            (nkey(String::new()), false),
            (creds(both.clone()), true),
            (creds(seed.clone()), false),
            (creds(both.replace(&seed, "")), false),
            (creds(both.replace(&seed, "SUNONSENSE")), false),
            (Auth::Jwt { jwt: "eyJ.a.b".into(), seed: None }, true),
            (Auth::Jwt { jwt: "eyJ.a.b".into(), seed: Some(seed.as_str().into()) }, true),
            (Auth::Jwt { jwt: "eyJ.a.b".into(), seed: Some("SUNONSENSE".into()) }, false),
            (Auth::Nothing, true),
        ] {
            let outcome = checked(auth.clone()).await;
            assert_eq!(outcome.is_ok(), fits, "{auth:?}: {outcome:?}");
            if let Err(failure) = outcome {
                assert_eq!(failure.kind(), FailureKind::Config);
                assert!(!failure.hint().is_empty());
                let shown = format!("{failure} {failure:?}");
                assert!(!shown.contains(&seed) && !shown.contains("NONSENSE"), "{shown}");
            }
        }
    }

    #[tokio::test]
    async fn extracts_user_and_account_from_jwt() {
        let user = |claims: &str| {
            let jwt = format!("eyJ.{}.x", URL_SAFE_NO_PAD.encode(claims));
            async move { jwt_user(&Auth::Jwt { jwt: jwt.as_str().into(), seed: None }).await }
        };
        let known = |account: &str| Some(JwtUser { name: "metawatch".into(), account: account.into() });
        assert_eq!(user(r#"{"name":"metawatch","iss":"ASYS","nats":{}}"#).await, known("ASYS"));
        let signed = r#"{"name":"metawatch","iss":"AKEY","nats":{"issuer_account":"ASYS"}}"#;
        assert_eq!(user(signed).await, known("ASYS"));
        let odd = user(r#"{"name":"a; rm b","iss":"","nats":{}}"#).await;
        assert_eq!(odd, Some(JwtUser { name: "NAME".into(), account: "ACCOUNT".into() }));
        assert_eq!(user("nonsense").await, None);
        assert_eq!(jwt_user(&Auth::Token("eyJ.a.b".into())).await, None);
    }

    #[tokio::test]
    async fn error_for_missing_creds_includes_file_name() {
        let failure =
            checked(Auth::Creds(SecretSource::File("/nowhere/a.creds".into()))).await.expect_err("no file");
        assert_eq!(failure.kind(), FailureKind::Config);
        assert!(failure.to_string().contains("/nowhere/a.creds"), "{failure}");
    }

    #[test]
    fn post_quantum_seed_is_refused_by_name() {
        let failure = pair(&format!("SUPQ2{}", "A".repeat(56)), "the seed").expect_err("no key pair");
        assert!(failure.to_string().contains("post-quantum (ML-DSA)"), "{failure}");
    }

    #[tokio::test]
    async fn public_key_is_sent_only_without_jwt() {
        let seed = seed();
        let public = KeyPair::from_seed(&seed).expect("a seed").public_key();
        let nkey = CredentialSource::of(Auth::Nkey(seed.as_str().into()));
        let connect_auth = nkey.connect_auth(b"nonce").await.expect("an answer");
        assert_eq!((connect_auth.nkey, connect_auth.jwt), (Some(public), None));
        let jwt = CredentialSource::of(Auth::Jwt { jwt: "eyJ.a.b".into(), seed: Some(seed.as_str().into()) });
        let connect_auth = jwt.connect_auth(b"nonce").await.expect("an answer");
        assert_eq!((connect_auth.nkey, connect_auth.jwt.as_deref()), (None, Some("eyJ.a.b")));
        assert!(connect_auth.signature.is_some());
        assert!(!format!("{nkey:?} {jwt:?}").contains(&seed));
    }

    #[tokio::test]
    async fn secret_file_is_reread_on_connect() {
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("secret");
        let file = SecretSource::File(path.clone());
        let token = CredentialSource::of(Auth::Token(file.clone()));
        let user = CredentialSource::of(Auth::Password { user: "u".into(), password: file });
        for secret in ["one", "two"] {
            std::fs::write(&path, format!("\u{feff}{secret}\r\n")).expect("a file");
            let connect_auth = token.connect_auth(b"nonce").await.expect("an answer");
            assert_eq!((connect_auth.token.as_deref(), connect_auth.username), (Some(secret), None));
            let connect_auth = user.connect_auth(b"nonce").await.expect("an answer");
            assert_eq!(
                (connect_auth.username.as_deref(), connect_auth.password.as_deref()),
                (Some("u"), Some(secret))
            );
        }
        assert!(!format!("{token:?} {user:?}").contains("two"));
    }
}
