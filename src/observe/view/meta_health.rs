//! What the peers of a group have reported about their own meta Raft node, in replies to `HEALTHZ` and
//! `RAFTZ`. No reply to `JSZ` shows that this node has stopped.
//!
//! A *direct reply* arrives over a separate connection to the server itself, and so needs no routes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Answer, GroupView, PeerView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEALTH_REQUEST_INTERVAL, HEALTH_REQUEST_INTERVAL_MAX, HEARD_LATELY};
use crate::base::stamp::Stamp;

/// A server that lacks routes is still assumed to be running for this long after its last reply on a direct
/// connection.
const DIRECT_REPLY_VALID: Duration = HEALTH_REQUEST_INTERVAL_MAX.saturating_add(Duration::from_secs(15));

/// A server's report on the health of its own meta Raft node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthReport {
    /// The ID of the server process that replied.
    pub(crate) run: Name,
    pub(crate) request: HealthRequest,
    /// Set if the server cannot write its meta log. Holds the server's error, which may be empty.
    pub(crate) write_error: Option<String>,
    /// Whether the server reports that it does not follow a leader.
    pub(crate) is_out: bool,
    /// Whether the server reports that its meta log has no entries.
    pub(crate) has_empty_log: bool,
    /// Whether the server names no cluster, because it runs without its `cluster` block.
    pub(crate) is_standalone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HealthRequest {
    Healthz,
    Raftz,
    /// A `HEALTHZ` request over a direct connection to the server. The reply shows only that the server is
    /// running.
    Direct,
}

/// The health reports by peer. Each epoch removes the entries of healthy peers.
#[derive(Clone, Debug, Default)]
pub(super) struct MetaHealths(BTreeMap<PeerId, MetaHealth>);

/// The health reports from one server process.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetaHealth {
    pub(crate) run: Name,
    /// The last report for each kind of request. They are kept apart because each version shows a write error
    /// in only one of `HEALTHZ` and `RAFTZ`.
    reports: BTreeMap<HealthRequest, HealthReport>,
    /// The times of the first and the last reply on a direct connection since the server last responded to a
    /// poll.
    replied: Option<(Stamp, Stamp)>,
}

impl MetaHealth {
    /// Returns the server's meta log write error, which persists until it restarts (nats-server
    /// `server/raft.go`, `setWriteErrLocked`).
    pub(crate) fn write_error(&self) -> Option<&str> {
        self.reports.values().find_map(|report| report.write_error.as_deref())
    }

    pub(crate) fn is_out(&self) -> bool {
        self.reports.values().any(|report| report.is_out)
    }

    /// Whether the server has an empty meta log, and no leader has reached it since it reported that.
    pub(crate) fn has_empty_log(&self) -> bool {
        self.reports.values().any(|report| report.has_empty_log && report.is_out)
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.reports.values().any(|report| report.is_standalone)
    }

    /// Whether a peer that misses our polls still responds on a direct connection. After a restart or a
    /// possible freeze, two direct responses are required, because the server's routes may simply not be up
    /// yet.
    pub(crate) fn replies_directly(&self, peer: &PeerView, may_have_thawed: bool) -> bool {
        let has_started = !peer.server_id.is_empty() && peer.server_id != self.run;
        let lasts = |(first, last): (Stamp, Stamp)| last.since(first) >= HEALTH_REQUEST_INTERVAL / 2;
        self.replied.is_some_and(|replied| lasts(replied) || !(has_started || may_have_thawed))
    }
}

impl MetaHealths {
    pub(super) fn of(&self, peer: PeerId) -> Option<&MetaHealth> {
        self.0.get(&peer)
    }

    /// Records a peer's health report. Returns whether it may change the peer's verdict or its likely cause.
    pub(super) fn receive(
        &mut self,
        peer: PeerId,
        report: HealthReport,
        is_silent: bool,
        now: Stamp,
    ) -> bool {
        let own = self.0.entry(peer).or_default();
        if own.run != report.run {
            *own = MetaHealth { run: report.run.clone(), ..MetaHealth::default() };
        }
        let facts = |own: &MetaHealth| {
            (own.write_error().is_some(), own.is_out(), own.has_empty_log(), own.replied.is_some())
        };
        let before = facts(own);
        if is_silent && report.request == HealthRequest::Direct {
            own.replied = Some((own.replied.map_or(now, |(first, _)| first), now));
        }
        own.reports.insert(report.request, report);
        before != facts(own)
    }

    /// Drops the health reports of peers that have recovered, restarted or left the group.
    pub(super) fn update(&mut self, group: &GroupView, now: Stamp) {
        self.0.retain(|id, own| {
            let Some(peer) = group.peer(*id) else { return false };
            match peer.answer {
                Answer::None => {
                    own.replied = own.replied.filter(|(_, last)| now.since(*last) <= DIRECT_REPLY_VALID);
                }
                Answer::Member | Answer::Unreadable if peer.server_id == own.run => own.replied = None,
                Answer::Member | Answer::Unreadable | Answer::Disabled | Answer::Standalone => return false,
            }
            if peer.leader || peer.leader_heard.is_some_and(|ago| ago <= HEARD_LATELY) {
                own.reports.values_mut().for_each(|report| report.is_out = false);
            }
            own.write_error().is_some() || own.is_out() || own.replied.is_some()
        });
    }
}
