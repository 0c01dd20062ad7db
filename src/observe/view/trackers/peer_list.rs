//! Tracks whether a peer is missing from the leader's complete peer list.

use crate::observe::view::ages::TrackerFields;
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Streak, Symptoms};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PeerListTracker {
    absent_epochs: u32,
    unlisted: Option<Streak>,
    pub(crate) said_removed: bool,
}

impl PeerListTracker {
    /// Records the peer's advisory about its own removal.
    pub(crate) fn on_removal(&mut self) {
        self.said_removed = true;
    }

    pub(crate) fn update(&mut self, observation: &Observation<'_>) {
        self.said_removed &= observation.answer != Answer::Member || observation.row.is_none();
        // A server that was removed while running responds with JetStream disabled, so that response fits a
        // removal, as silence does. An unreadable response doesn't, because the server may be in any state.
        let may_be_gone = observation.reply.is_none() && observation.answer != Answer::Unreadable;
        let leader =
            observation.group.authority.as_ref().filter(|leader| leader.complete).map(|leader| leader.peer);
        let lacks_it = leader.is_some_and(|id| id != observation.id)
            && observation.row.is_none()
            && !observation.has_unagreed_removal();
        let is_proven = observation.epoch.proves_absence() && observation.leader_hears_majority;
        let absent = observation.moved || (lacks_it && may_be_gone && is_proven);
        self.absent_epochs = if absent { self.absent_epochs.saturating_add(1) } else { 0 };
        if leader.is_some() {
            let follows = observation.reply.is_some_and(|(_, meta)| meta.leader_id == leader);
            self.unlisted = (lacks_it && follows).then(|| Streak::again(self.unlisted, observation.epoch));
        }
    }

    pub(crate) fn show(&self, symptoms: &mut Symptoms) {
        (symptoms.unlisted, symptoms.said_removed) = (self.unlisted, self.said_removed);
        // The peer's removal advisory counts as one more epoch of absence.
        let confirms = self.said_removed && self.absent_epochs > 0;
        symptoms.absent_epochs = self.absent_epochs.saturating_add(confirms.into());
    }

    pub(super) fn after_gap(&mut self) {
        self.unlisted = None;
    }

    pub(super) fn save(&self, fields: &mut TrackerFields) {
        fields.put("said_removed", self.said_removed);
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields) {
        self.said_removed = fields.get("said_removed");
    }
}
