//! The event's JSON Schema.

use schemars::Schema;
use schemars::generate::SchemaSettings;

use super::Event;

impl Event {
    /// Returns the JSON Schema of the event.
    pub fn schema() -> Schema {
        SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<Self>()
    }
}
