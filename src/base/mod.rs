//! Basic types that every layer uses: names, timestamps, thresholds and log lines.

pub(crate) mod code;
pub(crate) mod duration;
pub(crate) mod extended;
pub(crate) mod log;
pub mod name;
pub mod rare;
pub(crate) mod rejection;
pub mod rules;
pub mod stamp;
mod unknown;

pub(crate) use unknown::if_known;
