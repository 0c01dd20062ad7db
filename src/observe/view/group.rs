//! Builds the view of each meta group: its authoritative leader, its peers, and how long each problem has
//! lasted.

use std::cell::LazyCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::grouping::{GroupReplies, are_distinct_servers};
use super::history::{GroupHistory, History};
use super::leader::{PeerReplies, authority, claimants, false_claims, list_of, named_leaders, silent_leader};
use super::membership::{
    MembershipEvidence, forget_absent, forget_surplus, learn_names, outsiders, peer_ids,
};
use super::mesh::MESH_MAX;
use super::observation::Observation;
use super::opinions::Opinions;
use super::peer::PeerEvidence;
use super::reply_index::ReplyIndex;
use super::settled::is_settled;
use super::{Answer, Authority, Contact, GroupView, Inconsistencies, PeerView, Remarks, Streak};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{Meta, Reply, Row};

/// How long the leader's replies are distrusted after conflicting replies arrived under its name, because a
/// later single reply may come from the wrong server.
const DISPUTED_FOR: Duration = Duration::from_secs(30);

/// Makes the view of every group: those that responded, and those that are remembered. Also returns the keys
/// of the groups that were retired, or that another group has replaced, for example after a domain change.
pub(super) fn merge_all(
    epoch: &EpochData,
    mut replies_by_group: BTreeMap<Name, GroupReplies<'_>>,
    history: &mut History,
    rules: &Rules,
    remarks: &mut Remarks,
) -> (Vec<GroupView>, BTreeSet<Name>) {
    for (key, group) in history.groups() {
        let replies = replies_by_group.entry(key.clone()).or_default();
        // A group never changes its domain, because its key was made from it.
        replies.domain = group.domain.clone();
    }
    let reply_index = ReplyIndex::new(epoch);
    let mut views = Vec::with_capacity(replies_by_group.len());
    let mut superseded = BTreeSet::new();
    // Merge the responding groups first, because peers of the silent groups may have moved into them.
    let (heard, unheard): (Vec<_>, Vec<_>) =
        replies_by_group.into_iter().partition(|(_, replies)| !replies.members.is_empty());
    let mut merge_one =
        |key: Name, replies: &GroupReplies<'_>, mut group: Box<GroupHistory>, history: &mut History| {
            group.domain = replies.domain.clone();
            let moved = moved_away(&key, &group, replies.members.is_empty(), history);
            group.members.retain(|peer| !moved.contains(peer));
            let merge = MergeContext { epoch, reply_index: &reply_index, rules, history, moved };
            let mut inconsistent = Inconsistencies::default();
            let (view, gone) = merge.group(&key, replies, &mut group, &mut inconsistent);
            group.settled = inconsistent.is_empty() && is_settled(&view, &group, epoch);
            inconsistent.file_under(&key, remarks);
            for peer in gone {
                history.forget_peer(&ServerKey { peer, domain: group.domain.clone() }, &key);
            }
            history.put(key, group);
            view
        };
    for (key, replies) in heard {
        let group = history.take(&key);
        views.push(merge_one(key, &replies, group, history));
    }
    let answering_groups = LazyCell::new(|| RespondingGroups::new(views.iter()));
    let mut silent = Vec::with_capacity(unheard.len());
    let others_respond = !epoch.replies.is_empty();
    for (key, replies) in unheard {
        let group = history.take(&key);
        if answering_groups.supersedes(&group, history)
            || (others_respond && history.is_gone_for_good(&key, &group))
        {
            // Forget the peers, so that a server that later returns to the old group is treated as new.
            for peer in group.peers.keys() {
                history.forget_peer(&ServerKey { peer: *peer, domain: group.domain.clone() }, &key);
            }
            history.record_replaced(&key);
            superseded.insert(key);
        } else {
            silent.push(merge_one(key, &replies, group, history));
        }
    }
    drop(answering_groups);
    // Repeat these in every poll, because a standby forgets a group before it may resolve the group's alerts.
    superseded.extend(history.forgotten_groups().filter(|_| others_respond).cloned());
    views.append(&mut silent);
    views.sort_by(|a, b| a.key.cmp(&b.key));
    (views, superseded)
}

