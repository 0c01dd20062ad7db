//! The answer of the gate, and its grounds.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;

use crate::base::name::{Name, ShortNames};
use crate::base::stamp::{Stamp, human_duration, millis};
use crate::decide::impact::AffectedAsset;
use crate::decide::open_alert::OpenAlert;

/// How long before an OK the servers must have been asked for the last time.
pub(super) const LAST_POLL_AGE_MAX: Duration = Duration::from_secs(2);

/// The answer in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Safety {
    Safe,
    Unsafe,
    Unknown,
}

/// The grounds of the answer.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct GateDecision {
    /// The meta groups that were judged.
    pub(crate) meta: Vec<RemainingQuorum>,
    /// The pairs of servers that stay, and do not hear each other.
    #[serde(rename = "cut")]
    pub(crate) broken_routes: Vec<BrokenRoute>,
    /// A running watcher's critical alerts that forbid the stop.
    pub(crate) alerts: Vec<OpenAlert>,
    /// The assets that forbid the stop.
    pub(crate) blocking: Vec<AssetQuorum>,
    /// The assets that are unavailable during the stop and do not block, as with one or two replicas.
    pub(crate) interrupted: Vec<AssetQuorum>,
    /// The assets on these servers that cannot be judged, because their members change. With `strict`, also the
    /// streams whose fullest replica would stop.
    pub(crate) changing: Vec<AssetQuorum>,
    /// What could not be seen, and keeps the answer from being OK.
    pub(crate) unknown: Vec<String>,
    /// The assets that would block or could not be judged, but were to be ignored.
    pub(crate) ignored: Vec<AssetQuorum>,
    /// Whether servers are too old to show voters that hold no replica.
    pub(crate) voters_unchecked: bool,
    /// If any one server would stop: those that must not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) may_not_stop: Vec<String>,
    /// The evidence that the answer rests on, and the evidence that it lacks. No topic is in both lists.
    pub(crate) checked: Vec<Checked>,
    pub(crate) not_checked: Vec<NotChecked>,
    /// The streams on these servers whose replicas differ, without a hole that forbids the stop.
    #[serde(rename = "differing")]
    pub(crate) diverged: Vec<DivergedStream>,
    /// Remarks that do not change the answer.
    pub(crate) notes: Vec<String>,
    /// If any one server would stop: the note about unreachable meta groups, which an OK does not cover.
    #[serde(skip)]
    pub(crate) unchecked_groups: Option<String>,
    /// Empty if a server was not found, so that the names on offer are printed in full.
    #[serde(skip)]
    pub(crate) short_names: ShortNames,
}

/// What would be left of a Raft group.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RemainingQuorum {
    /// The key of the meta group.
    pub(crate) group: Name,
    pub(crate) in_sync: usize,
    pub(crate) needed: usize,
    /// Why the other members that stay do not count.
    pub(crate) because: Vec<String>,
}

/// What would be left of a stream or a consumer.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AssetQuorum {
    #[serde(flatten)]
    pub(crate) asset: AffectedAsset,
    #[serde(flatten)]
    pub(crate) quorum: RemainingQuorum,
    /// Whether it is in memory, and would lose its messages, its sequence or, as a consumer, its position.
    pub(crate) loses_messages: bool,
    /// Whether it has a fault that waiting is unlikely to mend.
    pub(crate) broken: bool,
    /// Whether one of its replicas is missing messages.
    #[serde(skip)]
    pub(crate) has_gap: bool,
    /// Whether every replica that stays in sync has fewer messages than a stopping one, and may or may not need them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_have_holes: bool,
}

/// A stream whose replicas hold different messages. The reason is that of the asset.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DivergedStream {
    #[serde(flatten)]
    pub(crate) asset: AffectedAsset,
    pub(crate) group: Name,
}

/// Two running members of a meta group, of which at least one does not hear the other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct BrokenRoute {
    pub(crate) group: Name,
    pub(crate) between: [String; 2],
}

/// A kind of evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EvidenceKind {
    /// Which servers run, and follow the meta leader.
    Servers,
    /// Whether those that stay hear each other.
    Routes,
    /// The replicas of the streams and consumers, and the storage limits of their servers.
    Replicas,
    /// Streams that were created while the servers were asked. They are never checked.
    NewStreams,
    /// The voters of each Raft group.
    Voters,
    /// Whether a server reports that it cannot write.
    WriteErrors,
    /// The critical alerts of a running watcher.
    Watcher,
}

