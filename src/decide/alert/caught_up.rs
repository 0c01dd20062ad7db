//! Publishes a second `resolved` event when a recovered peer's replicas have caught up.
//!
//! An alert resolves as soon as its peer rejoins the meta group, so the event may say "s3 is catching up".
//! Without a second event, the operator would never learn that the catch-up has finished.

use std::time::Duration;

use super::{Alert, AlertTable, Identity, Transition};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Verdict};
use crate::message::Reason;
use crate::observe::view::ClusterView;

/// How long a resolved alert waits for the replicas to catch up. META_106 or META_107 reports a stuck replica
/// long before that.
const AWAITED_MAX: Duration = Duration::from_hours(24);

/// The state of the replicas on a peer that is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaProgress {
    /// The state is unknown, for example because the peer's group has no inventory of streams.
    Unknown,
    /// Replicas are behind or missing, or the peer has not listed its streams since it returned.
    Pending,
    /// Nothing is left to catch up. If messages are lost, META_109 names the streams.
    Done,
}

impl Alert {
    /// Returns the time at which the alert was resolved, if the peer's replicas had not caught up by then.
    pub(crate) fn recovered_at(&self) -> Option<Stamp> {
        self.awaits_replicas.then_some(self.last_event_at)
    }
}

impl AlertTable {
    /// Marks each alert that these transitions resolve as waiting for a catch-up, if its peer's replicas are
    /// still behind.
    pub(crate) fn await_replicas(
        &mut self,
        transitions: &[Transition],
        replicas: impl Fn(&Identity) -> ReplicaProgress,
    ) {
        for Transition { alert: Alert { identity, .. }, reason, .. } in transitions {
            if let Some(alert) = self.alerts.get_mut(identity).filter(|_| identity.check == code::META_001) {
                alert.awaits_replicas =
                    *reason == Reason::Recovered && replicas(identity) == ReplicaProgress::Pending;
            }
        }
    }

    /// Returns a second `resolved` transition for each peer that has caught up since its recovery. Call this
    /// before [`Self::apply`], which then drops the alerts that are no longer waiting.
    pub(crate) fn caught_up(
        &mut self,
        view: &ClusterView,
        findings: &[Finding],
        replicas: impl Fn(&Identity) -> ReplicaProgress,
    ) -> Vec<Transition> {
        let (mut transitions, now) = (Vec::new(), view.epoch.closed);
        for alert in self.alerts.values_mut().filter(|alert| alert.awaits_replicas) {
            let identity = &alert.identity;
            let finding = check::position(findings, &identity.group, |it| Identity::of(it) == *identity);
            let verdict = finding.map_or(Verdict::Unknown, |index| findings[index].verdict);
            // Require a quorum, because a partitioned leader looks healthy from its own side, while a watcher
            // on the majority side may have reopened this incident.
            let has_quorum =
                view.group(&identity.group).is_some_and(|group| group.led && !group.quorum_gone());
            alert.awaits_replicas = match (verdict, replicas(identity)) {
                (Verdict::Clear, ReplicaProgress::Done) if has_quorum => {
                    // `last_event_at` is left unchanged, because the flap window counts from the recovery.
                    alert.sequence = alert.sequence.saturating_add(1);
                    transitions.push(Transition { alert: alert.clone(), reason: Reason::Recovered, finding });
                    false
                }
                (Verdict::Suspect | Verdict::Fault | Verdict::Gone, _) => false,
                (Verdict::Clear | Verdict::Unknown, _) => now.since(alert.last_event_at) < AWAITED_MAX,
            };
        }
        transitions
    }
}
