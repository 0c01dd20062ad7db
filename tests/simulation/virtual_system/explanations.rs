//! Compares the cause and the advice of an event with what really happened.

use super::system::{Ms, Process, System};
use crate::message::{CauseKind, Event, State};

/// The last time at which a server was in each of these conditions. An alert's reported cause is checked
/// against these times.
#[derive(Clone, Copy, Default)]
pub(super) struct Past {
    stopped: Ms,
    disconnected: Ms,
    switched_off: Ms,
    /// The last time at which the server's process existed.
    alive: Ms,
    /// The last time at which the server was not taking part in a group with a leader.
    out: Ms,
}

impl Past {
    pub(super) fn tick(&mut self, system: &System, who: usize, disconnected: bool, led: bool) {
        let server = &system.servers[who];
        for (last, holds) in [
            (&mut self.stopped, server.announced && (server.lingers || !system.runs(who))),
            (&mut self.disconnected, disconnected && system.is_reset(who)),
            (&mut self.switched_off, system.runs(who) && !server.jetstream),
            (&mut self.alive, server.process != Process::Gone),
            (&mut self.out, !(led && system.takes_part(who))),
        ] {
            *last = if holds { system.now } else { *last };
        }
    }

    /// Checks that the event's cause really happened to the server after the time `since`. Returns an
    /// explanation if it did not.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other causes claim nothing certain")]
    pub(super) fn wrong_cause(&self, event: &Event, since: Ms) -> Option<&'static str> {
        let (last, why) = match event.cause.as_ref()?.kind {
            CauseKind::Stopping => (self.stopped, "it was not stopped"),
            CauseKind::Crashed => (self.disconnected, "its routes did not close, or only timed out"),
            CauseKind::JetstreamDisabled => (self.switched_off, "its JetStream was not off"),
            CauseKind::HiddenFromUs | CauseKind::MonitoringStuck | CauseKind::PartlyCutOff => {
                (self.alive, "its process has ended")
            }
            CauseKind::Replaced | CauseKind::DownBeforeTerm => (self.out, "it votes"),
            CauseKind::Ghost | CauseKind::DamagedId => return Some("no trial has such a peer"),
            _ => return None,
        };
        (last == 0 || last < since).then_some(why)
    }
}

/// Returns an explanation if the event's advice is missing or harmful. The advice may rely on server state as
/// old as `since`.
pub(super) fn wrong_advice(event: &Event, peer: Option<&Past>, since: Ms) -> Option<&'static str> {
    let commands = || event.advice.iter().filter_map(|advice| advice.command.as_deref());
    let advises = |word: &str| commands().any(|command| command.to_lowercase().contains(word));
    if event.state == State::Firing && event.cause.is_some() && event.advice.is_empty() {
        Some("a fault without advice")
    } else if advises("remove") && peer.is_none_or(|peer| peer.out < since) {
        Some("a voting peer is to be removed")
    } else if advises("remove") && event.group.failures_left.is_none_or(|left| left < 0) {
        Some("a peer is to be removed without a quorum")
    } else if advises("rescue") && (event.check != "META_006" || event.state != State::Firing) {
        Some("a rescue although the quorum is not lost")
    } else {
        None
    }
}
