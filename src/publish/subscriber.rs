//! Types for a service that subscribes to metawatch: [`Event`], [`Heartbeat`], and a [`Pager`] that decides
//! when to page.
//!
//! To page someone, subscribe to `metawatch.heartbeat` and pass each [`Heartbeat`] to a [`Pager`]. Events add
//! the cause, the advice and the affected streams, but they can be missed or repeated. The [crate
//! documentation](crate) has the dependencies and a complete program.
//!
//! Decode a message with `serde_json::from_slice`. These types accept the messages of every release, and
//! tolerate the fields and enum values that later releases add. [`State`], [`Severity`] and [`Status`] never
//! gain new values.

mod display;
mod pager;

pub use super::event::heartbeat::{ActiveIncident as ActiveAlert, Status};
pub use super::event::{AlertEvent as Event, Heartbeat};
pub use crate::base::rejection::Rejection;
pub use crate::decide::alert::{Reason, State};
pub use crate::decide::catch_up::{CatchUp, CatchUpState};
pub use crate::decide::check::{CauseKind, Grounds, Severity};
pub use crate::decide::diagnosis::Diagnosis;
pub use crate::decide::impact::{AffectedAsset, AssetImpact, ImpactCounts};
pub use crate::observe::replication::Availability;
pub use pager::{PageChange, Pager};
