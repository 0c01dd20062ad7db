//! Reuses the views of the groups that have not changed since the previous epoch.
//!
//! In a healthy system almost every reply says the same as the previous one, apart from times. If this holds
//! for all members of a group, the group is not merged again: its view is that of the previous epoch, with the
//! new times and loads. If it is calm ([`is_calm`]) and has the same loads, its findings are reused, too.
//! **Invariant:** merging the group again would give the same result. There are three conditions:
//!
//! - The group is settled ([`is_settled`]): who takes part in it depends on nothing but these replies.
//! - Every server of its domain gave one answer in the previous epoch and one in this epoch. Both answers are
//!   the same apart from the sequence number, how long ago the leader heard each peer, and the load of the
//!   server ([`crate::epoch::Respondent::unchanged`]). Nothing else arrived about any of these servers.
//!   Replies are joined to groups within their domain, so no other server can belong to the group. The
//!   exception is a domain where a server names a leader that does not answer there: such a domain never
//!   counts as unchanged.
//! - We saw the previous epoch, and all of this one.
//!
//! If anything else happens in a domain, all its groups are merged again, as if there were no earlier view.

use std::collections::BTreeSet;

use super::contact::contact_in_term;
use super::history::{GroupHistory, History};
use super::{Answer, Contact, GroupView, PeerView, Run, Streak};
use crate::epoch::{EpochData, ServerKey};
use crate::name::{Name, PeerId};
use crate::rules::Rules;
use crate::wire::JetStream;

/// The domains that have not changed in an epoch.
pub(super) struct Unchanged {
    /// The domains that have changed; `None` if all of them count as changed.
    changed: Option<BTreeSet<Name>>,
}

impl Unchanged {
    /// Finds the unchanged domains before the epoch is taken in. `seen`: there is a view of the previous
    /// epoch.
    pub(super) fn new(gathered: &EpochData, history: &History, rules: &Rules, seen: bool) -> Self {
        let last = history.last_closed(gathered).filter(|_| seen);
        let whole = gathered.proves_absence();
        let Some(last) = last.filter(|_| whole && !history.is_blind(gathered, rules)) else {
            return Self { changed: None };
        };
        let mut changed = BTreeSet::new();
        let mut add = |domain: &Name| {
            if !changed.contains(domain) {
                changed.insert(domain.clone());
            }
        };
        // The stop of a server also matters to its namesakes in other domains: they may be flagged for it.
        let stopped: BTreeSet<PeerId> =
            gathered.announcements.iter().map(|(_, announcement)| announcement.server.peer).collect();
        // Both are ordered by key.
        let mut respondents = gathered.respondents.iter().peekable();
        for (key, server) in history.servers() {
            while let Some(stranger) = respondents.next_if(|respondent| respondent.key < *key) {
                add(&stranger.key.domain);
            }
            let respondent = respondents.next_if(|respondent| respondent.key == *key);
            let answered = server.last_heard == last;
            let same = answered
                && server.alone
                && !stopped.contains(&key.peer)
                && respondent.is_some_and(|respondent| respondent.unchanged);
            if !same && (answered || respondent.is_some()) {
                add(&key.domain);
            }
        }
        respondents.for_each(|stranger| add(&stranger.key.domain));
        let events = gathered.announcements.iter().map(|(_, announcement)| &announcement.server);
        let rejects = gathered.rejects.iter().filter_map(|reject| reject.server.as_deref());
        events.chain(rejects).for_each(|server| add(&server.domain));
        gathered.statsz.iter().for_each(|statsz| add(&statsz.server.domain));
        gathered.advisories.iter().for_each(|(_, advisory)| add(&advisory.domain));
        gathered.conflicts.iter().for_each(|conflict| add(&conflict.server.domain));
        history.mixed_domains.iter().for_each(&mut add);
        for (_, group) in history.groups().filter(|(_, group)| !group.settled) {
            add(&group.domain);
        }
        Self { changed: Some(changed) }
    }

    /// Whether a domain is unchanged.
    pub(super) fn has(&self, domain: &Name) -> bool {
        self.changed.as_ref().is_some_and(|changed| !changed.contains(domain))
    }

    /// Updates the views of the unchanged groups from the previous epoch, and returns them ordered by key.
    /// Also returns the keys of those groups that are calm ([`is_calm`]) and in which no load has changed.
    pub(super) fn renew(
        &self,
        last: Vec<GroupView>,
        gathered: &EpochData,
        history: &mut History,
        rules: &Rules,
    ) -> (Vec<GroupView>, Vec<Name>) {
        let (mut ages, mut same) = (Vec::new(), Vec::new());
        let renewed = last.into_iter().filter(|view| self.has(&view.domain)).filter_map(|mut view| {
            let group = history.group_mut(&view.key).filter(|group| group.settled)?;
            renew(&mut view, group, gathered, &mut ages);
            let was_calm = group.calm;
            let has_changed =
                (gathered.new_loads || !was_calm) && renew_loads(&mut view, history, gathered, rules);
            if !has_changed {
                same.push(view.key.clone());
            }
            Some(view)
        });
        (renewed.collect(), same)
    }
}

