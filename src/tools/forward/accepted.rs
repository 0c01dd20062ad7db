//! Tracks what a webhook, a chat or PagerDuty has accepted, so that deduplication can't swallow a resolution.
//!
//! Suppose that forwarder A delivers a resolution, and our delayed alert arrives after it and opens the page.
//! The webhook then drops our resolution as a duplicate, and the page stays open. The same happens if a
//! watcher with an outdated state file uses an event ID twice.
//!
//! The idempotency key is normally the event ID, so that two forwarders page only once. In the cases above,
//! the event is posted a second time with a unique key (`has_own_key`).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::delivery_log::Delivered;
use super::webhook::{Delivery, LANES_MAX};
use crate::base::stamp::Stamp;

/// The last post about one incident that the receiver accepted. `is_end` marks a resolution.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AcceptedPost {
    pub(super) is_end: bool,
    pub(super) summary: String,
    /// When it was accepted, in nanoseconds since 1970.
    at_ns: i64,
    /// Whether this post, or another since the last resolution, had a unique idempotency key.
    has_own_key: bool,
    /// The highest event `seq` accepted since the last resolution.
    seq: u64,
    /// The highest event `seq` accepted before the last resolution. Reset when the incident pages again.
    earlier_seq: u64,
    /// The instance ID of the watcher that published the first event since the last resolution.
    writer: String,
    /// Whether this process has received every event of the incident since the last resolution.
    #[serde(skip)]
    is_complete: bool,
    /// Whether this process has delivered a critical event since the last resolution.
    #[serde(skip)]
    was_critical: bool,
    /// The document that was posted; `None` after a restart.
    #[serde(skip)]
    pub(super) body: Option<Arc<str>>,
}

/// The last accepted post of each incident. A resolution removes the entry, unless it had a unique
/// idempotency key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AcceptedPosts(BTreeMap<String, AcceptedPost>);

impl AcceptedPosts {
    /// Creates placeholder entries for open incidents, for older state files that store only their IDs.
    pub(super) fn of_open<'a>(incidents: impl Iterator<Item = &'a String>) -> Self {
        Self(incidents.take(LANES_MAX).map(|id| (id.clone(), AcceptedPost::default())).collect())
    }

    pub(super) fn get(&self, incident: &str) -> Option<&AcceptedPost> {
        self.0.get(incident)
    }

    pub(super) fn incidents(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns what to log for an accepted post, if anything. Call this before [`Self::record`].
    pub(super) fn delivered(&self, delivery: &Delivery) -> Option<Delivered> {
        let open = self.0.get(&delivery.lane).filter(|last| !last.is_end);
        let was_critical = open.is_some_and(|open| open.was_critical);
        let is_change = if delivery.is_end {
            was_critical || (open.is_some() && !delivery.is_warning)
        } else {
            !was_critical && !delivery.is_warning
        };
        is_change.then(|| Delivered { is_resolution: delivery.is_end, summary: delivery.summary.clone() })
    }

    /// Records a post that was accepted, and was not marked as already over.
    pub(super) fn record(&mut self, delivery: &Delivery, now: Stamp) {
        let last = self.0.remove(&delivery.lane);
        let earlier_seq = match &last {
            Some(last) if delivery.is_end => last.earlier_seq.max(last.seq),
            Some(last) if delivery.is_warning => last.earlier_seq,
            Some(_) | None => 0,
        };
        let before = last.filter(|before| !before.is_end && !delivery.is_end);
        let first =
            || AcceptedPost { writer: delivery.writer.clone(), is_complete: true, ..Default::default() };
        let before = before.unwrap_or_else(first);
        let post = AcceptedPost {
            is_end: delivery.is_end,
            summary: delivery.summary.clone(),
            at_ns: now.wall_ns(),
            has_own_key: before.has_own_key || delivery.has_own_key,
            seq: before.seq.max(delivery.seq),
            earlier_seq,
            is_complete: before.is_complete && !delivery.has_gap,
            writer: before.writer,
            was_critical: before.was_critical || delivery.is_critical_alert(),
            body: Some(delivery.body.clone()),
        };
        if post.is_end && !post.has_own_key {
            return;
        }
        if self.0.len() >= LANES_MAX {
            let least = self.0.iter().min_by_key(|(_, post)| (!post.is_end, post.at_ns));
            if let Some(least) = least.map(|(incident, _)| incident.clone()) {
                self.0.remove(&least);
            }
        }
        self.0.insert(delivery.lane.clone(), post);
    }

    /// Records an accepted post that was marked as already over. Such a resolution closes no page, but the
    /// webhook has now seen its key. A watcher that reverts to an older state reuses that key for the real
    /// resolution.
    pub(super) fn record_already_over(&mut self, delivery: &Delivery) {
        if delivery.is_end {
            let last = self.0.entry(delivery.lane.clone()).or_default();
            last.seq = last.seq.max(delivery.seq);
        }
    }

    /// Whether `delivery` must be posted again with a unique key, because the receiver may have dropped it as
    /// a duplicate. For example, another forwarder delivered it first, and our previous post then undid it.
    pub(super) fn needs_own_key(&self, delivery: &Delivery) -> bool {
        let Some(last) = self.0.get(&delivery.lane) else { return false };
        let came_later = last.at_ns > delivery.written_ns;
        // A different watcher process may reuse the IDs of events that this forwarder missed.
        let may_be_outdated = !last.is_complete && last.writer != delivery.writer;
        // An alert gets a unique key if its ID was used before, in which case its resolution's ID may have
        // been too.
        let may_be_used = last.has_own_key || (1..=last.seq).contains(&delivery.seq) || may_be_outdated;
        // The watcher that used these IDs was lost in a partition, and another watcher is reusing them for a
        // new page.
        let pages_with_used_id = !delivery.is_warning && (1..=last.earlier_seq).contains(&delivery.seq);
        !delivery.has_own_key
            && match (last.is_end, delivery.is_end) {
                (false, true) => came_later || may_be_used,
                (true, false) => came_later || pages_with_used_id,
                (false, false) => pages_with_used_id,
                (true, true) => false,
            }
    }
}
