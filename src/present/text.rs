//! Styled text for terminals.

pub(super) mod command;
pub(crate) mod line;
pub(crate) mod names;
pub(crate) mod style;
