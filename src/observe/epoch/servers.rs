//! Tracks the servers of an open epoch, and what each has sent. Counters are updated incrementally, so that
//! handling a reply never requires a pass over all servers.
//!
//! A server is *expected* if the epoch's plan names it, and *listed* if it is in a meta leader's peer list.
//! It is *awaited* if the epoch stays open until it responds.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::{Expected, Respondent, ServerKey};
use crate::base::name::{Name, PeerId};
use crate::observe::wire::{Meta, Reply, Row};

/// What an open epoch knows about one server.
#[derive(Debug, Default)]
struct PolledServer {
    name: Option<Name>,
    /// Whether the server was already expected to respond when the epoch opened.
    expected: bool,
    /// Whether the server is in a meta leader's peer list.
    listed: bool,
    /// Whether the epoch stays open for the server.
    awaited: bool,
    /// How long it took until the server sent anything.
    delay: Option<Duration>,
    reply_status: ReplyStatus,
}

/// What arrived from a server.
#[derive(Debug, Default)]
pub(super) struct ReplyStatus {
    /// The index of the server's first reply in [`ReceivedReplies`].
    first: Option<usize>,
    /// How many messages arrived, readable or not.
    answers: u32,
}

/// The servers of an epoch, with counters.
#[derive(Debug, Default)]
pub(super) struct PolledServers {
    /// First the servers that the plan expects, in the order of their keys, then all others as they appeared.
    all: Vec<(ServerKey, PolledServer)>,
    /// How many servers the plan expects.
    expected: usize,
    /// The indices in `all` of each domain's expected servers. Finding the domain first saves comparisons of names,
    /// which cost much more than those of peer IDs.
    domains: BTreeMap<Name, Range<usize>>,
    /// The index in `all` of each unexpected server, by domain and peer ID.
    others: BTreeMap<Name, BTreeMap<PeerId, usize>>,
    heard: usize,
    /// How many servers are awaited and have sent nothing.
    awaited: usize,
    listed: usize,
    /// How many servers are listed by a leader and have sent nothing.
    silent_listed: usize,
    /// How many servers are expected or listed and have sent nothing.
    silent: usize,
}

impl PolledServers {
    /// Creates the server list, starting with the servers that the plan expects.
    pub(super) fn expected(mut expected: Vec<(ServerKey, Expected)>) -> Self {
        if !expected.is_sorted_by(|(one, _), (other, _)| one < other) {
            expected.sort_by(|(one, _), (other, _)| one.cmp(other));
            expected.dedup_by(|(later, _), (earlier, _)| later == earlier);
        }
        let silent = expected.len();
        let awaited = expected.iter().filter(|(_, expected)| expected.awaited).count();
        let mut end = 0;
        let domains = expected.chunk_by(|(one, _), (other, _)| one.domain == other.domain).map(|servers| {
            end += servers.len();
            (servers[0].0.domain.clone(), end - servers.len()..end)
        });
        let domains = domains.collect();
        let polled = |Expected { name, awaited }| PolledServer {
            name,
            expected: true,
            awaited,
            ..PolledServer::default()
        };
        let all = expected.into_iter().map(|(key, expected)| (key, polled(expected))).collect();
        Self { all, expected: silent, domains, awaited, silent, ..Self::default() }
    }

    /// Returns the index of the server, and adds it if it is unknown.
    pub(super) fn place(&mut self, key: ServerKey) -> usize {
        self.find_expected(self.expected_in(&key.domain), key.peer).unwrap_or_else(|| self.place_other(key))
    }

    fn place_other(&mut self, key: ServerKey) -> usize {
        *self.others.entry(key.domain.clone()).or_default().entry(key.peer).or_insert_with(|| {
            self.all.push((key, PolledServer::default()));
            self.all.len() - 1
        })
    }

    fn expected_in(&self, domain: &Name) -> Range<usize> {
        self.domains.get(domain).cloned().unwrap_or_default()
    }

    /// Returns the index of a peer, given the indices of its domain's expected servers.
    fn find_expected(&self, domain: Range<usize>, peer: PeerId) -> Option<usize> {
        let first = domain.start;
        self.all[domain].binary_search_by_key(&peer, |(key, _)| key.peer).ok().map(|place| first + place)
    }

    fn find(&self, key: &ServerKey) -> Option<usize> {
        self.find_expected(self.expected_in(&key.domain), key.peer)
            .or_else(|| self.others.get(&key.domain)?.get(&key.peer).copied())
    }

    fn get_mut(&mut self, key: &ServerKey) -> Option<&mut PolledServer> {
        self.find(key).map(|place| &mut self.all[place].1)
    }

