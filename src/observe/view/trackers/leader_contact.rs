//! Tracks how long the leader has had no contact with a peer, or has listed it as not current.

use super::silence::SilenceTracker;
use crate::base::stamp::Stamp;
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::contact::contact_in_term;
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Contact, Streak, Symptoms};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LeaderContact {
    /// The time at which we first saw that the leader has had no contact with the peer in its current term.
    none_since: Option<Stamp>,
    /// Whether the leader had lost contact with the peer when it last listed it, and the peer has shown no
    /// activity since.
    lost: bool,
    /// Since when the peer has responded without being current, with its lag in the first such epoch.
    behind: Option<(Streak, u64)>,
}

impl LeaderContact {
    /// Resets the time without leader contact, because the leader could not hear from the peer while its
    /// JetStream was disabled.
    pub(crate) fn on_jetstream_back(&mut self) {
        self.none_since = None;
    }

    pub(crate) fn update(&mut self, observation: &Observation<'_>, silence: &SilenceTracker) -> Contact {
        let Observation { epoch, rules, group, answer, .. } = *observation;
        let Some(row) = observation.row else {
            let behind = self.behind.filter(|_| answer == Answer::None);
            *self = Self { none_since: None, lost: self.lost && answer != Answer::Member, behind };
            return Contact::Unknown;
        };
        let (streak, first_lag) = self.behind.unzip();
        let is_behind = !row.current && !row.offline && answer == Answer::Member;
        self.behind = is_behind.then(|| (Streak::again(streak, epoch), first_lag.unwrap_or(row.lag)));
        if row.active_ns < 0 && !row.current {
            // A negative `active` means that the leader's clock jumped, so the time of the last contact is
            // unknown.
            return Contact::Unknown;
        }
        let active = contact_in_term(row, group.led_for);
        if row.current || active.is_some_and(|active| active <= rules.lost_contact) {
            (self.none_since, self.lost) = (None, false);
            return Contact::Fresh;
        }
        // Trust `active` only if the contact certainly happened in this leader's term. Otherwise measure the
        // time without contact by our own clock, excluding any time in which an earlier leader still heard
        // from the peer.
        let active = active.filter(|active| group.led_for.is_none_or(|led| *active <= led.at_least));
        let missed = silence.streak().map_or(epoch.opened, |streak| streak.since);
        let missed = silence.leader_heard_until.map_or(missed, |until| until.max(missed));
        let since = self.none_since.unwrap_or(epoch.opened.min(missed));
        let away = active.unwrap_or(epoch.closed.since(since));
        (self.none_since, self.lost) = (active.is_none().then_some(since), away > rules.lost_contact);
        Contact::Away(away)
    }

    pub(crate) fn show(&self, observation: &Observation<'_>, symptoms: &mut Symptoms) {
        symptoms.behind =
            self.behind.zip(observation.row).map(|((streak, first), row)| (streak, first, row.lag));
        symptoms.contact_lost_earlier = observation.group.authority.is_none() && self.lost;
    }

    pub(super) fn after_gap(&mut self) {
        (self.none_since, self.behind) = (None, None);
    }

    pub(super) fn save(&self, fields: &mut TrackerFields, now: Stamp) {
        fields.put_time("no_contact_ms", self.none_since, now);
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields, at: HistoryTimes) {
        self.none_since = fields.time("no_contact_ms", at);
    }
}
