//! Secrets, and the `env://`, `file://` and `data:` references to them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::path::{Path, PathBuf};

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use percent_encoding::percent_decode_str;

use super::shown::{is_plain_path, shown_path, shown_variable};
use crate::base::failure::{Failure, FailureKind, reason};
use crate::shell::text_file::read_to_string;

/// A text that never appears in `Debug` output or in an error.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Secret(String);

impl Secret {
    /// Returns the text itself. Give it to the server, never to a person or a log.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

/// The environment of the process: its variables, and the directories that they name.
///
/// It is passed in, so that a test can choose it. It has no `Debug`, because variables may hold secrets.
#[derive(Clone, Default)]
pub struct Env {
    variables: BTreeMap<String, String>,
    /// The user's home directory from `/etc/passwd`, which may differ from `HOME`.
    pub(super) account_home: Option<PathBuf>,
}

impl Env {
    /// Returns the environment of this process, without any variables that are not UTF-8.
    pub fn of_process() -> Self {
        let unicode = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self { variables: std::env::vars_os().filter_map(unicode).collect(), account_home: account_home() }
    }

    /// Returns an environment with exactly these variables.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn new<N: Into<String>, V: Into<String>>(variables: impl IntoIterator<Item = (N, V)>) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self { variables: variables.collect(), account_home: None }
    }

    /// Returns the variable if it is set and not empty. An empty variable counts as not set everywhere.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the names of the variables that have this value.
    pub(super) fn names_of(&self, value: &Secret) -> impl Iterator<Item = &str> {
        self.variables.iter().filter(|(_, own)| *own == value.expose()).map(|(name, _)| name.as_str())
    }

    /// Returns the home directory.
    pub(crate) fn home(&self) -> Option<PathBuf> {
        self.variable("HOME").or_else(|| self.variable("USERPROFILE")).map(PathBuf::from)
    }

    /// Returns the nats CLI's configuration directory: `nats` in `$XDG_CONFIG_HOME` if that is absolute, and
    /// otherwise in `~/.config`. The CLI gets the home directory from the user's account, never from `HOME`
    /// (jsm.go 0.2, natscontext), so the account's home is used if `HOME` has no such directory.
    pub(crate) fn contexts_home(&self) -> Option<PathBuf> {
        let named = self.variable("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        if let Some(named) = named {
            return Some(named.join("nats"));
        }
        let below = |home: PathBuf| home.join(".config").join("nats");
        let homes = [self.home(), self.account_home.clone()].map(|home| home.map(below));
        let there = homes.iter().flatten().find(|dir| dir.is_dir()).cloned();
        there.or_else(|| homes.into_iter().flatten().next())
    }
}

/// Returns the home directory of this user from `/etc/passwd`.
fn account_home() -> Option<PathBuf> {
    cfg_select! {
        unix => {
            let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
            let id = rustix::process::getuid().as_raw().to_string();
            let home = accounts.lines().find_map(|line| {
                let fields: Vec<&str> = line.split(':').collect();
                (fields.get(2) == Some(&id.as_str())).then(|| fields.get(5).copied())?
            })?;
            (!home.is_empty()).then(|| PathBuf::from(home))
        }
        _ => None,
    }
}

/// Where a secret comes from: a file that is read at every connect, or the text itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SecretSource {
    /// Read at every connect, so that a renewed file is used without a restart.
    File(PathBuf),
    /// Given directly: a password, a seed, or the text of a credentials file.
    Text(Secret),
}

impl<T: Into<Secret>> From<T> for SecretSource {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

/// A setting's value as the user wrote it, with the setting's name for error messages.
#[derive(Clone, Copy)]
pub(super) struct ConfigValue<'a> {
    /// The name of the flag, variable or field; never the value.
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    /// Whether to expand `$VAR` in the value. For flags, the shell has already done so.
    pub(super) expand_variables: bool,
}

