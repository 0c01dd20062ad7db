//! Reads and writes files: state files, recordings of polls, and saved server output.

pub(crate) mod record;
pub(crate) mod state_file;

#[cfg(feature = "cli")]
pub(crate) mod offline;
#[cfg(feature = "cli")]
pub(crate) mod unpack;
