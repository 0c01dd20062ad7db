//! Keeps secrets out of error messages. If someone passes a key where a path or a variable name is expected,
//! an error such as "cannot be read" must not quote it.

use std::path::Path;

use crate::base::text::printable;

const EXTENSIONS: [&str; 11] =
    ["creds", "nk", "nkey", "seed", "jwt", "pem", "key", "crt", "cer", "json", "txt"];
/// A run of this many letters and digits suggests a key or token, because few file names contain such a run.
const KEY_LENGTH_MIN: usize = 24;

/// Whether the value is clearly a path: it exists, or it looks like a path and no part of it looks like a
/// key.
pub(super) fn is_plain_path(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_odd = text.contains(|it: char| it.is_control() || matches!(it, '+' | '=' | '"' | ':' | '@'))
        || text.split(|it: char| !it.is_ascii_alphanumeric()).any(|word| word.len() >= KEY_LENGTH_MIN);
    let has_extension = path.extension().is_some_and(|own| EXTENSIONS.iter().any(|known| own == *known));
    let is_rooted =
        ["/", "./", "../", "~/", "$"].iter().any(|root| text.starts_with(root)) && text.contains('/');
    path.exists() || (!is_odd && (has_extension || is_rooted))
}

/// Returns the path for use in a message, or a placeholder if it may be a secret.
pub(crate) fn shown_path(path: &Path) -> String {
    if is_plain_path(path) {
        printable(&path.to_string_lossy()).into_owned()
    } else {
        "<not shown: it may be a secret>".to_owned()
    }
}

/// Returns the variable name for use in a message, or a placeholder if it may be a secret.
pub(super) fn shown_variable(name: &str) -> &str {
    let is_word = |word: &str| {
        word.len() <= 12 && word.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit())
    };
    if name.split('_').all(is_word) { name } else { "<not shown>" }
}