/// The groups with a peer that responds, by cluster.
struct RespondingGroups<'a>(BTreeMap<&'a Name, Vec<&'a GroupView>>);

impl<'a> RespondingGroups<'a> {
    fn new(views: impl Iterator<Item = &'a GroupView>) -> Self {
        let mut by_cluster: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for view in views.filter(|view| view.answering > 0) {
            view.clusters.iter().for_each(|cluster| by_cluster.entry(cluster).or_default().push(view));
        }
        Self(by_cluster)
    }

    /// Whether the silent `group` has been replaced by a responding group in one of its clusters. After a
    /// domain change, the new group has most of the same peers. After a replacement of the servers, it has
    /// the same domain, and a leader with a complete peer list.
    fn supersedes(&self, group: &GroupHistory, history: &History) -> bool {
        let is_member = |view: &GroupView, peer: &PeerId| {
            view.peer(*peer).is_some_and(|peer| peer.member)
                && !are_distinct_servers(history, *peer, &group.domain, &view.domain)
        };
        let in_its_place = group.clusters.iter().filter_map(|cluster| self.0.get(cluster)).flatten();
        in_its_place.into_iter().any(|view| {
            let has_complete_list = view.authority.as_ref().is_some_and(|authority| authority.complete);
            if view.domain == group.domain {
                // A cluster has only one meta group per domain, so this group replaces the old one even if
                // all its servers are new.
                return has_complete_list;
            }
            let members = group.members.iter().filter(|peer| is_member(view, peer)).count();
            members * 2 > group.members.len()
        })
    }
}

/// Returns the peers of a silent group that now belong to another group, because the two groups have merged.
fn moved_away(key: &Name, group: &GroupHistory, unheard: bool, history: &History) -> BTreeSet<PeerId> {
    let elsewhere = |peer: &&PeerId| {
        let server = ServerKey { peer: **peer, domain: group.domain.clone() };
        history.group_of(&server).is_some_and(|other| other != key)
    };
    if unheard { group.peers.keys().filter(elsewhere).copied().collect() } else { BTreeSet::new() }
}

/// The shared inputs for building one meta group's view.
struct MergeContext<'a> {
    epoch: &'a EpochData,
    reply_index: &'a ReplyIndex<'a>,
    rules: &'a Rules,
    history: &'a History,
    /// The peers that now belong to another group.
    moved: BTreeSet<PeerId>,
}