/// Updates the view of a group in which only times have changed.
fn renew(
    view: &mut GroupView,
    group: &mut GroupHistory,
    gathered: &EpochData,
    ages: &mut Vec<(PeerId, i64)>,
) {
    let now = gathered.closed;
    ages.clear();
    if let Some(leader) = &view.authority {
        let key = ServerKey { peer: leader.peer, domain: view.domain.clone() };
        let place = group.peers.get_mut(&leader.peer).map(|peer| &mut peer.reply_place);
        let reply = gathered.reply(&key, place.unwrap_or(&mut 0)).map(|reply| &reply.jetstream);
        if let Some(JetStream::Member(meta)) = reply {
            ages.extend(meta.rows.iter().map(|row| (row.peer, row.active_ns)));
        }
    }
    // A group lists each peer once. With the peers in order, one pass finds them all.
    ages.sort_unstable_by_key(|(peer, _)| *peer);
    let mut ages = ages.iter();
    view.led_for = group.tenure.and_then(|tenure| tenure.led_for(now));
    for peer in &mut view.peers {
        peer.last_heard = Some(now);
        if let Some(row) = &mut peer.row
            && let Some((_, active_ns)) = ages.find(|(id, _)| *id == peer.id)
        {
            row.active_ns = *active_ns;
            peer.leader_heard = contact_in_term(row, view.led_for);
        }
    }
    view.heard_by_leader = view.count_heard_by_leader();
    group.last_heard = Some(now);
    if let Some((_, at)) = &mut group.last_online {
        *at = now;
    }
    group.enough = (!view.quorum_gone()).then(|| Streak::again(group.enough, gathered));
    view.enough = group.enough;
}

/// Updates the loads and the recent changes of a group in which only times and loads have changed. Returns
/// whether the checks must look at it again.
fn renew_loads(view: &mut GroupView, history: &mut History, gathered: &EpochData, rules: &Rules) -> bool {
    for peer in &mut view.peers {
        if let Some(load) = peer.load.as_mut().filter(|load| load.run != Run::Same) {
            let server = history.server(&ServerKey { peer: peer.id, domain: view.domain.clone() });
            load.run = server.map_or(Run::First, |server| server.runs.view(gathered.closed));
        }
    }
    let Some(group) = history.group_mut(&view.key) else { return false };
    let mut changed = !group.calm;
    for peer in &mut view.peers {
        let key = ServerKey { peer: peer.id, domain: view.domain.clone() };
        let Some(history) = group.peers.get_mut(&peer.id) else { continue };
        let reply = gathered.reply(&key, &mut history.reply_place);
        let usage = reply.and_then(|reply| reply.jetstream.usage());
        let (Some(usage), Some(load)) = (usage, &mut peer.load) else { continue };
        if load.usage == *usage && history.storage.is_idle() {
            continue;
        }
        changed = true;
        load.usage = *usage;
        load.growth = history.storage.take(usage, gathered.closed);
        if peer.leader {
            view.pending = usage.pending.get();
        }
    }
    if changed {
        group.changes.finish(view, view.pending, gathered, rules);
        group.calm = is_calm(view, group);
    }
    changed
}

/// Whether the same replies would lead to the same view of a group again, apart from times. The group must
/// have one leader with a complete list in which every peer is current. Every peer must answer as a member.
/// There must be no suspicion, and no remembered evidence against a peer.
pub(super) fn is_settled(view: &GroupView, group: &GroupHistory, gathered: &EpochData) -> bool {
    let led = view.authority.as_ref().is_some_and(|leader| {
        leader.complete && leader.accounts_for_all && leader.uncertain == 0 && view.claimants.len() == 1
    });
    let clocks = [view.leaderless, view.claimed, view.unheard, view.short, view.disagreement];
    let agreed = view.led
        && view.heard
        && !view.followed
        && !group.leader_unseen
        && group.has_list
        && group.two_leader_answers.is_none()
        && clocks.iter().all(Option::is_none)
        && view.unagreed_removal.is_none()
        && view.sizes.is_none()
        && view.unreadable_leader.is_none()
        && view.silent_leader.is_none()
        && view.without_list.is_empty()
        && view.outsiders.is_empty();
    let all = group.members.len() == view.peers.len() && group.peers.len() == view.peers.len();
    let remembered = group.last_online.as_ref().map(|(online, _)| online) == view.last_online.as_ref();
    led && agreed && all && remembered && view.peers.iter().all(|peer| is_well(peer, gathered))
}

/// Whether there is no recent change to report, and no load that is tracked over time.
pub(super) fn is_calm(view: &GroupView, group: &GroupHistory) -> bool {
    let same_run = |peer: &PeerView| peer.load.as_ref().is_some_and(|load| load.run == Run::Same);
    view.leader_changes.is_empty()
        && view.shrunk.is_none()
        && view.pending_over.is_none()
        && view.peers.iter().all(same_run)
        && group.peers.values().all(|peer| peer.storage.is_idle())
}

fn is_well(peer: &PeerView, gathered: &EpochData) -> bool {
    let listed = peer.row.as_ref().is_some_and(|row| row.current && !row.offline && !row.offline_unreadable);
    let takes_part = peer.member && peer.online && peer.answer == Answer::Member;
    let has_a_place = peer.leader || (listed && peer.contact == Contact::Fresh && peer.known_to_leader);
    let watched = peer.watched_since_heard && peer.last_heard == Some(gathered.closed);
    takes_part && has_a_place && !peer.outsider && peer.symptoms.is_default() && watched
}
