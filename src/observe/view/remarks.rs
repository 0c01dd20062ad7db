//! Remarks are the warnings and notes that accompany the verdicts. Each has a scope, so that they can be
//! filtered by group.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, GroupView};
use crate::base::name::{Name, PeerId};
use crate::observe::wire::Server;

/// The maximum length of each list of warnings or notes in a view. Notes that explain how to read the
/// verdicts ([`RemarkKind::Caveat`]) are always added on top.
const LISTED_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemarkKind {
    /// A contradiction between replies that shows a real fault, such as two servers with one name.
    Warning,
    /// A contradiction between replies that is only informational.
    Contradiction,
    /// Information about a condition that is not a fault yet.
    Note,
    /// A note that explains how to read the verdicts, and is therefore never left out.
    Caveat,
}

/// The part of the system that a warning or note is about.
#[derive(Clone, Debug)]
pub(crate) enum RemarkScope {
    System,
    Domain(Name),
    Group(Name),
    /// One server. `run` is its server ID, and may be empty.
    Server {
        domain: Name,
        peer: PeerId,
        run: Name,
    },
}

impl RemarkScope {
    pub(super) fn of(server: &Server) -> Self {
        Self::Server { domain: server.domain.clone(), peer: server.peer, run: server.id.clone() }
    }
}

#[derive(Clone, Debug)]
struct Remark {
    kind: RemarkKind,
    scope: RemarkScope,
    text: String,
}

/// All warnings and notes of an epoch. They are kept in full, and are truncated only when they are listed, so
/// that filtering by group later still finds that group's remarks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Remarks(Vec<Remark>);

impl Remarks {
    pub(crate) fn add(&mut self, kind: RemarkKind, scope: RemarkScope, text: String) {
        self.0.push(Remark { kind, scope, text });
    }

    fn of_kind(&self, kind: RemarkKind) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |remark| remark.kind == kind).map(|remark| &remark.text)
    }
}

impl ClusterView {
    /// Returns the contradictions between replies that a person should look at, although there is no evidence
    /// against any peer.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &String> {
        self.remarks.of_kind(RemarkKind::Warning).take(LISTED_MAX)
    }

    /// Returns all contradictions between the replies. Nothing is concluded from the contradictory parts.
    pub(crate) fn inconsistent(&self) -> impl Iterator<Item = &String> {
        let others = self.remarks.of_kind(RemarkKind::Contradiction);
        self.remarks.of_kind(RemarkKind::Warning).chain(others).take(LISTED_MAX)
    }

    /// Returns what is worth knowing but is not a fault yet, such as a peer that stays behind.
    pub(crate) fn notes(&self) -> impl Iterator<Item = &String> {
        let caveats = self.remarks.of_kind(RemarkKind::Caveat);
        self.remarks.of_kind(RemarkKind::Note).take(LISTED_MAX).chain(caveats)
    }

    /// Returns the texts to display with the verdicts: first the contradictions between replies, then the
    /// notes.
    pub(crate) fn remarks(&self) -> impl Iterator<Item = &String> {
        self.inconsistent().chain(self.notes())
    }

    /// Returns the keys of the groups that have a warning about themselves or about one of their peers.
    pub(crate) fn warned_groups(&self) -> BTreeSet<&Name> {
        let index = GroupIndex::new(&self.groups);
        let warnings = self.remarks.0.iter().filter(|remark| remark.kind == RemarkKind::Warning);
        warnings.flat_map(|warning| index.groups_of(&warning.scope)).collect()
    }

    /// Drops the warnings and notes that concern only groups for which `is_selected` is false. One that
    /// concerns no group is kept, because it would otherwise never be shown.
    pub(crate) fn select_remarks(&mut self, is_selected: impl Fn(&Name) -> bool) {
        let index = GroupIndex::new(&self.groups);
        self.remarks.0.retain(|Remark { scope, .. }| {
            let mut groups = index.groups_of(scope);
            if let (true, RemarkScope::Domain(domain) | RemarkScope::Server { domain, .. }) =
                (groups.is_empty(), scope)
            {
                groups.extend(index.in_domain(domain).iter().map(|group| &group.key));
            }
            groups.is_empty() || groups.into_iter().any(&is_selected)
        });
    }
}

/// Looks up the groups that a remark is about. The tables are built on first use, because most epochs have no
/// remarks.
struct GroupIndex<'a> {
    groups: &'a [GroupView],
    by_domain: OnceCell<BTreeMap<&'a Name, Vec<&'a GroupView>>>,
    by_run: OnceCell<BTreeMap<(PeerId, &'a Name), &'a Name>>,
}

impl<'a> GroupIndex<'a> {
    fn new(groups: &'a [GroupView]) -> Self {
        Self { groups, by_domain: OnceCell::new(), by_run: OnceCell::new() }
    }

    /// Returns the keys of the groups in `scope`. For a server, these are the groups in which it is a peer.
    fn groups_of<'s>(&self, scope: &'s RemarkScope) -> Vec<&'s Name>
    where
        'a: 's,
    {
        match scope {
            RemarkScope::System | RemarkScope::Domain(_) => Vec::new(),
            RemarkScope::Group(key) => vec![key],
            RemarkScope::Server { domain, peer, run } => {
                let own = self.in_domain(domain).iter().filter(|group| group.peer(*peer).is_some());
                let own: Vec<&Name> = own.map(|group| &group.key).collect();
                // Fall back to the server ID, because a peer may report a different domain than its group
                // has.
                if own.is_empty() { self.of_run(*peer, run).into_iter().collect() } else { own }
            }
        }
    }

    fn in_domain(&self, domain: &Name) -> &[&'a GroupView] {
        let by_domain = self.by_domain.get_or_init(|| {
            let mut by_domain: BTreeMap<_, Vec<_>> = BTreeMap::new();
            self.groups.iter().for_each(|group| by_domain.entry(&group.domain).or_default().push(group));
            by_domain
        });
        by_domain.get(domain).map_or(&[], Vec::as_slice)
    }

    fn of_run(&self, peer: PeerId, run: &Name) -> Option<&'a Name> {
        let runs = |group: &'a GroupView| group.peers.iter().map(|it| ((it.id, &it.server_id), &group.key));
        let by_run = self.by_run.get_or_init(|| self.groups.iter().flat_map(runs).collect());
        by_run.get(&(peer, run)).copied().filter(|_| !run.is_empty())
    }
}
