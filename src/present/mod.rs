//! The state of the system for people and scrapers: reports, the status page, metrics, the terminal.

pub mod report;
pub mod screen;
pub mod status;
