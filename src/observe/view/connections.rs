//! What other servers report about their connections to a peer that does not answer us: whether they hold
//! one, and whether they receive anything over it.
//!
//! Source: `STATSZ` of nats-server, measured on 2.10.25, 2.12.8 and 2.15.1. Within 0.5 s after `kill -9`, no
//! server lists a route or a gateway connection to the killed server any more. While a server is frozen, both
//! remain. Every follower receives a message from its leader each second. Between two followers, a route can
//! be idle for 12.5 s in a healthy system.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Route;
use super::history::SymptomHistory;
use super::peer::{PeerEvidence, REPORTERS_MAX};
use crate::epoch::EpochData;
use crate::name::{Name, PeerId};
use crate::rules::{DISCONNECTED_MIN, HEARD_LATELY, RECONNECT_MAX, SILENCE_MIN, STANDING_EPOCHS_MIN};
use crate::stamp::Stamp;
use crate::wire::Statsz;

/// At most this many servers have their counters remembered for one peer.
const COUNTED_MAX: usize = 256;

/// The connections that other servers hold to a silent peer.
#[derive(Default)]
pub(super) struct Connections {
    /// The servers of its cluster. Only the first ones are listed.
    pub(super) routes: BTreeMap<Name, Route>,
    /// How many more servers of its cluster there are.
    pub(super) more_routes: usize,
    /// The servers of other clusters, if none of its own cluster answers. Only the first ones are listed.
    pub(super) gateways: BTreeMap<Name, Route>,
}

impl PeerEvidence<'_> {
    /// Returns who holds a connection to the peer. Routes only connect servers of the same cluster, so other
    /// clusters cannot report on them. If no server of the peer's cluster answers, it counts whether other
    /// clusters hold a gateway connection to that cluster. If less than a quorum answers, missing connections
    /// do not count, because our side may be the one that is cut off.
    pub(super) fn connections(&self, id: PeerId, lives: bool, history: &mut SymptomHistory) -> Connections {
        let cluster = self.cluster();
        if history.silence.is_none() || !self.gathered.asked_statsz || cluster.is_empty() {
            return Connections::default();
        }
        let own = self.reply_index.statsz(self.domain, &cluster).iter();
        let own: Vec<&Statsz> = own.copied().filter(|statsz| statsz.server.peer != id).collect();
        for statsz in &own {
            if let Some(received) = statsz.route_to(id).and_then(|route| route.received) {
                history.received.take(statsz, received, self.gathered);
            }
        }
        let mut routes: Vec<_> = own.into_iter().filter_map(|statsz| route(statsz, id)).collect();
        // It must be known from earlier epochs that the cluster has gateways at all.
        let by_gateway = routes.is_empty() && self.has_gateways;
        if by_gateway {
            let others = self.reply_index.statsz_of_others(self.domain, &cluster);
            routes = others.filter_map(|statsz| gateway(statsz, &cluster)).collect();
        }
        if routes.is_empty() {
            return Connections::default();
        }
        // A server that answers this request is alive, whatever happened to its other reply.
        let held = lives || routes.iter().any(|(_, route)| *route == Route::Held);
        let reopened = history.closed_epochs >= STANDING_EPOCHS_MIN;
        if !held || !reopened {
            history.closed_epochs = if held { 0 } else { history.closed_epochs.saturating_add(1) };
        }
        if held {
            // If all connections to the peer had closed, it was not frozen: it is being started.
            (history.disconnected_epochs, history.routes_held) = (0, lives || !reopened);
            history.disconnected_since = None;
        } else if self.quorum_answers {
            let is_brief = self.is_briefly_disconnected(history);
            history.disconnected_epochs =
                if is_brief { 1 } else { history.disconnected_epochs.saturating_add(1) };
            // Connections that were held earlier in this silence show nothing any more.
            history.routes_held &= history.disconnected_epochs < STANDING_EPOCHS_MIN;
            history.routes_closed |= history.disconnected_epochs >= STANDING_EPOCHS_MIN;
        }
        routes.sort_by_key(|(_, route)| *route == Route::Lost);
        let more = routes.len().saturating_sub(REPORTERS_MAX);
        // If two runs of one reporter answered, the one that holds a connection counts.
        let reported: BTreeMap<Name, Route> = routes.into_iter().take(REPORTERS_MAX).rev().collect();
        if by_gateway {
            Connections { gateways: reported, ..Connections::default() }
        } else {
            Connections { routes: reported, more_routes: more, ..Connections::default() }
        }
    }

    /// Remembers since when no server has held a connection to the peer. Returns whether it may only be a lost
    /// route that recovers by itself.
    fn is_briefly_disconnected(&self, history: &mut SymptomHistory) -> bool {
        let EpochData { opened, closed, .. } = *self.gathered;
        // The silence of a peer that was only hidden from us does not show how long it has been gone. Any
        // other silence may have begun with a lost answer, for which an epoch waited for seconds.
        let least = if history.leader_heard_until.is_some() { SILENCE_MIN } else { DISCONNECTED_MIN };
        let disconnected_for = closed.since(*history.disconnected_since.get_or_insert(opened));
        // A request that finds no route is lost at once. The peer may return while the epoch waits for others.
        let asked_for = history.silence.map_or(Duration::ZERO, |silence| opened.since(silence.since));
        disconnected_for < least || asked_for < RECONNECT_MAX
    }
}

