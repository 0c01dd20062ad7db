//! Styled text for terminals.

pub(super) mod line;
pub mod style;
