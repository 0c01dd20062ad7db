//! Detects missing routes between running peers. If s2 and s3 lose their route, both still respond through
//! s1, but cannot reach each other, because servers don't forward messages between routes. A route that
//! delivers nothing also counts as missing.

mod gateways;
mod stalls;

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Answer, GroupView, PeerView, Streak};
use crate::base::name::PeerId;
use crate::base::rules::STANDING_EPOCHS_MIN;
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::wire::Statsz;
use gateways::Gateways;
use stalls::RouteStalls;

/// The size limit for detecting missing routes, both in peers per group and in servers per system.
pub(crate) const MESH_MAX: usize = 64;
/// A route counts as missing after this long. A dropped route reconnects in 1.0 to 1.6 s (measured).
const MISSING_MIN: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub(crate) struct RouteMesh {
    /// The missing routes by pair of peers, with the smaller ID first.
    missing: BTreeMap<[PeerId; 2], MissingRoute>,
    stalls: RouteStalls,
    pub(crate) gateways: Gateways,
    /// Whether we saw a missing route come back.
    recovered: bool,
    /// The last epoch that showed that no route is missing.
    routes_complete_at: Option<Stamp>,
    /// The last epoch that showed that no route or gateway is missing.
    complete_at: Option<Stamp>,
    /// The only responding peer, if it has no route or gateway. The flag is set if its `active_servers` is 1.
    pub(super) alone: Option<(PeerId, bool)>,
}

#[derive(Clone, Copy, Debug)]
enum MissingRoute {
    /// Recently lost. The route may still reconnect, or one of the two servers may be dead.
    New(Streak),
    /// Confirmed missing. Cleared when the route returns or either server leaves the group.
    Lasting(Outage),
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Stamp,
    /// The epochs that have shown the route to be missing since either server was last down.
    while_running: Option<Streak>,
    /// For how many consecutive epochs a server at either end has shown no sign of life.
    down_epochs: u32,
}

impl MissingRoute {
    /// Returns the state of a route that this epoch shows to be missing, and that was not confirmed missing before.
    fn seen(before: Option<Streak>, ends: [&PeerView; 2], epoch: &EpochData) -> Self {
        let streak = Streak::again(before, epoch);
        if epoch.opened.since(streak.since) < MISSING_MIN || !ends.into_iter().all(PeerView::is_alive) {
            return Self::New(streak);
        }
        let while_running = Some(Streak::again(None, epoch));
        Self::Lasting(Outage { since: streak.since, while_running, down_epochs: 0 })
    }
}

impl Outage {
    /// Records another epoch. `is_shown` is whether it has any evidence about the route.
    fn again(mut self, ends: [&PeerView; 2], is_shown: bool, epoch: &EpochData) -> Self {
        self.down_epochs =
            if ends.into_iter().all(PeerView::is_alive) { 0 } else { self.down_epochs.saturating_add(1) };
        // One lost reply must not restart the timer, or a lossy network could put off the page forever.
        if self.down_epochs >= STANDING_EPOCHS_MIN {
            self.while_running = None;
        } else if self.down_epochs == 0 && is_shown {
            self.while_running = Some(Streak::again(self.while_running, epoch));
        }
        self
    }
}

impl RouteMesh {
    /// Returns the ends of each missing route, and since when it has been missing.
    pub(crate) fn missing(&self) -> impl Iterator<Item = ([PeerId; 2], Stamp)> {
        self.missing.iter().filter_map(|(ends, route)| match route {
            MissingRoute::New(_) => None,
            MissingRoute::Lasting(outage) => Some((*ends, outage.since)),
        })
    }

    /// Returns the ends of each route that this epoch shows to be missing, and that has been for at least this long
    /// while both servers ran.
    pub(crate) fn missing_for(&self, least: Duration, now: Stamp) -> impl Iterator<Item = [PeerId; 2]> {
        self.missing.iter().filter_map(move |(ends, route)| match route {
            MissingRoute::New(_) => None,
            MissingRoute::Lasting(Outage { while_running, .. }) => while_running
                .filter(|streak| streak.until == now && streak.duration() >= least)
                .map(|_| *ends),
        })
    }

    /// Returns the pairs of peers whose route was recently absent, but is not yet confirmed missing.
    pub(crate) fn uncertain(&self, now: Stamp) -> impl Iterator<Item = &[PeerId; 2]> {
        let is_new = move |route: &MissingRoute| matches!(route, MissingRoute::New(streak) if now.since(streak.until) < MISSING_MIN);
        self.missing.iter().filter(move |(_, route)| is_new(route)).map(|(ends, _)| ends)
    }

