//! What other servers report about their connections to a peer that does not respond to us: whether they hold
//! one, and whether they receive anything over it.
//!
//! Source: `STATSZ` of nats-server, measured on 2.10.25, 2.12.8 and 2.15.1. Within 0.5 s after `kill -9`, no
//! server lists a route or a gateway connection to the killed server any more. While a server is frozen, both
//! remain. Every follower receives a message from its leader each second. Between two followers, a route can
//! be idle for 12.5 s in a healthy system.

use std::collections::BTreeMap;
use std::time::Duration;

use super::silence::SilenceTracker;
use crate::base::name::Name;
use crate::base::rules::{
    DISCONNECTED_MIN, HEARD_LATELY, RECONNECT_MAX, SILENCE_MIN, STANDING_EPOCHS_MIN, STANDSTILL_MIN,
};
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::view::Symptoms;
use crate::observe::view::ages::TrackerFields;
use crate::observe::view::observation::Observation;
use crate::observe::wire::{RouteTo, Server, Traffic};

/// Servers close a route after two unanswered pings, 30 s apart by default (nats-server `server/client.go`).
pub(crate) const ROUTE_TIMEOUT_MIN: Duration = Duration::from_mins(1);
/// The maximum number of servers for which the count of messages received from one peer is tracked.
const COUNTED_MAX: usize = 256;
/// The messages per second at which a route counts as flooded. An idle server sends only a few.
const FLOOD_MIN: u128 = 500;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RouteTracker {
    state: State,
    /// Like `state`, but also updated when the responding servers may be the minority side of a partition.
    our_side: State,
    /// For how many epochs no responding server held a connection to the peer, even if few responded.
    closed_epochs: u32,
    /// The first and the last of the consecutive epochs in which some server has listed a connection to the peer
    /// that has delivered a message.
    held: Option<(Stamp, Stamp)>,
    /// Whether a server that has run since the peer last responded has lost its connection to it.
    pub(crate) closed_at_survivor: bool,
    were_held: bool,
    /// Whether the connections were closed for long enough to show that the peer is down.
    pub(super) were_lost: bool,
    /// Whether connections stayed open to a peer that showed no activity. The other servers close those
    /// themselves, when a write or their pings time out (measured: after 85 to 92 s with the default pings),
    /// which is no evidence of a crash.
    pub(crate) went_stale: bool,
    /// The first epoch in which the peer showed activity again after its connections went stale (open but
    /// idle).
    pub(crate) revived: Option<Stamp>,
    /// Whether the connections stayed open long enough for a ping timeout to explain their closing. Unlike
    /// `went_stale`, this covers a one-way partition, in which the peer keeps sending.
    pub(crate) outlived_pings: bool,
    flooded: bool,
    /// How many messages each server has received from the peer, by server ID.
    received: BTreeMap<Name, TrafficCounter>,
    /// The cluster of a peer that has never responded, inferred from the servers that have a route to it.
    pub(crate) cluster: Option<Name>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum State {
    #[default]
    Open,
    /// All connections to the peer were lost at this time, so recently that they may still reconnect.
    BrieflyLost(Stamp),
    /// All connections to the peer were lost at this time, and this many epochs have confirmed the loss.
    Lost(Stamp, u32),
}

impl State {
    /// Returns since when and for how many epochs the connections have been lost. A brief loss counts as one
    /// epoch.
    fn lost(self) -> Option<(Stamp, u32)> {
        match self {
            Self::Open => None,
            Self::BrieflyLost(since) => Some((since, 1)),
            Self::Lost(since, epochs) => Some((since, epochs)),
        }
    }

    fn is_lasting(self) -> bool {
        matches!(self, Self::Lost(_, STANDING_EPOCHS_MIN..))
    }

    /// Records an epoch in which no server has a connection to the peer.
    fn on_lost(&mut self, epoch: &EpochData, silence: &SilenceTracker) {
        let EpochData { opened, closed, .. } = *epoch;
        let (since, epochs) = self.lost().unwrap_or((opened, 0));
        // Measure from the loss of the connections, not from the start of the silence, which may be seconds
        // earlier if a response was lost. Require a longer loss if the leader heard from the peer during the
        // silence, because the silence then doesn't show when the peer failed.
        let least = if silence.leader_heard_until.is_some() { SILENCE_MIN } else { DISCONNECTED_MIN };
        // Count the peer's silence only until this poll's request was sent. A request without a route is dropped
        // at once, and the peer may have reconnected while the poll waited for other servers' replies.
        let asked_for = silence.streak().map_or(Duration::ZERO, |streak| opened.since(streak.since));
        let is_brief = closed.since(since) < least || asked_for < RECONNECT_MAX;
        *self = if is_brief { Self::BrieflyLost(since) } else { Self::Lost(since, epochs.saturating_add(1)) };
    }
}

/// The number of messages that one server has received from the peer.
#[derive(Clone, Debug, PartialEq)]
struct TrafficCounter {
    server: Name,
    route: RouteTo,
    /// The end of the first epoch that showed the current count.
    since: Stamp,
    /// The start of the last epoch that showed the current count. The server may have received more since.
    until: Stamp,
    /// Whether the last change was traffic, rather than a new connection.
    grew: bool,
}

impl RouteTracker {
    /// Whether the peer has exceeded [`FLOOD_MIN`] messages per second on a route since it stopped
    /// responding, and is still sending.
    pub(crate) fn is_flooding(&self) -> bool {
        self.flooded && self.received.values().any(|count| count.until.since(count.since) < STANDSTILL_MIN)
    }

    /// Whether some server was still receiving messages from the peer when it last reported its routes. Reports
    /// that are older than `age_max` don't count.
    pub(crate) fn is_sending(&self, now: Stamp, age_max: Duration) -> bool {
        let mut recent = self.received.values().filter(|count| now.since(count.until) <= age_max);
        recent.any(|count| count.grew && count.until.since(count.since) <= HEARD_LATELY)
    }

    pub(crate) fn on_route_from(&mut self, cluster: &Name) {
        self.cluster.get_or_insert_with(|| cluster.clone());
    }

    pub(crate) fn on_response(&mut self) {
        *self = Self { cluster: self.cluster.take(), ..Self::default() };
    }

    /// Records that a server has a connection to the peer, or that the peer responded to `STATSZ` (`lives`).
    /// `is_attempt` is whether all its routes may still be rejected.
    pub(crate) fn on_held(&mut self, lives: bool, is_attempt: bool, silence: &SilenceTracker) {
        // A connection that appears after all had closed indicates that the peer is restarting, not that it
        // is frozen.
        let reopened = self.closed_epochs >= STANDING_EPOCHS_MIN;
        let streak = silence.streak().filter(|_| !is_attempt);
        self.held = streak.map(|it| (self.held.map_or(it.until, |(first, _)| first), it.until));
        (self.state, self.our_side, self.were_held) = (State::Open, State::Open, lives || !reopened);
        if !reopened {
            self.closed_epochs = 0;
        }
        let Some(streak) = silence.streak().filter(|_| self.were_held && !self.were_lost) else { return };
        let sent = self.received.values().filter(|count| count.grew).map(|count| count.since).max();
        let alive = sent.max(silence.last_sign_of_life());
        let lately = |at: Stamp| streak.until.since(at) < STANDSTILL_MIN;
        // Only real activity clears `went_stale`. A short silence doesn't, because a gap in monitoring also
        // restarts the silence timer.
        let has_life = lives || alive.is_some_and(lately);
        if self.went_stale && has_life {
            // Record only the first activity as the possible end of a freeze, because a partly partitioned
            // peer goes quiet and resumes repeatedly.
            self.revived.get_or_insert(streak.until);
        }
        self.went_stale = !has_life && (self.went_stale || !lately(streak.since));
    }

    /// Records that no responding server has a connection to the peer. `has_survivor` is whether one of them has
    /// run since the peer last responded.
    pub(crate) fn on_lost(
        &mut self,
        observation: &Observation<'_>,
        silence: &SilenceTracker,
        has_survivor: bool,
    ) {
        self.held = None;
        self.closed_at_survivor |= has_survivor;
        if let Some(streak) = silence.streak().filter(|_| self.were_held && self.closed_epochs == 0) {
            // Add two poll intervals, because the fault began before the first request that the peer missed.
            let lasted = observation.epoch.closed.since(streak.since) + observation.rules.interval * 2;
            self.outlived_pings = lasted >= ROUTE_TIMEOUT_MIN;
        }
        self.closed_epochs = self.closed_epochs.saturating_add(1);
        self.our_side.on_lost(observation.epoch, silence);
        // That the connections were open earlier is no evidence that the peer's process is still alive.
        self.were_held = false;
        if !observation.may_be_partitioned {
            self.state.on_lost(observation.epoch, silence);
            self.were_lost |= self.state.is_lasting();
        }
    }

    pub(crate) fn lost(&self) -> Option<(Stamp, u32)> {
        self.state.lost()
    }

    /// Whether the responding servers have had no connection to the peer in some epoch, however briefly.
    pub(super) fn have_closed(&self) -> bool {
        self.closed_epochs > 0 || self.were_lost
    }

    /// Whether all responding servers have been disconnected from the peer for longer than a reconnect takes.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.our_side.is_lasting()
    }

    /// Whether a connection to the peer has been accepted, and has lasted for long enough to bring its response.
    pub(crate) fn are_established(&self) -> bool {
        self.held.is_some_and(|(first, last)| last.since(first) >= STANDSTILL_MIN)
    }

    /// Records the route to the peer that the server `by` reports.
    pub(crate) fn on_route(&mut self, by: &Server, route: &RouteTo, epoch: &EpochData) {
        let (since, until) = (epoch.closed, epoch.opened);
        if let Some(known) = self.received.get_mut(&by.id) {
            match known.route.advance(route) {
                Traffic::Received(messages) => {
                    self.flooded |=
                        u128::from(messages) * 1_000 > FLOOD_MIN * since.since(known.until).as_millis();
                    (known.grew, known.since) = (true, since);
                }
                Traffic::Reconnected => (known.grew, known.since) = (false, since),
                Traffic::Idle => {}
            }
            known.until = until;
        } else if self.received.len() < COUNTED_MAX {
            let count =
                TrafficCounter { server: by.name.clone(), route: route.clone(), since, until, grew: false };
            self.received.insert(by.id.clone(), count);
        }
    }

    pub(crate) fn show(&self, observation: &Observation<'_>, symptoms: &mut Symptoms) {
        symptoms.disconnected_epochs = self.lost().map_or(0, |(_, epochs)| epochs);
        (symptoms.routes_held, symptoms.routes_closed) = (self.were_held, self.were_lost);
        let lately = |at| observation.epoch.opened.since(at) <= HEARD_LATELY;
        for TrafficCounter { server, since, until, grew, .. } in self.received.values() {
            if *grew && lately(*since) {
                symptoms.still_receive.insert(server.clone());
            } else if lately(*until) && until.since(*since) > HEARD_LATELY {
                symptoms.receive_nothing.insert(server.clone(), until.since(*since));
            }
        }
    }

    pub(super) fn after_gap(&mut self) {
        let Self { were_held, went_stale, closed_at_survivor, .. } = *self;
        let cluster = self.cluster.take();
        *self = Self { were_held, went_stale, closed_at_survivor, cluster, ..Self::default() };
    }

    pub(super) fn save(&self, fields: &mut TrackerFields) {
        fields.put("cluster_by_routes", self.cluster.as_ref());
        fields.put("routes_stale", self.went_stale);
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields) {
        self.cluster = fields.get("cluster_by_routes");
        self.went_stale = fields.get("routes_stale");
    }
}
