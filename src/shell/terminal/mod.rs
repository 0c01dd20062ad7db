//! Output to stdout and stderr, and the live view.

pub mod report;
pub mod watch;
