//! Output to stdout and stderr, and the live view.

pub(crate) mod report;
pub(crate) mod watch;
