//! How far the stream replicas of a peer that has returned are behind the others.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::name::{printable, thousands};
use crate::base::stamp::{human_duration, millis};
use crate::observe::inventory::{Inventory, Placement};
use crate::observe::view::PeerView;

/// A catch-up without progress for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(180);

/// How far the stream replicas of a peer are behind the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CatchUp {
    /// The name of the peer.
    pub(crate) peer: String,
    /// `caught_up`, `catching_up`, `stalled`, or `unknown` if it has not listed its streams since it returned.
    pub(crate) state: String,
    /// How many of its streams are behind.
    pub(crate) streams: u64,
    /// How many messages they lack.
    pub(crate) messages: u64,
    /// How much it has made up of the largest backlog that was measured.
    pub(crate) percent: u64,
    /// For how long none of those streams has moved, in milliseconds.
    pub(crate) stalled_ms: u64,
}

impl CatchUp {
    /// Returns the state of a peer that has nothing to catch up.
    pub(crate) fn done(peer: String) -> Self {
        Self { peer, state: "caught_up".to_owned(), percent: 100, ..Self::default() }
    }

    /// Returns the state of an answering peer; `None` if it has nothing to catch up.
    pub(crate) fn pending(peer: &PeerView, inventory: &Inventory) -> Option<Self> {
        let Some(holder) = inventory.measured(peer) else {
            let shared =
                |Placement { members, .. }: &Placement| members.len() > 1 && members.contains(&peer.id);
            let unknown = || Self { peer: peer.label(), state: "unknown".to_owned(), ..Self::default() };
            return inventory.placements.iter().any(shared).then(unknown);
        };
        let backlog = holder.backlog.as_ref()?;
        // Time since the last measurement is no evidence of a stall.
        let stalled = between(backlog.moved_ns, holder.listed_ns);
        let made_up = backlog.peak.saturating_sub(backlog.messages);
        Some(Self {
            peer: peer.label(),
            state: if stalled >= STALLED_AFTER { "stalled" } else { "catching_up" }.to_owned(),
            streams: backlog.streams,
            messages: backlog.messages,
            percent: (made_up.saturating_mul(100) / backlog.peak.max(1)).min(99),
            stalled_ms: millis(stalled),
        })
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_ms >= millis(STALLED_AFTER)
    }

    /// Returns the state as a sentence.
    pub(crate) fn words(&self) -> String {
        let peer = printable(&self.peer);
        let behind =
            format!("{}, {} behind", counted(self.streams, "stream"), counted(self.messages, "message"));
        match self.state.as_str() {
            "caught_up" => format!("{peer} has caught up"),
            "catching_up" if self.percent == 0 => format!("{peer} is catching up: {behind}"),
            "catching_up" => format!("{peer} is catching up: {behind} ({} % done)", self.percent),
            "stalled" => {
                let stalled = human_duration(Duration::from_millis(self.stalled_ms));
                format!("{peer} has made no progress in catching up for {stalled}: {behind}")
            }
            _ => format!("{peer} may still be catching up"),
        }
    }
}

/// Returns the time between two readings of wall clocks; zero if they disagree about the order.
pub(super) fn between(earlier_ns: i64, later_ns: i64) -> Duration {
    Duration::from_nanos(u64::try_from(later_ns.saturating_sub(earlier_ns)).unwrap_or(0))
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(count), if count == 1 { "" } else { "s" })
}
