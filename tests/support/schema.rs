//! Validates JSON against a schema.

use serde_json::Value;

/// A compiled JSON Schema (draft 2020-12).
pub(crate) struct Schema(boon::Schemas, boon::SchemaIndex);

impl Schema {
    pub(crate) fn new(text: &str) -> Self {
        let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
        compiler.set_default_draft(boon::Draft::V2020_12);
        compiler
            .add_resource("urn:metawatch:event", serde_json::from_str(text).expect("JSON"))
            .expect("a schema");
        let index = compiler.compile("urn:metawatch:event", &mut schemas).expect("a valid schema");
        Self(schemas, index)
    }

    /// Returns the validation error, if the value is invalid.
    pub(crate) fn violation(&self, value: &Value) -> Option<String> {
        self.0.validate(value, self.1).err().map(|error| format!("{error:#}"))
    }
}
