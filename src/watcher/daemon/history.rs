//! Keeps the history of incidents up to date, saved and shared.

use super::{AuxState, Daemon};
use crate::base::stamp::{Stamp, millis};
use crate::publish::history::{HistoryQuery, HistoryReply, InvalidTime};

/// How many of the outbox's newest events are scanned when updating the incident history. One poll can't
/// produce this many, so none is missed.
const EVENTS_MAX: usize = 512;

impl Daemon {
    /// Returns the incidents that a query asks for, as many as fit into `limit` bytes of JSON.
    pub(crate) fn history(
        &self,
        query: &HistoryQuery,
        limit: usize,
        now: Stamp,
    ) -> Result<HistoryReply, InvalidTime> {
        let reply = self.incident_log.reply_to(query, limit, self.pipeline.system(), now)?;
        Ok(HistoryReply { interval_ms: Some(millis(self.pipeline.interval())), ..reply })
    }

    /// Updates the incident history from the outbox. Standbys receive the outbox before its events are
    /// published, so they record each event even if the active watcher dies before sharing its history.
    pub(super) fn keep_history(&mut self, now: Stamp) {
        let mut has_changed = false;
        if let Some(other) = self.take_aux_state(AuxState::Incidents) {
            self.incident_log.merge(other);
            has_changed = true;
        }
        if self.changed {
            let newest: Vec<_> = self.dispatcher.outbox.iter().rev().take(EVENTS_MAX).collect();
            for outgoing in newest.into_iter().rev() {
                has_changed |= self.incident_log.record(outgoing);
            }
        }
        if self.changed && self.is_active(now) {
            has_changed |= self.incident_log.add_missing_open(self.pipeline.alert_table(), now);
            let open = self.pipeline.alert_table().active().map(|alert| alert.incident.as_str());
            has_changed |= self.incident_log.mark_untracked(&open.collect());
        }
        if has_changed {
            let mut log = std::mem::take(&mut self.incident_log);
            log.prune(now);
            self.keep_aux_state(AuxState::Incidents, &log);
            self.incident_log = log;
        }
    }
}