/// Resolves a value to a literal secret or a file. A file is read at every connect, so here it is only
/// checked for readability.
pub(super) fn secret(written: ConfigValue<'_>, env: &Env) -> Result<SecretSource, Failure> {
    match reference(written, env)? {
        Some(SecretSource::File(path)) => {
            read_to_string(&path).map_err(|error| unreadable(written.name, &path, &error))?;
            Ok(SecretSource::File(path))
        }
        Some(text) => Ok(text),
        // An unset variable stays as it is written, because `$` is common in passwords.
        None if written.expand_variables => {
            let value = |name: &str| env.variable(name).map_or_else(|| format!("${name}"), str::to_owned);
            let Ok(text) = expand::<Infallible>(written.value, |name| Ok(value(name)));
            Ok(text.into())
        }
        None => Ok(written.value.into()),
    }
}

/// Resolves a secret immediately, reading its file if necessary. Text before a reference is kept, as in
/// `Bearer env://NAME`. `name` identifies the setting in errors.
pub(crate) fn resolve_secret(name: &str, value: &str, env: &Env) -> Result<Secret, Failure> {
    let (words, last) = value.rsplit_once(' ').unwrap_or(("", value));
    let is_pointer =
        ["env://", "file://", "data:", "op://", "nsc://"].iter().any(|kind| last.starts_with(kind));
    let (words, value) = if is_pointer { (words, last) } else { ("", value) };
    let found = match secret(ConfigValue { name, value, expand_variables: false }, env)? {
        SecretSource::Text(text) => text,
        SecretSource::File(path) => {
            let text = read_to_string(&path).map_err(|error| unreadable(name, &path, &error))?;
            Secret::from(text.trim_end_matches(['\r', '\n']))
        }
    };
    Ok(if words.is_empty() { found } else { Secret::from(format!("{words} {}", found.expose())) })
}

/// Resolves an NKey or credentials setting, which can be a reference such as `env://NAME`, the key material
/// itself or a file path.
pub(super) fn material(written: ConfigValue<'_>, env: &Env) -> Result<SecretSource, Failure> {
    match reference(written, env)? {
        Some(source) => Ok(source),
        None if is_seed(written.value.trim()) || written.value.contains("-----BEGIN") => {
            Ok(written.value.into())
        }
        None => path(written, env).map(SecretSource::File),
    }
}

/// Resolves a path setting, with or without `file://`, and expands `~` and `$VAR`.
pub(super) fn path(written: ConfigValue<'_>, env: &Env) -> Result<PathBuf, Failure> {
    expand_path(written.name, written.value.trim_prefix("file://"), env)
}

/// Whether the text is a user seed: 58 characters of base 32 that begin with `SU`.
fn is_seed(text: &str) -> bool {
    text.len() == 58
        && text.starts_with("SU")
        && text.bytes().all(|byte| byte.is_ascii_uppercase() || (b'2'..=b'7').contains(&byte))
}

/// Resolves a reference to a secret, such as `env://NAME`. Returns `None` if the value isn't a reference.
fn reference(written: ConfigValue<'_>, env: &Env) -> Result<Option<SecretSource>, Failure> {
    let ConfigValue { name, value, .. } = written;
    // Strip the trailing newline that `echo … | base64` leaves, as the nats CLI does.
    let literal = |text: &str| Some(SecretSource::from(text.trim_end_matches(['\r', '\n'])));
    if let Some(variable) = value.strip_prefix("env://") {
        return env.variable(variable).map(literal).ok_or_else(|| {
            let variable = shown_variable(variable);
            let hint = format!("export {variable}, or set {name} in another way");
            invalid(name, &format!("points to the variable {variable}, which is not set"), &hint)
        });
    }
    if let Some(file) = value.strip_prefix("file://") {
        return Ok(Some(SecretSource::File(expand_path(name, file, env)?)));
    }
    if let Some(rest) = value.strip_prefix("data:") {
        let hint = "use data:;base64,TEXT with standard base64, or data:,TEXT";
        return Ok(literal(
            &decode_data(rest).ok_or_else(|| invalid(name, "is not a valid data: URI", hint))?,
        ));
    }
    if value.starts_with("op://") {
        let hint = "set a variable with `op run -- metawatch ...`, and refer to it as env://NAME";
        return Err(invalid(name, "points to 1Password (op://), which is not supported", hint));
    }
    if value.starts_with("nsc://") {
        return Err(invalid(name, "points to nsc (nsc://), which is not supported", NSC_HINT));
    }
    Ok(None)
}