    pub(crate) fn is_missing(&self, one: PeerId, other: PeerId) -> bool {
        self.missing.contains_key(&[one.min(other), one.max(other)])
    }

    pub(crate) fn has_all_routes(&self, now: Stamp) -> bool {
        self.routes_complete_at == Some(now)
    }

    pub(crate) fn is_complete(&self, now: Stamp) -> bool {
        self.complete_at == Some(now)
    }

    pub(super) fn has_missing_connections(&self) -> bool {
        !self.missing.is_empty() || self.stalls.is_uncertain() || self.gateways.has_missing_connections()
    }

    pub(super) fn after_gap(&mut self) {
        self.missing.retain(|_, route| match route {
            MissingRoute::New(_) => false,
            MissingRoute::Lasting(outage) => {
                outage.while_running = None;
                true
            }
        });
        self.gateways.after_gap();
    }

    /// Updates the missing routes and gateways. `reports` holds this epoch's `STATSZ` replies with a readable
    /// list of routes.
    pub(super) fn update(
        &mut self,
        group: &GroupView,
        reports: &BTreeMap<PeerId, &Statsz>,
        epoch: &EpochData,
    ) {
        let Some((id, first)) = reports.first_key_value() else {
            self.alone = self.alone.filter(|_| group.answering <= 1);
            return;
        };
        let is_alone = group.answering <= 1 && first.routes.is_empty() && first.gateways.is_empty();
        self.alone = is_alone.then_some((*id, first.active_servers == 1));
        let members: Vec<&PeerView> = group.members().collect();
        self.stalls.retain(|id| group.peer(id).is_some_and(|peer| peer.member));
        for (receiver, report) in members.iter().filter_map(|peer| Some((*peer, reports.get(&peer.id)?))) {
            for sender in &members {
                self.stalls.record([receiver, sender], report.route_to(sender.id), epoch);
            }
        }
        let holds = |from: &PeerView, to: &PeerView| {
            let Some(route) = reports.get(&from.id)?.route_to(to.id) else { return Some(false) };
            let is_stalled = self.stalls.is_stalled(from.id, to.id);
            // A route that may still be rejected is evidence of nothing.
            (is_stalled || !route.is_only_attempted()).then_some(!is_stalled)
        };
        // A server without any route is down or isolated, which doesn't count as a missing route.
        let has_routes = |end: &PeerView| {
            reports.get(&end.id).is_some_and(|own| !own.routes.is_empty())
                || members.iter().any(|third| holds(third, end) == Some(true))
        };
        // Note whether a responding peer's `STATSZ` reply is absent. It may be the only reply that shows a
        // route to some server, which would then wrongly look isolated.
        let is_partial =
            members.iter().any(|peer| peer.answer != Answer::None && !reports.contains_key(&peer.id));
        let before = std::mem::take(&mut self.missing);
        for (place, one) in members.iter().enumerate() {
            for other in members[place + 1..].iter().filter(|other| other.cluster == one.cluster) {
                let ends = [one.id, other.id];
                let held = holds(one, other).into_iter().chain(holds(other, one)).min();
                let route = match (before.get(&ends), held) {
                    (Some(MissingRoute::Lasting(_)), Some(true)) => {
                        self.recovered = true;
                        continue;
                    }
                    (Some(MissingRoute::Lasting(outage)), _) => {
                        MissingRoute::Lasting(outage.again([one, other], held.is_some(), epoch))
                    }
                    (Some(route), None) => *route,
                    (Some(route), Some(false)) if is_partial && !(has_routes(one) && has_routes(other)) => {
                        *route
                    }
                    _ if held != Some(false) || !has_routes(one) || !has_routes(other) => continue,
                    (Some(MissingRoute::New(streak)), _) => {
                        MissingRoute::seen(Some(*streak), [one, other], epoch)
                    }
                    (None, _) => MissingRoute::seen(None, [one, other], epoch),
                };
                self.missing.insert(ends, route);
            }
        }
        self.gateways.update(&members, reports, epoch);
        self.record_if_complete(reports.len(), members.len(), epoch);
    }

    /// Records whether this epoch, in which `reports` of the `members` listed their routes, shows that none is missing.
    fn record_if_complete(&mut self, reports: usize, members: usize, epoch: &EpochData) {
        let all_report = reports == members && self.stalls.have_all_delivered();
        let has_recovered = (self.recovered || self.gateways.has_recovered()) && reports > 1;
        if self.missing.is_empty() && (all_report || has_recovered) {
            self.routes_complete_at = Some(epoch.closed);
            if !self.gateways.has_missing_connections() && (self.gateways.is_complete() || has_recovered) {
                self.complete_at = Some(epoch.closed);
            }
        }
    }
}
