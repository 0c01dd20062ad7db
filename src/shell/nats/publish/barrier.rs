//! Confirms that the server has received the events published on a separate alert connection. Core NATS has
//! no acknowledgements, so an alert written just before a disconnect would otherwise be lost silently.
//!
//! A *barrier* is a confirmation request sent after the events. A server processes each connection in order,
//! so any response to it proves that the server has received them: a reply, "no responders" (503), or even a
//! permission denial. The barrier therefore only needs permission to subscribe to its inbox. Without
//! permission to publish the request, the server logs a violation each time.
//!
//! The client may resend a request after a reconnect, where it proves nothing about events on the old
//! connection. A reply therefore counts only on the connection on which the request was made. A denial names
//! only the subject, so it counts only if that subject is unique to the request.

use async_nats::Client;
use async_nats::client::RequestErrorKind;
use tokio::task::JoinSet;

/// The subject of the request that confirms delivery of earlier alerts. The connected server responds to it
/// for every user in every account. Source: nats-server 2.10 to 2.15, `server/events.go`
/// (`userDirectReqSubj`).
pub(super) const SUBJECT: &str = crate::doctor::user_info::USER_INFO;

/// Whether a permission denial proves that the server has received the alert events that are awaiting
/// confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DenialMeaning {
    /// The server denied the pending confirmation request. It processes messages in order, so it has received
    /// all alert events published before that request.
    Passed,
    /// The server denied a confirmation request, but possibly an older one, which proves nothing about the
    /// latest alert events.
    Inconclusive {
        /// Whether this is the first denied confirmation request, so that the missing permission is logged
        /// only once.
        is_first: bool,
    },
    /// The denial is for some other subject than that of a confirmation request.
    Other,
}

/// A request sent after a batch of events to confirm them. At most one is pending, and dropping this cancels
/// it.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    requesting: JoinSet<(u64, bool)>,
    /// Whether the server has ever denied us permission to publish to [`SUBJECT`].
    denied: bool,
    number: u64,
}

impl Barrier {
    /// Whether a confirmation request is awaiting its reply. That reply covers only the alert events
    /// published before the request was sent.
    pub(super) fn is_pending(&self) -> bool {
        !self.requesting.is_empty()
    }

    /// Sends a request that confirms everything published so far on the connection with this `generation`.
    pub(super) fn send(&mut self, client: Client, generation: u64) {
        self.number += 1;
        let subject = self.subject();
        self.requesting.spawn(async move {
            let responded = match client.request(subject, "".into()).await {
                Ok(_) => true,
                Err(error) => error.kind() == RequestErrorKind::NoResponders,
            };
            // If the server denied an alert's publish, it sent that error before this reply. The client
            // delivers errors on another channel, so yield to let the error arrive first.
            tokio::task::yield_now().await;
            (generation, responded)
        });
    }

    /// Returns the subject for the current confirmation request. Once [`SUBJECT`] has been denied, the
    /// request number is appended, so that each further denial can be matched to its request.
    fn subject(&self) -> String {
        if self.denied { format!("{SUBJECT}.{}", self.number) } else { SUBJECT.to_owned() }
    }

    /// Handles a permission denial for `subject`. If the server denied our pending confirmation request, that
    /// proves that it has received the alert events published earlier.
    pub(super) fn handle_denial(&mut self, subject: &str) -> DenialMeaning {
        if !subject.starts_with(SUBJECT) {
            return DenialMeaning::Other;
        }
        let is_current = self.denied && self.is_pending() && subject == self.subject();
        let is_first = !std::mem::replace(&mut self.denied, true);
        if is_current || is_first {
            self.cancel();
        }
        if is_current { DenialMeaning::Passed } else { DenialMeaning::Inconclusive { is_first } }
    }

    /// Waits for the pending confirmation request. Returns the connection generation that it was sent on, and
    /// whether the server responded in time. Waits forever if none is pending. Cancel safe.
    pub(super) async fn passed(&mut self) -> (u64, bool) {
        while let Some(joined) = self.requesting.join_next().await {
            if let Ok(passed) = joined {
                return passed;
            }
        }
        std::future::pending().await
    }

    /// Cancels the pending confirmation request, if any.
    pub(super) fn cancel(&mut self) {
        self.requesting = JoinSet::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stale_permission_error_does_not_confirm_delivery() {
        let mut barrier = Barrier::default();
        let up = |barrier: &mut Barrier| {
            barrier.number += 1;
            barrier.requesting.spawn(std::future::pending());
            barrier.subject()
        };
        assert_eq!(barrier.handle_denial("metawatch.alert.x"), DenialMeaning::Other);
        let first = up(&mut barrier);
        assert_eq!(first, SUBJECT);
        assert_eq!(barrier.handle_denial(&first), DenialMeaning::Inconclusive { is_first: true });
        assert!(!barrier.is_pending());
        let second = up(&mut barrier);
        barrier.cancel();
        let third = up(&mut barrier);
        // The first two requests were in flight during a disconnect, so their denials prove nothing.
        assert_eq!(barrier.handle_denial(&first), DenialMeaning::Inconclusive { is_first: false });
        assert_eq!(barrier.handle_denial(&second), DenialMeaning::Inconclusive { is_first: false });
        assert!(barrier.is_pending());
        assert_eq!(barrier.handle_denial(&third), DenialMeaning::Passed);
        assert_eq!(barrier.handle_denial(&third), DenialMeaning::Inconclusive { is_first: false });
    }
}
