//! Files that are written and read: state, recordings, captures.

pub mod atomic_file;
pub mod record;
pub mod state_file;

#[cfg(feature = "cli")]
pub mod offline;
#[cfg(feature = "cli")]
pub mod replay;
#[cfg(feature = "cli")]
mod unpack;
