//! Lenient deserialization, so that an unknown value from a later version doesn't make a whole message or
//! state file unreadable.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// Reads an optional field. A value that this version does not understand counts as absent.
pub(crate) fn if_known<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    serde_json::Value::deserialize(field).map(|value| T::deserialize(value).unwrap_or_default())
}
