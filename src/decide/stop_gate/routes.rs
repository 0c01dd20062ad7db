//! Checks that the remaining peers can reach each other. Servers don't relay messages between routes, so if
//! the route between s2 and s3 is down, both follow the leader s1 normally but cannot form a quorum once it
//! stops.
//!
//! A route that drops packets stays listed for 90 s, and an idle route carries nothing for 10 s. So each
//! server is prompted to send a heartbeat, which must increase the message counters of its routes. Where
//! there are no counters, as between clusters or without permission for `STATSZ`, a poll through a server
//! shows which others it can reach.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::members::is_out;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::{Statsz, Traffic};

/// The evidence about connections between servers. Each `Name` is a server ID.
#[derive(Debug, Default)]
pub(crate) struct RouteEvidence {
    /// The last `STATSZ` reply of each server, and when it was requested.
    reports: BTreeMap<Name, (Statsz, Stamp)>,
    /// Maps a (server, peer) pair to a time. The server is known to have received a message from the peer
    /// since then.
    received: BTreeMap<(Name, PeerId), Stamp>,
    /// The routes whose message counters could be compared in two `STATSZ` replies.
    compared: BTreeSet<(Name, PeerId)>,
    /// For each server that a poll was sent through: the servers that responded, and when the poll was sent.
    polls: BTreeMap<Name, (BTreeSet<Name>, Stamp)>,
}

/// The connection between two servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteState {
    /// Messages have passed in both directions since this time.
    Works(Stamp),
    Broken,
    /// One of the two servers has not reported its routes, although other servers have.
    Unreported,
    /// The connection could not be checked: `STATSZ` has no route message counters for it, and no poll was
    /// sent through either server.
    Unseen,
}

/// Returns every pair of active peers that remain after the stop.
pub(super) fn pairs<'a>(group: &'a GroupView, stopping: &BTreeSet<PeerId>) -> Vec<[&'a PeerView; 2]> {
    let stays =
        |peer: &&PeerView| peer.answer == Answer::Member && !is_out(peer) && !stopping.contains(&peer.id);
    let mut staying: Vec<&PeerView> = group.members().filter(stays).collect();
    staying.sort_by_key(|peer| &peer.name);
    let later = |(place, one): (usize, &&'a PeerView)| {
        staying[place + 1..].iter().map(|other| [*one, *other]).collect::<Vec<_>>()
    };
    staying.iter().enumerate().flat_map(later).collect()
}

/// Returns the payload of a `PING.STATSZ` without a reply subject, which makes this server send its heartbeat
/// to all others (nats-server, `server/events.go`, `statszReq`). The payload filters by server name. Without
/// the filter, a server in lame duck mode would send a heartbeat too, and the other servers would then stop
/// flagging it as offline.
pub(super) fn heartbeat_request(group: &GroupView, peer: &PeerView) -> Option<String> {
    let name = peer.name.as_ref()?;
    let domain = if group.domain.may_be_truncated() { "" } else { group.domain.as_str() };
    let start = name.as_str().split('…').next();
    Some(json!({"server_name": start, "exact_match": !name.may_be_truncated(), "domain": domain}).to_string())
}

impl RouteEvidence {
    pub(super) fn add_epoch(&mut self, epoch: &EpochData) {
        for report in &epoch.statsz {
            let run = &report.server.id;
            let mut report = report.clone();
            if let Some((mut before, asked)) = self.reports.remove(run) {
                for route in report.routes.iter_mut().filter(|route| route.has_counts()) {
                    let Some(known) = before.routes.iter_mut().find(|it| it.peer == route.peer) else {
                        continue;
                    };
                    let key = (run.clone(), route.peer);
                    match known.advance(route) {
                        Traffic::Received(_) => self.received.extend([(key, asked)]),
                        Traffic::Idle => self.compared.extend([key]),
                        Traffic::Reconnected => {}
                    }
                    std::mem::swap(route, known);
                }
            }
            self.reports.insert(run.clone(), (report, epoch.opened));
        }
    }

    /// Records which servers responded to a poll that was sent through the server `through`.
    pub(super) fn add_poll(&mut self, through: Name, answering: BTreeSet<Name>, sent: Stamp) {
        self.polls.insert(through, (answering, sent));
    }

    /// Whether the route message counters in `STATSZ` can verify the connection between these two peers. They
    /// exist only within a cluster.
    pub(super) fn can_count(&self, [one, other]: [&PeerView; 2]) -> bool {
        one.cluster == other.cluster && !self.reports.is_empty()
    }

    pub(super) fn between(&self, [one, other]: [&PeerView; 2]) -> RouteState {
        let both_ways = [(one, other), (other, one)];
        if self.can_count([one, other]) {
            return match both_ways.map(|(server, from)| self.route(server, from)) {
                [RouteState::Works(there), RouteState::Works(back)] => RouteState::Works(there.min(back)),
                [RouteState::Broken, _] | [_, RouteState::Broken] => RouteState::Broken,
                _ => RouteState::Unreported,
            };
        }
        let polled = both_ways.map(|(through, to)| {
            let (answering, sent) = self.polls.get(&through.server_id)?;
            Some(answering.contains(&to.server_id).then_some(*sent))
        });
        match polled {
            [Some(None), _] | [_, Some(None)] => RouteState::Broken,
            [Some(Some(sent)), _] | [_, Some(Some(sent))] => RouteState::Works(sent),
            [None, None] if self.is_gateway_missing(one, other) || self.is_gateway_missing(other, one) => {
                RouteState::Broken
            }
            [None, None] => RouteState::Unseen,
        }
    }

    /// Returns whether `server` receives messages on its route from the peer `from`.
    fn route(&self, server: &PeerView, from: &PeerView) -> RouteState {
        let Some((report, _)) = self.reports.get(&server.server_id) else { return RouteState::Unreported };
        let route = (server.server_id.clone(), from.id);
        match (report.route_to(from.id), self.received.get(&route)) {
            (None, _) if report.unreadable_routes == 0 => RouteState::Broken,
            (Some(_), Some(since)) => RouteState::Works(*since),
            (Some(_), None) if self.compared.contains(&route) => RouteState::Broken,
            (None | Some(_), _) => RouteState::Unreported,
        }
    }

    /// Whether `server` has no gateway connection to the cluster of `to`. A server without any gateways is
    /// exempt, because leaf nodes need none.
    fn is_gateway_missing(&self, server: &PeerView, to: &PeerView) -> bool {
        let report = |peer: &PeerView| {
            let report = self.reports.get(&peer.server_id).map(|(report, _)| report);
            report.filter(|report| !report.gateways.is_empty() && report.unreadable_gateways == 0)
        };
        report(to).and(report(server)).is_some_and(|report| !report.has_gateway_to(&to.cluster))
    }
}

#[cfg(test)]
mod tests;
