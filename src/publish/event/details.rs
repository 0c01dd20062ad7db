//! The *details* of an event: the extra fields in its JSON, which [`AlertEvent`] doesn't have.
//!
//! Other programs build [`AlertEvent`] and [`Outgoing`] with struct literals, so neither can get a field. The
//! list of headers is the one part of an [`Outgoing`] that can grow. The details travel there as one entry,
//! and move into the payload when the event is written ([`Outgoing::document`]).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AlertEvent, Outgoing};
use crate::decide::impact::{AssetImpact, CatchUp};

/// The entry of [`Outgoing::headers`] that holds the event's [`Details`], as JSON. It is never sent as a NATS
/// header.
pub(super) const DETAILS_HEADER: &str = "Metawatch-Details";

/// The optional fields of an event that are not part of `AlertEvent`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Details {
    /// A longer form of the summary, which adds how many more failures the group can tolerate, the servers'
    /// follow-up responses, and the degraded streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The command that explains the check and what to do; absent once the alert is resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explain: Option<String>,
    /// The row of the check's rule table that gave the verdict, as in `crashed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// How the group's offline peers affect its streams and consumers; absent if the watcher has no inventory
    /// of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<AssetImpact>,
    /// A copy of `impact`, present if the impact may apply only on the watcher's side. Servers that look
    /// offline may still be serving clients behind a partition, or in another cluster of a supercluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_impact: Option<AssetImpact>,
    /// The impact if the replicas on the unresponsive peers don't work. Present if the alert's peer is running
    /// but stuck, which `impact` doesn't count, because sometimes only the server's monitoring is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub possible_impact: Option<AssetImpact>,
    /// The incident ID of the lost quorum (META_006) that this alert is part of. Page only for the lost
    /// quorum. If the peer is still offline once the quorum is restored, an event without this field follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum_incident: Option<String>,
    /// Whether the replicas on a recovered peer have caught up; absent if the watcher has no inventory of the
    /// streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_up: Option<CatchUp>,
    /// The time of the first `resolved` event. Present only in the second one, which reports that the peer's
    /// replicas have caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_at: Option<String>,
    /// When the outage really ended. Present only in the resolution of an alert that was kept open in case
    /// its fault returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub well_since: Option<String>,
    /// Whether the peer's server process outlived the lost quorum that its alert was part of, so that it may only
    /// have been unreachable from the watcher. Present only in such a peer's resolution.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept_running: bool,
}

impl Details {
    /// Parses the details from an event's JSON. Returns empty details if they are invalid.
    pub(crate) fn of_payload(payload: &[u8]) -> Self {
        serde_json::from_slice(payload).unwrap_or_default()
    }

    /// Makes the details smaller by removing one item: first the description, which repeats other fields, and
    /// then the last entry of a list. Returns the key for counting the item in `left_out`.
    pub(super) fn drop_entry(&mut self) -> Option<&'static str> {
        let description = self.description.take().map(|_| "description");
        description.or_else(|| {
            let lists =
                [&mut self.impact, &mut self.local_impact, &mut self.possible_impact].into_iter().flatten();
            (lists.filter_map(|impact| impact.worst.pop()).count() > 0).then_some("worst")
        })
    }
}

/// Serializes a public type and additional fields as one flat JSON object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Extended<B, M> {
    #[serde(flatten)]
    pub(crate) base: B,
    #[serde(flatten)]
    pub(crate) extra_fields: M,
}

impl Outgoing {
    /// Returns the payload to publish: the event together with its JSON-only fields, such as `rule`.
    pub fn document(&self) -> impl Serialize + '_ {
        Extended { base: &self.event, extra_fields: self.details() }
    }

    /// Prepares an event with its details for this subject.
    pub(crate) fn new(subject: String, event: AlertEvent, details: Details) -> Self {
        let mut outgoing = Self { headers: event.headers(&subject), subject, event };
        outgoing.update_details(|none| *none = details);
        outgoing
    }

    /// Returns the headers that are sent with [`Self::document`].
    pub(crate) fn sent_headers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let sent = self.headers.iter().filter(|(name, _)| *name != DETAILS_HEADER);
        sent.map(|(name, value)| (*name, value.as_str()))
    }

    pub(crate) fn details(&self) -> Details {
        let entry = self.headers.iter().find(|(name, _)| *name == DETAILS_HEADER);
        entry.map(|(_, json)| Details::of_payload(json.as_bytes())).unwrap_or_default()
    }

    pub(super) fn set_details(&mut self, details: &Details) {
        self.headers.retain(|(name, _)| *name != DETAILS_HEADER);
        if *details != Details::default() {
            self.headers.extend(serde_json::to_string(details).map(|json| (DETAILS_HEADER, json)));
        }
    }
}