    /// Returns how many servers have sent anything.
    pub(super) fn heard(&self) -> usize {
        self.heard
    }

    /// Whether the epoch is still waiting for any server's first response.
    pub(super) fn any_awaited(&self) -> bool {
        self.awaited > 0
    }

    pub(super) fn any_listed(&self) -> bool {
        self.listed > 0
    }

    /// Whether every server in a meta leader's peer list has responded.
    pub(super) fn all_listed_responded(&self) -> bool {
        self.silent_listed == 0
    }

    /// Whether every server that was expected, or is in a meta leader's peer list, has responded.
    pub(super) fn all_responded(&self) -> bool {
        self.silent == 0
    }

    /// Records a response from the server at this index, which took `after` to arrive. Returns the server's
    /// reply status for the caller to update.
    pub(super) fn receive(&mut self, place: usize, after: Duration) -> &mut ReplyStatus {
        let (_, polled) = &mut self.all[place];
        if polled.delay.is_none() {
            polled.delay = Some(after);
            self.heard += 1;
            self.silent -= usize::from(polled.expected || polled.listed);
            self.silent_listed -= usize::from(polled.listed);
            self.awaited -= usize::from(std::mem::take(&mut polled.awaited));
        }
        polled.reply_status.answers = polled.reply_status.answers.saturating_add(1);
        &mut polled.reply_status
    }

    /// Sets the name of the server at this index to the one in its reply.
    pub(super) fn rename(&mut self, place: usize, name: &Name) {
        self.all[place].1.name = Some(name.clone());
    }

    /// Records the servers that a leader in this domain lists.
    pub(super) fn list(&mut self, domain: &Name, rows: &[Row]) {
        let expected = self.expected_in(domain);
        // Don't wait for a corrupt peer ID, because no server can respond with it.
        for row in rows.iter().filter(|row| row.peer.is_valid()) {
            let place = self
                .find_expected(expected.clone(), row.peer)
                .unwrap_or_else(|| self.place_other(ServerKey { domain: domain.clone(), peer: row.peer }));
            self.mark_listed(place, row.name.as_ref());
        }
    }

    fn mark_listed(&mut self, place: usize, name: Option<&Name>) {
        let (_, polled) = &mut self.all[place];
        if !std::mem::replace(&mut polled.listed, true) {
            let silent = polled.delay.is_none();
            self.listed += 1;
            self.silent_listed += usize::from(silent);
            self.silent += usize::from(silent && !polled.expected);
        }
        if !polled.expected && polled.name.is_none() {
            polled.name = name.cloned();
        }
    }

    /// Records that a server announced its stop, so it is no longer awaited. Returns whether it was expected.
    pub(super) fn record_stop(&mut self, key: &ServerKey) -> bool {
        let Some(polled) = self.get_mut(key) else { return false };
        let (awaited, expected) = (std::mem::take(&mut polled.awaited), polled.expected);
        self.awaited -= usize::from(awaited);
        expected
    }

    fn is_heard(&self, key: &ServerKey) -> bool {
        self.find(key).is_some_and(|place| self.all[place].1.delay.is_some())
    }

    /// Sets a known server's name if it has none yet. Unknown servers are not added, because an unreadable
    /// event could name any server.
    pub(super) fn name(&mut self, key: &ServerKey, name: &Name) {
        if let Some(polled) = self.get_mut(key) {
            polled.name.get_or_insert_with(|| name.clone());
        }
    }

    /// Returns all servers and all replies, both in the order of the keys. The replies of one server are
    /// ordered by server ID.
    pub(super) fn close(self, replies: ReceivedReplies) -> (Vec<Respondent>, Vec<Reply>) {
        let ReceivedReplies { mut received, several } = replies;
        let mut order: Vec<usize> = Vec::with_capacity(received.len());
        let respondent = |(key, polled)| {
            let PolledServer { mut name, delay, reply_status: ReplyStatus { first, answers }, .. } = polled;
            let before = order.len();
            match first.map(|place| several.get(&place).ok_or(place)) {
                Some(Ok(runs)) => order.extend(runs.values()),
                Some(Err(place)) => order.push(place),
                None => {}
            }
            // If the server sent several replies, use the name in the reply that sorts last, so that arrival
            // order doesn't matter.
            let last = order[before..].last().filter(|_| answers > 1).map(|place| &received[*place]);
            if let Some(reply) = last
                && name.as_ref() != Some(&reply.server.name)
            {
                name = Some(reply.server.name.clone());
            }
            Respondent { key, name, delay }
        };
        let respondents = self.sorted().into_iter().map(respondent).collect();
        rearrange(&mut received, order);
        (respondents, received)
    }

