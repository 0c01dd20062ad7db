//! Decides which removed servers an alert has to warn about. A removed server that reaches the others with its old
//! store deletes the only copy of its R1 streams.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Finding, ProbableCause};
use crate::base::name::PeerId;
use crate::base::rules::CHANGE_SHOWN;
use crate::base::stamp::Stamp;
use crate::base::text::join_some;
use crate::message::CauseKind;
use crate::observe::view::{ClusterView, GroupView, RemovedPeer};

/// A fault that is found this soon after a group's first response may be older than the watcher.
const FOUND_AT_START: Duration = Duration::from_mins(1);

/// The names of removed servers, of which there may be none.
#[derive(Clone, Debug, Default)]
pub(crate) struct RemovedNames(BTreeSet<String>);

impl FromIterator<String> for RemovedNames {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        Self(names.into_iter().collect())
    }
}

impl RemovedNames {
    pub(crate) fn of<'a>(peers: impl IntoIterator<Item = &'a RemovedPeer>) -> Self {
        Self(peers.into_iter().map(RemovedPeer::label).collect())
    }

    /// Returns the removed servers of all groups.
    pub(crate) fn in_view(view: &ClusterView) -> Self {
        Self::of(view.groups.iter().flat_map(|group| &group.removed))
    }

    pub(crate) fn one(name: String) -> Self {
        Self([name].into())
    }

    /// Returns the removed servers that may be the reason for a fault.
    pub(crate) fn behind(result: &Finding, group: &GroupView) -> Self {
        let is_related = |peer: &&RemovedPeer| match result.problem.probable_cause {
            // Replicas stay unassigned until someone adds a server, however long ago the removal was.
            Some(ProbableCause::ReplicasUnassigned) => true,
            Some(ProbableCause::MessagesLost) if let Some(hosts) = &result.problem.former_hosts => {
                hosts.contains(&peer.id)
            }
            Some(
                ProbableCause::Plain(CauseKind::SizeDecreased)
                | ProbableCause::MessagesLost
                | ProbableCause::AssetsBroken,
            ) => result.problem.since.is_none_or(|since| since.since(peer.at) <= CHANGE_SHOWN),
            Some(_) | None => false,
        };
        Self::of(group.removed.iter().filter(is_related))
    }

    /// Returns the servers that were removed since `since`, or just before.
    pub(crate) fn since(since: Stamp, group: &GroupView) -> Self {
        Self::of(group.removed.iter().filter(|peer| since.since(peer.at) <= CHANGE_SHOWN))
    }

    /// Returns the removed servers whose place no other server has taken.
    pub(crate) fn not_replaced(group: &GroupView) -> Self {
        Self::of(group.removed.iter().filter(|peer| group.size < Some(peer.size_before)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }

    /// Returns `one` or `several`, whichever agrees with the number of servers.
    pub(crate) fn choose<'a>(&self, one: &'a str, several: &'a str) -> &'a str {
        if self.0.len() == 1 { one } else { several }
    }

    /// Returns a clause such as `s3 was removed`.
    pub(crate) fn were_removed(&self) -> String {
        format!("{} {} removed", join_some(self.0.clone()), self.choose("was", "were"))
    }

    /// Returns a clause such as `s3 is still removed`.
    pub(crate) fn are_still_removed(&self) -> String {
        format!("{} {} still removed", join_some(self.0.clone()), self.choose("is", "are"))
    }

    /// Returns what not to do, in full and in brief, or `None` if there are no servers.
    pub(crate) fn caution(&self) -> Option<[&'static str; 2]> {
        (!self.is_empty()).then(|| {
            [
                self.choose(
                    "Don't start or reconnect it with its old store",
                    "Don't start or reconnect them with their old stores",
                ),
                self.choose("Don't start or reconnect it", "Don't start or reconnect them"),
            ]
        })
    }
}

/// Whether a removal that nobody saw may be the reason for a fault. That is so for a one-shot command, and for a
/// watcher that found the fault when it started, unless the servers that have lost messages are all still members.
pub(crate) fn may_have_missed_removal(result: &Finding, group: &GroupView) -> bool {
    let watched_before = result.problem.since.zip(group.first_heard).map(|(since, first)| since.since(first));
    let is_member = |id: &PeerId| group.peer(*id).is_some_and(|peer| peer.member);
    let has_kept_hosts =
        result.problem.former_hosts.as_ref().is_some_and(|hosts| hosts.iter().all(is_member));
    !has_kept_hosts && watched_before.is_none_or(|watched| watched < FOUND_AT_START)
}
