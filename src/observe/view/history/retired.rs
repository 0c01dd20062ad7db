//! Forgets the meta groups that are gone for good, which would otherwise page as lost sites for a week.
//!
//! A group is *retired* if the operator lists it in `--retired`. It is *replaced* if another group has taken
//! its place in a cluster, or if the operator has given the watcher the addresses of another system. Another
//! system at the same addresses replaces nothing, because it may have taken over an address during an outage.

use std::collections::BTreeSet;

use super::saved::SavedGroup;
use super::{GROUPS_MAX, GroupHistory, History};
use crate::base::log::Line;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::base::text::join_some;
use crate::observe::epoch::EpochData;

#[derive(Clone, Debug, Default)]
pub(super) struct Retirements {
    /// The groups in `--retired`, and when this watcher started.
    pub(super) listed: BTreeSet<Name>,
    started: Option<Stamp>,
    /// Whether this watcher has none of the addresses with which it last ran.
    has_new_addresses: bool,
    /// The listed groups for which we have logged that they respond.
    warned: BTreeSet<Name>,
    /// The restored groups, until the next replies show whether they are part of this system.
    pub(super) unverified: Vec<SavedGroup>,
    replaced: BTreeSet<Name>,
    /// The saved groups that the last poll discarded.
    newly_replaced: Vec<Name>,
}

impl Retirements {
    /// Whether a group has responded since this watcher started, to us or to the watcher whose history we
    /// inherited.
    fn has_responded(&self, group: &GroupHistory) -> bool {
        let last_response = group.first_heard.and(group.last_heard);
        last_response.zip(self.started).is_some_and(|(last, started)| !started.has_reached(last))
    }
}

impl History {
    /// Sets the groups to forget, unless they respond after `started`.
    pub(crate) fn retire(&mut self, groups: BTreeSet<Name>, started: Stamp) {
        (self.retirements.listed, self.retirements.started) = (groups, Some(started));
    }

    /// Allows the saved groups to be forgotten if the servers at the watcher's new addresses are all unknown.
    pub(crate) fn expect_replacement(&mut self) {
        self.retirements.has_new_addresses = true;
    }

    /// Whether a group is listed as retired and has been forgotten.
    pub(crate) fn is_retired(&self, key: &Name) -> bool {
        self.retirements.listed.contains(key) && self.group(key).is_none()
    }

    /// If a meta group responds, but no server of the restored groups does, discards the groups that it replaces.
    /// If the new servers are in the cluster of a saved group, that is the only one.
    pub(in crate::observe::view) fn discard_replaced_groups(&mut self, epoch: &EpochData) {
        self.retirements.newly_replaced.clear();
        if epoch.replies.is_empty() || self.retirements.unverified.is_empty() {
            return;
        }
        let mut saved = std::mem::take(&mut self.retirements.unverified);
        let are_all_new = epoch.replies.iter().any(|reply| reply.jetstream.meta().is_some())
            && !epoch.replies.iter().any(|reply| saved.iter().any(|group| group.has_member(&reply.server)));
        if !are_all_new {
            return;
        }
        // New servers in one of our clusters are still our system, so its other sites must keep paging.
        let has_new_servers =
            |group: &SavedGroup| epoch.replies.iter().any(|reply| group.has_cluster_of(&reply.server));
        if saved.iter().any(has_new_servers) {
            let sites: Vec<_> = saved.extract_if(.., |group| !has_new_servers(group)).collect();
            // A new server without a leader is assigned to its domain's only group, which must not be a site.
            saved.retain(|group| sites.iter().all(|site| site.domain != group.domain));
        } else {
            let Retirements { has_new_addresses, listed, replaced, .. } = &self.retirements;
            saved.retain(|it| *has_new_addresses || listed.contains(&it.key) || replaced.contains(&it.key));
        }
        for SavedGroup { key, .. } in saved {
            if self.group(&key).is_none_or(|group| group.first_heard.is_none()) {
                self.forget_groups(&[key.clone()].into());
                self.restored_runs.remove(&key);
                self.total_outages.forget(&key);
                self.record_replaced(&key);
                self.retirements.newly_replaced.push(key);
            }
        }
    }

    /// Forgets the groups that are known only from saved alerts, unless they are still `alerted`. Another
    /// watcher may have retired them while this one was stopped.
    pub(crate) fn forget_resolved_groups(&mut self, alerted: &BTreeSet<&Name>) {
        let resolved =
            self.groups().filter(|(key, group)| group.first_heard.is_none() && !alerted.contains(key));
        self.forget_groups(&resolved.map(|(key, _)| key.clone()).collect());
    }

    /// Remembers that a group was replaced, because other watchers may still send us its open alerts.
    pub(in crate::observe::view) fn record_replaced(&mut self, key: &Name) {
        if self.retirements.replaced.len() < GROUPS_MAX {
            self.retirements.replaced.insert(key.clone());
        }
    }

    /// Returns the saved groups that the last poll discarded. A new group may already use such a key.
    pub(crate) fn newly_replaced(&self) -> &[Name] {
        &self.retirements.newly_replaced
    }

    /// Whether to forget a group that is silent while other servers respond. A replaced group can only come
    /// back through its saved alerts, so any other group with its key is a new one.
    pub(in crate::observe::view) fn is_gone_for_good(&self, key: &Name, group: &GroupHistory) -> bool {
        let Retirements { listed, replaced, .. } = &self.retirements;
        (listed.contains(key) && !self.retirements.has_responded(group))
            || (replaced.contains(key) && group.first_heard.is_none())
    }

    /// Returns the retired and replaced groups that have been forgotten.
    pub(in crate::observe::view) fn forgotten_groups(&self) -> impl Iterator<Item = &Name> {
        let Retirements { listed, replaced, .. } = &self.retirements;
        listed.union(replaced).filter(|key| self.group(key).is_none())
    }

    /// Returns what to log about retired and replaced groups. Call it once after each poll.
    pub(crate) fn retirement_log(&mut self) -> Vec<Line> {
        let (retirements, mut lines) = (&mut self.retirements, Vec::new());
        if !retirements.newly_replaced.is_empty() {
            let names: Vec<String> = retirements.newly_replaced.iter().map(ToString::to_string).collect();
            let text = format!(
                "forgetting the saved meta groups ({}), because the responding servers are new or belong to \
                 another system",
                join_some(names)
            );
            lines.push(Line::warn(text).hint("check --server, unless you have replaced the cluster"));
        }
        for key in &retirements.listed {
            let responds = self.groups.get(key).is_some_and(|group| retirements.has_responded(group));
            if responds && retirements.warned.insert(key.clone()) {
                let text = format!(
                    "meta group {key} is listed as retired but has responded, so it is still monitored"
                );
                let hint = "remove it from --retired (METAWATCH_RETIRED), or a watcher that restarts during its \
                    next outage will resolve the alert";
                lines.push(Line::warn(text).hint(hint));
            }
        }
        lines
    }
}
