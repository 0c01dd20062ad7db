//! Adds fields to a JSON document.

use serde::Serialize;

/// Serializes two values as one flat JSON object.
#[derive(Debug, Serialize)]
pub(crate) struct Extended<B, M> {
    #[serde(flatten)]
    pub(crate) base: B,
    #[serde(flatten)]
    pub(crate) extra_fields: M,
}