impl MergeContext<'_> {
    fn group(
        &self,
        key: &Name,
        replies: &GroupReplies<'_>,
        group: &mut GroupHistory,
        inconsistent: &mut Inconsistencies,
    ) -> (GroupView, Vec<PeerId>) {
        let members = one_reply_per_peer(replies, inconsistent);
        false_claims(&members, inconsistent);
        let heard = self.is_heard(group, &members);
        self.begin(group, heard);
        let claimants = claimants(&members);
        let leader = authority(&claimants, &members);
        let list = leader.map(|(reply, meta)| list_of(reply, meta, inconsistent)).unwrap_or_default();
        let authority = leader.map(|(reply, meta)| Authority {
            peer: reply.server.peer,
            name: reply.server.name.clone(),
            complete: !self.is_contradicted(reply)
                && meta.lists_all_peers()
                && i64::try_from(list.len() + 1) == Ok(meta.size),
            accounts_for_all: i64::try_from(list.len() + 1 + meta.unreadable_rows as usize) == Ok(meta.size),
            uncertain: u64::from(meta.unreadable_rows)
                + list.values().filter(|row| row.offline_unreadable).count() as u64,
        });
        group.track_leader(authority.as_ref(), &members, self.epoch);
        let membership = MembershipEvidence {
            epoch: self.epoch,
            reply_index: self.reply_index,
            history: self.history,
            members: &members,
            authority: authority.as_ref(),
            leader,
            list: &list,
        };
        membership.learn(group);
        if heard {
            group.first_heard.get_or_insert(self.epoch.closed);
            group.last_heard = Some(self.epoch.closed);
        }
        let opinions = Opinions::new(&members, authority.as_ref());
        let ids = peer_ids(group, &members, &list, &opinions);
        learn_names(group, &members, &ids, self.history);
        let mut view = self.base_view(key, group, &members, authority);
        view.heard = heard;
        view.claimants = claimants.iter().map(|(reply, _)| reply.server.name.clone()).collect();
        let rows = |id| (list.get(&id).copied(), members.get(&id).copied());
        view.peers = self.peers(&view, group, ids, rows, &opinions);
        self.finish(&mut view, group, &members);
        view.removed = group.removals.update(&view);
        let pending = leader.and_then(|(_, meta)| meta.usage.pending.get());
        group.changes.finish(&mut view, pending, self.epoch, self.rules);
        let disputed = leader.filter(|(reply, _)| {
            let namesakes =
                replies.members.iter().filter(|(other, _)| other.server.peer == reply.server.peer);
            self.is_contradicted(reply) || namesakes.count() > 1
        });
        let disputed = disputed.map(|(reply, _)| (reply.server.peer, self.epoch.closed));
        let is_recent = |(_, at): &(PeerId, Stamp)| self.epoch.closed.since(*at) <= DISPUTED_FOR;
        group.conflicting_leader_replies = disputed.or(group.conflicting_leader_replies.filter(is_recent));
        self.track_restarts_and_routes(&view, group);
        group.unheard_peers.update(&view, self.epoch.opened);
        group.meta_health.update(&view, self.epoch.closed);
        let mut gone = forget_absent(group, &view.peers);
        gone.extend(forget_surplus(group, &view.peers));
        (view, gone)
    }

    fn track_restarts_and_routes(&self, view: &GroupView, group: &mut GroupHistory) {
        let (mut servers, mut reports) = (self.history.servers_in(&view.domain), BTreeMap::new());
        for peer in view.peers.iter().filter(|peer| peer.member) {
            for (at, stop) in self.reply_index.announcements_of(peer.id) {
                if stop.server.domain == view.domain {
                    group.restarts.on_stop(*at, peer.id, &stop.server.id);
                }
            }
            let new = servers(peer.id).and_then(|server| server.runs.new_run());
            group.restarts.update(view, peer, new, group.changes.last_leader(), self.epoch, self.rules);
            if peer.symptoms.answers_statsz && view.peers.len() <= MESH_MAX {
                let mut all = self.reply_index.statsz(&view.domain, &peer.cluster).iter();
                let own = all.find(|own| own.server.peer == peer.id && own.unreadable_routes == 0);
                reports.extend(own.map(|own| (peer.id, *own)));
            }
        }
        group.mesh.update(view, &reports, self.epoch);
    }

    /// Whether any peer of the group responded in this epoch, even with JetStream disabled.
    fn is_heard(&self, group: &GroupHistory, members: &PeerReplies<'_>) -> bool {
        let answers = |id: &PeerId| self.answer_of(group, *id) != Answer::None;
        !members.is_empty() || group.members.iter().any(answers)
    }

    /// Whether the server sent two different responses in this epoch. Its peer list then does not count as
    /// complete, so neither response can resolve an alert.
    fn is_contradicted(&self, reply: &Reply) -> bool {
        let server = ServerKey::of(&reply.server);
        self.epoch.conflicts.iter().any(|conflict| conflict.server == server)
    }

    fn answer_of(&self, group: &GroupHistory, peer: PeerId) -> Answer {
        if self.moved.contains(&peer) {
            return Answer::None;
        }
        let server = ServerKey { peer, domain: group.domain.clone() };
        self.reply_index.of(&server, self.history, &group.clusters)
    }

    /// Resets the group's timers after a gap in monitoring. Also tracks how long all its peers have been
    /// silent while other servers respond.
    fn begin(&self, group: &mut GroupHistory, heard: bool) {
        let gap = group
            .last_heard
            .is_some_and(|last| heard && self.epoch.opened.since(last) > self.rules.gap_max());
        if gap {
            group.restart_clocks();
        }
        let others = !self.epoch.replies.is_empty() && self.epoch.proves_absence();
        if heard {
            group.unheard = None;
        } else if others && group.last_heard.is_some() {
            group.unheard = Some(Streak::again(group.unheard, self.epoch));
        }
    }

    /// Whether a server that is in no meta group responds from one of this group's clusters.
    fn neighbours_answer(&self, group: &GroupHistory) -> bool {
        // A server without a `jetstream` block reports no domain, so we cannot assign it to a group if
        // several groups share its cluster name. `group` is added explicitly because it is absent from the
        // history during the merge.
        let has_namesake =
            |peer: &PeerId| self.epoch.heard(&ServerKey { domain: Name::default(), peer: *peer });
        let all = || self.history.groups().map(|(_, other)| other).chain([group]);
        let is_shared =
            |cluster| group.members.iter().any(has_namesake) || self.reply_index.is_shared(cluster, all());
        group.clusters.iter().any(|cluster| {
            self.reply_index.has_non_member(&group.domain, cluster)
                || (self.reply_index.has_non_member(&Name::default(), cluster) && !is_shared(cluster))
        })
    }

    /// Returns the view of the group without its peers and its timers.
    fn base_view(
        &self,
        key: &Name,
        group: &GroupHistory,
        members: &PeerReplies<'_>,
        authority: Option<Authority>,
    ) -> GroupView {
        let lately = |at: Stamp| self.epoch.opened.since(at) <= self.rules.gap_max();
        let last = group.last_online.as_ref().filter(|(_, at)| lately(*at));
        GroupView {
            key: key.clone(),
            domain: group.domain.clone(),
            clusters: group.clusters.clone(),
            outsiders: outsiders(group, members, authority.is_some()),
            named_leaders: named_leaders(members),
            size: group.size,
            quorum: group.quorum,
            rescue: group.rescue,
            answering: members.keys().filter(|peer| group.members.contains(peer)).count() as u64,
            last_online: last.map(|(online, _)| online.clone()),
            led_for: group.leader_term.and_then(|term| term.led_for(self.epoch.closed)),
            silent_leader: silent_leader(members),
            followed: group.follows_hidden_leader(members) && !group.leader_unseen,
            unreadable_leader: self.unreadable_leader(group, members),
            unagreed_removal: group.unagreed_removal.clone(),
            first_heard: group.first_heard,
            unheard: group.unheard,
            neighbours_answer: group.unheard.is_some() && self.neighbours_answer(group),
            had_list: group.has_list,
            authority,
            ..GroupView::default()
        }
    }

    /// Counts the online peers and updates the timers of the group.
    fn finish(&self, view: &mut GroupView, group: &mut GroupHistory, members: &PeerReplies<'_>) {
        let heard = view.heard;
        view.heard_by_leader = view.count_heard_by_leader();
        if view.authority.as_ref().is_some_and(|authority| authority.accounts_for_all) {
            for peer in &mut view.peers {
                peer.online = peer.leader || is_online(peer, self.rules.lost_contact);
            }
            let online: BTreeSet<PeerId> =
                view.peers.iter().filter(|peer| peer.online).map(|peer| peer.id).collect();
            view.online = Some(online.len() as u64);
            group.last_online = Some((online, self.epoch.closed));
        }
        if heard {
            group.run_clocks(view, members, self.epoch);
        }
        view.led = group.is_led(view, members);
        view.leaderless = group.leaderless;
        view.claimed = group.claimed;
        view.claim_followed = group.is_claim_followed(view, members);
        if heard {
            group.follows_a_leader = view.followed || view.claim_followed;
        } else if group.follows_a_leader {
            // An epoch without responses is no evidence that the peers have stopped following their leader.
            view.leaderless = None;
        }
        view.enough = group.enough;
        view.without_list.clone_from(&group.without_list);
        view.disagreement = group.disagreement;
        view.short = group.short.filter(|_| view.online.is_some());
        view.sizes = group.sizes.filter(|_| heard).map(|streak| {
            let reported = members.values().map(|(reply, meta)| (reply.server.name.clone(), meta.size));
            (streak, reported.collect())
        });
    }

    /// Returns the view of every peer. `heard` returns a peer's entry in the leader's peer list, and its own
    /// reply.
    fn peers<'b>(
        &self,
        view: &GroupView,
        group: &mut GroupHistory,
        ids: Vec<PeerId>,
        heard: impl Fn(PeerId) -> (Option<&'b Row>, Option<(&'b Reply, &'b Meta)>),
        opinions: &Opinions<'_>,
    ) -> Vec<PeerView> {
        // A peer's silence counts only if some other peer responded, and two responders are enough to decide
        // that for every peer. A responding server that is in no peer list counts too.
        let counts = |id: &PeerId| group.members.contains(id) || !view.outsiders.is_empty();
        let lives = |id: PeerId| {
            heard(id).1.is_some_and(|(reply, _)| reply.server.domain == group.domain)
                || self.answer_of(group, id) != Answer::None
        };
        let others_respond: Vec<PeerId> =
            ids.iter().copied().filter(|id| counts(id) && lives(*id)).take(2).collect();
        let may_be_partitioned =
            view.quorum_gone() && !self.reaches_quorum(group, &ids) && !self.lost_one_by_one(group);
        let is_recent =
            |row: &&Row| row.last_contact().is_none_or(|ago| ago <= self.rules.lost_contact_silent);
        let followers = ids.iter().filter_map(|id| heard(*id).0).filter(is_recent).count() as u64;
        let leader_hears_majority = view.quorum.min(view.size).is_none_or(|needed| followers + 1 >= needed);
        let mut peers = Vec::with_capacity(ids.len());
        let mut servers = self.history.servers_in(&group.domain);
        for id in ids {
            let (row, reply) = heard(id);
            let server = servers(id);
            let observation = Observation {
                id,
                answer: if reply.is_some() { Answer::Member } else { self.answer_of(group, id) },
                epoch: self.epoch,
                rules: self.rules,
                group: view,
                row,
                flagged_by_follower: opinions.is_flagged_by_follower(id),
                reply,
                run: server.map(|server| &server.id),
                member: group.members.contains(&id),
                moved: self.moved.contains(&id),
                others_respond: others_respond.iter().any(|peer| *peer != id),
                may_be_partitioned,
                leader_hears_majority,
            };
            let evidence =
                PeerEvidence { observation, reply_index: self.reply_index, history: self.history, server };
            peers.push(evidence.merge(opinions, group.peers.entry(id).or_default()));
        }
        peers
    }

    /// Returns the leader that the peers report, if that leader's own response was unreadable.
    fn unreadable_leader(&self, group: &GroupHistory, members: &PeerReplies<'_>) -> Option<Name> {
        if self.epoch.counts.rejected == 0 {
            return None;
        }
        let named = members.values().filter_map(|(_, meta)| meta.leader_id.zip(meta.leader.as_ref()));
        let named: BTreeMap<PeerId, &Name> = named.collect();
        let unreadable = |(peer, name): (PeerId, &Name)| {
            let server = ServerKey { peer, domain: group.domain.clone() };
            let answer = self.reply_index.of(&server, self.history, &group.clusters);
            (answer == Answer::Unreadable).then(|| name.clone())
        };
        named.into_iter().find_map(unreadable)
    }

    /// Whether a quorum of peers is on our side of any partition, so that there can be none on the other side. A
    /// peer counts if it responded in any way, even with JetStream disabled. Once the leader's list is overdue,
    /// a silent peer also counts if a responding server still receives its messages.
    fn reaches_quorum(&self, group: &GroupHistory, ids: &[PeerId]) -> bool {
        let is_list_overdue = group.is_list_overdue();
        let is_on_our_side =
            |id| self.answer_of(group, id) != Answer::None || (is_list_overdue && self.is_sending(group, id));
        let on_our_side = ids.iter().filter(|id| group.members.contains(*id) && is_on_our_side(**id));
        group.quorum.is_some_and(|quorum| on_our_side.count() as u64 >= quorum)
    }

    /// Whether a responding server still receives messages from a silent peer. The message counts are from
    /// earlier epochs, so this epoch must show that the route is still open.
    fn is_sending(&self, group: &GroupHistory, id: PeerId) -> bool {
        let routes = group.peers.get(&id).map(|peer| &peer.trackers.routes);
        routes.is_some_and(|routes| routes.is_sending(self.epoch.opened, self.rules.gap_max()))
            && self.reply_index.cluster_with_a_route_to(id, &group.domain).is_some()
    }

    /// Whether we can rule out a working quorum on the other side of a partition. That is the case if some
    /// silent peers are known to be down, and the other silent peers are too few for a quorum.
    fn lost_one_by_one(&self, group: &GroupHistory) -> bool {
        let is_down = |id: &PeerId| {
            let trackers = group.peers.get(id).map(|peer| &peer.trackers);
            trackers.is_some_and(|of| of.routes.lost().is_some() || of.announcement.get().is_some())
        };
        let silent = group.members.iter().filter(|id| self.answer_of(group, **id) == Answer::None);
        let (down, others): (Vec<PeerId>, Vec<PeerId>) = silent.copied().partition(is_down);
        !down.is_empty() && group.quorum.is_some_and(|quorum| (others.len() as u64) < quorum)
    }
}

