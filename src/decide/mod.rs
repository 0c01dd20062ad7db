//! Evaluates the checks against the merged server replies of a poll, and decides which alerts fire and
//! resolve.
//!
//! `check` produces findings, `alert` tracks the lifecycle of each alert, `advice` says what to do about it,
//! and `cadence` schedules the next poll. `stop_gate` implements `ok-to-stop`.

pub(crate) mod advice;
pub(crate) mod alert;
pub(crate) mod asset_text;
pub(crate) mod cadence;
pub(crate) mod catch_up;
pub(crate) mod check;
pub(crate) mod diagnosis;
pub(crate) mod health_requests;
pub(crate) mod impact;
pub(crate) mod inventory;
pub(crate) mod leader_views;
pub(crate) mod lost_data;
pub(crate) mod open_alert;
pub(crate) mod requests;
pub(crate) mod stop_gate;
pub(crate) mod watcher_alerts;
pub(crate) mod watcher_report;
