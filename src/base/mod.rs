//! Basic types that every layer uses: names, timestamps, thresholds and log lines.

pub(crate) mod code;
pub(crate) mod duration;
pub(crate) mod extended;
pub(crate) mod failure;
pub(crate) mod log;
pub(crate) mod name;
pub(crate) mod number;
pub(crate) mod rare;
pub(crate) mod rejection;
pub(crate) mod rules;
pub(crate) mod stamp;
pub(crate) mod subject;
pub(crate) mod system_id;
pub(crate) mod text;
mod unknown;

pub(crate) use unknown::{allow_later_values, if_known};