/// When evidence was asked for, or why it could not be seen.
pub(super) type EvidenceStatus = Result<Stamp, String>;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Checked {
    pub(crate) what: EvidenceKind,
    /// How old its oldest part was at the time of the answer.
    pub(crate) age_ms: u64,
    #[serde(skip)]
    asked: Stamp,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct NotChecked {
    pub(crate) what: EvidenceKind,
    pub(crate) why: String,
}

impl RemainingQuorum {
    pub(crate) fn holds(&self) -> bool {
        self.in_sync >= self.needed
    }
}

impl BrokenRoute {
    pub(crate) fn description(&self) -> String {
        format!("{} and {} cannot reach each other", self.between[0], self.between[1])
    }
}

impl GateDecision {
    pub(crate) fn cannot_tell(why: String) -> Self {
        Self { unknown: vec![why], ..Self::default() }
    }

    pub(crate) fn safety(&self) -> Safety {
        if !self.unknown.is_empty() || self.meta.is_empty() {
            Safety::Unknown
        } else if self.is_refused() {
            Safety::Unsafe
        } else if self.changing.is_empty() {
            Safety::Safe
        } else {
            Safety::Unknown
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        let objects = !self.blocking.is_empty() || !self.alerts.is_empty() || !self.broken_routes.is_empty();
        objects || !self.meta.iter().all(RemainingQuorum::holds)
    }

    pub(crate) fn has_checked(&self, kind: EvidenceKind) -> bool {
        self.checked.iter().any(|checked| checked.what == kind)
    }

    /// Adds a piece of evidence. A topic is as old as its oldest piece, and not checked if any piece is missing.
    pub(super) fn record(&mut self, what: EvidenceKind, status: EvidenceStatus) {
        match status {
            Ok(asked) => self.checked.push(Checked { what, age_ms: 0, asked }),
            Err(why) => self.not_checked.push(NotChecked { what, why }),
        }
        self.not_checked.sort();
        self.not_checked.dedup();
        self.checked.sort_by_key(|checked| (checked.what, checked.asked));
        self.checked.dedup_by_key(|checked| checked.what);
        self.checked.retain(|checked| self.not_checked.iter().all(|missing| missing.what != checked.what));
    }

    /// Adds the decision about another meta group, or about another server that may be the one to stop. An entry
    /// that both decisions list is kept once, so that the report does not repeat it.
    pub(super) fn merge(&mut self, other: Self) {
        fn extend<T, K: Ord>(list: &mut Vec<T>, more: Vec<T>, key: impl Fn(&T) -> K) {
            let mut known: BTreeSet<K> = list.iter().map(&key).collect();
            list.extend(more.into_iter().filter(|entry| known.insert(key(entry))));
        }
        let identity = |group: &Name, AffectedAsset { account, stream, consumer, .. }: &AffectedAsset| {
            (group.clone(), account.clone(), stream.clone(), consumer.clone())
        };
        self.meta.extend(other.meta);
        self.meta.sort_by_key(|left| (left.group.clone(), left.in_sync));
        self.meta.dedup_by(|better, worst| better.group == worst.group);
        extend(&mut self.broken_routes, other.broken_routes, BrokenRoute::clone);
        extend(&mut self.alerts, other.alerts, |it| (it.check.clone(), it.group.clone(), it.peer.clone()));
        extend(&mut self.unknown, other.unknown, String::clone);
        extend(&mut self.notes, other.notes, String::clone);
        extend(&mut self.diverged, other.diverged, |it| identity(&it.group, &it.asset));
        for (list, more) in [
            (&mut self.blocking, other.blocking),
            (&mut self.interrupted, other.interrupted),
            (&mut self.changing, other.changing),
            (&mut self.ignored, other.ignored),
        ] {
            extend(list, more, |it| identity(&it.quorum.group, &it.asset));
        }
        self.voters_unchecked |= other.voters_unchecked;
        self.may_not_stop.extend(other.may_not_stop);
        self.may_not_stop.sort();
        other.checked.into_iter().for_each(|it| self.record(it.what, Ok(it.asked)));
        other.not_checked.into_iter().for_each(|it| self.record(it.what, Err(it.why)));
    }

    /// Gives the evidence its age at the time of the answer. An OK that comes too late is taken back.
    pub(crate) fn decided_at(mut self, now: Stamp) -> Self {
        self.checked.iter_mut().for_each(|checked| checked.age_ms = millis(now.since(checked.asked)));
        let polled = self.checked.iter().find(|checked| checked.what == EvidenceKind::Servers);
        let age = polled.map(|polled| now.since(polled.asked)).filter(|age| *age > LAST_POLL_AGE_MAX);
        if let Some(age) = age.filter(|_| self.safety() == Safety::Safe) {
            self.unknown.push(format!(
                "the last poll is too old to rely on ({}, the limit is {})",
                human_duration(age),
                human_duration(LAST_POLL_AGE_MAX)
            ));
        }
        self
    }
}
