//! Evaluates recordings, saved replies, `/jsz` responses and pasted text. The shell opens and unpacks the files.

mod encoding;
mod monitoring_port;
mod pasted;
mod peer_limit;
pub(crate) mod reader;
pub(crate) mod recording;
mod server_index;
pub(crate) mod values;
