//! Indexes the messages of one epoch by server, and distinguishes a peer's response from that of another
//! server with the same name.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::Answer;
use super::history::{GroupHistory, History};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{Advisory, Announcement, JetStream, Reply, Statsz};

/// Everything that was sent in one epoch, by server. Every group looks up its peers here.
pub(super) struct ReplyIndex<'a> {
    epoch: &'a EpochData,
    /// The domain and cluster of each responding server that is in no meta group.
    with_non_members: OnceCell<BTreeSet<(Name, Name)>>,
    /// The cluster names that occur in more than one meta group.
    shared_clusters: OnceCell<BTreeSet<Name>>,
    /// The IDs of the servers that should have responded and did not.
    missing: OnceCell<BTreeSet<PeerId>>,
    statsz: BTreeMap<&'a Name, BTreeMap<&'a Name, Vec<&'a Statsz>>>,
    statsz_of: BTreeMap<PeerId, Vec<&'a Statsz>>,
    announcements: BTreeMap<PeerId, Vec<(Stamp, &'a Announcement)>>,
    advisories: BTreeMap<PeerId, Vec<(Stamp, &'a Advisory)>>,
}

impl<'a> ReplyIndex<'a> {
    pub(super) fn new(epoch: &'a EpochData) -> Self {
        let mut statsz: BTreeMap<_, BTreeMap<_, Vec<&Statsz>>> = BTreeMap::new();
        let mut statsz_of: BTreeMap<_, Vec<&Statsz>> = BTreeMap::new();
        for reply in &epoch.statsz {
            let domain = statsz.entry(&reply.server.domain).or_default();
            domain.entry(&reply.server.cluster).or_default().push(reply);
            statsz_of.entry(reply.server.peer).or_default().push(reply);
        }
        let mut announcements: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, announcement) in &epoch.announcements {
            announcements.entry(announcement.server.peer).or_default().push((*at, announcement));
        }
        let mut advisories: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, advisory) in &epoch.advisories {
            advisories.entry(advisory.peer).or_default().push((*at, advisory));
        }
        Self {
            epoch,
            with_non_members: OnceCell::new(),
            shared_clusters: OnceCell::new(),
            missing: OnceCell::new(),
            statsz,
            statsz_of,
            announcements,
            advisories,
        }
    }

    /// Returns how a peer responded. `group` holds the clusters from which its group responds. A server
    /// outside the group can have the same name (such as a leaf node that is named like a server of the hub).
    /// The reply of such a server is not the peer's response.
    pub(super) fn of(&self, server: &ServerKey, history: &History, group: &BTreeSet<Name>) -> Answer {
        let mut replies = self.epoch.replies_of(server).peekable();
        if replies.peek().is_none() {
            // An unreadable response is not among the replies, but still shows that the server is alive.
            if self.epoch.heard(server) {
                return Answer::Unreadable;
            }
            return if self.is_off_without_domain(server, history) { Answer::Disabled } else { Answer::None };
        }
        // If two servers have the same name, prefer the one that is in a meta group.
        if replies.clone().any(|reply| answer_of(reply) == Answer::Member) {
            return Answer::Member;
        }
        let member = history.server(server).filter(|known| known.member && !known.cluster.is_empty());
        let own = |reply: &&Reply| match (member, &reply.jetstream) {
            (Some(member), _) => member.cluster == reply.server.cluster,
            (None, JetStream::Standalone) => group.is_empty() || group.contains(&reply.server.cluster),
            (None, _) => true,
        };
        replies.find(own).map_or(Answer::None, answer_of)
    }

    /// Whether a peer was restarted without its `jetstream` block, in which case it reports no domain
    /// (measured, 2.15.1). A server with the same name that was already responding alongside the peer is a
    /// different server, and so doesn't count.
    pub(super) fn is_off_without_domain(&self, member: &ServerKey, history: &History) -> bool {
        let key = ServerKey { domain: Name::default(), peer: member.peer };
        let (Some(old), Some(new)) = (history.server(member), history.server(&key)) else { return false };
        let follows = new.first_heard.is_some_and(|first| !old.last_heard.has_reached(first));
        // Saved history contains only peers, so it cannot show whether the server without a domain already
        // existed. Rely only on our own observations.
        let was_watched = old.first_heard.is_some() || history.watched_since(old.last_heard);
        let is_off =
            |reply: &Reply| reply.jetstream == JetStream::Disabled && reply.server.cluster == old.cluster;
        follows && was_watched && self.epoch.replies_of(&key).any(is_off)
    }

    /// Whether a server with this ID, in whichever domain, should have responded and did not.
    pub(super) fn is_missing_somewhere(&self, peer: PeerId) -> bool {
        let missing = || self.epoch.missing().map(|missing| missing.key.peer).collect();
        self.missing.get_or_init(missing).contains(&peer)
    }

    /// Whether a server that is in no meta group responded from this cluster.
    pub(super) fn has_non_member(&self, domain: &Name, cluster: &Name) -> bool {
        let clusters = self.with_non_members.get_or_init(|| {
            let others = self.epoch.replies.iter().filter(|reply| answer_of(reply) != Answer::Member);
            others.map(|reply| (reply.server.domain.clone(), reply.server.cluster.clone())).collect()
        });
        clusters.contains(&(domain.clone(), cluster.clone()))
    }

    /// Whether several groups have a cluster with this name. `groups` is read only on the epoch's first call.
    pub(super) fn is_shared<'g>(
        &self,
        cluster: &Name,
        groups: impl Iterator<Item = &'g GroupHistory>,
    ) -> bool {
        let shared = self.shared_clusters.get_or_init(|| {
            let mut seen = BTreeSet::new();
            groups.flat_map(|group| &group.clusters).filter(|name| !seen.insert(*name)).cloned().collect()
        });
        shared.contains(cluster)
    }

    /// Returns the responses to `STATSZ` from the servers of one cluster.
    pub(super) fn statsz(&self, domain: &Name, cluster: &Name) -> &[&'a Statsz] {
        self.statsz.get(domain).and_then(|clusters| clusters.get(cluster)).map_or(&[], Vec::as_slice)
    }

    /// Returns the responses to `STATSZ` from the servers of all other clusters.
    pub(super) fn statsz_of_others(&self, domain: &Name, cluster: &Name) -> impl Iterator<Item = &'a Statsz> {
        let clusters = self.statsz.get(domain).into_iter().flatten();
        clusters.filter(move |(other, _)| **other != cluster).flat_map(|(_, replies)| replies.iter().copied())
    }

    /// Returns the cluster of a server that holds a route to this peer. Routes only connect servers of one
    /// cluster.
    pub(super) fn cluster_with_a_route_to(&self, peer: PeerId, domain: &Name) -> Option<&'a Name> {
        let clusters = self.statsz.get(domain).into_iter().flatten();
        let holds = |reply: &&Statsz| reply.route_to(peer).is_some();
        clusters.filter(|(_, replies)| replies.iter().any(holds)).map(|(cluster, _)| *cluster).next()
    }

    /// Returns the server's own response to `STATSZ` from this cluster, or from any if `cluster` is empty.
    pub(super) fn own_statsz(&self, peer: PeerId, domain: &Name, cluster: &Name) -> Option<&'a Statsz> {
        let is_its_own = |reply: &&Statsz| {
            reply.server.domain == *domain && (cluster.is_empty() || reply.server.cluster == *cluster)
        };
        self.statsz_of.get(&peer)?.iter().copied().find(is_its_own)
    }

    /// Whether a server with this ID sent anything but a reply to `JSZ`.
    pub(super) fn has_more_than_jsz(&self, peer: PeerId) -> bool {
        self.statsz_of.contains_key(&peer)
            || self.advisories.contains_key(&peer)
            || self.announcements.contains_key(&peer)
    }

    /// Returns the advisories about servers with this peer ID, ordered by time.
    pub(super) fn advisories_of(&self, peer: PeerId) -> &[(Stamp, &'a Advisory)] {
        self.advisories.get(&peer).map_or(&[], Vec::as_slice)
    }

    /// Returns the shutdown and lame duck events of servers with this peer ID, ordered by time.
    pub(super) fn announcements_of(&self, peer: PeerId) -> &[(Stamp, &'a Announcement)] {
        self.announcements.get(&peer).map_or(&[], Vec::as_slice)
    }
}

fn answer_of(reply: &Reply) -> Answer {
    match &reply.jetstream {
        JetStream::Member(_) => Answer::Member,
        JetStream::Standalone => Answer::Standalone,
        JetStream::Disabled => Answer::Disabled,
    }
}
