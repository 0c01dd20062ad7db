//! The view of a domain in which all is well, straight from the replies of a first epoch.
//!
//! [`super::merge`] finds out which servers form a group, weighs contradictions, and fills the history for the
//! next epoch. A single check of thousands of servers that all agree needs none of that. **Invariant:** the
//! view is the one that merging gives, without who said what ([`PeerView::opinions`] and
//! [`GroupView::named_leaders`]), which only explains problems.

use std::sync::Arc;

use super::grouping::base_key;
use super::leader::{claims, complete};
use super::membership::CLUSTERS_MAX;
use super::notes::overfull;
use super::{Answer, Authority, Contact, GroupView, Load, PeerView, Run, Streak};
use crate::epoch::EpochData;
use crate::rare::Rare;
use crate::rules::Rules;
use crate::wire::{Meta, Reply, Row};

/// Returns the view of the one meta group that these replies form. They must be all replies of a
/// domain, one for each server and ordered by peer.
///
/// Returns `None` unless all follow one leader that lists exactly them, as current, and nothing is unusual.
pub fn healthy_group(replies: &[Arc<Reply>], gathered: &EpochData, rules: &Rules) -> Option<GroupView> {
    let members = || replies.iter().filter_map(|reply| Some((&**reply, reply.jetstream.meta()?)));
    let (leader, list) = members().find(|(reply, meta)| claims(reply, meta))?;
    let mut rows: Vec<&Row> = list.rows.iter().collect();
    rows.sort_unstable_by_key(|row| row.peer);
    let mut rows = rows.into_iter();
    let lists = members().filter(|(_, meta)| !meta.rows.is_empty()).count() as u64;
    let mut view = frame(leader, list, gathered, rules)?;
    for (reply, meta) in members() {
        let id = reply.server.peer;
        let row = if id == leader.server.peer { None } else { Some(rows.next()?) };
        if !agrees(reply, meta, list) || row.is_some_and(|row| !is_current(row, reply)) {
            return None;
        }
        view.clusters.insert(reply.server.cluster.clone());
        let other_lists = lists - u64::from(!meta.rows.is_empty());
        view.peers.push(peer(reply, meta, row, other_lists, gathered));
    }
    view.heard_by_leader = view.count_heard_by_leader();
    let is_usual = view.clusters.len() <= CLUSTERS_MAX
        && replies.iter().all(|reply| reply.flaws.is_empty())
        && view.peers.iter().all(|peer| overfull(peer).is_none());
    (rows.next().is_none() && is_usual).then_some(view)
}

/// Whether a member has nothing to add to the list of its leader.
fn agrees(reply: &Reply, meta: &Meta, list: &Meta) -> bool {
    (&meta.leader, meta.leader_id, meta.size) == (&list.leader, list.leader_id, list.size)
        && !reply.server.cluster.is_empty()
        && meta
            .rows
            .iter()
            .all(|row| row.peer != reply.server.peer && !row.offline && !row.offline_unreadable)
}

/// Whether a row is about the server of this reply, and calls it current.
fn is_current(row: &Row, reply: &Reply) -> bool {
    row.current && row.peer == reply.server.peer && row.name.as_ref() == Some(&reply.server.name)
}

/// Returns the view of the group without its peers.
fn frame(leader: &Reply, list: &Meta, gathered: &EpochData, rules: &Rules) -> Option<GroupView> {
    let size = list.rows.len() as u64 + 1;
    let pending = list.usage.pending.get();
    let is_usual = size > 1
        && complete(list)
        && !list.rescue
        && list.quorum_needed.is_none_or(|needed| needed == list.size / 2 + 1)
        && pending.is_none_or(|pending| pending <= rules.limits.pending);
    let server = &leader.server;
    is_usual.then(|| GroupView {
        key: base_key(&server.domain),
        domain: server.domain.clone(),
        authority: Some(Authority {
            peer: server.peer,
            name: server.name.clone(),
            complete: true,
            accounts_for_all: true,
            uncertain: 0,
        }),
        claimants: vec![server.name.clone()],
        size: Some(size),
        quorum: Some(size / 2 + 1),
        answering: size,
        online: Some(size),
        enough: Some(Streak::again(None, gathered)),
        led: true,
        claim_followed: true,
        heard: true,
        first_heard: Some(gathered.closed),
        had_list: true,
        pending,
        peers: Vec::with_capacity(list.rows.len() + 1),
        ..GroupView::default()
    })
}

/// Returns the view of a member. Only the leader has no row.
fn peer(reply: &Reply, meta: &Meta, row: Option<&Row>, other_lists: u64, gathered: &EpochData) -> PeerView {
    let server = &reply.server;
    PeerView {
        id: server.peer,
        name: Some(server.name.clone()),
        cluster: server.cluster.clone(),
        server_id: server.id.clone(),
        leader: row.is_none(),
        member: true,
        outsider: false,
        online: true,
        row: row.cloned(),
        answer: Answer::Member,
        load: Some(Load {
            usage: meta.usage,
            version: server.version.clone(),
            growth: None,
            run: Run::First,
        }),
        contact: if row.is_some() { Contact::Fresh } else { Contact::Unknown },
        leader_heard: row.and_then(Row::last_contact),
        back_since: None,
        watched_since_heard: true,
        hearsay: (0, other_lists),
        opinions: Vec::new(),
        more_opinions: 0,
        last_heard: Some(gathered.closed),
        known_to_leader: row.is_some(),
        symptoms: Rare::default(),
    }
}
