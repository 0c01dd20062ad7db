//! Whether a peer runs with JetStream disabled, and what is known of the reason.

use crate::base::name::Name;
use crate::base::rules::{STANDING_EPOCHS_MIN, STORAGE_SAID_MAX};
use crate::base::stamp::{Stamp, millis};
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Symptoms};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct JetStreamOff {
    /// For how many epochs JetStream was disabled while a leader still listed the peer; `None` while it is
    /// enabled.
    listed_epochs: Option<u32>,
    since_start: bool,
    /// The time, server ID and stream of the peer's last out-of-storage advisory.
    full: Option<(Stamp, Name, Name)>,
}

impl JetStreamOff {
    fn was_listed(&self) -> bool {
        self.listed_epochs >= Some(STANDING_EPOCHS_MIN)
    }

    /// Whether something other than a peer removal explains why JetStream is disabled.
    pub(crate) fn has_own_reason(&self) -> bool {
        self.was_listed() || self.full.is_some()
    }

    pub(crate) fn on_full_storage(&mut self, at: Stamp, run: &Name, stream: &Name) {
        self.full = Some((at, run.clone(), stream.clone()));
    }

    /// Returns whether JetStream has just been enabled again. `restarted` returns whether the server has
    /// restarted since it was last in the meta group.
    pub(crate) fn update(&mut self, observation: &Observation<'_>, restarted: impl Fn() -> bool) -> bool {
        self.since_start = observation.answer == Answer::Disabled && (self.since_start || restarted());
        self.full.take_if(|(at, run, _)| {
            // Discard the out-of-storage advisory after a restart, because JetStream may now be disabled for
            // another reason.
            (observation.answer != Answer::None && observation.run.is_some_and(|now| now != run))
                || (observation.answer == Answer::Member
                    && observation.epoch.opened.since(*at) > STORAGE_SAID_MAX)
        });
        if matches!(observation.answer, Answer::Disabled | Answer::Standalone) {
            let epochs = self.listed_epochs.get_or_insert(0);
            *epochs = epochs.saturating_add(observation.row.is_some().into());
        }
        observation.answer == Answer::Member && self.listed_epochs.take().is_some()
    }

    pub(crate) fn show(&self, symptoms: &mut Symptoms) {
        symptoms.off_since_start = self.since_start;
        symptoms.out_of_storage = self.full.as_ref().map(|(.., stream)| stream.clone());
    }

    pub(super) fn save(&self, fields: &mut TrackerFields, now: Stamp) {
        fields.put("full", self.full.as_ref().map(|(at, run, stream)| (millis(now.since(*at)), run, stream)));
        fields.put("off_since_start", self.since_start);
        fields.put("off_while_listed", self.was_listed());
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields, at: HistoryTimes) {
        self.full = fields.get::<Option<_>>("full").map(|(age, run, stream)| (at.ago(age), run, stream));
        self.since_start = fields.get("off_since_start");
        self.listed_epochs = fields.get::<bool>("off_while_listed").then_some(STANDING_EPOCHS_MIN);
    }
}
