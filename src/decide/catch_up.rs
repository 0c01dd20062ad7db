//! How far the stream replicas of a peer that has returned are behind the others.

use std::time::Duration;

use super::asset_text::{counted, some_names};
use crate::base::stamp::{between, human_duration, millis};
use crate::base::text::printable;
use crate::message::{CatchUp, CatchUpState};
use crate::observe::inventory::{Inventory, MessageLoss, Placement};
use crate::observe::view::PeerView;

/// A catch-up without progress for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_mins(3);

impl CatchUp {
    /// Returns the state of a peer that has nothing to catch up.
    pub(crate) fn done(peer: String) -> Self {
        Self { peer, state: CatchUpState::CaughtUp, percent: 100, ..Self::default() }
    }

    /// Returns the catch-up state of a responding peer; `None` if it has nothing to catch up. The result
    /// includes the message losses that were found at `since_ns` or later, with stream names if `names` is
    /// set.
    pub(crate) fn pending(
        peer: &PeerView,
        inventory: &Inventory,
        since_ns: i64,
        names: bool,
    ) -> Option<Self> {
        let unknown = Self { peer: peer.label(), state: CatchUpState::Unknown, ..Self::default() };
        let Some(host) = inventory.measured(peer) else {
            let has_some = |it: &Placement| it.members.contains(&peer.id);
            return inventory.placements.iter().any(has_some).then_some(unknown);
        };
        let incomplete = inventory.placements.iter().filter(|it| it.condition.is_incomplete(peer.id));
        let (starting, lacking): (Vec<_>, Vec<_>) = incomplete.partition(|it| inventory.may_be_starting(it));
        let lacking = Some(lacking.iter().map(|it| it.totals().0).sum()).filter(|streams| *streams > 0);
        let is_its = |loss: &&MessageLoss| loss.found_ns >= since_ns && loss.runs.contains(&peer.server_id);
        let losses = || inventory.losses.iter().filter(is_its);
        let count = losses().fold(0_u64, |count, loss| count.saturating_add(loss.streams));
        let first = losses().flat_map(|loss| &loss.named).next().filter(|_| names);
        let streams =
            first.map_or_else(|| counted(count, "stream"), |first| some_names(&first.name(), count));
        let lost_messages = count > 0;
        let found =
            Self { lacking, lost_messages, lost_streams: lost_messages.then_some(streams), ..unknown };
        let Some(backlog) = &host.backlog else {
            let is_in_doubt = host.may_be_behind
                || starting.iter().any(|it| it.totals().0 > 0)
                || inventory.in_doubt.contains(&peer.id);
            return (lacking.is_some() || lost_messages || is_in_doubt).then_some(found);
        };
        // Measure the stall only up to the peer's last stream listing, because it may have made progress
        // since.
        let stalled = between(backlog.moved_ns, host.listed_ns);
        let made_up = backlog.peak.saturating_sub(backlog.messages);
        Some(Self {
            state: if stalled >= STALLED_AFTER { CatchUpState::Stalled } else { CatchUpState::CatchingUp },
            streams: backlog.streams,
            messages: backlog.messages,
            percent: (made_up.saturating_mul(100) / backlog.peak.max(1)).min(99),
            stalled_ms: millis(stalled),
            ..found
        })
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.state == CatchUpState::Stalled
    }

    /// Whether nothing is left to catch up, but messages are lost.
    pub(crate) fn is_only_a_loss(&self) -> bool {
        self.lost_messages && self.streams == 0 && self.lacking.is_none()
    }

    /// Returns the message loss, if any, as a sentence. It does not name the peer, which may only have
    /// replicated a stream that was already empty.
    pub(crate) fn describe_loss(&self) -> Option<String> {
        let streams = printable(self.lost_streams.as_deref().unwrap_or("a stream"));
        self.lost_messages.then(|| format!("{streams} lost messages"))
    }

    /// Describes the peer's catch-up progress and any lost messages in one sentence.
    pub(crate) fn description(&self) -> String {
        let peer = printable(&self.peer);
        let behind =
            format!("{}, {} behind", counted(self.streams, "stream"), counted(self.messages, "message"));
        let progress = match self.state {
            CatchUpState::CaughtUp => Some("has caught up".to_owned()),
            CatchUpState::CatchingUp if self.percent == 0 => Some(format!("is catching up: {behind}")),
            CatchUpState::CatchingUp => Some(format!("is catching up: {behind} ({}% done)", self.percent)),
            CatchUpState::Stalled => {
                let stalled = human_duration(Duration::from_millis(self.stalled_ms));
                Some(format!("has made no progress catching up for {stalled}: {behind}"))
            }
            CatchUpState::Unknown => None,
        };
        let lacking =
            self.lacking.map(|streams| format!("has no complete replica of {}", counted(streams, "stream")));
        let own = lacking.into_iter().chain(progress).reduce(|all, part| all + ", and " + &part);
        let parts =
            self.describe_loss().into_iter().chain(own.map(|description| format!("{peer} {description}")));
        parts
            .reduce(|all, part| all + ", and " + &part)
            .unwrap_or_else(|| format!("{peer} may still be catching up"))
    }
}
