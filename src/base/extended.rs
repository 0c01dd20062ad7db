//! Adds fields to a JSON document.

use schemars::JsonSchema;
use serde::Serialize;

/// Serializes two values as one flat JSON object.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "{B}With{M}", description = "")]
pub(crate) struct Extended<B, M> {
    #[serde(flatten)]
    pub(crate) base: B,
    #[serde(flatten)]
    pub(crate) extra_fields: M,
}
