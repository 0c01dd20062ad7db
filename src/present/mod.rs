//! Renders the state of the system as reports, Prometheus metrics, the status page and the terminal view.
//!
//! These outputs are built from one `assessment`, so that they agree with each other.

pub(crate) mod anonymous;
pub(crate) mod assessment;
pub(crate) mod asset_reports;
pub(crate) mod assets;
pub(crate) mod page;
mod peers;
pub(crate) mod report;
pub(crate) mod runbook;
pub(crate) mod screen;
pub(crate) mod status;
pub(crate) mod status_document;
pub(crate) mod stop_report;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod text;
