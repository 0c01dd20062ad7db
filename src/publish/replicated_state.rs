//! The state that must outlive a watcher: the reported alerts, and the undelivered events.
//!
//! A [`ReplicatedState`] is the content of the state file, and what the active watcher replicates to the
//! others, so that any of them can continue from it. It is replicated *before* its events are published. A
//! watcher that takes over publishes them again with the same IDs. A state is always validated, wherever it
//! comes from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::base::subject::subject_token;
use crate::decide::alert::{Alert, AlertTable, SavedAlert};
use crate::message::{Event, SEQ_MAX};
use crate::observe::view::{SavedHistory, read_leniently};
use crate::publish::event::Outgoing;

/// The maximum number of undelivered events in a [`ReplicatedState`]. The newest ones are kept.
const WAITING_MAX: usize = 10_000;
/// The maximum length of a saved event's subject, in bytes.
const SUBJECT_MAX: usize = 1_024;
/// The upper limit for the term and the revision in a [`StateVersion`]. Normal operation never reaches it, so
/// a higher value is invalid.
pub(crate) const COUNT_MAX: u64 = 1 << 48;
/// The maximum length of a watcher's instance ID or name, in bytes.
pub(crate) const NAME_MAX: usize = 128;
/// The maximum length of [`ReplicatedState::merged_versions`].
pub(crate) const MERGED_VERSIONS_MAX: usize = 32;

/// Identifies one version of the [`ReplicatedState`], and the active watcher that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StateVersion {
    /// The term of the active watcher. Each new active watcher starts a higher one, as in Raft.
    pub(crate) term: u64,
    /// How many times the active watcher has changed the replicated state during `term`.
    pub(crate) revision: u64,
    /// The instance ID of the active watcher that wrote this version.
    pub(crate) writer: String,
}

impl StateVersion {
    /// Whether all values are within their limits, which leave room to increment the term and the revision.
    pub(crate) fn is_valid(&self) -> bool {
        let named = (1..=NAME_MAX).contains(&self.writer.len());
        named && self.term < COUNT_MAX && self.revision < COUNT_MAX
    }

    /// Whether this version has the same writer and term as `other`, and at least the same revision.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.writer == other.writer && self.term == other.term && self.revision >= other.revision
    }
}

/// The open alerts and undelivered events, as they are saved and replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicatedState {
    /// All open alerts, and those resolved a short time ago.
    pub(crate) alerts: Vec<SavedAlert>,
    /// The undelivered events, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waiting: Vec<SavedEvent>,
    /// The ID of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) system: Option<String>,
    /// The system's former IDs, each with the time it was last used, in nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) former_systems: BTreeMap<String, i64>,
    /// The version of the state; absent in files from releases that had no versioning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<StateVersion>,
    /// When a watcher without any state began this one, in nanoseconds since 1970. It is absent, and so sorts
    /// first, once the state has seen a quorum of servers restart, and in files of releases before 2.0.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin_ns: Option<i64>,
    /// For each earlier active watcher, the latest version that has been merged into this state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) merged_versions: Vec<StateVersion>,
    /// The server history: which servers the active watcher knows, and when each last responded. It is sent
    /// to other watchers but not saved to disk, because a restarted watcher rebuilds it by polling.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "read_leniently")]
    pub(crate) history: Option<SavedHistory>,
}

/// An undelivered event, in the form in which it is saved and replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedEvent {
    /// The event's subject, without the prefix.
    subject: String,
    event: Event,
}

/// The alerts and events of a [`ReplicatedState`] that passed validation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restored {
    /// The open and recently resolved alerts.
    pub(crate) alerts: Vec<Alert>,
    /// The events that are waiting for delivery.
    pub(crate) waiting: Vec<Outgoing>,
    /// How many alerts and events were not valid.
    pub(crate) refused: usize,
}

impl ReplicatedState {
    /// Creates the state from an alert table and the waiting events.
    pub(crate) fn new<'a>(
        table: &AlertTable,
        waiting: impl DoubleEndedIterator<Item = &'a Outgoing>,
        prefix: &str,
    ) -> Self {
        let mut newest: Vec<SavedEvent> =
            waiting.rev().take(WAITING_MAX).filter_map(|event| SavedEvent::of(event, prefix)).collect();
        newest.reverse();
        Self { alerts: table.save(), waiting: newest, ..Self::default() }
    }

    /// Validates the state, converts its times to this watcher's clock, and adds `prefix` to its subjects.
    pub(crate) fn read(self, prefix: &str, now: Stamp) -> Restored {
        let saved = self.alerts.len() + self.waiting.len();
        let alerts: Vec<_> = self.alerts.into_iter().filter_map(|alert| alert.restore(now)).collect();
        let waiting: Vec<_> = self.waiting.into_iter().filter_map(|event| event.restore(prefix)).collect();
        Restored { refused: saved - alerts.len() - waiting.len(), alerts, waiting }
    }

    /// Whether the state contains no alerts and no events.
    pub(crate) fn is_empty(&self) -> bool {
        self.alerts.is_empty() && self.waiting.is_empty()
    }

    /// Whether the content equals that of another state, whatever their versions.
    pub(crate) fn holds_the_same(&self, other: &Self) -> bool {
        self.alerts == other.alerts
            && self.waiting == other.waiting
            && self.system == other.system
            && self.former_systems == other.former_systems
    }

    /// Whether `version` and `merged_versions` are within their limits.
    pub(crate) fn is_valid(&self) -> bool {
        self.merged_versions.len() <= MERGED_VERSIONS_MAX
            && self.version.iter().chain(&self.merged_versions).all(StateVersion::is_valid)
    }

    /// Whether this state already contains the changes up to `version`.
    pub(crate) fn includes(&self, version: &StateVersion) -> bool {
        self.version.iter().chain(&self.merged_versions).any(|known| known.includes(version))
    }

    /// Records that `version` has been merged into this state.
    pub(crate) fn remember(&mut self, version: StateVersion) {
        self.merged_versions.retain(|known| !version.includes(known));
        self.merged_versions.push(version);
        let excess = self.merged_versions.len().saturating_sub(MERGED_VERSIONS_MAX);
        self.merged_versions.drain(..excess);
    }
}

impl SavedEvent {
    fn of(outgoing: &Outgoing, prefix: &str) -> Option<Self> {
        let subject = outgoing.subject.strip_prefix(prefix)?.strip_prefix('.')?;
        Some(Self { subject: subject.to_owned(), event: outgoing.event.clone() })
    }

    /// Validates a saved event. Its subject must match the alert, so that a forged state file or watcher
    /// message can't make us publish on other subjects.
    fn restore(self, prefix: &str) -> Option<Outgoing> {
        let event = self.event;
        let tokens: Vec<&str> = self.subject.split('.').collect();
        let [kind, check, _, _, state] = tokens[..] else { return None };
        let safe = |token: &&str| {
            !token.is_empty() && subject_token(&token.replace('%', "")) == token.replace('%', "")
        };
        let valid = kind == "alert"
            && check == subject_token(&event.check)
            && state == event.state.as_str()
            && (1..=SEQ_MAX).contains(&event.seq)
            && [&event.timestamp, &event.since].into_iter().all(|at| parse_wall_ns(at).is_some())
            && event.id == format!("{}.{}", event.incident, event.seq)
            && self.subject.len() <= SUBJECT_MAX
            && tokens.iter().all(safe);
        valid.then(|| Outgoing::new(format!("{prefix}.{}", self.subject), event))
    }
}

#[cfg(test)]
mod tests;
