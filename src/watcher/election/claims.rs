//! Tracks which watchers claim to be active, and decides which claims to trust. A *claim* is an election
//! message with the role `Active`.
//!
//! A hung watcher, or any client with access to the subjects, could keep claiming to be active without
//! publishing alerts, and so silence all other watchers. A watcher that really is active also sends
//! heartbeats.
//!
//! A claim is trusted at first, so that a takeover takes no extra time, but is rejected if no heartbeat
//! follows. From then on, until ten minutes after the last such claim, only claims with heartbeats count.

use std::time::Duration;

use super::message::PeerMessage;
use super::timing::Timing;
use crate::base::stamp::Stamp;

/// The maximum number of tracked watchers that claim to be active.
const CLAIMS_MAX: usize = 8;
/// An active watcher that sends no heartbeat for this many poll intervals is no longer trusted.
const HEARTBEATS_MISSED: u32 = 3;
/// The minimum heartbeat timeout, because the epoch before each heartbeat may take 5 s.
const HEARTBEAT_MIN: Duration = Duration::from_secs(6);
/// After a watcher has claimed to be active without sending heartbeats, we accept only active watchers that
/// have sent a heartbeat, for this long.
const HEARTBEATS_REQUIRED_FOR: Duration = Duration::from_mins(10);
/// Once this many watchers in a row have claimed to be active and then vanished without a heartbeat, we
/// accept only active watchers that have sent one.
const STRIKES_MAX: u32 = 3;
/// The heartbeat timeout doubles whenever we stop trusting an active watcher because of missing heartbeats,
/// up to this many times. Otherwise, watchers that receive each other's election messages but not heartbeats
/// would keep replacing each other.
const DOUBLINGS_MAX: u32 = 5;

/// Another watcher's latest election message, in which it claims to be the active watcher.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) message: PeerMessage,
    /// When the claim was last received.
    pub(super) at: Stamp,
    /// When the last heartbeat of the same watcher was received.
    backed: Option<Stamp>,
}

/// The other watchers that claim to be active, and the heartbeats that support their claims.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    claims: Vec<Claim>,
    /// When other watchers last sent a heartbeat.
    heartbeats: Vec<(String, Stamp)>,
    /// Whether heartbeats reach this watcher.
    receives_heartbeats: bool,
    /// The start of the heartbeat timeout: the active watcher's last heartbeat, or when we began to follow
    /// it.
    backed: Option<Stamp>,
    /// Until this time, a watcher that claims to be active is trusted only if it also sends heartbeats.
    heartbeats_required_until: Option<Stamp>,
    /// The standbys named by the last active watcher that sent heartbeats. If one of them takes over, we
    /// accept it as active even before its first heartbeat.
    trusted_standbys: Vec<String>,
    strikes: u32,
    doublings: u32,
}

impl Claims {
    /// Records that another watcher claims to be active. Returns false if too many such claims are tracked
    /// already.
    pub(super) fn receive(&mut self, message: &PeerMessage, now: Stamp) -> bool {
        let backed = self.heartbeats.iter().find(|(name, _)| *name == message.instance).map(|(_, at)| *at);
        let message = PeerMessage { chunk: None, ..message.clone() };
        if backed.is_some() && !self.requires_heartbeats(now) {
            self.trusted_standbys.clone_from(&message.standbys);
        }
        if self.requires_heartbeats(now) && backed.is_none() {
            self.heartbeats_required_until = Some(now.plus(HEARTBEATS_REQUIRED_FOR));
        }
        if let Some(known) = self.claims.iter_mut().find(|claim| claim.message.instance == message.instance) {
            (known.message, known.at) = (message, now);
            return true;
        }
        if self.claims.len() >= CLAIMS_MAX {
            let Some(unbacked) = self.claims.iter().position(|claim| claim.backed.is_none()) else {
                return false;
            };
            self.claims.remove(unbacked);
        }
        self.claims.push(Claim { message, at: now, backed });
        true
    }

    /// Removes the claim of a watcher that is not active any more.
    pub(super) fn withdraw(&mut self, instance: &str) {
        self.claims.retain(|claim| claim.message.instance != instance);
    }

    pub(super) fn has(&self, instance: &str) -> bool {
        self.claims.iter().any(|claim| claim.message.instance == instance)
    }

    /// Whether the watcher `instance` claims to be active and has sent a heartbeat.
    pub(super) fn has_heartbeat(&self, instance: &str) -> bool {
        self.claims.iter().any(|claim| claim.message.instance == instance && claim.backed.is_some())
    }

    pub(super) fn clear(&mut self) {
        self.claims.clear();
    }

