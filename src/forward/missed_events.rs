//! Fetches missed events from the *history*: the log of recent incidents that the watchers keep and serve on
//! request.
//!
//! Core NATS stores nothing for a disconnected subscriber, so an outage that begins and ends while the
//! forwarder is restarting would otherwise never be reported.

use std::collections::BTreeSet;
use std::time::Duration;

use super::systems::Systems;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::Heartbeat;
use crate::publish::history::{EVENTS_KEPT_FOR, HistoryQuery, HistoryReply, ago_ns};

/// How often to query the watchers' incident history even if no event seems to be missing. An incident that
/// opens and resolves between two received heartbeats leaves no other trace.
const QUERY_INTERVAL: Duration = Duration::from_mins(1);
/// How soon to repeat a history query that got no reply.
const QUERY_RETRY: Duration = Duration::from_secs(5);
/// How far each history query overlaps the previous one. A different watcher may respond, whose incident
/// history or clock is behind.
const OVERLAP: Duration = Duration::from_mins(1);

/// Tracks when to query the watchers' history.
#[derive(Clone, Debug, Default)]
pub(super) struct HistoryCursor {
    /// The incident ID and `seq` of the missed events that triggered the last query, so that the same gap
    /// doesn't trigger a query twice.
    gaps: BTreeSet<(String, u64)>,
    next_query_at: Option<Stamp>,
}

impl HistoryCursor {
    /// Whether a query is due, or a heartbeat that hasn't been applied yet shows that events were missed.
    pub(super) fn is_behind(&mut self, heartbeat: &Heartbeat, systems: &Systems, now: Stamp) -> bool {
        let gaps = systems.incidents.gaps(heartbeat);
        let has_new_gaps = !gaps.is_subset(&self.gaps);
        if has_new_gaps {
            self.gaps = gaps;
        }
        let is_back = systems.is_silent(&heartbeat.system) && !heartbeat.is_blind();
        has_new_gaps || is_back || self.next_query_at.is_none_or(|at| now.has_reached(at))
    }

    /// Returns the history query to send, and schedules a retry in case no reply arrives.
    pub(super) fn query(&mut self, systems: &Systems, now: Stamp) -> HistoryQuery {
        self.next_query_at = Some(now.plus(QUERY_RETRY));
        let since = systems.iter().filter_map(|(_, system)| system.history_known_until).min();
        HistoryQuery {
            since: since.map(|wall_ns| Stamp::at_wall(wall_ns, now).to_string()),
            events: true,
            situations: false,
        }
    }

    /// Records the reply to a query, unless it is unusable. Returns the time from which its incidents must be
    /// replayed, in nanoseconds since 1970, and whether it is the first reply from its system.
    pub(super) fn advance(
        &mut self,
        reply: &HistoryReply,
        systems: &mut Systems,
        now: Stamp,
    ) -> Option<(i64, bool)> {
        systems.incidents.announced_interval = Duration::from_millis(reply.interval_ms.unwrap_or(0));
        let (Some(_), Some(reply_ns)) = (&reply.system, parse_wall_ns(&reply.timestamp)) else {
            return None;
        };
        self.next_query_at = Some(now.plus(QUERY_INTERVAL));
        let (known, replied_at) =
            (systems.entry(&reply.system).history_known_until, Stamp::at_wall(reply_ns, now));
        let since = known.unwrap_or(reply_ns).min(reply_ns);
        for (_, system) in systems.iter_mut() {
            system.history_known_until.take_if(|until| *until <= ago_ns(EVENTS_KEPT_FOR, replied_at));
        }
        systems.entry(&reply.system).history_known_until = Some(since.max(ago_ns(OVERLAP, replied_at)));
        Some((since, known.is_none()))
    }
}
