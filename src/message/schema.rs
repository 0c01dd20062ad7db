//! The event's JSON Schema, which allows later releases to add values to some enums.

use schemars::Schema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::Event;

/// The enums that may gain values. `State` and `Severity` may not, because a subscriber must understand them
/// to act.
const OPEN_LISTS: [&str; 5] = ["CauseKind", "DiagnosisKind", "Grounds", "Reason", "Unit"];

impl Event {
    /// Returns the JSON Schema of the event.
    pub fn schema() -> Schema {
        let generator = SchemaSettings::draft2020_12().into_generator();
        let mut schema = generator.into_root_schema_for::<Self>();
        for list in OPEN_LISTS {
            if let Some(Value::Array(words)) = schema.pointer_mut(&format!("/$defs/{list}/oneOf")) {
                let known: Vec<Value> = words.iter().map(|word| word["const"].clone()).collect();
                let description = "A value that a later release has added.";
                words.push(json!({"description": description, "type": "string", "not": {"enum": known}}));
            }
        }
        schema
    }
}