/// Returns whether a server holds a route to the peer. `None` if unknown: an unreadable route may be the one.
fn route(statsz: &Statsz, id: PeerId) -> Option<(Name, Route)> {
    let held = statsz.route_to(id).is_some();
    reported(statsz, held, statsz.unreadable_routes == 0)
}

fn gateway(statsz: &Statsz, cluster: &Name) -> Option<(Name, Route)> {
    reported(statsz, statsz.has_gateway_to(cluster), statsz.unreadable_gateways == 0)
}

fn reported(statsz: &Statsz, held: bool, whole: bool) -> Option<(Name, Route)> {
    (held || whole).then(|| (statsz.server.name.clone(), if held { Route::Held } else { Route::Lost }))
}

/// How many messages each server has received from one peer over their route since the peer fell silent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Received(BTreeMap<Name, Count>);

/// The counter of one run of a server.
#[derive(Clone, Debug, PartialEq)]
struct Count {
    server: Name,
    messages: u64,
    /// The end of the first epoch that showed this number.
    since: Stamp,
    /// The opening of the last epoch that showed it. Later, the server may have received more.
    until: Stamp,
    /// Whether the number was smaller before.
    grew: bool,
}

impl Received {
    fn take(&mut self, statsz: &Statsz, messages: u64, gathered: &EpochData) {
        let full = self.0.len() >= COUNTED_MAX;
        let Some(known) = self.0.get_mut(&statsz.server.id) else {
            if !full {
                let (server, since, until) = (statsz.server.name.clone(), gathered.closed, gathered.opened);
                let count = Count { server, messages, since, until, grew: false };
                self.0.insert(statsz.server.id.clone(), count);
            }
            return;
        };
        known.until = gathered.opened;
        if known.messages != messages {
            // If the number decreases, it belongs to new connections and shows nothing yet.
            let grew = known.messages < messages;
            (known.messages, known.since, known.grew) = (messages, gathered.closed, grew);
        }
    }

    /// Forgets the counters, because the peer has answered.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the servers that have received nothing, each with the minimum time that this has lasted.
    /// Servers that no longer report their counter are left out.
    pub(super) fn nothing_for(&self, gathered: &EpochData) -> BTreeMap<Name, Duration> {
        let reports = |count: &&Count| gathered.opened.since(count.until) <= HEARD_LATELY;
        let duration = |count: &Count| (count.server.clone(), count.until.since(count.since));
        self.0
            .values()
            .filter(reports)
            .map(duration)
            .filter(|(_, duration)| *duration > HEARD_LATELY)
            .collect()
    }

    /// Returns the servers that recently received something while the peer did not answer us.
    pub(super) fn lately(&self, gathered: &EpochData) -> BTreeSet<Name> {
        let lately = |count: &&Count| count.grew && gathered.opened.since(count.since) <= HEARD_LATELY;
        self.0.values().filter(lately).map(|count| count.server.clone()).collect()
    }
}
