//! The decision of `ok-to-stop`, with its reasons.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use super::{DoomedServer, RemainingQuorum, RestartLoss, Upgrade};
use crate::base::name::{Name, ShortNames};
use crate::base::stamp::{Stamp, human_duration, millis};
use crate::decide::impact::InGroup;
use crate::decide::open_alert::OpenAlert;
use crate::message::AffectedAsset;

/// `ok-to-stop` answers OK only if its last poll of the servers is at most this old.
pub(super) const LAST_POLL_AGE_MAX: Duration = Duration::from_secs(2);

/// The overall result of `ok-to-stop`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Safety {
    /// It is OK to stop the servers.
    Safe,
    /// It is not OK to stop the servers.
    Unsafe,
    /// There is not enough evidence to tell.
    Unknown,
}

/// Everything that `ok-to-stop` found.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct GateDecision {
    /// What would remain of each meta group.
    pub(crate) meta: Vec<RemainingQuorum>,
    /// The pairs of remaining servers that cannot reach each other.
    #[serde(rename = "cut")]
    pub(crate) broken_routes: Vec<BrokenRoute>,
    /// A running watcher's alerts that block the stop.
    pub(crate) alerts: Vec<OpenAlert>,
    /// The servers that can delete their streams when they start again; absent if there are none. They block the
    /// stop unless their loss is `accepted`.
    #[serde(rename = "would_delete_streams", skip_serializing_if = "Vec::is_empty")]
    pub(crate) doomed: Vec<DoomedServer>,
    /// The streams and consumers that block the stop.
    pub(crate) blocking: Vec<AssetQuorum>,
    /// The streams and consumers that would be unavailable during the stop but don't block it, such as R1
    /// and R2 streams. With `--keep-messages=false`, this also lists all those whose loss was accepted.
    pub(crate) interrupted: Vec<AssetQuorum>,
    /// The streams and consumers on the stopping servers that cannot be evaluated because they are being
    /// scaled, moved or restored, because their last sequence has fallen, or because their replica with the
    /// most messages would stop.
    pub(crate) changing: Vec<AssetQuorum>,
    /// The reasons for a "cannot tell".
    pub(crate) unknown: Vec<String>,
    /// The streams and consumers that would block the stop or could not be evaluated, but that match
    /// `--ignore`.
    pub(crate) ignored: Vec<AssetQuorum>,
    /// Whether Raft voters could not be counted, because the servers are too old to report voters that hold
    /// no replica.
    pub(crate) voters_unchecked: bool,
    /// For `--any`: the servers that are not safe to stop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) may_not_stop: Vec<String>,
    /// The evidence that the decision is based on. Each kind of evidence is listed either here or in
    /// `not_checked`, never in both.
    pub(crate) checked: Vec<Checked>,
    /// The evidence that is missing.
    pub(crate) not_checked: Vec<NotChecked>,
    /// The streams on the stopping servers whose replicas differ without a proved gap, or whose counts
    /// change too quickly to compare. `reason` explains what that may mean.
    #[serde(rename = "differing")]
    pub(crate) diverged: Vec<InGroup>,
    /// Notes for the user that don't affect the decision, such as an `--ignore` value that matches nothing.
    pub(crate) notes: Vec<String>,
    /// For `--any`: the note about unreachable meta groups, which an OK does not cover.
    #[serde(skip)]
    pub(crate) unchecked_groups: Option<String>,
    /// How far the servers are with an upgrade to nats-server 2.15, which can stall the scaling of a stream.
    #[serde(skip)]
    pub(crate) upgrade: Option<Upgrade>,
    /// The server behind [`RestartLoss::EmptyStore`].
    #[serde(skip)]
    pub(crate) emptied_server: Option<String>,
    /// The full servers to restart first, if the restart of another one could elect a replica that is behind.
    #[serde(skip)]
    pub(crate) first_to_restart: Vec<String>,
    /// The shortened server names for display. Empty if a server was not found, so that the suggested names
    /// are printed in full.
    #[serde(skip)]
    pub(crate) short_names: ShortNames,
}

