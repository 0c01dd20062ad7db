//! What an epoch and the open alerts mean together.

mod status;

pub use status::Status;
