//! Prevents false alerts while a rolling restart changes a group's JetStream domain.
//!
//! Servers are identified by domain and name, so a restarted peer would look like one missing server and one
//! new server. Its messages are therefore recorded under the old domain until all peers have moved and the
//! group has been healthy for a while. Each incident thus resolves under the group key with which it began.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{History, ServerHistory};
use crate::base::name::{Name, PeerId};
use crate::observe::epoch::{EpochData, Plan, ServerKey};
use crate::observe::view::Streak;
use crate::observe::wire::{Reply, Server};

/// At most this many domain changes are tracked at once.
const MOVES_MAX: usize = 16;
/// For how many epochs, and how long, all peers must respond under the new domain before the group is
/// renamed.
const ARRIVED_MIN: (u32, Duration) = (5, Duration::from_secs(10));

/// The groups that are changing their domain, by key.
#[derive(Clone, Debug, Default)]
pub(super) struct DomainMoves(BTreeMap<Name, DomainMove>);

#[derive(Clone, Debug, Default)]
struct DomainMove {
    old: Name,
    new: Name,
    members: BTreeSet<PeerId>,
    /// The peers that last responded under the new domain.
    moved: BTreeSet<PeerId>,
    /// Since when all peers have responded under the new domain.
    arrived: Option<Streak>,
}

fn key(domain: &Name, peer: PeerId) -> ServerKey {
    ServerKey { domain: domain.clone(), peer }
}

impl DomainMove {
    /// Whether a server name responds under both domains, which indicates two sites with the same server
    /// names rather than a domain change.
    fn has_namesakes(&self, epoch: &EpochData) -> bool {
        self.members
            .iter()
            .any(|peer| epoch.heard(&key(&self.old, *peer)) && epoch.heard(&key(&self.new, *peer)))
    }

    fn has_arrived(&mut self, epoch: &EpochData) -> bool {
        let all_answer = self.members.iter().all(|peer| epoch.heard(&key(&self.new, *peer)));
        self.arrived = all_answer.then(|| Streak::again(self.arrived, epoch));
        self.arrived
            .is_some_and(|streak| streak.epochs >= ARRIVED_MIN.0 && streak.duration() >= ARRIVED_MIN.1)
    }

    fn follow(&mut self, epoch: &EpochData, servers: &mut BTreeMap<ServerKey, Box<ServerHistory>>) {
        for peer in &self.members {
            if epoch.heard(&key(&self.new, *peer)) {
                self.moved.insert(*peer);
                servers.remove(&key(&self.new, *peer));
            } else if epoch.heard(&key(&self.old, *peer)) {
                self.moved.remove(peer);
            }
        }
    }
}

impl DomainMoves {
    /// Updates an epoch's plan, so that peers which have changed their domain are expected under the new one.
    pub(super) fn redirect(&self, mut plan: Plan) -> Plan {
        for DomainMove { old, new, moved, .. } in self.0.values() {
            let keys = plan.expected.iter_mut().map(|(key, _)| key);
            keys.filter(|key| key.domain == *old && moved.contains(&key.peer))
                .for_each(|key| key.domain = new.clone());
            plan.expected.sort_by(|(one, _), (other, _)| one.cmp(other));
            plan.expected.dedup_by(|(one, _), (other, _)| one == other);
            plan.statsz_domains.clear();
        }
        plan
    }

    fn refile(&self, epoch: &mut EpochData) {
        let refile = |domain: &mut Name, peer: PeerId| {
            if let Some(change) =
                self.0.values().find(|change| change.new == *domain && change.members.contains(&peer))
            {
                *domain = change.old.clone();
            }
        };
        let replies = epoch.replies.iter_mut().map(|reply| &mut reply.server);
        replies
            .chain(epoch.statsz.iter_mut().map(|statsz| &mut statsz.server))
            .chain(epoch.announcements.iter_mut().map(|(_, announcement)| &mut announcement.server))
            .chain(epoch.late.iter_mut().map(|late| &mut late.server))
            .for_each(|Server { domain, peer, .. }| refile(domain, *peer));
        epoch.advisories.iter_mut().for_each(|(_, advisory)| refile(&mut advisory.domain, advisory.peer));
        let keys = epoch.respondents.iter_mut().map(|respondent| &mut respondent.key);
        keys.chain(epoch.conflicts.iter_mut().map(|conflict| &mut conflict.server))
            .for_each(|ServerKey { domain, peer }| refile(domain, *peer));
        epoch.replies.sort_by_cached_key(|reply| ServerKey::of(&reply.server));
        epoch.statsz.sort_by_cached_key(|statsz| ServerKey::of(&statsz.server));
        epoch
            .respondents
            .sort_by_cached_key(|respondent| (respondent.key.clone(), respondent.delay.is_none()));
        epoch.respondents.dedup_by(|later, first| later.key == first.key);
    }
}

