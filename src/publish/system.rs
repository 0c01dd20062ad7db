//! The ID of the monitored system. Subscribers that receive messages from several systems use it to tell them
//! apart.
//!
//! NATS has no such ID. The names of clusters, accounts and servers repeat from system to system (`nats-0` in
//! every Kubernetes cluster), the system account of one operator can belong to several systems, and server
//! IDs change with every start. So the first watcher creates an ID from the IDs of the servers that it sees.
//! From then on, the ID is part of the [`ReplicatedState`](crate::replicated_state::ReplicatedState): it is
//! stored in the state file and sent to the other watchers, so it outlives those servers. An ID that the user
//! gives (`--system`) takes precedence.
//!
//! So a system can get another ID: a new `--system`, or a new generated one when the last watcher was lost
//! together with its state. Heartbeats therefore also list the IDs that the system had before or might get
//! next ([`KnownSystem::aliases`]). If one system's heartbeats stop just as another's start, and the two
//! share an ID, subscribers treat them as the same system.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::base::name::{Name, base62};
use crate::base::stamp::Stamp;
use crate::base::system_id::{GENERATED_ID_LEN, looks_generated};
use crate::observe::view::ClusterView;

/// The maximum length of a system ID, in bytes.
pub(crate) const SYSTEM_MAX: usize = 64;
/// Without `--system`, heartbeats list alternative system IDs, each derived from one server's ID, for up to
/// this many servers. If all state files are lost and the system ID changes, subscribers can still recognize
/// the system as long as one of those servers keeps running.
const RUN_ALIASES_MAX: usize = 3;
/// The maximum number of former system IDs that are kept.
const FORMER_MAX: usize = 4;
/// How long heartbeats list a former system ID as an alias. By then every subscriber has seen the change, and
/// another system may reuse the ID.
const FORMER_FOR: Duration = Duration::from_hours(1);

/// The ID of a system: up to [`SYSTEM_MAX`] letters, digits, dots, hyphens and underscores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SystemId(String);

/// The text is not a valid system ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected 1 to {SYSTEM_MAX} letters, digits, dots, hyphens and underscores")]
pub(crate) struct NoSystemId;

impl SystemId {
    /// Parses a system ID that was given by the user or another watcher.
    pub(crate) fn parse(text: &str) -> Result<Self, NoSystemId> {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let valid = (1..=SYSTEM_MAX).contains(&text.len()) && text.bytes().all(fits);
        valid.then(|| Self(text.to_owned())).ok_or(NoSystemId)
    }

    /// Generates an ID for the system of this view; `None` if no meta group was seen.
    ///
    /// The system ID is a hash of the lowest server ID. So all watchers that see the same servers generate
    /// the same ID, and a watcher that restarts without saved state generates it again.
    pub(crate) fn of_view(view: &ClusterView) -> Option<Self> {
        if !view.epoch.informative || view.groups.is_empty() {
            return None;
        }
        // Real servers always send their server ID. Fall back to the name if it is missing.
        let run = view.smallest_run.as_ref();
        let name = || view.servers.iter().map(|server| &server.name).min();
        run.or_else(name).map(Self::of_run)
    }

    fn of_run(run: &Name) -> Self {
        let hash = Sha256::new().chain_update("system\0").chain_update(run.as_str());
        Self(base62(&hash.finalize()).take(GENERATED_ID_LEN).map(char::from).collect())
    }

    /// Returns the ID as text.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// What a watcher knows about the ID of its system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownSystem {
    id: Option<SystemId>,
    given: bool,
    /// A system ID from another watcher or the state file that conflicts with this watcher's `--system`.
    other: Option<SystemId>,
    unreported: bool,
    /// The system's former IDs, and when each was last used.
    former: BTreeMap<SystemId, Stamp>,
}

impl KnownSystem {
    /// Uses the system ID from `--system`, which takes precedence over any ID from the state file or another
    /// watcher.
    pub(crate) fn given(id: SystemId) -> Self {
        Self { id: Some(id), given: true, ..Self::default() }
    }

