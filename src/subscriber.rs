//! Types for a service that subscribes to metawatch: [`Event`], [`Heartbeat`], and a [`Pager`] that decides
//! when to page.
//!
//! To page someone, subscribe to `metawatch.heartbeat` and pass each [`Heartbeat`] to a [`Pager`]. Events add
//! the cause, the advice and the affected streams, but they can be missed or repeated. The [crate
//! documentation](crate) has the dependencies and a complete program.
//!
//! Decode a message with `serde_json::from_slice`. These types accept the messages of 1.1.3 and later, and the
//! events that any release has stored. They tolerate the fields and enum values that later releases add.
//! [`State`], [`Severity`] and [`Status`] never gain new values.

pub use crate::base::rejection::Rejection;
pub use crate::message::{
    ActiveAlert, Advice, AdviceKind, AffectedAsset, AssetImpact, Availability, CatchUp, CatchUpState, Cause,
    CauseKind, Diagnosis, DiagnosisKind, Event, EventEpoch, EventGroup, EventPeer, Evidence, Grounds,
    Heartbeat, ImpactCounts, Measure, Monitor, PageChange, Pager, Reason, Severity, State, Status, Unit,
};
