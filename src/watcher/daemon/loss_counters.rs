//! Counts the messages and other data that a watcher drops, by kind.
//!
//! The outbox reports dropped events itself ([`crate::publish::outbox`]). Everything else that is dropped is counted
//! here. Every heartbeat carries the counts (`lost`), and each kind is logged when it first occurs and then
//! at most once a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::log::Line;
use crate::base::stamp::Stamp;

/// The shortest time between two log lines about the same [`LossKind`].
const LOGGED_EVERY: Duration = Duration::from_mins(1);

/// A kind of message or other data that a watcher has dropped or failed to handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LossKind {
    /// Messages between watchers that were dropped because they were invalid or exceeded a limit.
    PeerMessages,
    /// Messages from other watchers that were ignored because of invalid values, an exceeded limit or an
    /// incompatible protocol version.
    Disbelieved,
    /// Requests to the watcher's NATS service that were rejected because there were too many, or whose
    /// response could not be built or sent.
    Requests,
    /// Server replies and events that were dropped because they exceeded a limit.
    Replies,
    /// Unparsable replies and events from the servers.
    Unreadable,
    /// Requests to the servers that the connection did not accept.
    Questions,
    /// Replies to follow-up requests that were too large or could not be read.
    FollowUps,
    /// Connection events (permissions violations, slow consumers, errors) that were dropped because there
    /// were too many.
    ConnectionEvents,
    /// Heartbeats that could not be sent.
    Heartbeats,
    /// Alert events that were shortened to the size that the server accepts.
    Shortened,
    /// Alerts that are not tracked because too many are open.
    Alerts,
    /// Invalid entries in the state file or in another watcher's state.
    SavedEntries,
    /// Writes of the state file that could not be synced to disk, and so may not survive a power failure.
    Unsynced,
    /// Polls and payloads that could not be written to the `--record` file.
    Recorded,
    /// Log lines that were dropped because stderr was blocked.
    LogLines,
}

impl LossKind {
    pub(super) const ALL: [Self; 15] = [
        Self::PeerMessages,
        Self::Disbelieved,
        Self::Requests,
        Self::Replies,
        Self::Unreadable,
        Self::Questions,
        Self::FollowUps,
        Self::ConnectionEvents,
        Self::Heartbeats,
        Self::Shortened,
        Self::Alerts,
        Self::SavedEntries,
        Self::Unsynced,
        Self::Recorded,
        Self::LogLines,
    ];

    /// Returns this kind's key in the `lost` field of heartbeats.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::PeerMessages => "peer_messages",
            Self::Disbelieved => "disbelieved",
            Self::Requests => "requests",
            Self::Replies => "replies",
            Self::Unreadable => "unreadable",
            Self::Questions => "questions",
            Self::FollowUps => "follow_ups",
            Self::ConnectionEvents => "connection_events",
            Self::Heartbeats => "heartbeats",
            Self::Shortened => "shortened",
            Self::Alerts => "alerts",
            Self::SavedEntries => "saved_entries",
            Self::Unsynced => "unsynced",
            Self::Recorded => "recorded",
            Self::LogLines => "log_lines",
        }
    }

    /// Returns `None` for log lines, which the log itself reports once it is no longer blocked.
    fn message_and_hint(self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Self::PeerMessages => (
                "dropped invalid or excess messages on the watchers' subjects",
                "allow only metawatch to publish on <prefix>.watcher.*",
            ),
            Self::Disbelieved => (
                "rejected messages from other watchers",
                "allow only metawatch to publish on <prefix>.watcher.*, and use one version everywhere",
            ),
            Self::Requests => (
                "requests to the micro service were rejected or failed",
                "look for a client that sends too many requests, or whose responses are too large",
            ),
            Self::Replies => (
                "dropped excess messages from servers, so missing replies are ignored in those polls",
                "give this process more CPU, or look for servers that send too many replies",
            ),
            Self::Unreadable => (
                "cannot parse some server replies or events",
                "`metawatch view` lists them. Any user in the system account could have sent them",
            ),
            Self::Questions => ("requests to the servers could not be sent", ""),
            Self::FollowUps => ("replies to follow-up requests are too large or cannot be read", ""),
            Self::ConnectionEvents => (
                "too many connection errors to log, such as permissions violations or slow consumers",
                "check the server's log",
            ),
            Self::Heartbeats => ("heartbeats could not be sent", "check the alert connection"),
            Self::Shortened => (
                "alert events were shortened to fit the server's max_payload",
                "raise max_payload on the servers that receive alerts",
            ),
            Self::Alerts => (
                "too many open alerts, so some are not tracked in the meta groups that have the most",
                "check that every group in `metawatch view` is real, because any user in the system account can \
                 fake one",
            ),
            Self::SavedEntries => {
                ("ignored invalid entries in the state file or in another watcher's state", "")
            }
            Self::Unsynced => (
                "the saved state may not survive a power failure, because syncing it to disk failed",
                "check the disk that holds the state file",
            ),
            Self::Recorded => (
                "polls or payloads are missing from the recording",
                "use --record with a file on a faster disk, or one with more free space",
            ),
            Self::LogLines => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    total: u64,
    logged: u64,
    logged_at: Option<Stamp>,
}

