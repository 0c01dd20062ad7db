//! The election's timeouts, which are multiples of the lease unit, and its random number generator.
//!
//! The lease unit is the poll interval, but at least half a second and at most two. An active watcher, a
//! standby and a candidate each send a message twice per unit. That gives these upper bounds for a takeover:
//!
//! | lost watchers | longest time |
//! |---|---|
//! | the active one, which announced its shutdown | 0.3 units + 150 ms |
//! | the active one | 2 units + 150 ms |
//! | the active one and its first standby | 2.25 units + 150 ms |
//! | the active one and all standbys | 3 units + the spread + 1 unit + 300 ms |
//!
//! Each reserve becomes a candidate at a random time within a window called the *spread*. It grows with the
//! number of watchers, from a quarter of a unit to 4 units (for a thousand). So only a few of a thousand
//! become candidates.
//!
//! Watchers with different intervals use the longer unit when they wait for each other.

use std::time::Duration;

const LEASE_UNIT_MIN: Duration = Duration::from_millis(500);
const LEASE_UNIT_MAX: Duration = Duration::from_secs(2);
/// The longest time between two messages of an active watcher, a standby or a candidate.
pub(crate) const ELECTION_PACE: Duration = Duration::from_secs(LEASE_UNIT_MAX.as_secs() / 2);
/// How long a candidate waits for a better candidate to appear. The wait is doubled unless it was a standby.
pub(super) const SETTLE: Duration = Duration::from_millis(150);
/// A reserve responds to a candidate with an older replicated state after a random delay of up to this long,
/// so that the reserves don't all respond at once.
pub(super) const RESPONSE_WINDOW: Duration = Duration::from_millis(60);
/// How long a joining watcher waits before it responds to a candidate. The candidate may only just have
/// subscribed to the other watchers' subjects, and would miss an earlier response.
pub(super) const SUBSCRIBED_WITHIN: Duration = Duration::from_millis(30);
/// A watcher that sees the servers concludes that it can't reach other watchers if the server echoes none of
/// its messages within this many lease units.
pub(super) const ISOLATED_UNITS: u32 = 3;
/// The bandwidth limit for sending the replicated state to all watchers: bytes per lease unit, summed over
/// the recipients.
const STATE_BYTES_PER_UNIT: u64 = 8 << 20;

/// One watcher's election timeouts, derived from its lease unit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    pub(super) unit: Duration,
}

impl super::PeerMessage {
    /// How long the sender is assumed to be alive after this message.
    pub(crate) fn counts_for(&self) -> Duration {
        let is_slow = matches!(self.role, super::Role::Reserve | super::Role::Joining);
        Timing::new(Duration::from_millis(self.interval_ms)).expiry(is_slow, self.watchers)
    }
}

impl Timing {
    pub(super) fn new(interval: Duration) -> Self {
        Self { unit: interval.clamp(LEASE_UNIT_MIN, LEASE_UNIT_MAX) }
    }

    /// Returns the timeouts to apply to a watcher whose poll interval is `interval_ms`. A watcher with a
    /// longer interval than ours sends less often, so it gets longer timeouts.
    pub(super) fn with(self, interval_ms: u64) -> Self {
        Self { unit: self.unit.max(Self::new(Duration::from_millis(interval_ms)).unit) }
    }

    /// How often an active, standby, candidate or joining watcher sends a message.
    pub(super) fn pace(self) -> Duration {
        self.unit / 2
    }

    /// How long a watcher listens before it may become active. This is long enough to receive a message from
    /// any watcher that is already active.
    pub(super) fn listening(self) -> Duration {
        self.unit * 3 / 4
    }

    /// How long a watcher may stay active, counted from the send time of the last message that the server
    /// echoed back.
    pub(super) fn lease(self) -> Duration {
        self.unit * 3 / 2
    }

    /// How long other watchers wait after the active watcher's last message before they take over. This
    /// exceeds the lease, so that the old watcher stops before a new one starts.
    pub(super) fn silence(self) -> Duration {
        self.unit * 2
    }

    /// How long after a candidate's last message the other watchers still wait for it to become active.
    pub(super) fn candidacy(self) -> Duration {
        self.unit * 5 / 4
    }

    /// The extra takeover delay for the standby at this index, so that the first standby goes first.
    pub(super) fn takeover_delay(self, standby: usize) -> Duration {
        self.unit / 4 * u32::try_from(standby).unwrap_or(u32::MAX)
    }

    /// The window over which reserves randomize their candidacies when no watcher is active.
    pub(super) fn spread(self, watchers: u64) -> Duration {
        let quarters = (watchers / 60).clamp(1, 16);
        self.unit / 4 * u32::try_from(quarters).unwrap_or(16)
    }

    /// The window over which reserves randomize their first message to a new active watcher.
    pub(super) fn announcement_window(self, watchers: u64) -> Duration {
        let quarters = (watchers / 25).clamp(1, 80);
        self.unit / 4 * u32::try_from(quarters).unwrap_or(80)
    }

    /// How often a reserve sends a message to show that it is alive. The interval grows with the number of
    /// watchers, aiming at about four messages per lease unit from all reserves together.
    pub(super) fn keepalive_interval(self, watchers: u64) -> Duration {
        let units = (watchers / 4).clamp(15, 120);
        self.unit * u32::try_from(units).unwrap_or(120)
    }

    /// How long a watcher is assumed to be alive after its last message.
    pub(super) fn expiry(self, reserve: bool, watchers: u64) -> Duration {
        if reserve { self.keepalive_interval(watchers) * 5 / 2 } else { self.silence() }
    }

    /// How long to wait after sending a replicated state of this size to all watchers, before sending them
    /// the next one.
    pub(super) fn broadcast_cooldown(self, bytes: usize, watchers: u64) -> Duration {
        let delivered = (bytes as u64).saturating_mul(watchers);
        let eighths = (delivered / (STATE_BYTES_PER_UNIT / 8)).min(80);
        self.unit / 8 * u32::try_from(eighths).unwrap_or(80)
    }
}

/// A random number generator that is a plain value: the same seed gives the same numbers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SeededRng(pub(super) u64);

impl SeededRng {
    /// Returns the next number (splitmix64).
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random duration between zero and `whole`.
    pub(super) fn part_of(&mut self, whole: Duration) -> Duration {
        let nanos = u64::try_from(whole.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(if nanos == 0 { 0 } else { self.next() % nanos })
    }
}
