//! Tracks which permissions the server has denied, and when to retry them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::transport::Subscription;
use super::{PING_JSZ, PING_STATSZ};
use crate::base::stamp::Stamp;
use crate::shell::nats::connect::Operation;

/// The retry interval for a required permission. It is short because the watcher can't poll without the
/// permission, which may be granted at any time.
const REQUIRED_RETRY_AFTER: Duration = Duration::from_secs(10);
/// The retry interval for an optional permission, which only speeds up detection.
const OPTIONAL_RETRY_AFTER: Duration = Duration::from_mins(10);

/// A NATS permission that the collector uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    /// To publish the `JSZ` request.
    Jsz,
    /// To request `STATSZ` from the connected server.
    OwnStatsz,
    /// To request `STATSZ` from all servers.
    PingStatsz,
    /// To subscribe to the replies, or to one kind of server event.
    Subscribe(Subscription),
}

impl Permission {
    /// The permissions without which polling is impossible: for the request, and for its replies.
    pub(super) const REQUIRED: [Self; 2] = [Self::Jsz, Self::Subscribe(Subscription::Inbox)];

    /// Returns the permission for a denied subject, or `None` if the collector doesn't use that subject.
    pub(super) fn of(operation: Operation, subject: &str, inbox: &str) -> Option<Self> {
        match operation {
            Operation::Subscribe => {
                Subscription::ALL.into_iter().find(|it| it.subject(inbox) == subject).map(Self::Subscribe)
            }
            // The server may also deny a request because of its reply subject.
            Operation::Publish if subject == PING_JSZ || subject.starts_with(inbox) => Some(Self::Jsz),
            Operation::Publish if subject == PING_STATSZ => Some(Self::PingStatsz),
            Operation::Publish if subject.starts_with("$SYS.REQ.SERVER.") && subject.ends_with(".STATSZ") => {
                Some(Self::OwnStatsz)
            }
            Operation::Publish => None,
        }
    }
}

/// The permissions that were denied on the current connection. All others are assumed to be granted.
#[derive(Debug, Default)]
pub(super) struct Permissions {
    denied: BTreeMap<Permission, Stamp>,
    logged: BTreeSet<Permission>,
}

impl Permissions {
    /// Records a permission denial. For an optional permission, logs once per process what no longer works. A
    /// missing required permission makes the poll fail, and is reported with that failure instead.
    pub(super) fn record_denial(&mut self, permission: Permission, subject: &str, now: Stamp) {
        self.denied.insert(permission, now);
        // Related permissions share one log message, because they are normally granted together.
        let log_key = match permission {
            Permission::OwnStatsz => Permission::PingStatsz,
            Permission::Subscribe(Subscription::Lameduck) => Permission::Subscribe(Subscription::Shutdown),
            Permission::Jsz | Permission::PingStatsz | Permission::Subscribe(_) => permission,
        };
        if !self.logged.insert(log_key) {
            return;
        }
        match permission {
            Permission::Subscribe(Subscription::Shutdown | Subscription::Lameduck) => tracing::warn!(
                subject,
                hint = "allow the user to subscribe to \"$SYS.SERVER.*.SHUTDOWN\" and \"$SYS.SERVER.*.LAMEDUCK\"",
                "no permission for shutdown and lame duck events, so a shutdown will be detected at the \
                 next poll instead of immediately",
            ),
            Permission::OwnStatsz | Permission::PingStatsz => tracing::info!(
                subject,
                hint = "allow the user to publish to \"$SYS.REQ.SERVER.PING.STATSZ\" and \"$SYS.REQ.SERVER.*.STATSZ\"",
                "no permission to request STATSZ, so a crash will page after about 5 s instead of 3 s, \
                 a lost leader will be detected later, and a hung disk may page nobody",
            ),
            Permission::Subscribe(Subscription::Advisories) => tracing::info!(
                subject,
                hint = "allow the user to subscribe to \"$JS.EVENT.ADVISORY.SERVER.*\"",
                "no permission for the servers' advisories (full disk, removed peer), so if a full disk \
                 disables JetStream, the alert will take about 4 s and will not name the stream",
            ),
            Permission::Subscribe(Subscription::Elected) => {
                tracing::debug!(subject, "no permission for election events")
            }
            Permission::Jsz | Permission::Subscribe(Subscription::Inbox) => {}
        }
    }

    /// Whether the permission was never denied, or is due for a retry.
    pub(super) fn may_use(&self, permission: Permission, now: Stamp) -> bool {
        let is_required = Permission::REQUIRED.contains(&permission);
        let again = if is_required { REQUIRED_RETRY_AFTER } else { OPTIONAL_RETRY_AFTER };
        self.denied.get(&permission).is_none_or(|denied| now.since(*denied) >= again)
    }

    /// Whether the permission was denied when it was last tried.
    pub(super) fn is_denied(&self, permission: Permission) -> bool {
        self.denied.contains_key(&permission)
    }

    /// Forgets a denial, so that the permission is retried.
    pub(super) fn try_again(&mut self, permission: Permission) {
        self.denied.remove(&permission);
    }

    /// Forgets all denials, because a new connection may have different permissions.
    pub(super) fn reset(&mut self) {
        self.denied.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_subject_maps_to_permission() {
        let of = |operation, subject| Permission::of(operation, subject, "_INBOX.m.abc");
        for (operation, subject, permission) in [
            (Operation::Publish, "$SYS.REQ.SERVER.PING.JSZ", Some(Permission::Jsz)),
            (Operation::Publish, "_INBOX.m.abc.1.jsz", Some(Permission::Jsz)),
            (Operation::Publish, "$SYS.REQ.SERVER.PING.STATSZ", Some(Permission::PingStatsz)),
            (Operation::Publish, "$SYS.REQ.SERVER.NABC.STATSZ", Some(Permission::OwnStatsz)),
            (Operation::Publish, "metawatch.heartbeat", None),
            (Operation::Subscribe, "_INBOX.m.abc.*.*", Some(Permission::Subscribe(Subscription::Inbox))),
            (
                Operation::Subscribe,
                "$SYS.SERVER.*.SHUTDOWN",
                Some(Permission::Subscribe(Subscription::Shutdown)),
            ),
            (
                Operation::Subscribe,
                "$SYS.SERVER.*.LAMEDUCK",
                Some(Permission::Subscribe(Subscription::Lameduck)),
            ),
            (
                Operation::Subscribe,
                "$JS.EVENT.ADVISORY.SERVER.*",
                Some(Permission::Subscribe(Subscription::Advisories)),
            ),
            (Operation::Subscribe, "metawatch.view", None),
        ] {
            assert_eq!(of(operation, subject), permission, "{subject}");
        }
    }

    #[test]
    fn denied_permission_is_retried() {
        let at = |seconds: i64| Stamp::new(seconds * 1_000_000_000, 0);
        let mut permissions = Permissions::default();
        permissions.record_denial(Permission::Jsz, PING_JSZ, at(0));
        permissions.record_denial(Permission::PingStatsz, PING_STATSZ, at(0));
        assert!(!permissions.may_use(Permission::Jsz, at(9)) && permissions.may_use(Permission::Jsz, at(10)));
        assert!(
            !permissions.may_use(Permission::PingStatsz, at(599))
                && permissions.may_use(Permission::PingStatsz, at(600))
        );
        permissions.reset();
        assert!(permissions.may_use(Permission::PingStatsz, at(1)));
    }
}
