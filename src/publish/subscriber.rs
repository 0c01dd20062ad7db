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

use std::ops::Deref;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

pub use super::event::details::Details;
use super::event::heartbeat::ActiveIncident;
pub use super::event::heartbeat::Status;
pub use super::event::heartbeat::details::EntryDetails;
use super::event::{self, AlertEvent};
pub use crate::decide::alert::{Reason, State};
pub use crate::decide::catch_up::{CatchUp, CatchUpState};
pub use crate::decide::check::{CauseKind, Grounds, Severity};
pub use crate::decide::diagnosis::Diagnosis;
pub use crate::decide::impact::{AffectedAsset, AssetImpact, ImpactCounts};
pub use crate::observe::replication::Availability;
pub use pager::{PageChange, Pager};

/// A message on `metawatch.alert.>` or `metawatch.critical.>`.
///
/// It dereferences to [`AlertEvent`], so you can write `event.summary`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// What happened, and to which peer or meta group.
    #[serde(flatten)]
    pub base: AlertEvent,
    /// The impact on streams and consumers, and whether the alert is part of a quorum loss.
    #[serde(flatten)]
    pub details: Details,
}

/// A message on `metawatch.heartbeat`.
///
/// It dereferences to [`event::Heartbeat`], so you can write `heartbeat.calm`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Heartbeat {
    /// The state of the system and of its watchers.
    pub base: event::Heartbeat,
    /// Up to 16 open alerts, the most severe first. These are the same alerts as in `base.active`, with all
    /// their fields.
    pub active: Vec<ActiveAlert>,
}

/// An open alert in a heartbeat.
///
/// It dereferences to [`ActiveIncident`], so you can write `alert.check`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActiveAlert {
    /// What the alert is about, and how severe it is.
    #[serde(flatten)]
    pub base: ActiveIncident,
    /// The alert's notification text, and whether the alert is part of a quorum loss.
    #[serde(flatten)]
    pub details: EntryDetails,
}

impl Event {
    /// Returns the streams and consumers that the event lists as unavailable. The list can be incomplete:
    /// [`AssetImpact`] has the counts, and says whether they are complete.
    pub fn unavailable(&self) -> impl Iterator<Item = &AffectedAsset> {
        // Fall back to `local_impact`, because metawatch 0.4.0 omits `impact` when it sends `local_impact`.
        let impact = self.details.impact.as_ref().or(self.details.local_impact.as_ref());
        impact.into_iter().flat_map(|impact| &impact.worst).filter(|asset| asset.is_unavailable())
    }
}

impl<'de> Deserialize<'de> for Heartbeat {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let document = Value::deserialize(deserializer)?;
        Ok(Self {
            base: event::Heartbeat::deserialize(&document).map_err(Error::custom)?,
            active: Vec::deserialize(&document["active"]).map_err(Error::custom)?,
        })
    }
}

impl Serialize for Heartbeat {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut document = serde_json::to_value(&self.base).map_err(serde::ser::Error::custom)?;
        document["active"] = serde_json::to_value(&self.active).map_err(serde::ser::Error::custom)?;
        document.serialize(serializer)
    }
}

impl Deref for Event {
    type Target = AlertEvent;

    fn deref(&self) -> &AlertEvent {
        &self.base
    }
}

impl Deref for Heartbeat {
    type Target = event::Heartbeat;

    fn deref(&self) -> &event::Heartbeat {
        &self.base
    }
}

impl Deref for ActiveAlert {
    type Target = ActiveIncident;

    fn deref(&self) -> &ActiveIncident {
        &self.base
    }
}