/// The error hint for credentials that refer to an `nsc` store, which metawatch can't read.
pub(super) const NSC_HINT: &str =
    "write the credentials to a file with `nsc generate creds`, and pass it with --creds FILE";

/// Decodes a `data:` URI, given without the scheme; `None` if it is malformed or not UTF-8.
fn decode_data(rest: &str) -> Option<String> {
    let (head, body) = rest.split_once(',')?;
    let plain = percent_decode(body)?;
    if !head.ends_with(";base64") {
        return String::from_utf8(plain).ok();
    }
    // People often leave the padding out, and it carries no information.
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let bytes = GeneralPurpose::new(&alphabet::STANDARD, config).decode(plain).ok()?;
    String::from_utf8(bytes).ok()
}

/// Decodes `%2F` to `/`; `None` if a `%` is not followed by two hexadecimal digits.
pub(super) fn percent_decode(text: &str) -> Option<Vec<u8>> {
    // Reject a stray `%`, because it shows that the text isn't encoded, and decoding the rest could change a secret.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_escape).then(|| percent_decode_str(text).collect())
}

/// Expands `~` at the start and `$VAR` anywhere. A variable that is not set is an error, because the path
/// would then name another file.
pub(super) fn expand_path(name: &str, text: &str, env: &Env) -> Result<PathBuf, Failure> {
    let unset = |variable: &str| {
        let variable = if is_plain_path(Path::new(text)) { variable } else { shown_variable(variable) };
        let what = format!("names the variable {variable}, which is not set");
        invalid(name, &what, &format!("export {variable}, or use the full path"))
    };
    let expanded =
        expand(text, |variable| env.variable(variable).map(str::to_owned).ok_or_else(|| unset(variable)))?;
    let Some(rest) = expanded.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'))
    else {
        return Ok(PathBuf::from(expanded));
    };
    let home = env.home().ok_or_else(|| {
        invalid(name, "begins with ~, but HOME is not set", "set HOME, or use the full path")
    })?;
    Ok(home.join(rest.trim_start_matches('/')))
}

/// Expands `$NAME` and `${NAME}`, leaving a lone `$` unchanged.
fn expand<E>(text: &str, lookup: impl Fn(&str) -> Result<String, E>) -> Result<String, E> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        out.push_str(before);
        let braced = after.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        let (name, next) = braced.unwrap_or_else(|| {
            let end = after.bytes().position(|byte| !is_name_byte(byte)).unwrap_or(after.len());
            after.split_at(end)
        });
        let is_name =
            name.bytes().all(is_name_byte) && !name.starts_with(|first: char| first.is_ascii_digit());
        if name.is_empty() || !is_name {
            out.push('$');
            rest = after;
            continue;
        }
        out.push_str(&lookup(name)?);
        rest = next;
    }
    out.push_str(rest);
    Ok(out)
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns a configuration error about the flag, variable or context field `name`.
pub(super) fn invalid(name: &str, what: &str, hint: &str) -> Failure {
    Failure::new(FailureKind::Config, format!("{name} {what}"), hint)
}

/// Returns a failure about an unreadable file that `name` points to.
pub(crate) fn unreadable(name: &str, path: &Path, error: &std::io::Error) -> Failure {
    let message = format!("{name}: {} cannot be read: {}", shown_path(path), reason(error));
    let hint = if !is_plain_path(path) {
        "pass the path of an existing file, or a base64-encoded secret as data:;base64,TEXT"
    } else if error.kind() == std::io::ErrorKind::InvalidData {
        "save the file as UTF-8"
    } else {
        "check the path, and that this user can read the file"
    };
    Failure::new(FailureKind::Config, message, hint)
}