/// The state of a stream or consumer after the stop.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct AssetQuorum {
    #[serde(flatten)]
    pub(crate) asset: AffectedAsset,
    #[serde(flatten)]
    pub(crate) quorum: RemainingQuorum,
    /// Whether a stream would lose messages or its sequence, or a consumer would lose its position.
    pub(crate) loses_messages: bool,
    /// The ways in which it would lose them; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) losses: Vec<RestartLoss>,
    /// Whether a stopping replica is behind, and could be elected once its server has room again.
    #[serde(skip)]
    pub(crate) elects_a_laggard: bool,
    /// Whether a server has no JetStream for the asset's account.
    #[serde(skip)]
    pub(crate) lacks_account: bool,
    /// Whether the asset has fewer or more replicas than it should.
    #[serde(skip)]
    pub(crate) is_scaling: bool,
    /// Whether the stream or consumer has a fault that is unlikely to go away by waiting.
    pub(crate) broken: bool,
    /// Whether one of the asset's replicas is missing messages.
    #[serde(skip)]
    pub(crate) has_gap: bool,
    /// Whether the replica with the most messages would stop, so that the remaining replicas may be missing
    /// messages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_have_holes: bool,
}

/// Two running peers whose connection fails in at least one direction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub(crate) struct BrokenRoute {
    /// The name of the meta group.
    pub(crate) group: Name,
    /// The names of the two servers.
    pub(crate) between: [String; 2],
}

/// A kind of evidence that `ok-to-stop` uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub(crate) enum EvidenceKind {
    /// Which servers run, and follow the meta leader.
    Servers,
    /// Whether the remaining servers can reach each other.
    Routes,
    /// The replicas of the streams and consumers, and the storage limits of their servers.
    Replicas,
    /// Streams that were created while the servers were being queried. They are never checked.
    NewStreams,
    /// The voters of each Raft group.
    Voters,
    /// Whether a server reports that it cannot write.
    WriteErrors,
    /// The alerts of a running watcher.
    Watcher,
    /// Whether an earlier restart has lost messages. It is listed only if a watcher cannot list a server's streams.
    EarlierLosses,
}

/// Evidence that was used.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Checked {
    /// The kind of evidence.
    pub(crate) what: EvidenceKind,
    /// The age of the oldest part of this evidence at the time of the decision.
    pub(crate) age_ms: u64,
    #[serde(skip)]
    asked: Stamp,
}

/// Evidence that is missing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub(crate) struct NotChecked {
    /// The kind of evidence.
    pub(crate) what: EvidenceKind,
    /// Why it is missing.
    pub(crate) why: String,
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
        objects || self.doomed.iter().any(|it| !it.accepted) || !self.meta.iter().all(RemainingQuorum::holds)
    }

    pub(crate) fn has_checked(&self, kind: EvidenceKind) -> bool {
        self.checked.iter().any(|checked| checked.what == kind)
    }

    /// Adds a piece of evidence: when it was requested, or why it could not be obtained. Each kind of evidence is as
    /// old as its oldest piece, and counts as not checked if any piece is missing.
    pub(super) fn record(&mut self, what: EvidenceKind, status: Result<Stamp, String>) {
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

    /// Merges in the decision for another meta group or, with `--any`, for another server. Duplicate entries
    /// are dropped.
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
        extend(&mut self.doomed, other.doomed, |it| it.server.clone());
        self.upgrade = self.upgrade.take().max(other.upgrade);
        self.emptied_server = self.emptied_server.take().or(other.emptied_server);
        extend(&mut self.first_to_restart, other.first_to_restart, String::clone);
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

    /// Sets the age of each kind of evidence as of `now`. An OK becomes "cannot tell" if the last poll is too
    /// old.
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
