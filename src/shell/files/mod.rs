//! Reads and writes files: state files, recordings of polls, and saved or pasted server output.

pub(crate) mod record;
pub(crate) mod state_file;

#[cfg(feature = "cli")]
mod archive;
#[cfg(feature = "cli")]
mod monitoring_port;
#[cfg(feature = "cli")]
pub(crate) mod offline;
#[cfg(feature = "cli")]
mod pasted;
#[cfg(feature = "cli")]
mod peer_limit;
#[cfg(feature = "cli")]
mod reader;
#[cfg(feature = "cli")]
pub(crate) mod replay;
#[cfg(feature = "cli")]
mod server_index;
#[cfg(feature = "cli")]
mod unpack;
#[cfg(feature = "cli")]
mod values;
