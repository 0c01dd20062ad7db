//! Whether the members of a meta group hear each other. A server passes no message on from one route to another,
//! so two servers that both reach a third may still be unable to form a quorum.
//!
//! A route whose packets are dropped stays listed for 90 s, and an idle one carries nothing for 10 s. So each
//! server is asked for a heartbeat, and its route to each other one must then count a message. Where no route can
//! show that, as between clusters or without the permission for `STATSZ`, a poll through one server shows whom it
//! hears.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::members::{is_out, members};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::Statsz;

/// What is known of the connections between servers. A server is named by the id of its run.
#[derive(Debug, Default)]
pub(crate) struct RouteEvidence {
    /// The last report of each server, and when it was asked.
    reports: BTreeMap<Name, (Statsz, Stamp)>,
    /// Since when a server is known to have received a message from a peer.
    received: BTreeMap<(Name, PeerId), Stamp>,
    /// The routes that were listed in two reports, so that their counters could be compared.
    compared: BTreeSet<(Name, PeerId)>,
    /// The servers that have answered a poll through a server, and when it was sent.
    polls: BTreeMap<Name, (BTreeSet<Name>, Stamp)>,
}

/// The connection between two servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteState {
    /// Messages have passed in both directions since then.
    Works(Stamp),
    Broken,
    /// Other servers report their routes, but one of these two has not.
    Unreported,
    /// No route can show it, and no poll went through either server.
    Unseen,
}

/// Returns each pair of the members that take part and stay.
pub(super) fn pairs<'a>(group: &'a GroupView, stopping: &BTreeSet<PeerId>) -> Vec<[&'a PeerView; 2]> {
    let stays =
        |peer: &&PeerView| peer.answer == Answer::Member && !is_out(peer) && !stopping.contains(&peer.id);
    let mut staying: Vec<&PeerView> = members(group).filter(stays).collect();
    staying.sort_by_key(|peer| &peer.name);
    let later = |(place, one): (usize, &&'a PeerView)| {
        staying[place + 1..].iter().map(|other| [*one, *other]).collect::<Vec<_>>()
    };
    staying.iter().enumerate().flat_map(later).collect()
}

/// Returns the payload of a `PING.STATSZ` without a reply subject, which makes this server send its heartbeat to
/// all others (nats-server, `server/events.go`, `statszReq`). It names the server, because the heartbeat of one in
/// lame duck mode would clear its offline flag.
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
            let Some((before, asked)) = self.reports.insert(run.clone(), (report.clone(), epoch.opened))
            else {
                continue;
            };
            for route in &report.routes {
                let then = before.route_to(route.peer).and_then(|route| route.received);
                let Some((then, now)) = then.zip(route.received) else { continue };
                self.compared.insert((run.clone(), route.peer));
                if now > then {
                    self.received.insert((run.clone(), route.peer), asked);
                }
            }
        }
    }

    /// Adds the servers that have answered a poll which was sent through one server at that time.
    pub(crate) fn add_poll(&mut self, through: Name, answering: BTreeSet<Name>, sent: Stamp) {
        self.polls.insert(through, (answering, sent));
    }

    /// Whether routes can show the connection between these two.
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

    /// Returns what a server reports about its route from another.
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

    /// A leaf node has no gateways, and needs none.
    fn is_gateway_missing(&self, server: &PeerView, to: &PeerView) -> bool {
        let report = |peer: &PeerView| {
            let report = self.reports.get(&peer.server_id).map(|(report, _)| report);
            report.filter(|report| !report.gateways.is_empty() && report.unreadable_gateways == 0)
        };
        report(to).and(report(server)).is_some_and(|report| !report.has_gateway_to(&to.cluster))
    }
}
