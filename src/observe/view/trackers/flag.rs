//! Tracks the `offline` flag in the leader's peer list. The flag can be wrong: when a server with the same
//! name stops in another domain, the leader flags its own healthy peer.

use crate::base::rules::{ANNOUNCED_FLAG_MAX, NAMESAKE_FLAG_MAX, STANDING_EPOCHS_MIN};
use crate::base::stamp::Stamp;
use crate::observe::view::ages::TrackerFields;
use crate::observe::view::contact::contact_in_term;
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Symptoms};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OfflineFlagTracker {
    state: State,
    /// When another server with the peer's name recently announced a stop.
    namesake_stopped: Option<Stamp>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum State {
    #[default]
    Clear,
    /// The `offline` flag is set, but possibly because a server with the same name stopped elsewhere. Epochs
    /// are not counted in this state.
    Uncertain,
    /// The `offline` flag has been set for `epochs` epochs. `announced` is true if the flag appeared so early
    /// that the peer must have announced its stop. Without an announcement, the leader sets it only after 150
    /// s of silence.
    Set { epochs: u32, announced: bool },
}

impl OfflineFlagTracker {
    pub(crate) fn is_set(&self) -> bool {
        self.state != State::Clear
    }

    /// Returns for how many epochs the `offline` flag has been set, and whether it shows an announced stop.
    fn standing(&self) -> (u32, bool) {
        match self.state {
            State::Clear => (0, false),
            State::Uncertain => (1, false),
            State::Set { epochs, announced } => (epochs, announced),
        }
    }

    /// Records a stop announcement from the peer (`is_own`), or from another server with the same name.
    pub(crate) fn on_stop(&mut self, at: Stamp, is_own: bool) {
        self.namesake_stopped = (!is_own).then_some(at);
    }

    /// Records that another server with the same name is missing. It may have announced its stop before we
    /// subscribed, which would make the leader flag this peer by mistake.
    pub(crate) fn on_missing_namesake(&mut self, now: Stamp) {
        self.namesake_stopped = self.namesake_stopped.or((!self.is_set()).then_some(now));
    }

    /// Reads the `offline` flag from the leader's list, and returns whether the peer counts as flagged.
    /// `stops` is set if the peer has announced its stop.
    pub(crate) fn update(
        &mut self,
        observation: &Observation<'_>,
        last_heard: Option<Stamp>,
        stops: bool,
    ) -> bool {
        let (now, is_mute) = (observation.epoch.closed, observation.answer == Answer::None);
        self.namesake_stopped = self.namesake_stopped.filter(|at| now.since(*at) <= NAMESAKE_FLAG_MAX);
        let (epochs, mut announced) = self.standing();
        let may_be_healthy =
            observation.answer == Answer::Member || (epochs < STANDING_EPOCHS_MIN && is_mute && !stops);
        match observation.row.filter(|row| row.offline) {
            // Keep the `offline` flag if the peer left the leader's list in a removal that no quorum
            // committed.
            _ if observation.has_unagreed_removal() && self.is_set() && is_mute => {}
            None => {
                if observation.group.authority.is_some() {
                    self.state = State::Clear;
                } else if let State::Set { announced, .. } = &mut self.state {
                    // A peer that responds has been started again, so its announced stop is over, unless it
                    // is still stopping.
                    *announced &= is_mute || stops;
                }
                return false;
            }
            Some(_) if self.namesake_stopped.is_some() && may_be_healthy => {
                // The `offline` flag may be meant for another server with the same name, so it is not used as
                // evidence against a silent peer.
                self.state = State::Uncertain;
                return !is_mute;
            }
            Some(row) if !self.is_set() => {
                let ago =
                    last_heard.map(|at| now.since(at)).or(contact_in_term(row, observation.group.led_for));
                announced = row.name.is_some() && ago.is_some_and(|ago| ago <= ANNOUNCED_FLAG_MAX);
            }
            Some(_) => {}
        }
        self.state = State::Set { epochs: epochs.saturating_add(1), announced };
        true
    }

    pub(crate) fn show(&self, symptoms: &mut Symptoms) {
        (symptoms.flag_epochs, symptoms.flag_announced) = self.standing();
    }

    pub(super) fn save(&self, fields: &mut TrackerFields) {
        let (epochs, announced) = self.standing();
        fields.put("flag_epochs", epochs);
        fields.put("flag_announced", announced);
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields) {
        if let Some(epochs @ 1..) = fields.get::<Option<u32>>("flag_epochs") {
            self.state = State::Set { epochs, announced: fields.get("flag_announced") };
        }
    }
}
