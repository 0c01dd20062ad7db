//! The logic of the commands other than `run`, without their I/O: `forward`, `doctor`, the reports of
//! `ok-to-stop` and `impact`, and the recording format.

pub(crate) mod asset_reports;
pub mod doctor;
pub mod forward;
pub mod recording;
pub(crate) mod stop_report;
