//! Infers which groups a warning or note is about from its text, because the public view stores remarks as
//! plain strings.

use std::collections::BTreeSet;

use crate::base::name::{Name, PeerId, printable};
use crate::observe::view::{ClusterView, GroupView, RemarkKind, RemarkScope, Remarks};
use crate::pipeline::Step;
use crate::present::report::selection::{self, ChosenGroups, UnknownGroup};

impl ChosenGroups {
    /// Removes all groups that are not selected, and the findings and remarks about them. A remark that names
    /// only a server stays if a selected group has a peer of that name.
    pub fn narrow(&self, step: &mut Step) {
        if !self.names().is_empty() {
            let view = &mut step.view;
            let is_meant = |remark: &&String| {
                let groups = groups_of(remark, view);
                groups.is_empty() || groups.iter().any(|key| self.contains(key.as_str()))
            };
            [view.warnings, view.inconsistent, view.notes] =
                [&view.warnings, &view.inconsistent, &view.notes]
                    .map(|all| all.iter().filter(is_meant).cloned().collect());
            selection::retain(step, |key| self.contains(key));
        }
    }
}

/// Removes all groups except those with these names or domains, and the findings about them. Without any
/// name, nothing is removed.
///
/// # Errors
///
/// If a name matches no group and no domain.
pub fn only_groups(step: &mut Step, names: &[String]) -> Result<(), UnknownGroup> {
    let mut chosen = ChosenGroups::new(names);
    chosen.learn(step)?;
    chosen.narrow(step);
    Ok(())
}

/// Assigns each of the view's warnings to the groups that its text appears to refer to.
pub(super) fn warnings_of(view: &ClusterView) -> Remarks {
    let mut remarks = Remarks::default();
    for text in &view.warnings {
        for key in groups_of(text, view) {
            remarks.add(RemarkKind::Warning, RemarkScope::Group(key.clone()), text.clone());
        }
    }
    remarks
}

/// Returns the groups that a warning or note refers to. Its text is searched for group names first, then for
/// server IDs, and finally for peer names, which several groups may share. The result is empty for a remark
/// about the whole system.
fn groups_of<'a>(remark: &str, view: &'a ClusterView) -> BTreeSet<&'a Name> {
    let names = |before: &str, name: &Name| {
        let is_whole = |(at, name): (usize, &str)| {
            let (head, tail) = (&remark[..at], &remark[at + name.len()..]);
            let begins = head.ends_with(before) && (head.is_empty() || head.ends_with([' ', '(']));
            begins && (tail.is_empty() || tail.starts_with([' ', ',', ':', ')']))
        };
        !name.is_empty() && remark.match_indices(&*printable(name.as_str())).any(is_whole)
    };
    let groups_where = |is_meant: &dyn Fn(&GroupView) -> bool| {
        let keys: BTreeSet<&Name> =
            view.groups.iter().filter(|group| is_meant(group)).map(|group| &group.key).collect();
        (!keys.is_empty()).then_some(keys)
    };
    let by_id = || {
        let runs = view.servers.iter().filter(|server| names("", &server.id));
        let runs: Vec<_> =
            runs.map(|server| (&server.domain, PeerId::of_server(server.name.as_str()))).collect();
        groups_where(&|group| {
            runs.iter().any(|(domain, id)| group.domain == **domain && group.peer(*id).is_some())
        })
    };
    let by_name =
        || groups_where(&|group| group.peers.iter().flat_map(|peer| &peer.name).any(|name| names("", name)));
    groups_where(&|group| names("meta group ", &group.key))
        .or_else(by_id)
        .or_else(by_name)
        .unwrap_or_default()
}
