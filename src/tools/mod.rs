//! What works beside a watcher: forwarding, the doctor, recordings.

pub mod doctor;
pub mod forward;
pub mod recording;
