//! Records the responses of an epoch: when each server last responded, with which server ID, and how quickly.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{History, LATENESS_MAX, ServerHistory};
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, REPLIES_MAX, Respondent, ServerKey};
use crate::observe::view::load::RunHistory;
use crate::observe::wire::{JetStream, Server};

impl ServerHistory {
    fn of(server: &Server, last_heard: Stamp, delay: Duration, member: bool) -> Self {
        Self {
            name: server.name.clone(),
            id: server.id.clone(),
            cluster: server.cluster.clone(),
            first_heard: Some(last_heard),
            last_heard,
            missed: 0,
            answered: 1,
            delay,
            stopped: false,
            member,
            member_run: if member { server.id.clone() } else { Name::default() },
            runs: RunHistory::of(server),
        }
    }

    /// Records a response, and handles a restart if the server ID has changed.
    fn receive(&mut self, server: &Server, closed: Stamp, delay: Duration, member: bool) {
        let same_cluster = self.cluster == server.cluster;
        if self.member && !member && !same_cluster {
            // A server from another cluster and outside any meta group only shares this peer's name, so
            // ignore it.
            return;
        }
        if same_cluster {
            self.runs.receive(&self.id, server, self.last_heard, closed);
        } else {
            self.runs = RunHistory::of(server);
        }
        if (&self.name, &self.id, &self.cluster) != (&server.name, &server.id, &server.cluster) {
            self.name = server.name.clone();
            self.id = server.id.clone();
            self.cluster = server.cluster.clone();
        }
        if member && self.member_run != server.id {
            self.member_run = server.id.clone();
        }
        self.member = member || (self.member && same_cluster);
        self.delay = delay.max(self.delay * 3 / 4);
        (self.last_heard, self.missed, self.stopped) = (closed, 0, false);
        self.answered = self.answered.saturating_add(1);
    }
}

impl History {
    /// Records the replies. The replies, the respondents and the known servers are all ordered by key, so one
    /// pass over the three is enough.
    pub(super) fn receive_all(&mut self, epoch: &EpochData) {
        let mut known = self.servers.iter_mut().peekable();
        let mut replies = epoch.replies.iter();
        let mut new_servers = Vec::new();
        for Respondent { key, delay, .. } in &epoch.respondents {
            while known.next_if(|(before, _)| *before < key).is_some() {}
            let mut known = known.next_if(|(known, _)| *known == key).map(|(_, server)| &mut **server);
            let Some(delay) = *delay else { continue };
            let mut new_server: Option<ServerHistory> = None;
            while let Some(reply) =
                replies.as_slice().first().filter(|reply| key.compare(&reply.server).is_eq())
            {
                replies.next();
                let (server, member) = (&reply.server, matches!(reply.jetstream, JetStream::Member(_)));
                match known.as_deref_mut().or(new_server.as_mut()) {
                    Some(known) => known.receive(server, epoch.closed, delay, member),
                    None => new_server = Some(ServerHistory::of(server, epoch.closed, delay, member)),
                }
            }
            new_servers.extend(new_server.map(|server| (key.clone(), Box::new(server))));
        }
        new_servers.truncate(REPLIES_MAX.saturating_sub(self.servers.len()));
        // Insert in bulk, because inserting sorted keys one by one leaves the map's nodes half empty.
        self.servers.append(&mut new_servers.into_iter().collect());
    }

    /// Records late responses. A server that responds too late is alive and needs more time, so the next
    /// epochs wait for it.
    ///
    /// A server that was frozen responds to all waiting requests at once. The delay of the latest request
    /// comes closest to the time that it really needs.
    pub(super) fn receive_late(&mut self, epoch: &EpochData) {
        let mut latest: BTreeMap<ServerKey, (&Server, Stamp, Duration)> = BTreeMap::new();
        for late in &epoch.late {
            let opened =
                self.openings.iter().find(|(number, _)| *number == late.epoch).map(|(_, opened)| *opened);
            let Some(opened) = opened else { continue };
            self.was_alive(&late.server, opened);
            let delay = late.heard.since(opened).min(LATENESS_MAX);
            let entry =
                latest.entry(ServerKey::of(&late.server)).or_insert((&late.server, late.heard, delay));
            entry.2 = entry.2.min(delay);
        }
        for (key, (server, heard, delay)) in latest {
            let has_room = self.servers.len() < REPLIES_MAX;
            match self.servers.get_mut(&key) {
                None if has_room => {
                    self.servers.insert(key, Box::new(ServerHistory::of(server, heard, delay, false)));
                }
                None => {}
                Some(server) => {
                    server.missed = 0;
                    // Count a peer's late response twice, so that the next epoch already waits for it.
                    // Otherwise rapid epochs would always close before its response.
                    server.answered = server.answered.saturating_add(1 + u32::from(server.member));
                    server.delay = server.delay.max(delay);
                }
            }
        }
    }

    /// Records that a server was alive at `at`, the time of a request to which it responded late. This
    /// shortens the server's recorded silence, may cancel an earlier stop announcement, and marks its group
    /// as reachable.
    fn was_alive(&mut self, server: &Server, at: Stamp) {
        let Some(key) = self.group_of(&ServerKey::of(server)).cloned() else { return };
        let Some(group) = self.groups.get_mut(&key) else { return };
        group.unheard = None;
        let Some(peer) = group.peers.get_mut(&server.peer) else { return };
        peer.trackers.change(|trackers| {
            trackers.silence.on_late_response(at);
            trackers.stuck.on_late_response(trackers.silence.streak());
            trackers.announcement.on_response(at, Some(&server.id));
        });
    }
}
