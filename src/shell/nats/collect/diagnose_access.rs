//! Explains why an epoch received no replies at all. This is reported as a problem with metawatch's access,
//! never as a fault of the cluster.

use super::PING_JSZ;
use crate::base::failure::{Failure, FailureKind};
use crate::doctor::judge::SYSTEM_USER_HINT;
use crate::observe::epoch::{Ended, EpochData};

/// Why metawatch cannot poll the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The `JSZ` request had no responders, so the user is not in the system account.
    NotSystemAccount,
    /// The user may not publish the `JSZ` request.
    MayNotAsk,
    /// The user may not subscribe to its reply inbox.
    MayNotHear,
    /// There was neither a reply nor an error. With the right permissions, the connected server always
    /// responds.
    NoReply,
    /// There is no connection.
    Disconnected,
}

impl Trouble {
    /// Returns why the epoch received no replies, or `None` if it received any.
    pub(super) fn of(gathered: &EpochData, request_denied: bool, inbox_denied: bool) -> Option<Self> {
        if gathered.heard > 0 || gathered.counts.rejected > 0 {
            return None;
        }
        Some(match gathered.ended {
            Ended::NoResponders => Self::NotSystemAccount,
            Ended::Denied if inbox_denied && !request_denied => Self::MayNotHear,
            Ended::Denied => Self::MayNotAsk,
            Ended::Disconnected => Self::Disconnected,
            Ended::AllHeard | Ended::Quiet | Ended::Deadline | Ended::Full => Self::NoReply,
        })
    }

    /// Converts this problem into a user-facing error, whose hint may mention the connection's
    /// `inbox_prefix`.
    pub(crate) fn failure(self, inbox_prefix: &str) -> Failure {
        match self {
            Self::NotSystemAccount => Failure::new(
                FailureKind::NotSystemAccount,
                format!("no responders for {PING_JSZ}: this user is not in the system account"),
                SYSTEM_USER_HINT,
            ),
            Self::MayNotAsk => Failure::new(
                FailureKind::Permission,
                format!("this user has no permission to publish to {PING_JSZ}"),
                format!("add {PING_JSZ:?} to the user's permissions {{ publish: {{ allow: [ … ] }} }}"),
            ),
            Self::MayNotHear => {
                let inbox = format!("{inbox_prefix}.>");
                let hint = format!(
                    "add {inbox:?} to the user's permissions {{ subscribe: {{ allow: [ … ] }} }}, \
                     or set --inbox-prefix to a prefix that the user may subscribe to"
                );
                let message = format!("this user has no permission to subscribe to the replies on {inbox}");
                Failure::new(FailureKind::Permission, message, hint)
            }
            Self::NoReply => Failure::new(
                FailureKind::NoReply,
                format!("no server responded to {PING_JSZ} in time"),
                format!(
                    "check that the user is in the system account, and has permission to publish to \
                     {PING_JSZ:?} and subscribe to \"{inbox_prefix}.>\" (or set --inbox-prefix); if the \
                     servers are slow, look for stalled storage or increase --timeout"
                ),
            ),
            Self::Disconnected => Failure::new(
                FailureKind::Disconnected,
                "the connection was lost",
                "check the server's log, and list several servers in --server so that metawatch can fail \
                 over",
            ),
        }
    }
}

/// Tracks across epochs whether metawatch can poll the servers, and logs each change once.
#[derive(Debug, Default)]
pub(crate) struct Access {
    logged: Option<Trouble>,
    silent: u32,
    /// The client's connection count at the last poll that got replies. It shows whether polling has ever
    /// worked on the current connection.
    last_working_generation: Option<u64>,
}

/// An error is logged after this many consecutive epochs without a reply. A single such epoch may be a
/// transient problem.
const SILENT_EPOCHS_MAX: u32 = 2;
/// Replaces [`SILENT_EPOCHS_MAX`] on a connection that has received replies before. The higher limit gives
/// ping timeouts time to close a dead connection, which is then logged as a disconnect instead.
const SILENT_EPOCHS_MAX_AFTER_SUCCESS: u32 = 5;

impl Access {
    /// Records the outcome of a poll, and logs when polling starts failing or recovers. `trouble` is `None`
    /// if the poll got replies. `generation` is the client's connection count.
    pub(crate) fn take(&mut self, trouble: Option<Trouble>, generation: u64, inbox_prefix: &str) {
        self.silent = if trouble == Some(Trouble::NoReply) { self.silent.saturating_add(1) } else { 0 };
        let has_worked = self.last_working_generation == Some(generation);
        let silent_epochs_max = if has_worked { SILENT_EPOCHS_MAX_AFTER_SUCCESS } else { SILENT_EPOCHS_MAX };
        match trouble {
            // Don't log a disconnect here, because the reconnect code already logs it with its reason.
            Some(Trouble::Disconnected) => {}
            Some(Trouble::NoReply) if self.silent < silent_epochs_max => {}
            Some(trouble) if self.logged == Some(trouble) => {}
            Some(trouble) => {
                self.logged = Some(trouble);
                if trouble == Trouble::NoReply && has_worked {
                    tracing::warn!(
                        hint = "the connected server is still responding to pings, so check for a hung \
                            disk or a change to this user's permissions",
                        "the servers have stopped responding on this connection"
                    );
                    return;
                }
                let failure = trouble.failure(inbox_prefix);
                let hint = failure.hint();
                tracing::error!(reason = %failure, hint, "cannot poll the servers; retrying");
            }
            None => {
                self.last_working_generation = Some(generation);
                if self.logged.take().is_some() {
                    tracing::warn!("polling has resumed");
                }
            }
        }
    }
}
