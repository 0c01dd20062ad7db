//! The state of the system for people and scrapers: reports, the status page, metrics, the terminal.

pub(crate) mod assessment;
pub(crate) mod assets;
pub mod page;
mod peers;
pub mod report;
pub(crate) mod runbook;
pub mod screen;
pub mod status;
#[cfg(feature = "shell")]
pub(crate) mod status_document;
pub mod table;
#[cfg(test)]
mod tests;
mod text;
