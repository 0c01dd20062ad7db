//! Selects the part of a system to show: some groups, or only the problems.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::base::failure::{Failure, FailureKind};
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::decide::watcher_report::WatcherReport;
use crate::observe::view::GroupView;
use crate::pipeline::Step;

/// How many existing groups to suggest when `--group` names an unknown one.
const SUGGESTIONS_MAX: usize = 5;
/// The minimum Jaro-Winkler similarity, from 0 to 1, for a group name to count as similar.
const SIMILARITY_MIN: f64 = 0.6;
/// The maximum number of meta groups to remember as matches for `--group`. One domain name can match several
/// groups, but far fewer than this in a real system.
const KEYS_MAX: usize = 1_000;

/// The groups selected by their names or domains. Without any name, all groups are selected.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChosenGroups {
    names: Vec<String>,
    /// The keys of the groups that have matched a requested name. A group stays selected even if a later poll
    /// misses it.
    keys: BTreeSet<Name>,
}

impl ChosenGroups {
    /// Selects groups by these names.
    pub(crate) fn new(names: &[String]) -> Self {
        Self { names: names.to_vec(), keys: BTreeSet::new() }
    }

    /// Returns the requested names; empty if all groups are selected.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Matches the requested names against the groups in an epoch, and remembers the matches.
    ///
    /// # Errors
    ///
    /// If a name matches no group and no domain. The matches for the other names are still remembered.
    pub(crate) fn learn(&mut self, step: &Step) -> Result<(), Failure> {
        let mut unknown = Ok(());
        for name in &self.names {
            let is_named = |group: &&GroupView| group.key.as_str() == name || group.domain.as_str() == name;
            let mut groups = step.view.groups.iter().filter(is_named).peekable();
            if groups.peek().is_none() && unknown.is_ok() {
                unknown = Err(unknown_group(step, name));
            }
            let room = KEYS_MAX.saturating_sub(self.keys.len());
            self.keys.extend(groups.take(room).map(|group| group.key.clone()));
        }
        unknown
    }

    /// Whether the group with this key is selected.
    pub(crate) fn contains(&self, key: &str) -> bool {
        self.names.is_empty()
            || self.names.iter().any(|name| name == key)
            || self.keys.iter().any(|known| known.as_str() == key)
    }

    /// Returns `step`, filtered to the selected groups.
    pub(crate) fn selected<'a>(&self, step: &'a Step) -> Cow<'a, Step> {
        let mut step = Cow::Borrowed(step);
        if !self.names.is_empty() {
            self.select(step.to_mut());
        }
        step
    }

    /// Removes all groups that are not selected, and the findings, incidents and remarks about them.
    fn select(&self, step: &mut Step) {
        step.view.select_remarks(|key| self.contains(key.as_str()));
        step.view.groups.retain(|group| self.contains(group.key.as_str()));
        step.findings.retain(|finding| self.contains(finding.group.as_str()));
        step.heartbeat.active.retain(|incident| self.contains(&incident.group));
    }
}

/// Filters `step` to the groups with these names or domains. An empty list keeps all groups. Fails if a
/// name matches neither a group in the view nor a group that the watcher reports as unreachable.
pub(crate) fn select_known_groups(
    step: &mut Step,
    names: &[String],
    watcher: Option<&WatcherReport>,
) -> Result<(), Failure> {
    if !names.is_empty() {
        let mut chosen = ChosenGroups::new(names);
        let unreachable = || watcher.into_iter().flat_map(WatcherReport::unreachable);
        chosen.names.retain(|name| unreachable().all(|(key, _)| key.as_str() != name));
        chosen.learn(step)?;
        ChosenGroups { names: names.to_vec(), ..chosen }.select(step);
    }
    Ok(())
}

fn unknown_group(step: &Step, name: &str) -> Failure {
    let existing = suggest_groups(step, name);
    let hint = format!("{existing}; --group takes a domain, or \"default\" for the group without one");
    Failure::new(FailureKind::Input, format!("meta group {name} was not found"), hint)
}

/// Lists the existing groups, most similar name first.
fn suggest_groups(step: &Step, name: &str) -> String {
    let keys = step.view.groups.iter().map(|group| group.key.as_str());
    let mut names: Vec<(f64, &str)> = keys.map(|key| (strsim::jaro_winkler(name, key), key)).collect();
    names.sort_by(|(a, first), (b, second)| b.total_cmp(a).then_with(|| first.cmp(second)));
    if names.is_empty() {
        return "no server reported a meta group".to_owned();
    }
    let many = names.len() > SUGGESTIONS_MAX;
    if many && names.iter().any(|(similarity, _)| *similarity >= SIMILARITY_MIN) {
        names.retain(|(similarity, _)| *similarity >= SIMILARITY_MIN);
    }
    let shown: Vec<String> = names.iter().take(SUGGESTIONS_MAX).map(|(_, name)| (*name).to_owned()).collect();
    if many {
        format!("similar groups: {}", shown.join(", "))
    } else {
        format!("existing groups: {}", join_some(shown))
    }
}
