//! Updates a firing alert when its attribution (the root cause in a supercluster) changes.
//!
//! Suppose that cluster west goes down, and all its servers but one return. The public cause of that server's
//! alert may stay the same, so without an update the alert would keep saying that the whole cluster is
//! unreachable.

use std::time::Duration;

use super::Alert;
use crate::base::stamp::Stamp;
use crate::decide::check::Finding;
use crate::decide::check::attribution::Attribution;
use crate::observe::view::History;

/// How long a change of an alert's root cause must last before it is published. The servers of a cluster
/// recover a few polls apart, as do a failed host and the peers that it cut off. An immediate update would
/// blame a peer that is about to recover.
const SETTLED_MIN: Duration = Duration::from_secs(5);

/// The root cause that was published in the last event of a peer's alert.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AnnouncedAttribution {
    pub(super) announced: Option<Attribution>,
    outdated_since: Option<Stamp>,
}

impl AnnouncedAttribution {
    pub(super) fn new(announced: Option<Attribution>) -> Self {
        Self { announced, outdated_since: None }
    }

    pub(super) fn of(result: &Finding) -> Self {
        Self::new(result.problem.attribution.clone().filter(|_| result.peer.is_some()))
    }

    /// Records the alert's latest finding. Returns whether its root cause has differed from the
    /// published one for [`SETTLED_MIN`], so that an update is due.
    pub(super) fn is_outdated_by(&mut self, result: &Finding, now: Stamp) -> bool {
        let differs = result.peer.is_some() && result.problem.attribution != self.announced;
        self.outdated_since = differs.then(|| self.outdated_since.unwrap_or(now));
        self.outdated_since.is_some_and(|since| now.since(since) >= SETTLED_MIN)
    }
}

impl Alert {
    /// Restores the name of the offline peer's cluster from the root cause that was saved with its alert. A
    /// watcher that starts while that whole cluster is down cannot learn it from any server.
    pub(crate) fn restore_cluster(&self, history: &mut History) {
        if let (Some(Attribution::OwnCluster(cluster)), Some(peer), true) =
            (&self.attribution.announced, self.identity.peer, self.is_open())
        {
            history.place_peer(&self.identity.group, peer, cluster);
        }
    }
}
