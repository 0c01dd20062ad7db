//! Keeps the history of incidents up to date, saved and shared.

use super::AuxState;
use super::aux_state::AuxDocuments;
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::publish::history::IncidentLog;
use crate::publish::outbox::Outbox;

/// How many of the outbox's newest events are scanned when updating the incident history. One poll can't
/// produce this many, so none is missed.
const EVENTS_MAX: usize = 512;

/// Updates the history from the `outbox`, which is given if it may have changed. Standbys receive the outbox
/// before its events are published, so they record each event even if the active watcher dies before sharing
/// its history. Only the active watcher passes its `alerts`.
pub(super) fn update(
    log: &mut IncidentLog,
    outbox: Option<&Outbox>,
    alerts: Option<&AlertTable>,
    documents: &mut AuxDocuments<'_>,
    now: Stamp,
) {
    let mut has_changed = false;
    if let Some(other) = documents.take(AuxState::Incidents) {
        log.merge(other);
        has_changed = true;
    }
    if let Some(outbox) = outbox {
        let newest: Vec<_> = outbox.iter().rev().take(EVENTS_MAX).collect();
        for outgoing in newest.into_iter().rev() {
            has_changed |= log.record(outgoing);
        }
    }
    if let Some(alerts) = alerts {
        has_changed |= log.add_missing_open(alerts, now);
        has_changed |= log.mark_untracked(&alerts.active().map(|alert| alert.incident.as_str()).collect());
    }
    if has_changed {
        log.prune(now);
        documents.keep(AuxState::Incidents, log);
    }
}
