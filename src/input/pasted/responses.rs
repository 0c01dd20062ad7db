//! Finds the complete `/jsz` responses and server replies in a paste. Unlike tables and excerpts, they have timestamps.

use std::ops::Range;

use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::input::recording::items::{InvalidItem, item_of};
use crate::input::recording::{Item, items};

#[derive(Default)]
pub(super) struct Responses<'a> {
    /// Responses from any endpoint of the monitoring port.
    from_monitoring_port: Vec<&'a RawValue>,
    /// Replies over NATS, including those in recorded polls.
    pub(super) replies: Vec<&'a RawValue>,
    /// The position of each recognized JSON value in the text.
    pub(super) ranges: Vec<Range<usize>>,
}

impl<'a> Responses<'a> {
    pub(super) fn find(text: &'a [u8]) -> Self {
        let (mut found, mut values) = (Self::default(), items(text, 1));
        for (line, value) in std::iter::from_fn(|| values.next_value(true)).flatten() {
            match item_of(value, line) {
                Ok(Item::Epoch(epoch)) => found.replies.extend(epoch.replies),
                Ok(Item::Jsz(reply)) => found.replies.push(reply),
                Err(InvalidItem::OfMonitoringPort) => found.from_monitoring_port.push(value),
                Ok(Item::Statsz(_)) | Err(InvalidItem::Newer(_)) => {}
                Err(InvalidItem::Other(_)) => continue,
            }
            let start = value.get().as_ptr().addr() - text.as_ptr().addr();
            found.ranges.push(start..start + value.get().len());
        }
        found
    }

    /// Whether a response from the monitoring port describes a meta group.
    pub(super) fn has_jsz(&self) -> bool {
        self.from_monitoring_port.iter().any(|response| jsz_at(response, "").is_some())
    }

    /// Returns every response or reply that describes a meta group, in the format of `/jsz`.
    pub(super) fn as_jsz(&self) -> impl Iterator<Item = Box<RawValue>> {
        let of_replies = self.replies.iter().filter_map(|reply| jsz_at(reply, "/data"));
        self.from_monitoring_port.iter().filter_map(|response| jsz_at(response, "")).chain(of_replies)
    }
}

fn jsz_at(value: &RawValue, pointer: &str) -> Option<Box<RawValue>> {
    let value: Value = serde_json::from_str(value.get()).ok()?;
    to_raw_value(value.pointer(pointer).filter(|jsz| jsz["meta_cluster"].is_object())?).ok()
}
