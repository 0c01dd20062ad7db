//! The merged view of one epoch: meta groups, their leaders, their peers, and what each reporter says of each
//! peer.
//!
//! [`merge`] combines the replies with what earlier epochs showed ([`History`]). It keeps the opinions of the
//! reporters apart and does not judge them: [`crate::check`] gives the verdicts. **Invariant:** the view of a
//! set of replies does not depend on their order.

mod ages;
mod changes;
mod contact;
mod group;
mod grouping;
mod healthy;
mod history;
mod inconsistencies;
mod leader;
mod load;
mod membership;
mod mesh;
mod notes;
mod opinions;
mod peer;
mod reply_index;
mod restarts;
mod settled;
mod sighting;
mod stores;
mod streak;
mod trackers;
mod types;

use crate::epoch::EpochData;
use crate::name::Name;
use crate::rules::Rules;
use crate::stamp::Stamp;
use crate::wire::{Advisory, AdvisoryKind};
use inconsistencies::{INCONSISTENT_MAX, Inconsistencies};
use notes::NAMED_MAX;

pub use ages::HistoryTimes;
pub use contact::TermLength;
pub use healthy::healthy_group;
pub use history::{AlertedGroup, History, SavedHistory, read_leniently};
pub(crate) use history::{SavedRuns, is_possible_size};
pub use load::{Growth, Load, Restart, Run};
pub(crate) use mesh::MESH_MAX;
pub(crate) use restarts::{LOOP_WINDOW, Loop, Restarts};
pub(crate) use stores::Stored;
pub use streak::Streak;
pub(crate) use types::label;
pub use types::{
    Answer, Authority, ClusterView, Contact, EpochFacts, GroupView, LeaderChange, Opinion, Part, PeerView,
    Removed, Route, ServerView, Shrunk, Symptoms, UnagreedRemoval,
};

/// Merges what an epoch gathered with what is remembered from earlier epochs.
pub fn merge(gathered: &EpochData, history: &mut History, rules: &Rules) -> ClusterView {
    let gathered = &*history.follow_domains(gathered);
    let mut inconsistent = Inconsistencies::default();
    gathered.conflicts.iter().for_each(|conflict| inconsistent.warn(conflict.to_string()));
    history.begin(gathered, rules);
    let links = grouping::link(gathered, history, &mut inconsistent);
    let (groups, superseded) = group::merge_all(gathered, links, history, rules, &mut inconsistent);
    history.end(gathered);
    groups.iter().for_each(|group| inconsistent.sizes_of(group));
    note_strange_elections(gathered, &groups, &mut inconsistent);
    note_flaws(gathered, &mut inconsistent);
    let Inconsistencies { all, warnings, .. } = inconsistent;
    let (servers, smallest_run) = servers(gathered);
    let epoch = facts(gathered, history);
    let mut notes = notes::of_epoch(gathered, &groups, &vec![false; groups.len()], rules);
    notes.extend(history.notes_on_domains());
    let answering_groups = groups.iter().filter(|group| group.answering > 0).count();
    let inconsistent = all;
    let view = ClusterView {
        epoch,
        groups,
        answering_groups,
        superseded,
        servers,
        smallest_run,
        inconsistent,
        warnings,
        notes,
    };
    history.stores.update(&view);
    view
}

/// Counts the reported elections of leaders that no group has. Anyone can publish such a report.
fn note_strange_elections(gathered: &EpochData, groups: &[GroupView], inconsistent: &mut Inconsistencies) {
    let strange = |(_, advisory): &&(Stamp, Advisory)| {
        let mut known =
            groups.iter().filter(|group| group.had_list && group.domain == advisory.domain).peekable();
        advisory.kind == AdvisoryKind::Elected
            && known.peek().is_some()
            && known.all(|group| group.peer(advisory.peer).is_none())
    };
    let count = gathered.advisories.iter().filter(strange).count();
    if count > 0 {
        inconsistent.note(format!("{count} elections were reported for leaders that are in no group"));
    }
}

/// Notes the flaws of answers that were used in part, and the announcements that exceeded their limit.
fn note_flaws(gathered: &EpochData, inconsistent: &mut Inconsistencies) {
    let dropped = gathered.counts.announcements_dropped;
    if dropped > 0 {
        inconsistent.note(format!(
            "{dropped} announcements of stopping servers were ignored, because there were too many"
        ));
    }
    let replies = gathered.replies.iter().map(|reply| (&reply.server.name, &reply.flaws));
    let statsz = gathered.statsz.iter().map(|statsz| (&statsz.server.name, &statsz.flaws));
    for (name, flaws) in replies.chain(statsz).filter(|(_, flaws)| !flaws.is_empty()).take(INCONSISTENT_MAX) {
        flaws.iter().for_each(|flaw| inconsistent.note(format!("{name}: {flaw}")));
    }
}

/// Returns the facts and numbers of an epoch.
pub(crate) fn facts(gathered: &EpochData, history: &History) -> EpochFacts {
    let missing = gathered.missing().take(NAMED_MAX).map(|missing| {
        let name = missing.name.as_ref().or_else(|| history.name_of(&missing.key));
        name.cloned().unwrap_or_else(|| Name::new(&label(None, missing.key.peer)))
    });
    let rejects = gathered.rejects.iter().take(NAMED_MAX).map(|reject| {
        let sender =
            reject.server.as_ref().map_or("unknown server".to_owned(), |server| server.name.to_string());
        (reject.reason, format!("{sender}: {}", reject.detail))
    });
    EpochFacts {
        number: gathered.number,
        opened: gathered.opened,
        closed: gathered.closed,
        ended: gathered.ended,
        expected: gathered.respondents.len(),
        heard: gathered.heard,
        missing: missing.collect(),
        counts: gathered.counts,
        rejects: rejects.collect(),
        slowest: gathered.delays().max().unwrap_or_default(),
        informative: !gathered.replies.is_empty(),
    }
}

/// Returns the servers that answered, and the smallest id of their runs.
fn servers(gathered: &EpochData) -> (Vec<ServerView>, Option<Name>) {
    let mut servers: Vec<_> = gathered
        .replies
        .iter()
        .map(|reply| ServerView {
            name: reply.server.name.clone(),
            id: reply.server.id.clone(),
            cluster: reply.server.cluster.clone(),
            domain: reply.server.domain.clone(),
            version: reply.server.version.clone(),
            part: Part::of(&reply.jetstream),
        })
        .collect();
    servers.chunk_by_mut(|one, other| one.domain == other.domain).for_each(<[_]>::sort_unstable);
    let smallest_run = servers.iter().map(|server| &server.id).filter(|id| !id.is_empty()).min().cloned();
    (servers, smallest_run)
}

pub use crate::compat::pipeline::merge_after;

// Names of release ae79cf5.
#[doc(hidden)]
#[deprecated(note = "use `History`")]
pub type Memory = History;
#[doc(hidden)]
#[deprecated(note = "use `Streak`")]
pub type Standing = Streak;
