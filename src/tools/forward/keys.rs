//! Lets a webhook that drops repeated keys see the end of every page that it saw begin.
//!
//! The key of a post is the id of its event, so that two forwarders page once. But the receiver may know the id of an
//! end already: another forwarder has posted it before our late beginning, or a watcher with an outdated state file
//! has used it twice. So unless we have posted a whole incident in order and in time, its end is posted once more,
//! under a key that nobody else uses. Such an end may in turn overtake a new beginning, which is then repeated, too.

use std::collections::BTreeMap;

use super::webhook::{Delivery, LANES_MAX};
use crate::base::stamp::Stamp;

fn remember<T>(map: &mut BTreeMap<String, T>, incident: &str, value: T) {
    if map.len() >= LANES_MAX && !map.contains_key(incident) {
        map.pop_first();
    }
    map.insert(incident.to_owned(), value);
}

/// For each incident, the seq of its last event; `None` once one was missed or came twice.
#[derive(Clone, Debug, Default)]
pub(super) struct EventSequences(BTreeMap<String, Option<u64>>);

impl EventSequences {
    /// Takes in an event, or `None` for what only heartbeats show. Returns whether the incident has a gap.
    pub(super) fn has_gap_after(&mut self, incident: &str, seq: Option<u64>) -> bool {
        let next = self.0.get(incident).copied().unwrap_or(Some(0)).map(|last| last + 1);
        let last = seq.filter(|_| seq == next);
        remember(&mut self.0, incident, last);
        last.is_none()
    }
}

/// What may have overruled a newer post of another forwarder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    LateBeginning,
    EndWithOwnKey,
}

/// The doubts about one receiver, by incident.
#[derive(Clone, Debug, Default)]
pub(super) struct Doubts(BTreeMap<String, Doubt>);

impl Doubts {
    /// Takes in a post that was accepted, and was not marked as already over. Returns whether to repeat it.
    pub(super) fn needs_repetition(&mut self, delivery: &Delivery, now: Stamp) -> bool {
        let Delivery { lane, is_end, has_own_key, has_gap, .. } = delivery;
        let is_late = delivery.in_time_until.is_none_or(|until| now.has_reached(until));
        let before = self.0.remove(lane);
        let (doubt, is_repeated) = if *is_end {
            (has_own_key.then_some(Doubt::EndWithOwnKey), *has_gap || before == Some(Doubt::LateBeginning))
        } else {
            let stays = before == Some(Doubt::LateBeginning);
            let doubt = (is_late || *has_own_key || stays).then_some(Doubt::LateBeginning);
            (doubt, is_late && before == Some(Doubt::EndWithOwnKey))
        };
        doubt.into_iter().for_each(|doubt| remember(&mut self.0, lane, doubt));
        is_repeated && !has_own_key
    }
}
