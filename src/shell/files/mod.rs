//! Reads and writes files: state files, recordings of polls, and saved server output.

pub(crate) mod offline;
pub(crate) mod record;
pub(crate) mod state_file;
pub(crate) mod unpack;
