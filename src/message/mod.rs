//! The messages that watchers publish, and what a subscriber makes of them. All of this is the public API.

mod advice;
mod cause;
mod display;
mod event;
mod explanation;
mod heartbeat;
mod impact;
pub(crate) mod incidents;
mod pager;
mod state;

pub use advice::{Advice, AdviceKind};
pub use cause::{Cause, CauseKind};
pub(crate) use event::{EVENT_TYPE, LIST_MAX, NOTES_MAX, SEQ_MAX};
pub use event::{Event, EventEpoch, EventGroup, EventPeer, Evidence, Monitor, PREFIX};
pub use explanation::{Diagnosis, DiagnosisKind, Measure, Unit};
pub(crate) use heartbeat::BLIND_MAX;
pub use heartbeat::{ActiveAlert, Heartbeat, Status};
pub use impact::{AffectedAsset, AssetImpact, Availability, CatchUp, CatchUpState, ImpactCounts};
pub use pager::{PageChange, Pager};
pub use state::{Grounds, Reason, Severity, State};