impl History {
    /// Returns the epoch with the peers that have changed their domain rewritten to their old domain. The
    /// epoch is not copied unless a domain change is involved.
    pub(crate) fn follow_domains<'a>(&mut self, epoch: &'a EpochData) -> Cow<'a, EpochData> {
        let phantoms = self.detect_moves(epoch);
        if self.moves.0.is_empty() && phantoms.is_empty() {
            return Cow::Borrowed(epoch);
        }
        self.moves.0.retain(|key, change| {
            let Some(group) = self.groups.get(key) else { return false };
            change.members.clone_from(&group.members);
            change.moved.retain(|peer| group.members.contains(peer));
            if change.has_namesakes(epoch) || (change.has_arrived(epoch) && group.settled) {
                return false;
            }
            change.follow(epoch, &mut self.servers);
            !change.moved.is_empty()
        });
        let mut epoch = epoch.clone();
        epoch.respondents.retain(|respondent| !phantoms.contains(&respondent.key));
        self.moves.refile(&mut epoch);
        Cow::Owned(epoch)
    }

    /// Detects domain changes: a peer is missing while a server with its name and cluster responds under
    /// another domain.
    ///
    /// Returns the old keys of the moved peers that are in no known group yet. The epoch expected those keys
    /// only because a leader lists the peers.
    fn detect_moves(&mut self, epoch: &EpochData) -> BTreeSet<ServerKey> {
        let missing: BTreeMap<PeerId, &ServerKey> =
            epoch.missing().map(|server| (server.key.peer, &server.key)).collect();
        let mut phantoms = BTreeSet::new();
        for reply in epoch.replies.iter().take_while(|_| !missing.is_empty()) {
            let (server, is_member) = (&reply.server, reply.jetstream.meta().is_some());
            let is_unknown = || is_member && self.group_of(&ServerKey::of(server)).is_none();
            let Some(before) = missing.get(&server.peer).filter(|_| is_unknown()) else { continue };
            let Some((key, group)) = self.group_of(before).and_then(|key| Some((key, self.group(key)?)))
            else {
                phantoms.extend(follows_into(&before.domain, reply, epoch).then(|| (*before).clone()));
                continue;
            };
            if group.clusters.contains(&server.cluster) && self.moves.0.len() < MOVES_MAX {
                let (old, new) = (before.domain.clone(), server.domain.clone());
                self.moves.0.entry(key.clone()).or_insert(DomainMove { old, new, ..DomainMove::default() });
            }
        }
        phantoms
    }

    /// Returns a note about each group that is changing its domain.
    pub(crate) fn notes_on_domains(&self) -> impl Iterator<Item = (&Name, String)> {
        self.moves.0.iter().map(|(key, DomainMove { new, moved, members, .. })| {
            let domain = if new.is_empty() { "no domain".to_owned() } else { format!("the domain `{new}`") };
            let (moved, members) = (moved.len(), members.len());
            (key, format!("{moved} of {members} peers in meta group {key} report {domain}"))
        })
    }
}

/// Whether the sender of `reply` follows a leader that is in the same cluster, but responds only under the
/// different domain `domain`.
fn follows_into(domain: &Name, reply: &Reply, epoch: &EpochData) -> bool {
    let Some(leader) = reply.jetstream.meta().and_then(|meta| meta.leader_id) else { return false };
    !epoch.heard(&key(&reply.server.domain, leader))
        && epoch.replies_of(&key(domain, leader)).any(|leader| leader.server.cluster == reply.server.cluster)
}
