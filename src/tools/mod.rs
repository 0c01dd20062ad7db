//! What works beside a watcher: forwarding, the doctor, recordings.

pub(crate) mod asset_reports;
pub mod doctor;
pub mod forward;
pub mod recording;
pub(crate) mod stop_report;
