//! Tracks how long a peer has not responded, and when other evidence last showed it to be alive.

use crate::base::rules::{HEARD_LATELY, SILENCE_MIN};
use crate::base::stamp::{Stamp, millis};
use crate::observe::epoch::EpochData;
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::contact::leader_still_hears;
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Streak, Symptoms};

const STATSZ: (&str, &str) = ("answers_statsz", "statsz_ms");
const HEARD: (&str, &str) = ("leader_hears", "leader_heard_ms");

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SilenceTracker {
    streak: Option<Streak>,
    /// Whether monitoring was interrupted during the silence for so long that the peer may have recovered
    /// unnoticed.
    interrupted: bool,
    statsz_until: Option<Stamp>,
    /// The last epoch in which a leader still heard from the peer although the peer did not respond to us.
    pub(super) leader_heard_until: Option<Stamp>,
    stalled_since: Option<Stamp>,
    down_since: Option<Stamp>,
}

impl SilenceTracker {
    pub(crate) fn streak(&self) -> Option<Streak> {
        self.streak
    }

    /// Returns the last time at which the silent peer was known to be alive, from its `STATSZ` reply or its
    /// leader's contact.
    pub(crate) fn last_sign_of_life(&self) -> Option<Stamp> {
        self.statsz_until.max(self.leader_heard_until)
    }

    pub(crate) fn update(&mut self, observation: &Observation<'_>, answers_statsz: bool, flagged: bool) {
        let EpochData { connected_to, heard, opened, closed, .. } = *observation.epoch;
        let answers = observation.answer != Answer::None;
        if answers {
            *self = Self { down_since: self.down_since, ..Self::default() };
        } else if observation.is_missed() {
            let goes_on = !std::mem::take(&mut self.interrupted);
            self.streak = Some(Streak::again(self.streak.filter(|_| goes_on), observation.epoch));
        } else if heard == 0 && connected_to != Some(observation.id) {
            self.interrupted = self.streak.is_some_and(|streak| opened.since(streak.until) > SILENCE_MIN);
        }
        self.statsz_until = self.streak.and(answers_statsz.then_some(closed).or(self.statsz_until));
        // A stall is an epoch in which no server responds. It is blamed only on the server that we were
        // connected to, or on all servers if a recording doesn't identify ours. Forget the stall if the
        // peer's silence began later than a failover can explain, because the peer may have been healthy in
        // between.
        let gap = self.streak.zip(self.stalled_since).map(|(streak, since)| streak.since.since(since));
        let is_ours = connected_to.is_none_or(|own| own == observation.id);
        if gap.is_some_and(|gap| gap > observation.rules.gap_max() + SILENCE_MIN) {
            self.stalled_since = None;
        } else if !answers && heard == 0 && observation.epoch.proves_absence() && is_ours {
            self.stalled_since.get_or_insert(opened);
        }
        // A server whose response cannot be read is not down.
        if matches!(observation.answer, Answer::Member | Answer::Unreadable) && !flagged {
            self.down_since = None;
        } else if answers || flagged || self.streak.is_some() {
            self.down_since.get_or_insert(opened);
        }
    }

    /// Records a fresh leader contact. Returns whether the leader has heard from the peer since it stopped
    /// responding to us.
    pub(crate) fn on_contact(&mut self, observation: &Observation<'_>) -> bool {
        // Require recent leader contact, because a peer that at first was unreachable only for us may have
        // failed since. The limit is slightly longer than usual, because the peer was already silent and so
        // only the leader can show the failure.
        let limit = observation.rules.lost_contact_silent + HEARD_LATELY;
        let row = observation.row.filter(|row| row.last_contact().is_some_and(|ago| ago <= limit));
        let heard = row.is_some_and(|row| leader_still_hears(row, self.streak, observation.epoch));
        self.leader_heard_until = heard.then_some(observation.epoch.closed).or(self.leader_heard_until);
        heard
    }

    /// Records a late response to a request sent at `requested`. The peer was alive then, so its silence
    /// cannot have begun earlier.
    pub(crate) fn on_late_response(&mut self, requested: Stamp) {
        self.streak = self.streak.map(|streak| Streak { since: streak.since.max(requested), ..streak });
        self.stalled_since = None;
    }

    pub(crate) fn show(&self, symptoms: &mut Symptoms) {
        (symptoms.silence, symptoms.statsz_until) = (self.streak, self.statsz_until);
        (symptoms.stalled_since, symptoms.down_since) = (self.stalled_since, self.down_since);
    }

    pub(super) fn after_gap(&mut self) {
        (self.streak, self.down_since) = (None, None);
    }

    pub(super) fn save(&self, fields: &mut TrackerFields, now: Stamp) {
        fields.put("silent_ms", self.streak.map(|streak| (millis(now.since(streak.since)), streak.epochs)));
        fields.put_time("down_ms", self.down_since, now);
        // Save evidence that the peer was alive in the last epoch as a flag instead of an age. The evidence
        // then stays current each time that the watcher confirms its saved history.
        for ((holds, age), until) in [(STATSZ, self.statsz_until), (HEARD, self.leader_heard_until)] {
            if self.streak.is_some_and(|streak| until >= Some(streak.until)) {
                fields.put(holds, true);
            } else {
                fields.put_time(age, until, now);
            }
        }
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields, at: HistoryTimes) {
        let streak: Option<(u64, u32)> = fields.get("silent_ms");
        self.streak = streak.map(|(age, epochs)| Streak { since: at.ago(age), until: at.confirmed, epochs });
        self.down_since = fields.time("down_ms", at);
        let until = |(holds, age)| fields.get::<bool>(holds).then_some(at.confirmed).or(fields.time(age, at));
        (self.statsz_until, self.leader_heard_until) = (until(STATSZ), until(HEARD));
    }
}
