//! Lenient deserialization and schemas, so that an unknown value from a later version doesn't make a whole
//! message or state file unreadable.

use schemars::Schema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// Reads an optional field. A value that this version does not understand counts as absent.
pub(crate) fn if_known<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    serde_json::Value::deserialize(field).map(|value| T::deserialize(value).unwrap_or_default())
}

/// Makes the schema of an enum accept values that a later release adds. `State` and `Severity` may gain none,
/// because a subscriber must understand them to act.
pub(crate) fn allow_later_values(schema: &mut Schema) {
    if let Some(serde_json::Value::Array(words)) = schema.get_mut("oneOf") {
        let known: Vec<_> = words.iter().map(|word| word["const"].clone()).collect();
        let description = "A value that a later release has added.";
        words.push(serde_json::json!({"description": description, "type": "string", "not": {"enum": known}}));
    }
}
