//! Updates a peer's trackers with this epoch's evidence, and builds the peer's view.

use super::contact::contact_in_term;
use super::history::{History, PeerHistory, ServerHistory};
use super::observation::{Observation, REPORTERS_MAX};
use super::opinions::Opinions;
use super::reply_index::ReplyIndex;
use super::trackers::Trackers;
use super::{Answer, Contact, Load, Opinion, PeerView, Route, Run, Symptoms};
use crate::base::name::{Name, PeerId};
use crate::base::rare::Rare;
use crate::base::rules::NAMESAKE_FLAG_MAX;
use crate::observe::epoch::ServerKey;
use crate::observe::wire::{AdvisoryKind, Statsz, responds_in_lame_duck_mode};

/// All evidence about one peer in this epoch.
pub(super) struct PeerEvidence<'a> {
    pub(super) observation: Observation<'a>,
    pub(super) reply_index: &'a ReplyIndex<'a>,
    pub(super) history: &'a History,
    /// The history of the peer's server, if it has ever responded.
    pub(super) server: Option<&'a ServerHistory>,
}

impl PeerEvidence<'_> {
    /// Combines the evidence of this epoch with what is remembered of the peer.
    pub(super) fn merge(&self, opinions: &Opinions<'_>, peer: &mut PeerHistory) -> PeerView {
        let Observation { id, answer, group, row, reply, member, epoch, .. } = self.observation;
        let (contact, symptoms) = match self.contact_if_healthy().filter(|_| peer.trackers.is_default()) {
            Some(contact) => {
                debug_assert_eq!(self.examine(peer), (contact, Rare::default()));
                debug_assert!(peer.trackers.is_default());
                (contact, Rare::default())
            }
            None => self.examine(peer),
        };
        let reported = opinions.of(id);
        let offline = reported.iter().filter(|(.., opinion)| *opinion == Opinion::Offline).count() as u64;
        let listed =
            reported.iter().take(REPORTERS_MAX).map(|(_, name, opinion)| ((*name).clone(), *opinion));
        let mut listed: Vec<_> = listed.collect();
        listed.sort_by(|(one, _), (other, _)| one.cmp(other));
        PeerView {
            id,
            name: peer.name.clone().or_else(|| self.server.map(|server| server.name.clone())),
            cluster: self.cluster(&peer.trackers),
            server_id: self.observation.run.cloned().unwrap_or_default(),
            leader: group.authority.as_ref().is_some_and(|authority| authority.peer == id),
            member,
            outsider: reply.is_some_and(|(reply, _)| group.outsiders.contains(&reply.server.name)),
            online: false,
            row: row.cloned(),
            answer,
            load: reply.map(|(reply, meta)| Load {
                usage: meta.usage,
                version: reply.server.version.clone(),
                growth: peer.storage.record(&meta.usage, epoch.closed),
                run: self.server.map_or(Run::First, |server| server.runs.view(epoch.closed)),
            }),
            contact,
            leader_heard: row.and_then(|row| contact_in_term(row, group.led_for)),
            back_since: peer.back_since,
            watched_since_heard: self.server.is_some_and(|own| self.history.watched_since(own.last_heard)),
            hearsay: (if group.authority.is_none() { offline } else { 0 }, opinions.lists_besides(id)),
            opinions: listed,
            more_opinions: reported.len().saturating_sub(REPORTERS_MAX),
            last_heard: self.server.map(|server| server.last_heard),
            known_to_leader: peer.known_to_leader,
            symptoms,
        }
    }

    /// The fast path for healthy peers. Returns the leader contact if the peer responds normally, leads or is
    /// current, and has sent nothing but its `JSZ` reply.
    fn contact_if_healthy(&self) -> Option<Contact> {
        let Observation { id, group, row, reply, moved, flagged_by_follower, .. } = self.observation;
        let contact = match row {
            Some(row) if row.current && !row.offline => Contact::Fresh,
            None if group.authority.as_ref()?.peer == id => Contact::Unknown,
            Some(_) | None => return None,
        };
        let has_news = moved || flagged_by_follower || self.reply_index.has_more_than_jsz(id);
        (reply.and(self.server).is_some() && !has_news).then_some(contact)
    }

    /// Updates each kind of evidence that is tracked for the peer. The order matters, because later trackers
    /// read earlier ones. Returns the leader's contact with the peer, and the peer's symptoms.
    fn examine(&self, peer: &mut PeerHistory) -> (Contact, Rare<Symptoms>) {
        let observation @ Observation { id, answer, group, epoch, .. } = &self.observation;
        let (mut trackers, mut shown) = (peer.trackers.take(), Symptoms::default());
        let (was_away, silence_before) = (trackers.is_away(), trackers.silence.streak());
        self.deliver_reports(&mut trackers);
        let cluster = self.cluster(&trackers);
        let statsz = self.reply_index.own_statsz(*id, &group.domain, &cluster);
        shown.answers_statsz = epoch.asked_statsz && statsz.is_some();
        if *answer != Answer::None || shown.answers_statsz {
            let server = observation.reply.map(|(reply, _)| &reply.server).or(statsz.map(|own| &own.server));
            // Some versions never respond in lame duck mode, so a response shows that the server is not
            // stopping. On those versions, it clears the stop announcement, unless the leader flags the peer
            // as offline.
            let is_flagged = observation.row.is_some_and(|row| row.offline);
            let server = server.filter(|own| is_flagged || responds_in_lame_duck_mode(own.version.as_str()));
            trackers.announcement.on_response(epoch.opened, server.map(|server| &server.id));
        }
        shown.announced = trackers.announcement.get();
        let last_heard = self.server.map(|server| server.last_heard);
        shown.flagged = trackers.flag.update(observation, last_heard, shown.announced.is_some());
        trackers.follower_flag.update(observation, last_heard, &trackers.routes);
        trackers.silence.update(observation, shown.answers_statsz, trackers.flag.is_set());
        let is_on_again = trackers.off.update(observation, || was_away || self.is_another_run());
        if is_on_again {
            trackers.contact.on_jetstream_back();
        }
        let is_back = is_on_again || (silence_before.is_some() && *answer != Answer::None);
        peer.back_since =
            is_back.then_some(epoch.opened).or(peer.back_since.filter(|_| !observation.is_missed()));
        let contact = trackers.contact.update(observation, &trackers.silence);
        if *answer != Answer::None {
            trackers.routes.on_response();
        } else if trackers.silence.streak().is_some() && epoch.asked_statsz && !cluster.is_empty() {
            self.deliver_routes(&cluster, &mut trackers, &mut shown);
        }
        // A leader in the same cluster cannot be in contact with the peer without a route, whatever its list
        // shows.
        let route = group.authority.as_ref().and_then(|leader| shown.routes.get(&leader.name));
        let in_contact = contact == Contact::Fresh && route != Some(&Route::Lost);
        shown.leader_still_hears = in_contact && trackers.silence.on_contact(observation);
        trackers.peer_list.update(observation);

        trackers.flag.show(&mut shown);
        trackers.follower_flag.show(&trackers.routes, &mut shown);
        trackers.silence.show(&mut shown);
        trackers.off.show(&mut shown);
        trackers.contact.show(observation, &mut shown);
        trackers.routes.show(observation, &mut shown);
        trackers.peer_list.show(&mut shown);
        let own =
            epoch.connected_to.and_then(|own| self.reply_index.own_statsz(own, &group.domain, &cluster));
        trackers.stuck.update(observation, &shown, silence_before, own.map(|own| &own.server.name));
        peer.trackers = trackers.into();
        (contact, shown.into())
    }

    /// Records the stop announcements and advisories that were sent under the peer's name.
    fn deliver_reports(&self, trackers: &mut Trackers) {
        let Observation { id, answer, group, row, epoch, .. } = self.observation;
        for (at, stop) in self.reply_index.announcements_of(id) {
            let is_own = self.observation.has_sent(&stop.server.domain, &stop.server.id);
            trackers.flag.on_stop(*at, is_own);
            if is_own {
                trackers.announcement.on_stop(*at, stop.kind, &stop.server.id);
            } else {
                trackers.follower_flag.on_namesake_stop();
            }
        }
        let first_heard = self.server.and_then(|server| server.first_heard);
        let has_just_begun = first_heard.is_some_and(|at| epoch.closed.since(at) <= NAMESAKE_FLAG_MAX);
        let answers_flagged = answer == Answer::Member && row.is_some_and(|row| row.offline);
        if answers_flagged && has_just_begun && self.reply_index.is_missing_somewhere(id) {
            trackers.flag.on_missing_namesake(epoch.closed);
        }
        for (at, report) in self.reply_index.advisories_of(id) {
            match &report.kind {
                _ if !self.observation.has_sent(&report.domain, &report.id) => {}
                AdvisoryKind::OutOfStorage { stream } => {
                    trackers.off.on_full_storage(*at, &report.id, stream)
                }
                AdvisoryKind::Removed => trackers.peer_list.on_removal(),
                AdvisoryKind::MetaRescue | AdvisoryKind::Elected => {}
            }
        }
        if self.server.is_none()
            && trackers.routes.cluster.is_none()
            && let Some(cluster) = self.reply_index.cluster_with_a_route_to(id, &group.domain)
        {
            trackers.routes.on_route_from(cluster);
        }
    }

    /// Records which servers in a silent peer's cluster still have a route to it. If none of them responds,
    /// the other clusters' gateway connections to that cluster are used instead.
    fn deliver_routes(&self, cluster: &Name, trackers: &mut Trackers, shown: &mut Symptoms) {
        let Observation { id, group, epoch, .. } = self.observation;
        // Count an unlisted connection as lost only if the whole list was readable. Otherwise it may be one
        // of the unreadable entries.
        let reported = |by: &Statsz, held: bool, complete: bool| {
            (held || complete).then(|| (by.server.name.clone(), if held { Route::Held } else { Route::Lost }))
        };
        let (mut routes, mut is_attempt) = (Vec::new(), None);
        for by in self.reply_index.statsz(&group.domain, cluster).iter().filter(|by| by.server.peer != id) {
            if let Some(route) = by.route_to(id) {
                is_attempt = Some(route.is_only_attempted() && is_attempt != Some(false));
                if route.has_counts() {
                    trackers.routes.on_route(&by.server, route, epoch);
                }
            }
            routes.extend(reported(by, by.route_to(id).is_some(), by.unreadable_routes == 0));
        }
        shown.routes_only_attempted = is_attempt == Some(true);
        shown.more_routes = routes.len().saturating_sub(REPORTERS_MAX);
        let mut listed = &mut shown.routes;
        // A missing gateway is evidence only if the cluster is known to have had gateways.
        if routes.is_empty() && self.server.is_some_and(|own| self.history.has_gateways_to(&own.cluster)) {
            for by in self.reply_index.statsz_of_others(&group.domain, cluster) {
                routes.extend(reported(by, by.has_gateway_to(cluster), by.unreadable_gateways == 0));
            }
            listed = &mut shown.gateways;
        }
        routes.sort_by_key(|(_, route)| *route == Route::Lost);
        match routes.first() {
            Some((_, Route::Lost)) if !shown.answers_statsz => {
                let has_survived = |(name, _): &(Name, Route)| {
                    let started =
                        self.history.run_first_heard(&group.domain, PeerId::of_server(name.as_str()));
                    self.server.is_none_or(|own| started <= Some(own.last_heard))
                };
                trackers.routes.on_lost(
                    &self.observation,
                    &trackers.silence,
                    routes.iter().any(has_survived),
                );
            }
            Some(_) => {
                trackers.routes.on_held(shown.answers_statsz, shown.routes_only_attempted, &trackers.silence)
            }
            None => {}
        }
        // If two processes responded under one server name, prefer the one that has a connection to the peer.
        listed.extend(routes.into_iter().take(REPORTERS_MAX).rev());
    }

    /// Returns the cluster from which the peer last responded, otherwise the one whose servers hold routes to
    /// it.
    fn cluster(&self, trackers: &Trackers) -> Name {
        let ours = &self.observation.group.clusters;
        // Ignore a server from another cluster that has never been in a meta group, because it may only share
        // the peer's name.
        let known = self.server.filter(|own| own.member || ours.contains(&own.cluster) || ours.is_empty());
        known.map(|own| &own.cluster).or(trackers.routes.cluster.as_ref()).cloned().unwrap_or_default()
    }

    /// Whether the server has restarted since it last responded as a peer of the meta group.
    fn is_another_run(&self) -> bool {
        let key = ServerKey { domain: self.observation.group.domain.clone(), peer: self.observation.id };
        self.server.is_some_and(|server| !server.member_run.is_empty() && server.member_run != server.id)
            || self.reply_index.is_off_without_domain(&key, self.history)
    }
}
