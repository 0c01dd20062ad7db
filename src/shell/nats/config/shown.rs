//! What a message may quote of the value of a secret's flag. People put the secret itself where a path or the
//! name of a variable belongs.

use std::path::Path;

use crate::base::name::printable;

const EXTENSIONS: [&str; 11] =
    ["creds", "nk", "nkey", "seed", "jwt", "pem", "key", "crt", "cer", "json", "txt"];
/// Keys and tokens have at least so many letters and digits in a row, and few names do.
const KEY_LENGTH_MIN: usize = 24;

/// Whether this is plainly a path: it exists, or it is written like one and no part of it like a key.
pub(super) fn is_plain_path(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_odd = text.contains(|it: char| it.is_control() || matches!(it, '+' | '=' | '"' | ':' | '@'))
        || text.split(|it: char| !it.is_ascii_alphanumeric()).any(|word| word.len() >= KEY_LENGTH_MIN);
    let has_extension = path.extension().is_some_and(|own| EXTENSIONS.iter().any(|known| own == *known));
    let is_rooted =
        ["/", "./", "../", "~/", "$"].iter().any(|root| text.starts_with(root)) && text.contains('/');
    path.exists() || (!is_odd && (has_extension || is_rooted))
}

/// Returns the path for a message, if it plainly is one.
pub(crate) fn shown_path(path: &Path) -> String {
    if is_plain_path(path) {
        printable(&path.to_string_lossy()).into_owned()
    } else {
        "<not shown: it may be a secret>".to_owned()
    }
}

/// Returns the name of a variable for a message, if it plainly is one.
pub(super) fn shown_variable(name: &str) -> &str {
    let is_word = |word: &str| {
        word.len() <= 12 && word.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit())
    };
    if name.split('_').all(is_word) { name } else { "<not shown>" }
}
