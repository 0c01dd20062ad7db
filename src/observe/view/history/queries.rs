//! Queries that give the checks access to history that is not part of the view.

use std::time::Duration;

use super::History;
use crate::base::name::PeerId;
use crate::base::rare::StaticDefault;
use crate::base::stamp::Stamp;
use crate::observe::view::mesh::RouteMesh;
use crate::observe::view::restarts::Restarts;
use crate::observe::view::trackers::Trackers;
use crate::observe::view::{Answer, GroupView, MetaHealth, PeerView, Route};

impl History {
    /// Returns the evidence about a peer that is kept between epochs.
    pub(crate) fn trackers(&self, group: &GroupView, peer: &PeerView) -> &Trackers {
        self.group(&group.key).map_or(Trackers::static_default(), |group| group.trackers(peer.id))
    }

    pub(crate) fn restarts(&self, group: &GroupView) -> Option<&Restarts> {
        Some(&self.group(&group.key)?.restarts)
    }

    pub(crate) fn mesh(&self, group: &GroupView) -> Option<&RouteMesh> {
        Some(&self.group(&group.key)?.mesh)
    }

    /// Returns a peer's own health report. Reports of healthy peers are not kept.
    pub(crate) fn meta_health(&self, group: &GroupView, peer: PeerId) -> Option<&MetaHealth> {
        self.group(&group.key)?.meta_health.of(peer)
    }

    /// Returns how long a peer has been responding to us while no leader hears from it, if that is still the
    /// case.
    pub(crate) fn unheard_for(&self, group: &GroupView, peer: PeerId) -> Option<Duration> {
        self.group(&group.key)?.unheard_peers.elapsed(peer)
    }

    /// Whether conflicting replies recently arrived under the leader's name. This is remembered because an
    /// epoch can close before the second reply arrives, and would then show no conflict.
    pub(crate) fn has_conflicting_leader_replies(&self, group: &GroupView) -> bool {
        let last = self.group(&group.key).and_then(|group| group.conflicting_leader_replies);
        last.zip(group.authority.as_ref()).is_some_and(|((id, _), leader)| id == leader.peer)
    }

    /// Returns the peer to which we are connected.
    pub(crate) fn own_server<'a>(&self, group: &'a GroupView) -> Option<&'a PeerView> {
        group.peer(self.connected_to?)
    }

    /// Returns the time of a peer's first response, if this watcher received that response itself.
    pub(crate) fn first_heard(&self, group: &GroupView, peer: PeerId) -> Option<Stamp> {
        self.server_in(&group.domain, peer)?.first_heard
    }

    pub(crate) fn restarted_at(&self, group: &GroupView, peer: PeerId) -> Option<Stamp> {
        Some(self.server_in(&group.domain, peer)?.runs.new_run()?.at)
    }

    /// Returns the only responding peer, if it has had no route since it started. Our requests then cannot
    /// reach the other peers, so their silence doesn't mean that they are down.
    pub(crate) fn started_alone<'a>(&self, group: &'a GroupView) -> Option<&'a PeerView> {
        let (id, knows_nobody) = self.mesh(group)?.alone?;
        let others = || group.peers.iter().filter(|peer| peer.id != id);
        let never_met = match others().filter_map(|peer| peer.last_heard).max() {
            Some(heard) => self.restarted_at(group, id) > Some(heard),
            None => knows_nobody,
        };
        // If too few of the other peers can be running, the quorum is lost regardless of this peer's
        // isolation.
        let down = others().filter(|peer| peer.member && peer.is_known_to_be_down()).count() as u64;
        let may_work = group.size? > group.quorum? + down;
        group.peer(id).filter(|_| never_met && may_work && group.authority.is_none())
    }

    /// Whether the servers that respond have lost all connections to a silent peer, whichever side is at
    /// fault.
    pub(crate) fn is_unreachable(&self, group: &GroupView, peer: &PeerView) -> bool {
        self.trackers(group, peer).routes.is_unreachable() && !peer.has_other_sign_of_life()
    }

    /// Whether a silent peer resumed activity in this epoch, for the first time since its routes went stale
    /// (open but idle).
    pub(crate) fn has_just_revived(&self, group: &GroupView, peer: &PeerView) -> bool {
        let revived = self.trackers(group, peer).routes.revived;
        peer.symptoms.silence.is_some_and(|silence| revived == Some(silence.until))
    }

    /// Whether some responding peer was already running when the silent peers last responded. A server that
    /// has just started is no evidence of a partition, because it may not have connected yet.
    pub(crate) fn has_survivor(&self, group: &GroupView) -> bool {
        let with = |answer| group.members().filter(move |peer| peer.answer == answer);
        let Some(lost_at) = with(Answer::None).filter_map(|peer| peer.last_heard).max() else { return false };
        with(Answer::Member).any(|peer| self.run_first_heard(&group.domain, peer.id) <= Some(lost_at))
    }

    /// Whether a peer is silent although our requests should reach it: we are connected either to the peer
    /// itself or to a server with a route to it.
    pub(crate) fn is_within_reach(&self, group: &GroupView, peer: &PeerView) -> bool {
        let own = self.own_server(group).filter(|own| own.cluster == peer.cluster);
        let is_lost = |own: &PeerView| {
            own.name.as_ref().and_then(|name| peer.symptoms.routes.get(name)) == Some(&Route::Lost)
                || self.mesh(group).is_some_and(|mesh| mesh.is_missing(own.id, peer.id))
        };
        let reaches = |own: &PeerView| own.id == peer.id || (peer.symptoms.routes_held && !is_lost(own));
        peer.answer == Answer::None && own.is_some_and(reaches)
    }

    /// Whether a peer that should be reachable has sent heavy traffic over its routes since it stopped
    /// responding to us, and is still sending.
    pub(crate) fn is_flooding(&self, group: &GroupView, peer: &PeerView) -> bool {
        self.trackers(group, peer).routes.is_flooding() && self.is_within_reach(group, peer)
    }
}
