//! The event's JSON Schema, which allows later releases to add values to some enums.

use schemars::Schema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::Event;

impl Event {
    /// Returns the JSON Schema of the event.
    pub fn schema() -> Schema {
        SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<Self>()
    }
}

/// Makes the schema of an enum accept values that a later release adds. `State` and `Severity` may gain none,
/// because a subscriber must understand them to act.
pub(crate) fn allow_later_values(schema: &mut Schema) {
    if let Some(Value::Array(words)) = schema.get_mut("oneOf") {
        let known: Vec<Value> = words.iter().map(|word| word["const"].clone()).collect();
        let description = "A value that a later release has added.";
        words.push(json!({"description": description, "type": "string", "not": {"enum": known}}));
    }
}
