//! Styled text for terminals.

pub(super) mod command;
pub(super) mod line;
pub(crate) mod names;
pub(crate) mod style;
