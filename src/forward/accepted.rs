//! Tracks what a webhook, a chat or PagerDuty has accepted, so that deduplication can't swallow a resolution.
//!
//! Suppose that forwarder A delivers a resolution, and our delayed alert arrives after it and opens the page.
//! The webhook then drops our resolution as a duplicate, and the page stays open. The same happens if a
//! watcher with an outdated state file uses an event ID twice.
//!
//! The idempotency key is normally the event ID, so that two forwarders page only once. In the cases above,
//! the event is posted a second time with a unique key (`has_own_key`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::delivery_log::Delivered;
use super::document::Document;
use super::webhook::{Delivery, QUEUES_MAX};
use crate::base::stamp::Stamp;

/// An incident's most recent post that the receiver accepted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AcceptedPost {
    #[serde(rename = "is_end")]
    pub(super) is_resolution: bool,
    pub(super) summary: String,
    /// When the receiver accepted the post, in nanoseconds since 1970.
    at_ns: i64,
    /// Whether any post since the last resolution, including this post, had a unique idempotency key instead
    /// of the plain event ID.
    has_own_key: bool,
    /// The highest event `seq` accepted since the last resolution.
    seq: u64,
    /// The highest event `seq` accepted before the last resolution, for detecting a new page that reuses an
    /// event ID. Reset when the incident pages again.
    earlier_seq: u64,
    /// The instance ID of the watcher that published the first event since the last resolution.
    writer: String,
    /// Whether this process has received every event of the incident since the last resolution.
    #[serde(skip)]
    is_complete: bool,
    /// Whether this process has delivered a critical event since the last resolution.
    #[serde(skip)]
    was_critical: bool,
    /// What was posted; `None` after a restart, because it isn't saved.
    #[serde(skip)]
    pub(super) document: Option<Document>,
}

/// The last post that a receiver accepted for each incident. A resolution removes the entry, unless it had a
/// unique idempotency key. Such a resolution can't be deduplicated, so it may have closed a newer page, which
/// must then be posted again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AcceptedPosts(BTreeMap<String, AcceptedPost>);

impl AcceptedPosts {
    /// Creates placeholder entries for open incidents, for older state files that store only their IDs.
    pub(super) fn of_open<'a>(incidents: impl Iterator<Item = &'a String>) -> Self {
        Self(incidents.take(QUEUES_MAX).map(|id| (id.clone(), AcceptedPost::default())).collect())
    }

    pub(super) fn get(&self, incident: &str) -> Option<&AcceptedPost> {
        self.0.get(incident)
    }

    pub(super) fn incidents(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns a log entry if this accepted post opened or resolved a critical alert. Call this before
    /// [`Self::record`], which overwrites the previous post.
    pub(super) fn delivered(&self, delivery: &Delivery) -> Option<Delivered> {
        let open = self.0.get(&delivery.queue_key).filter(|last| !last.is_resolution);
        let was_critical = open.is_some_and(|open| open.was_critical);
        let is_change = if delivery.is_resolution {
            was_critical || (open.is_some() && !delivery.is_warning)
        } else {
            !was_critical && !delivery.is_warning
        };
        is_change
            .then(|| Delivered { is_resolution: delivery.is_resolution, summary: delivery.summary.clone() })
    }

    /// Records a post that the receiver accepted. If its incident had already resolved or fired again when it
    /// was sent, use [`Self::record_already_over`] instead.
    pub(super) fn record(&mut self, delivery: &Delivery, now: Stamp) {
        let last = self.0.remove(&delivery.queue_key);
        let earlier_seq = match &last {
            Some(last) if delivery.is_resolution => last.earlier_seq.max(last.seq),
            Some(last) if delivery.is_warning => last.earlier_seq,
            Some(_) | None => 0,
        };
        let before = last.filter(|before| !before.is_resolution && !delivery.is_resolution);
        let first =
            || AcceptedPost { writer: delivery.writer.clone(), is_complete: true, ..Default::default() };
        let before = before.unwrap_or_else(first);
        let post = AcceptedPost {
            is_resolution: delivery.is_resolution,
            summary: delivery.summary.clone(),
            at_ns: now.wall_ns(),
            has_own_key: before.has_own_key || delivery.has_own_key,
            seq: before.seq.max(delivery.seq),
            earlier_seq,
            is_complete: before.is_complete && !delivery.has_gap,
            writer: before.writer,
            was_critical: before.was_critical || delivery.is_critical_alert(),
            document: Some(delivery.document.clone()),
        };
        if post.is_resolution && !post.has_own_key {
            return;
        }
        self.insert(delivery, post);
    }

    fn insert(&mut self, delivery: &Delivery, post: AcceptedPost) {
        if self.0.len() >= QUEUES_MAX {
            let least = self.0.iter().min_by_key(|(_, post)| (!post.is_resolution, post.at_ns));
            if let Some(least) = least.map(|(incident, _)| incident.clone()) {
                self.0.remove(&least);
            }
        }
        self.0.insert(delivery.queue_key.clone(), post);
    }

    /// Records an accepted post whose incident had already resolved or fired again. Such a resolution closes
    /// no page, but the webhook has now seen its idempotency key. Its `seq` is remembered, because a watcher
    /// that reverts to an older state will use the same key for the real resolution.
    pub(super) fn record_already_over(&mut self, delivery: &Delivery) {
        if delivery.is_resolution {
            let last = self.0.remove(&delivery.queue_key).unwrap_or_default();
            self.insert(delivery, AcceptedPost { seq: last.seq.max(delivery.seq), ..last });
        }
    }

    /// Whether `delivery` must be posted again with a unique key, because the receiver may have dropped it as
    /// a duplicate. For example, another forwarder delivered the same resolution first, and our delayed alert
    /// then reopened the page.
    pub(super) fn needs_own_key(&self, delivery: &Delivery) -> bool {
        let Some(last) = self.0.get(&delivery.queue_key) else { return false };
        let came_later = last.at_ns > delivery.written_ns;
        // If we missed events, we don't know which event IDs the receiver has seen, and a different watcher
        // process may use one of them again.
        let may_be_outdated = !last.is_complete && last.writer != delivery.writer;
        // Check whether the receiver may have seen this event ID before. If the alert needed a unique
        // idempotency key, assume that its resolution does too.
        let may_be_used = last.has_own_key || (1..=last.seq).contains(&delivery.seq) || may_be_outdated;
        // After a partition, a different watcher may page with event IDs that the previous watcher had
        // already used.
        let pages_with_used_id = !delivery.is_warning && (1..=last.earlier_seq).contains(&delivery.seq);
        !delivery.has_own_key
            && match (last.is_resolution, delivery.is_resolution) {
                (false, true) => came_later || may_be_used,
                (true, false) => came_later || pages_with_used_id,
                (false, false) => pages_with_used_id,
                (true, true) => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_resolutions_are_bounded_and_evict_no_open_page() {
        let delivery = |key: usize, is_end: bool| -> Delivery {
            let saved =
                serde_json::json!({"id": "id", "lane": key.to_string(), "is_end": is_end, "body": "{}"});
            serde_json::from_value(saved).unwrap()
        };
        let mut accepted = AcceptedPosts::default();
        accepted.record(&delivery(0, false), Stamp::new(0, 1));
        (1..=2 * QUEUES_MAX).for_each(|key| accepted.record_already_over(&delivery(key, true)));
        assert_eq!((accepted.0.len(), accepted.0.contains_key("0")), (QUEUES_MAX, true));
    }
}
