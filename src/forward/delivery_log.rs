//! The log lines for critical alerts and their resolutions that a receiver has accepted.

use crate::base::log::Line;

/// A delivery to log, because it opened or resolved a critical alert at a receiver. Updates and repeated
/// posts aren't logged.
#[derive(Clone, Debug)]
pub(super) struct Delivered {
    pub(super) is_resolution: bool,
    pub(super) summary: String,
}

impl Delivered {
    pub(super) fn log_line(&self, receiver: &str) -> Line {
        let what = if self.is_resolution { "a resolution" } else { "a critical alert" };
        Line::info(format!("delivered {what} to {receiver}: {}", self.summary))
    }
}
