//! The extra JSON fields of each open alert in a heartbeat, which [`ActiveIncident`] doesn't have.
//!
//! Other programs build [`ActiveIncident`] with struct literals, so it cannot get a field. The extra fields
//! (*details*) are passed alongside the heartbeat, and are added to its `active` list when it is serialized.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{ActiveIncident, Heartbeat};
use crate::base::rejection::Rejection;
use crate::publish::event::Extended;

/// The optional fields of an open alert in a heartbeat, which let a pager work from heartbeats alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntryDetails {
    /// The notification text, as in the alert's events. Only critical alerts have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The incident ID of the lost quorum that this alert is part of. Page only for the lost quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum_incident: Option<String>,
    /// How often the alert has reopened after a resolution, as in its events; absent if never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flaps: Option<u32>,
}

/// The JSON fields of a heartbeat that the public [`Heartbeat`] doesn't have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListDetails {
    /// The additional fields of each listed alert, by incident ID.
    pub(crate) entries: BTreeMap<String, EntryDetails>,
    /// Set while the servers reject the watcher's credentials. The watcher can then still publish heartbeats
    /// only if it has a separate connection for alerts.
    pub(crate) credentials_rejected: Option<Rejection>,
}

#[derive(Default, Serialize, Deserialize)]
struct HeartbeatFields {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::base::if_known")]
    credentials_rejected: Option<Rejection>,
}

impl ListDetails {
    /// Parses the details from a heartbeat's JSON. Invalid details are left empty.
    pub(crate) fn of_payload(payload: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct List {
            active: Vec<Extended<ActiveIncident, EntryDetails>>,
        }
        let entries = serde_json::from_slice(payload).map(|list: List| list.active).unwrap_or_default();
        let HeartbeatFields { credentials_rejected } = serde_json::from_slice(payload).unwrap_or_default();
        let entries = entries.into_iter().map(|entry| (entry.base.incident, entry.extra_fields)).collect();
        Self { entries, credentials_rejected }
    }

    /// Returns the JSON of a heartbeat with these details.
    pub(crate) fn document(&self, heartbeat: &Heartbeat) -> serde_json::Result<Box<RawValue>> {
        let with_details = |entry: &ActiveIncident| Extended {
            base: entry.clone(),
            extra_fields: self.entries.get(&entry.incident).cloned().unwrap_or_default(),
        };
        let list = serde_json::to_string(&heartbeat.active.iter().map(with_details).collect::<Vec<_>>())?;
        let rest = serde_json::to_string(&Extended {
            base: Heartbeat { active: Vec::new(), ..heartbeat.clone() },
            extra_fields: HeartbeatFields { credentials_rejected: self.credentials_rejected },
        })?;
        // Splice the `active` list into the JSON as text, because `serde_json::Value` would reorder the
        // fields. The placeholder `"active":[]` can't occur inside a name or note, where quotes are escaped.
        RawValue::from_string(rest.replacen(r#""active":[]"#, &format!(r#""active":{list}"#), 1))
    }

    /// Shrinks the heartbeat by removing the summary of the last alert in `entries` that still has one.
    /// Returns false if no summary was left.
    pub(super) fn drop_last_summary(&mut self, entries: &[ActiveIncident]) -> bool {
        let summary = |entry: &ActiveIncident| self.entries.get_mut(&entry.incident)?.summary.take();
        entries.iter().rev().find_map(summary).is_some()
    }
}
