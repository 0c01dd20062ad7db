//! Tracks how long a running peer has left `JSZ` requests unanswered although they could reach it.
//!
//! A server with a hung disk blocks on `JSZ`, but keeps responding to Raft heartbeats for as long as the meta
//! log is idle (measured with `fsfreeze` on 2.12.8 to 2.15.3), so its leader never reports a problem.
//!
//! The length of the peer's silence can't serve as the timer, because a link that heals after an hour can
//! deliver a `STATSZ` reply before the first `JSZ` reply.

use std::time::Duration;

use crate::base::name::Name;
use crate::base::rules::{JSZ_DELAY_MAX, ROUTE_IDLE_MAX, STUCK_BEHIND_IDLE_ROUTE_MIN, STUCK_MIN};
use crate::observe::view::observation::Observation;
use crate::observe::view::{Answer, Route, Streak, Symptoms};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StuckTracker {
    /// The part of the peer's silence in which it was running and our requests could reach it.
    reachable_for: Duration,
    /// The part of the peer's silence in which it was running and our server's current route to it was open,
    /// even if that route was idle.
    routed_for: Duration,
}

impl StuckTracker {
    /// Whether the peer has left `JSZ` unanswered for too long while it was running and reachable.
    pub(crate) fn is_stuck(&self) -> bool {
        self.reachable_for >= STUCK_MIN || self.routed_for >= STUCK_BEHIND_IDLE_ROUTE_MIN
    }

    /// `before` is the peer's silence as of the previous epoch. `own_server` is the server that we are connected
    /// to, if it has reported its routes.
    pub(crate) fn update(
        &mut self,
        observation: &Observation<'_>,
        symptoms: &Symptoms,
        before: Option<Streak>,
        own_server: Option<&Name>,
    ) {
        if observation.answer != Answer::None {
            *self = Self::default();
        }
        let continued = symptoms.silence.zip(before).filter(|(now, before)| now.epochs > before.epochs);
        let Some((now, before)) = continued else { return };
        let elapsed = if symptoms.is_running() { now.until.since(before.until) } else { Duration::ZERO };
        let route = own_server.and_then(|own| symptoms.routes.get(own));
        match route {
            Some(Route::Held) => self.routed_for += elapsed,
            Some(Route::Lost) => self.routed_for = Duration::ZERO,
            None => {}
        }
        let idle = own_server.and_then(|own| symptoms.receive_nothing.get(own));
        let route_delivers = route == Some(&Route::Held) && idle.is_none_or(|idle| *idle <= ROUTE_IDLE_MAX);
        if symptoms.answers_statsz || route_delivers || observation.epoch.connected_to == Some(observation.id)
        {
            self.reachable_for += elapsed;
        }
    }

    /// Continues the timer of an earlier watcher, which has suspected the peer for this long. The peer may have
    /// recovered between the two watchers, so the last [`JSZ_DELAY_MAX`] must always be observed.
    pub(crate) fn resume(&mut self, suspected_for: Duration) {
        let inherited = suspected_for.min(STUCK_MIN.saturating_sub(JSZ_DELAY_MAX));
        self.reachable_for = self.reachable_for.max(inherited);
    }

    /// Records a late response, which has shortened the peer's silence to `silence`.
    pub(crate) fn on_late_response(&mut self, silence: Option<Streak>) {
        let unanswered = silence.map_or(Duration::ZERO, Streak::duration);
        self.reachable_for = self.reachable_for.min(unanswered);
        self.routed_for = self.routed_for.min(unanswered);
    }
}
