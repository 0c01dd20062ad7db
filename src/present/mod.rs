//! The state of the system for people and scrapers: reports, the status page, metrics, the terminal.

mod assessment;
pub mod page;
mod peers;
pub mod report;
pub mod screen;
pub mod status;
pub mod table;
mod text;
