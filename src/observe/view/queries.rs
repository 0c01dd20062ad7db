//! Questions about a group or a peer that the trackers, the checks and `ok-to-stop` have in common.

use super::{Answer, GroupView, PeerView};

impl GroupView {
    /// Returns the servers that count as peers of the group, ordered by ID.
    pub(crate) fn members(&self) -> impl Iterator<Item = &PeerView> {
        self.peers.iter().filter(|peer| peer.member)
    }

    /// Whether the authoritative leader lists every peer in this epoch.
    pub(crate) fn has_complete_list(&self) -> bool {
        self.authority.as_ref().is_some_and(|leader| leader.complete)
    }
}

impl PeerView {
    /// Returns the version of the peer's server, if it responded as part of the meta group in this epoch.
    pub(crate) fn version(&self) -> Option<&str> {
        Some(self.load.as_ref()?.version.as_str())
    }

    /// Whether the peer responds to us, or the leader or its neighbors still hear from it. An open route is not
    /// enough, because the routes of a frozen server stay open until they time out.
    pub(crate) fn is_alive(&self) -> bool {
        self.answer != Answer::None || self.symptoms.is_running()
    }

    /// Whether we received the peer's stop announcement, or its `offline` flag shows that it sent one.
    pub(crate) fn has_announced_stop(&self) -> bool {
        self.symptoms.announced.is_some() || self.symptoms.flag_announced
    }
}