    /// Records a heartbeat. Even our own heartbeat proves that we can receive heartbeats.
    pub(super) fn receive_heartbeat(&mut self, instance: &str, own: bool, now: Stamp) {
        self.receives_heartbeats = true;
        if own {
            return;
        }
        self.heartbeats.retain(|(name, _)| name != instance);
        if self.heartbeats.len() >= CLAIMS_MAX {
            self.heartbeats.remove(0);
        }
        self.heartbeats.push((instance.to_owned(), now));
        if let Some(claim) = self.claims.iter_mut().find(|claim| claim.message.instance == instance) {
            claim.backed = Some(now);
            (self.strikes, self.doublings) = (0, 0);
        }
    }

    /// Stops requiring heartbeats from the active watcher until the next one arrives, because we can't
    /// currently receive them.
    pub(super) fn expect_no_heartbeats(&mut self) {
        self.receives_heartbeats = false;
    }

    /// Forgets claims and heartbeats that are too old.
    pub(super) fn expire(&mut self, timing: Timing, now: Stamp) {
        let gone = |claim: &Claim| now.since(claim.at) > timing.with(claim.message.interval_ms).silence() * 2;
        let without_heartbeat =
            self.claims.iter().filter(|claim| gone(claim) && claim.backed.is_none()).count();
        self.claims.retain(|claim| !gone(claim));
        self.heartbeats.retain(|(_, at)| now.since(*at) <= HEARTBEATS_REQUIRED_FOR);
        if self.receives_heartbeats {
            self.strikes = self.strikes.saturating_add(u32::try_from(without_heartbeat).unwrap_or(u32::MAX));
            if self.strikes >= STRIKES_MAX {
                (self.strikes, self.heartbeats_required_until) = (0, Some(now.plus(HEARTBEATS_REQUIRED_FOR)));
            }
        }
    }

    fn requires_heartbeats(&self, now: Stamp) -> bool {
        self.receives_heartbeats
            && self.heartbeats_required_until.is_some_and(|until| !now.has_reached(until))
    }

    /// Returns the timeouts for the longest poll interval in use, whether ours or that of a watcher that
    /// claims to be active.
    pub(super) fn timing(&self, own: Timing) -> Timing {
        self.claims.iter().fold(own, |timing, claim| timing.with(claim.message.interval_ms))
    }

    /// Returns the claim of the watcher that we accept as active: of the recent, trusted claims, the one with
    /// the highest term and then the longest uptime.
    pub(super) fn leader(&self, timing: Timing, interval: Duration, now: Stamp) -> Option<&Claim> {
        let needs_heartbeat = self.requires_heartbeats(now);
        let counts = |claim: &&Claim| {
            let alive = now.since(claim.at) <= timing.with(claim.message.interval_ms).silence();
            let backed = claim.backed.is_some_and(|at| now.since(at) <= timeout(&claim.message, interval, 0));
            alive && (!needs_heartbeat || backed || self.trusted_standbys.contains(&claim.message.instance))
        };
        self.claims
            .iter()
            .filter(counts)
            .max_by(|one, other| one.message.active_rank().cmp(&other.message.active_rank()))
    }

    /// Stops trusting the active watcher if its heartbeats are overdue although we are able to receive them.
    /// Returns its name in that case.
    pub(super) fn check_heartbeats(
        &mut self,
        timing: Timing,
        interval: Duration,
        now: Stamp,
    ) -> Option<String> {
        let Some(leader) = self.leader(timing, interval, now) else {
            self.backed = None;
            return None;
        };
        // Restart the heartbeat timeout while we can't receive heartbeats, because their absence then says
        // nothing about the active watcher.
        let since = self.backed.filter(|_| self.receives_heartbeats).unwrap_or(now);
        let heard = leader.backed.map_or(since, |at| at.max(since));
        let limit = timeout(&leader.message, interval, self.doublings);
        let (name, distrusted) = (leader.message.name.clone(), leader.message.instance.clone());
        self.backed = Some(heard);
        if !self.receives_heartbeats || now.since(heard) <= limit {
            return None;
        }
        self.trusted_standbys.retain(|standby| *standby != distrusted);
        self.heartbeats_required_until = Some(now.plus(HEARTBEATS_REQUIRED_FOR));
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        self.backed = None;
        Some(name)
    }
}

/// Returns the heartbeat timeout for the sender of `message`. It is based on the sender's poll interval,
/// clamped to between one and four times our own.
fn timeout(message: &PeerMessage, interval: Duration, doublings: u32) -> Duration {
    let theirs = Duration::from_millis(message.interval_ms).min(interval * 4);
    (theirs.max(interval) * HEARTBEATS_MISSED).max(HEARTBEAT_MIN) * 2_u32.pow(doublings)
}