/// Returns one reply per peer. If two servers share a name, this adds a warning and keeps the reply that
/// sorts last, so that arrival order doesn't matter.
fn one_reply_per_peer<'a>(replies: &GroupReplies<'a>, inconsistent: &mut Inconsistencies) -> PeerReplies<'a> {
    let mut members: PeerReplies<'a> = BTreeMap::new();
    for (reply, meta) in &replies.members {
        match members.entry(reply.server.peer) {
            Entry::Vacant(entry) => {
                entry.insert((*reply, *meta));
            }
            Entry::Occupied(mut entry) => {
                let (other, _) = *entry.get();
                inconsistent.warn(format!(
                    "two servers are responding as {} ({} and {})",
                    reply.server.name, other.server.id, reply.server.id
                ));
                if *reply > other {
                    entry.insert((*reply, *meta));
                }
            }
        }
    }
    members
}

/// Whether a peer counts as online, which normally means that it is neither flagged offline nor out of
/// contact with the leader. A peer that responds to us also counts if a new leader has not heard from it yet,
/// or if it is flagged but in contact.
fn is_online(peer: &PeerView, lost_contact: Duration) -> bool {
    // A server that responds with JetStream disabled takes no part in the meta group, however recently the
    // leader heard from it.
    if matches!(peer.answer, Answer::Disabled | Answer::Standalone) {
        return false;
    }
    let answers = peer.answer == Answer::Member;
    let in_contact = match peer.contact {
        Contact::Fresh => true,
        Contact::Away(away) => answers && peer.leader_heard.is_none() && away <= lost_contact,
        Contact::Unknown => false,
    };
    peer.row.as_ref().is_some_and(|row| in_contact && !row.offline_unreadable && (!row.offline || answers))
}
