//! Tracks the `offline` flag in the followers' peer lists, which servers send from 2.15 on.
//!
//! A server's shutdown event can reach only some servers, and from 2.15.4 on never its own clients (measured). If
//! both we and the leader have missed it, a follower's flag is the only evidence of a clean stop.

use super::routes::RouteTracker;
use crate::base::rules::ANNOUNCED_FLAG_MAX;
use crate::base::stamp::Stamp;
use crate::observe::view::ages::TrackerFields;
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Symptoms};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum FollowerFlag {
    #[default]
    Clear,
    /// A follower flagged the peer while it still responded, as it does after minutes without a route to it.
    Stale,
    /// A follower has flagged the peer since it last responded, and too early for a timeout.
    Early,
}

impl FollowerFlag {
    /// `last_heard` is the peer's last response. `routes` must not include this epoch yet.
    pub(crate) fn update(
        &mut self,
        observation: &Observation<'_>,
        last_heard: Option<Stamp>,
        routes: &RouteTracker,
    ) {
        let is_early = last_heard.is_some_and(|at| observation.epoch.closed.since(at) <= ANNOUNCED_FLAG_MAX);
        *self = match (observation.answer == Answer::None, observation.flagged_by_follower) {
            (false, false) => Self::Clear,
            (false, true) => Self::Stale,
            // A server announces its stop before it closes its routes.
            (true, true) if *self == Self::Clear && is_early && !routes.were_lost => Self::Early,
            (true, _) => *self,
        };
    }

    /// Records that another server with the same name has stopped, which flags this peer too.
    pub(crate) fn on_namesake_stop(&mut self) {
        if *self == Self::Clear {
            *self = Self::Stale;
        }
    }

    /// An open route shows that the peer has not exited, so that the flag has another reason.
    pub(crate) fn show(self, routes: &RouteTracker, symptoms: &mut Symptoms) {
        symptoms.flag_announced |= self == Self::Early && routes.have_closed();
    }

    pub(super) fn save(self, fields: &mut TrackerFields) {
        fields.put("follower_flag_early", self == Self::Early);
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields) {
        if fields.get("follower_flag_early") {
            *self = Self::Early;
        }
    }
}
