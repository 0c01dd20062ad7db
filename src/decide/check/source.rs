//! Where the replies come from, which determines what a missing reply means.

use std::collections::BTreeSet;

use crate::base::name::Name;
use crate::observe::view::{Answer, GroupView, PeerView};

/// The origin of the replies that the checks evaluate.
#[derive(Clone, Debug, Default)]
pub(crate) enum Source {
    /// Live or recorded polls, in which a later poll shows whether a peer stays silent.
    #[default]
    Polls,
    /// The saved replies to a request, such as the output of `nats server request jetstream`.
    SavedReplies,
    /// Only the leaders' views, from `/jsz` or `nats server report jetstream`. A follower's silence is not evidence.
    LeaderViews {
        /// The domains and names of the peers that are missing from the report's table of responding servers.
        absent: BTreeSet<(Name, Name)>,
    },
}

impl Source {
    pub(crate) fn has_only_leaders(&self) -> bool {
        match self {
            Self::LeaderViews { .. } => true,
            Self::Polls | Self::SavedReplies => false,
        }
    }

    /// Whether saved output shows that neither the leader nor the `nats` CLI has heard from this peer.
    ///
    /// The leader's list alone can't show that. Until a peer's first response, a new leader lists it with an `active`
    /// of 0, whether the election was a millisecond or an hour ago (measured on 2.12.8 and 2.15.4).
    pub(super) fn shows_unheard(&self, group: &GroupView, peer: &PeerView) -> bool {
        let is_absent = || match self {
            Self::Polls => false,
            // If only the leader responded, the request may not have been sent to the others.
            Self::SavedReplies => peer.answer == Answer::None && group.answering > 1,
            Self::LeaderViews { absent } => {
                peer.name.clone().is_some_and(|name| absent.contains(&(group.domain.clone(), name)))
            }
        };
        peer.row.as_ref().is_some_and(|row| row.is_unheard()) && is_absent()
    }
}
