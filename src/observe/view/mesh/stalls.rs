//! Routes that stay open, but deliver nothing. If a network drops the packets between two servers, they keep
//! their route until its pings fail, for about 90 s.
//!
//! Every server sends its statistics to all others every 10 s, or every 30 s before 2.10.21 (nats-server
//! `server/events.go`, `statsHBInterval`). So the number of messages received over a route never stands still
//! for longer, even between two followers in an idle system.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::name::PeerId;
use crate::base::rules::ROUTE_IDLE_MAX;
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::view::PeerView;
use crate::observe::wire::{RouteTo, Traffic, version};

/// Replaces [`ROUTE_IDLE_MAX`] for servers before 2.10.21.
const IDLE_MAX_OF_OLD: Duration = Duration::from_secs(33);
/// Once an idle route is within this time of counting as stalled, every epoch requests its message count.
const STALL_CHECK_WINDOW: Duration = Duration::from_secs(4);

/// The message counter of a route in one direction.
#[derive(Clone, Debug)]
struct ReceivedCount {
    route: RouteTo,
    /// Since when the route has been idle while both servers ran; `None` until we have seen it deliver.
    since: Option<Stamp>,
    /// Whether the route counts as stalled, or will within [`STALL_CHECK_WINDOW`] if it stays idle.
    is_uncertain: bool,
    is_stalled: bool,
}

/// The message counters of all routes, by receiver and sender.
#[derive(Clone, Debug, Default)]
pub(super) struct RouteStalls(BTreeMap<[PeerId; 2], ReceivedCount>);

impl RouteStalls {
    pub(super) fn is_stalled(&self, receiver: PeerId, sender: PeerId) -> bool {
        self.0.get(&[receiver, sender]).is_some_and(|count| count.is_stalled)
    }

    /// Whether a route is stalled or nearly so, in which case every epoch should request `STATSZ`.
    pub(super) fn is_uncertain(&self) -> bool {
        self.0.values().any(|count| count.is_uncertain)
    }

    /// Whether we have seen every route deliver a message. Until then, it may have stalled before we first looked.
    pub(super) fn have_all_delivered(&self) -> bool {
        self.0.values().all(|count| count.since.is_some())
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(PeerId) -> bool) {
        self.0.retain(|ends, _| ends.iter().all(|end| is_member(*end)));
    }

    /// Records the route from `sender` that `receiver` reports, if any.
    pub(super) fn record(
        &mut self,
        [receiver, sender]: [&PeerView; 2],
        route: Option<&RouteTo>,
        epoch: &EpochData,
    ) {
        let ends = [receiver.id, sender.id];
        let (before, Some(route)) = (self.0.remove(&ends), route.filter(|it| it.has_counts())) else {
            return;
        };
        let fresh = |route, since| ReceivedCount { route, since, is_uncertain: false, is_stalled: false };
        let Some(mut count) = before else {
            self.0.insert(ends, fresh(route.clone(), None));
            return;
        };
        match count.route.advance(route) {
            Traffic::Received(_) => count = fresh(count.route, Some(epoch.closed)),
            Traffic::Reconnected => {
                count = fresh(count.route, (!route.is_only_attempted()).then_some(epoch.closed))
            }
            // A frozen or isolated server sends nothing either, and neither does one in lame duck mode (nats-server
            // 2.15, `server/events.go`, `limitStatsz`), so this time doesn't count against the route.
            Traffic::Idle if !sender.is_alive() || sender.has_announced_stop() => {
                (count.since, count.is_uncertain) = (count.since.and(Some(epoch.closed)), false);
            }
            Traffic::Idle => {
                let idle = count.since.map_or(Duration::ZERO, |since| epoch.opened.since(since));
                let limit = idle_max(sender, receiver);
                count.is_stalled |= idle > limit;
                count.is_uncertain = idle + STALL_CHECK_WINDOW > limit;
            }
        }
        self.0.insert(ends, count);
    }
}

/// Returns how long a working route may be idle. That depends on the sender's version, for which the
/// receiver's version stands in if the sender doesn't respond.
fn idle_max(sender: &PeerView, receiver: &PeerView) -> Duration {
    let is_new = sender.version().or(receiver.version()).is_some_and(version::has_frequent_heartbeats);
    if is_new { ROUTE_IDLE_MAX } else { IDLE_MAX_OF_OLD }
}
