//! Matches a watcher's meta groups with a command's, because the two can name the same group differently.
//!
//! Groups that share a domain are named in the order in which they first responded. After a cluster is
//! rebuilt, a running watcher therefore calls it `default-nats`, whereas a command calls it `default`.

use std::collections::BTreeMap;

use super::{KnownGroup, WatcherReport};
use crate::base::name::Name;
use crate::decide::check::Site;
use crate::observe::inventory::Inventories;
use crate::observe::view::ClusterView;

/// The command's name for each group that a watcher names differently, by the watcher's name.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupNames(BTreeMap<Name, Name>);

/// Returns each domain's group, or `None` if the domain has several.
fn sole_groups<'a>(
    groups: impl Iterator<Item = (&'a Name, &'a Name)>,
) -> BTreeMap<&'a Name, Option<&'a Name>> {
    let mut by_domain = BTreeMap::new();
    for (domain, name) in groups {
        by_domain.entry(domain).and_modify(|sole| *sole = None).or_insert(Some(name));
    }
    by_domain
}

impl GroupNames {
    /// Two groups are the same if each is the only one in its domain that responds.
    pub(crate) fn new(watcher: &[KnownGroup], view: &ClusterView) -> Self {
        let theirs =
            sole_groups(watcher.iter().filter(|it| it.answering > 0).map(|it| (&it.domain, &it.name)));
        let ours = sole_groups(view.groups.iter().filter(|it| it.heard).map(|it| (&it.domain, &it.key)));
        let pairs = theirs.into_iter().filter_map(|(domain, name)| name.zip(*ours.get(domain)?));
        let mut names = BTreeMap::new();
        for (their_name, our_name) in pairs.filter(|(theirs, ours)| theirs != ours) {
            // The watcher may still use our name for the old cluster, whose alerts and streams must not be
            // attributed to the new one.
            let is_other_site = |it: &KnownGroup| it.unreachable.as_ref().is_some_and(Site::has_responded);
            if watcher.iter().any(|it| it.name == *our_name && (it.answering > 0 || is_other_site(it))) {
                let former = || Name::new(&format!("{}-former", our_name.as_str()));
                names.entry(our_name.clone()).or_insert_with(former);
            }
            names.insert(their_name.clone(), our_name.clone());
        }
        Self(names)
    }

    fn ours(&self, theirs: &Name) -> Name {
        self.0.get(theirs).unwrap_or(theirs).clone()
    }

    /// Returns the watcher's name for one of the command's groups.
    pub(crate) fn theirs<'a>(&'a self, ours: &'a Name) -> &'a Name {
        self.0.iter().find(|(_, name)| *name == ours).map_or(ours, |(theirs, _)| theirs)
    }

    pub(crate) fn rename_report(&self, mut report: WatcherReport) -> WatcherReport {
        report.groups.iter_mut().for_each(|group| group.name = self.ours(&group.name));
        for alert in &mut report.alerts {
            if let Some(ours) = self.0.get(&Name::new(&alert.group)) {
                ours.as_str().clone_into(&mut alert.group);
            }
        }
        WatcherReport { names: self.clone(), ..report }
    }

    pub(crate) fn rename_inventories(&self, inventories: Inventories) -> Inventories {
        // The renamed inventories come last, to replace any that a forgotten group has left under our name.
        let (renamed, same): (Vec<_>, Vec<_>) =
            inventories.into_iter().partition(|(key, _)| self.0.contains_key(key));
        same.into_iter().chain(renamed).map(|(key, inventory)| (self.ours(&key), inventory)).collect()
    }
}