    /// Returns all servers in the order of their keys.
    fn sorted(self) -> Vec<(ServerKey, PolledServer)> {
        let Self { mut all, expected, others, .. } = self;
        if others.is_empty() {
            return all;
        }
        // The expected and the unexpected servers are each in order already, so sorting only merges them.
        let others = others.into_values().flat_map(BTreeMap::into_values);
        let mut order: Vec<usize> = (0..expected).chain(others).collect();
        order.sort_by_key(|place| &all[*place].0);
        rearrange(&mut all, order);
        all
    }
}

/// Moves `items[order[n]]` to index `n`, without a second copy of the items. `order` must hold each index once.
fn rearrange<T>(items: &mut [T], order: Vec<usize>) {
    let mut targets = vec![0; items.len()];
    order.into_iter().enumerate().for_each(|(target, place)| targets[place] = target);
    for place in 0..items.len() {
        while targets[place] != place {
            let target = targets[place];
            items.swap(place, target);
            targets.swap(place, target);
        }
    }
}

/// Tracks whether the replies so far account for every peer. That requires each reply to come from a leader
/// with a complete peer list, or to name a leader that has also responded.
#[derive(Debug, Default)]
pub(super) struct PeerCoverage {
    lists: usize,
    /// The servers that a peer reports as its leader, but that have not responded themselves.
    silent_leaders: BTreeSet<ServerKey>,
    /// Whether a peer named no leader, or a leader has an incomplete peer list. Either way, unknown peers may
    /// exist.
    open: bool,
}

impl PeerCoverage {
    pub(super) fn receive(&mut self, reply: &Reply, meta: &Meta, servers: &PolledServers) {
        let own = ServerKey::of(&reply.server);
        match meta.leader_id {
            Some(leader) if leader == own.peer => {
                let complete = meta.lists_all_peers();
                self.lists += usize::from(complete);
                self.open |= !complete;
            }
            Some(leader) => {
                let leader = ServerKey { peer: leader, domain: own.domain.clone() };
                if !servers.is_heard(&leader) {
                    self.silent_leaders.insert(leader);
                }
            }
            None => self.open = true,
        }
        self.silent_leaders.remove(&own);
    }

    /// Whether the replies show that there are no unknown peers.
    pub(super) fn is_complete(&self) -> bool {
        self.lists > 0 && self.silent_leaders.is_empty() && !self.open
    }
}

/// The replies of an open epoch in the order of arrival, one for each server process.
#[derive(Debug, Default)]
pub(super) struct ReceivedReplies {
    received: Vec<Reply>,
    /// For each server name that responded with several server IDs, the reply indices by ID. The outer key is
    /// the index of the first reply.
    several: BTreeMap<usize, BTreeMap<Name, usize>>,
}

impl ReceivedReplies {
    pub(super) fn with_capacity(replies: usize) -> Self {
        Self { received: Vec::with_capacity(replies), several: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.received.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.received.len()
    }

    /// Whether any server name responded with more than one server ID.
    pub(super) fn has_multiple_runs(&self) -> bool {
        !self.several.is_empty()
    }

    /// Stores a reply of a server. If the same server process has already responded, returns the new and the
    /// earlier reply instead.
    pub(super) fn record_reply(
        &mut self,
        reply_status: &mut ReplyStatus,
        reply: Reply,
    ) -> Option<(Reply, &mut Reply)> {
        let place = self.received.len();
        let Some(first) = reply_status.first else {
            reply_status.first = Some(place);
            self.received.push(reply);
            return None;
        };
        let known = &self.received[first].server.id;
        if *known == reply.server.id {
            return Some((reply, &mut self.received[first]));
        }
        let runs = self.several.entry(first).or_insert_with(|| BTreeMap::from([(known.clone(), first)]));
        match runs.entry(reply.server.id.clone()) {
            Entry::Vacant(entry) => {
                entry.insert(place);
                self.received.push(reply);
                None
            }
            Entry::Occupied(entry) => Some((reply, &mut self.received[*entry.get()])),
        }
    }
}

/// Finds the reply with this key and server ID. `replies` must be sorted.
pub(super) fn of_run<'a>(replies: &'a [Reply], key: &ServerKey, id: &Name) -> Option<&'a Reply> {
    let of = |reply: &Reply| key.compare(&reply.server).reverse().then_with(|| reply.server.id.cmp(id));
    replies.binary_search_by(of).ok().map(|place| &replies[place])
}
