//! Confirms that the events on a separate alert connection have arrived.
//!
//! A server handles the messages of one connection in order. So any response to a request proves that the
//! server has taken the events before it: a reply, "no responders" (503), and even a refusal. The barrier
//! therefore needs only the permission to receive replies on its inbox. Without the permission to publish the
//! request, the server logs a violation each time.
//!
//! The client may send a request again on its next connection, where it proves nothing about events that were
//! lost with the last one. A reply therefore counts only on the connection on which the request was made. A
//! refusal names only the subject, so it counts only for a subject that is used once.

use async_nats::Client;
use async_nats::client::RequestErrorKind;
use tokio::task::JoinSet;

/// The connected server answers this request for every user of every account. Source: nats-server 2.10 to
/// 2.15, `server/events.go` (`userDirectReqSubj`).
pub(super) const SUBJECT: &str = crate::tools::doctor::user_info::USER_INFO;

/// What the refusal of a subject means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DenialMeaning {
    /// The current request was refused: the server has taken the events before it.
    Passed,
    /// A request was refused, but perhaps not the current one.
    Inconclusive {
        /// Whether this is the first refusal.
        is_first: bool,
    },
    /// Another subject was refused.
    Other,
}

/// At most one open request behind the events. Dropping this cancels it.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    requesting: JoinSet<(u64, bool)>,
    /// Whether the server refuses the request.
    denied: bool,
    number: u64,
}

impl Barrier {
    /// Whether a reply is awaited. It would not cover what is published in the meantime.
    pub(super) fn is_pending(&self) -> bool {
        !self.requesting.is_empty()
    }

    /// Sends a request behind everything that was published on this connection, which is the `generation`th.
    pub(super) fn send(&mut self, client: Client, generation: u64) {
        self.number += 1;
        let subject = self.subject();
        self.requesting.spawn(async move {
            let responded = match client.request(subject, "".into()).await {
                Ok(_) => true,
                Err(error) => error.kind() == RequestErrorKind::NoResponders,
            };
            // The refusal of an event is sent before the reply, but arrives over another channel: let it
            // arrive first.
            tokio::task::yield_now().await;
            (generation, responded)
        });
    }

    /// Returns the subject of the current request. A user who may not publish to [`SUBJECT`] is refused on
    /// any subject below it, too, so each request can have its own.
    fn subject(&self) -> String {
        if self.denied { format!("{SUBJECT}.{}", self.number) } else { SUBJECT.to_owned() }
    }

    /// Handles a refusal by the server. Returns what it proves about the events before the request.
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

    /// Returns the generation of the request, and whether it was answered in time. Waits forever without a
    /// request. Dropping the future loses nothing.
    pub(super) async fn passed(&mut self) -> (u64, bool) {
        while let Some(joined) = self.requesting.join_next().await {
            if let Ok(passed) = joined {
                return passed;
            }
        }
        std::future::pending().await
    }

    /// Cancels the open request.
    pub(super) fn cancel(&mut self) {
        self.requesting = JoinSet::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stale_denial_does_not_confirm_delivery() {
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
        // Both were in flight when the connection broke.
        assert_eq!(barrier.handle_denial(&first), DenialMeaning::Inconclusive { is_first: false });
        assert_eq!(barrier.handle_denial(&second), DenialMeaning::Inconclusive { is_first: false });
        assert!(barrier.is_pending());
        assert_eq!(barrier.handle_denial(&third), DenialMeaning::Passed);
        assert_eq!(barrier.handle_denial(&third), DenialMeaning::Inconclusive { is_first: false });
    }
}
