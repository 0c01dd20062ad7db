//! Tells a system ID that a watcher generated from a name that the user gave.

pub(crate) const GENERATED_ID_LEN: usize = 16;

/// Whether a system ID looks generated rather than chosen with `--system`. A generated ID is not worth
/// showing to users.
pub(crate) fn looks_generated(id: &str) -> bool {
    id.len() == GENERATED_ID_LEN
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && id.bytes().any(|byte| byte.is_ascii_uppercase())
}
