//! JSON that is safe to show on a terminal.

use serde::Serialize;

use crate::base::text::{escaped, printable};

/// Serializes `value` as compact or indented JSON, with a trailing newline.
///
/// # Errors
///
/// If `value` cannot be represented as JSON. All values of this crate can.
pub(crate) fn document<T: Serialize>(value: &T, indented: bool) -> Result<String, serde_json::Error> {
    let text = if indented { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) };
    Ok(escape_hidden(text?) + "\n")
}

/// Escapes all characters that could affect a terminal. JSON itself escapes only the control characters below
/// U+0020. Hidden characters occur only in strings, where an escape is always valid.
fn escape_hidden(json: String) -> String {
    if json.is_ascii() && !json.contains('\u{7f}') {
        return json;
    }
    escape(&json, |character| {
        character != '\n' && printable(character.encode_utf8(&mut [0; 4])) != *character.to_string()
    })
}

/// Writes the characters of a JSON text for which `is_unsafe` holds as `\u` escapes.
pub(crate) fn escape(json: &str, is_unsafe: impl Fn(char) -> bool) -> String {
    escaped(json, is_unsafe, |character| {
        character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_character_escapes_round_trip() {
        let text = "a\u{1b}[31m\u{9b}31m\u{7f}\u{202e}\u{e0001}größe\n";
        let json = document(&text, false).expect("JSON");
        assert_eq!(json, "\"a\\u001b[31m\\u009b31m\\u007f\\u202e\\udb40\\udc01größe\\n\"\n");
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), text);
    }
}
