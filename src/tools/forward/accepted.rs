//! What a webhook, a chat or PagerDuty has accepted about each incident.
//!
//! The key of a post is the id of its event, so that two forwarders page once. A webhook that drops repeated keys
//! can miss an end that way: another forwarder has posted it before our late beginning, or a watcher with an
//! outdated state file has used its id twice. Only then is an event posted once more, under a key of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::delivery_log::Delivered;
use super::webhook::{Delivery, LANES_MAX};
use crate::base::stamp::Stamp;

/// The last post about one incident.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AcceptedPost {
    pub(super) is_end: bool,
    pub(super) summary: String,
    /// When it was accepted, in nanoseconds since 1970.
    at_ns: i64,
    /// Whether this post, or one since the last end, had a key of its own.
    has_own_key: bool,
    /// The highest seq since the last end.
    seq: u64,
    /// The highest seq before the last end, until the incident pages again.
    earlier_seq: u64,
    /// The watcher that wrote the first post since the last end.
    writer: String,
    /// Whether this process has received every event since then.
    #[serde(skip)]
    is_complete: bool,
    /// Whether this process has delivered a critical event since the last resolution.
    #[serde(skip)]
    was_critical: bool,
    /// The document that was posted; `None` after a restart.
    #[serde(skip)]
    pub(super) body: Option<Arc<str>>,
}

/// The last posts, by incident. An end is forgotten at once, unless it had a key of its own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AcceptedPosts(BTreeMap<String, AcceptedPost>);

impl AcceptedPosts {
    /// Returns the posts of a receiver of which only the open incidents are known.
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

    /// Records a post that was accepted, and was marked as already over. Such an end closes no page, but the webhook
    /// now knows its key. A watcher that goes back to an older state gives the same key to the true end.
    pub(super) fn record_already_over(&mut self, delivery: &Delivery) {
        if delivery.is_end {
            let last = self.0.entry(delivery.lane.clone()).or_default();
            last.seq = last.seq.max(delivery.seq);
        }
    }

    /// Whether our last post may have undone another forwarder's post of this delivery, whose key the receiver then
    /// knows.
    pub(super) fn needs_own_key(&self, delivery: &Delivery) -> bool {
        let Some(last) = self.0.get(&delivery.lane) else { return false };
        let came_later = last.at_ns > delivery.written_ns;
        // A watcher that has started since may repeat ids that were used while we were away.
        let may_be_outdated = !last.is_complete && last.writer != delivery.writer;
        // A beginning has a key of its own if its id was used before, and so may the id of its end be.
        let may_be_used = last.has_own_key || (1..=last.seq).contains(&delivery.seq) || may_be_outdated;
        // The watcher that used these ids was lost behind a cut, and another one uses them for a new page.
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