/// How many messages and other items this watcher has dropped since startup, by kind.
#[derive(Clone, Debug, Default)]
pub(super) struct LossCounters {
    counts: BTreeMap<LossKind, Count>,
    /// Malformed service requests, which count towards the heartbeat's `refused` but not its `lost`.
    pub(super) malformed_requests: u64,
}

impl LossCounters {
    pub(super) fn add(&mut self, kind: LossKind, more: u64) {
        if more > 0 {
            let count = self.counts.entry(kind).or_default();
            count.total = count.total.saturating_add(more);
        }
    }

    /// Raises the count for `kind` to `total`. A lower total is ignored.
    pub(super) fn raise(&mut self, kind: LossKind, total: u64) {
        let known = self.total(kind);
        self.add(kind, total.saturating_sub(known));
    }

    pub(super) fn total(&self, kind: LossKind) -> u64 {
        self.counts.get(&kind).map_or(0, |count| count.total)
    }

    /// Returns the counts by kind, for the `lost` field of heartbeats.
    pub(super) fn totals(&self) -> BTreeMap<String, u64> {
        self.counts.iter().map(|(kind, count)| (kind.as_str().to_owned(), count.total)).collect()
    }

    /// Logs new losses, each kind at most once per `LOGGED_EVERY`.
    pub(super) fn log(&mut self, now: Stamp, lines: &mut Vec<Line>) {
        for (kind, count) in &mut self.counts {
            let waits = count.logged_at.is_some_and(|logged| now.since(logged) < LOGGED_EVERY);
            if count.total == count.logged || waits {
                continue;
            }
            let Some((what, hint)) = kind.message_and_hint() else { continue };
            let (more, total) = (count.total - count.logged, count.total);
            lines.push(Line::warn(format!("{what} ({more} more, {total} in total)")).hint(hint));
            (count.logged, count.logged_at) = (total, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Stamp {
        Stamp::new(seconds * 1_000_000_000, 0)
    }

    #[test]
    fn dropped_requests_are_logged_once_per_minute() {
        let mut loss_counters = LossCounters::default();
        let mut logged = Vec::new();
        for second in 0..130 {
            loss_counters.add(LossKind::Requests, 1);
            let mut lines = Vec::new();
            loss_counters.log(at(second), &mut lines);
            logged.extend(lines.into_iter().map(|line| (second, line.text)));
        }
        let seconds: Vec<i64> = logged.iter().map(|(second, _)| *second).collect();
        assert_eq!(seconds, [0, 60, 120]);
        assert!(logged[1].1.ends_with("(60 more, 61 in total)"), "{logged:?}");
        assert_eq!(loss_counters.totals(), BTreeMap::from([("requests".to_owned(), 130)]));
    }

    #[test]
    fn dropped_message_counts_never_decrease() {
        let mut loss_counters = LossCounters::default();
        loss_counters.raise(LossKind::Recorded, 0);
        loss_counters.raise(LossKind::Replies, 5);
        loss_counters.raise(LossKind::Replies, 3);
        assert_eq!(loss_counters.totals(), BTreeMap::from([("replies".to_owned(), 5)]));
        let mut lines = Vec::new();
        loss_counters.log(at(0), &mut lines);
        loss_counters.log(at(600), &mut lines);
        assert_eq!(lines.len(), 1);
    }
}