    /// Returns the system ID, once it is known.
    pub(crate) fn id(&self) -> Option<&str> {
        self.id.as_ref().map(SystemId::as_str)
    }

    /// Returns the system ID if it is a name given with `--system` on any watcher, rather than a generated
    /// ID.
    pub(crate) fn name(&self) -> Option<&str> {
        self.id().filter(|id| self.given || !looks_generated(id))
    }

    /// Records the system ID from the active watcher or from the state file.
    pub(crate) fn learn(&mut self, id: &str, now: Stamp) -> Result<(), NoSystemId> {
        let id = SystemId::parse(id)?;
        if self.given {
            if self.id.as_ref() != Some(&id) && self.other.as_ref() != Some(&id) {
                (self.other, self.unreported) = (Some(id.clone()), true);
            }
            self.remember(Some(id), now);
        } else {
            let before = self.id.replace(id);
            self.remember(before, now);
        }
        Ok(())
    }

    /// Records a former ID of the system, which was in use until `until_ns` (nanoseconds since 1970).
    pub(crate) fn learn_former(&mut self, id: &str, until_ns: i64, now: Stamp) -> Result<(), NoSystemId> {
        let id = SystemId::parse(id)?;
        self.remember(Some(id), Stamp::at_wall(until_ns.min(now.wall_ns()), now));
        Ok(())
    }

    fn remember(&mut self, former: Option<SystemId>, until: Stamp) {
        self.former.extend(former.map(|id| (id, until)));
        self.former.retain(|known, _| self.id.as_ref() != Some(known));
        if self.former.len() > FORMER_MAX {
            let first = self.former.iter().min_by_key(|(_, until)| until.steady_ns());
            if let Some(first) = first.map(|(id, _)| id.clone()) {
                self.former.remove(&first);
            }
        }
    }

    /// Returns the system's former IDs, each with the time it was last used, in nanoseconds since 1970.
    pub(crate) fn former(&self) -> BTreeMap<String, i64> {
        self.former.iter().map(|(id, until)| (id.0.clone(), until.wall_ns())).collect()
    }

    /// Returns the system's other IDs: its recent former IDs, and the ID that a watcher without saved state
    /// would generate now. For an unnamed system, this includes the IDs that could be generated after some
    /// servers restart.
    pub(crate) fn aliases(&self, view: &ClusterView) -> Vec<String> {
        let is_recent = |until: Stamp| view.epoch.closed.since(until) < FORMER_FOR;
        let former = self.former.iter().filter(|(_, until)| is_recent(**until)).map(|(id, _)| id);
        let mut aliases: BTreeSet<SystemId> = former.cloned().chain(SystemId::of_view(view)).collect();
        if self.name().is_none() && !view.groups.is_empty() {
            // Keep only the smallest IDs, because sorting those of a large system would slow down every poll.
            let mut smallest = BTreeSet::new();
            for run in view.servers.iter().map(|server| &server.id).filter(|run| !run.is_empty()) {
                if smallest.len() < RUN_ALIASES_MAX {
                    smallest.insert(run);
                } else if Some(&run) < smallest.last() && smallest.insert(run) {
                    smallest.pop_last();
                }
            }
            aliases.extend(smallest.into_iter().map(SystemId::of_run));
        }
        aliases.into_iter().filter(|id| self.id.as_ref() != Some(id)).map(|id| id.0).collect()
    }

    /// Returns a system ID from the state file or another watcher that conflicts with `--system`. Each
    /// conflict is returned only once.
    pub(crate) fn take_other(&mut self) -> Option<String> {
        self.other.clone().filter(|_| std::mem::take(&mut self.unreported)).map(|id| id.0)
    }

    /// Generates the system ID from the servers in `view`, if no ID is known yet. Only the active watcher may
    /// do this; the others receive the ID from it.
    pub(crate) fn see(&mut self, view: &ClusterView) {
        if self.id.is_none() {
            self.id = SystemId::of_view(view);
        }
    }
}

#[cfg(test)]
mod tests;
