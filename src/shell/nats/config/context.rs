//! Finds and reads the context files of the nats CLI.

use std::path::{MAIN_SEPARATOR, Path};

use serde_json::Value;

use super::flags::{Layer, Setting, SettingSource};
use super::secret::{Env, expand_path, invalid, unreadable};
use crate::base::failure::{Failure, FailureKind, reason};
use crate::shell::text_file::read_to_string;

/// Which context to use, and where that was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ContextChoice {
    /// Use no context, not even the default from `nats context select`.
    Nothing,
    /// The context that `nats context select` chose, if any.
    Selected,
    /// The context with this name or path. `source` is the flag or variable that named it.
    Named { value: String, source: String },
}

/// Loads the chosen context as the lowest-priority layer, or returns `None` if there is no context to use.
/// `without` is the hint that explains how to connect without a context.
pub(super) fn load(choice: &ContextChoice, env: &Env, without: &str) -> Result<Option<Layer>, Failure> {
    let directory = env.contexts_home();
    match choice {
        ContextChoice::Nothing => Ok(None),
        ContextChoice::Named { value, source } if is_path(value) => {
            let path = expand_path(source, value, env)?;
            let text = read_to_string(&path).map_err(|error| unreadable(source, &path, &error))?;
            let name = path.file_stem().unwrap_or(path.as_os_str()).to_string_lossy().into_owned();
            parse(&name, &path, &text, without).map(Some)
        }
        ContextChoice::Named { value, source } => {
            let directory = directory.ok_or_else(|| {
                let what = format!("names the context {value:?}, but the home directory is unknown");
                invalid(source, &what, "set HOME, or pass the path of the context file")
            })?;
            by_name(value, source, &directory, without).map(Some)
        }
        ContextChoice::Selected => {
            let Some(directory) = directory else { return Ok(None) };
            let Some(name) = selected(&directory) else { return Ok(None) };
            by_name(&name, "context.txt", &directory, without).map(Some)
        }
    }
}

/// Whether the nats CLI would use a context by default.
pub(super) fn is_selected(env: &Env) -> bool {
    env.variable("NATS_CONTEXT").is_some() || env.contexts_home().is_some_and(|it| selected(&it).is_some())
}

/// Whether the value is a path: it ends in `.json` or contains a path separator. Everything else is a name.
fn is_path(value: &str) -> bool {
    value.ends_with(".json") || value.contains('/') || value.contains(MAIN_SEPARATOR)
}

/// Returns the name that `nats context select` saved.
fn selected(directory: &Path) -> Option<String> {
    let file = directory.join("context.txt");
    match read_to_string(&file) {
        Ok(text) => Some(text.trim().to_owned()).filter(|name| !name.is_empty()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        // Only warn about the unreadable file, because the user didn't explicitly request a context.
        Err(error) => {
            tracing::warn!(
                file = %file.display(),
                reason = %reason(&error),
                "cannot read the selected context; continuing without it"
            );
            None
        }
    }
}

fn by_name(name: &str, source: &str, directory: &Path, without: &str) -> Result<Layer, Failure> {
    // The name becomes part of a path, so reject path traversal.
    if name.contains("..") || name.contains(['/', '\\', '\0']) {
        let what = format!("names the context {name:?}, which is not a valid name");
        return Err(invalid(source, &what, &format!("choose one with --context NAME, or {without}")));
    }
    let contexts = directory.join("context");
    let path = contexts.join(format!("{name}.json"));
    match read_to_string(&path) {
        Ok(text) => parse(name, &path, &text, without),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(missing(name, source, &contexts, without))
        }
        Err(error) => Err(unreadable(&format!("the context {name:?}"), &path, &error)),
    }
}

fn missing(name: &str, source: &str, contexts: &Path, without: &str) -> Failure {
    let known = known(contexts);
    let hint = if known.is_empty() {
        format!(
            "there are no contexts in {}; create one with `nats context add`, or {without}",
            contexts.display()
        )
    } else {
        format!("choose an existing context ({}), or {without}", known.join(", "))
    };
    Failure::new(FailureKind::Config, format!("the context {name:?} ({source}) does not exist"), hint)
}

/// Returns the names of the existing contexts, in order; at most 20, which is enough for a hint.
fn known(contexts: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(contexts) else { return Vec::new() };
    let paths = entries.flatten().map(|entry| entry.path());
    let files = paths.filter(|path| path.extension().is_some_and(|extension| extension == "json"));
    let mut names: Vec<String> =
        files.filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned())).collect();
    names.sort();
    names.truncate(20);
    names
}

/// Parses a context. This uses a plain JSON object and no derived type, because the errors of a derived type
/// quote the invalid value, which may be a password.
fn parse(name: &str, path: &Path, text: &str, without: &str) -> Result<Layer, Failure> {
    let (file, fix) = (format!("the context file {}", path.display()), "fix it with `nats context edit`");
    let value: Value = serde_json::from_str(text).map_err(|error| {
        let what = format!("is not valid JSON at line {}, column {}", error.line(), error.column());
        invalid(&file, &what, &format!("{fix}, or {without}"))
    })?;
    let Value::Object(fields) = value else {
        return Err(invalid(&file, "is not a JSON object", &format!("{fix}, or {without}")));
    };
    let mut layer = Layer::new(SettingSource::Context(name.to_owned()));
    for (key, field) in SettingSource::fields() {
        let is_switch = key == Setting::TlsFirst;
        match fields.get(field) {
            None | Some(Value::Null) => {}
            Some(Value::Bool(set)) if is_switch => layer.set(key, &set.to_string()),
            Some(Value::String(text)) if !is_switch => layer.set(key, text),
            Some(_) => {
                let wanted = if is_switch { "true or false" } else { "a string" };
                return Err(invalid(&file, &format!("has a field {field:?} that is not {wanted}"), fix));
            }
        }
    }
    // SOCKS proxies aren't supported. Fail instead of connecting directly, which would surprise the user and
    // rarely work.
    if fields.get("socks_proxy").and_then(Value::as_str).is_some_and(|proxy| !proxy.is_empty()) {
        let hint = format!("remove socks_proxy from the context, or {without} with --server");
        return Err(invalid(&file, "uses a SOCKS proxy, which is not supported", &hint));
    }
    Ok(layer)
}
