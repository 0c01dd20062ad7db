//! The times of the election in lease units, and its random numbers.
//!
//! The unit is the interval, but at least half a second and at most two. An active watcher, a standby and a
//! candidate each send a message twice per unit. From this follows how long it takes at most until another
//! watcher is active:
//!
//! | lost watchers | longest time |
//! |---|---|
//! | the active one, which announced its end | 0.3 units + 150 ms |
//! | the active one | 2 units + 150 ms |
//! | the active one and its first standby | 2.25 units + 150 ms |
//! | the active one and all standbys | 3 units + the spread + 1 unit + 300 ms |
//!
//! Reserves come forward after a random part of a window, the spread. It grows with the number of watchers,
//! from a quarter of a unit to 4 units (for a thousand). So only a few of a thousand speak up.
//!
//! Watchers with different intervals wait for each other by the longer unit.

use std::time::Duration;

/// The shortest unit ...
const LEASE_UNIT_MIN: Duration = Duration::from_millis(500);
/// ... and the longest.
const LEASE_UNIT_MAX: Duration = Duration::from_secs(2);
/// How long a former standby waits as a candidate for a better one. Any other candidate waits twice as long.
pub(super) const SETTLE: Duration = Duration::from_millis(150);
/// A watcher that holds a newer state than a candidate says so within this time.
pub(super) const RESPONSE_WINDOW: Duration = Duration::from_millis(60);
/// A candidate that was no standby has only just subscribed. An answer within this time may not reach it.
pub(super) const SUBSCRIBED_WITHIN: Duration = Duration::from_millis(30);
/// A watcher that sees the servers but has not received its own messages after this many units never will.
pub(super) const ISOLATED_UNITS: u32 = 3;
/// How many bytes of state may be delivered per unit, to all watchers together.
const STATE_BYTES_PER_UNIT: u64 = 8 << 20;

/// The times of one watcher.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) unit: Duration,
}

#[cfg(feature = "shell")]
impl super::PeerMessage {
    /// How long its sender counts as a watcher without another message.
    pub(crate) fn counts_for(&self) -> Duration {
        let is_slow = matches!(self.role, super::Role::Reserve | super::Role::Joining);
        Timing::new(Duration::from_millis(self.interval_ms)).expiry(is_slow, self.watchers)
    }
}

impl Timing {
    pub(super) fn new(interval: Duration) -> Self {
        Self { unit: interval.clamp(LEASE_UNIT_MIN, LEASE_UNIT_MAX) }
    }

    /// Returns the times for waiting for a watcher with this interval. If it is longer than ours, the other
    /// watcher sends less often.
    pub(super) fn with(self, interval_ms: u64) -> Self {
        Self { unit: self.unit.max(Self::new(Duration::from_millis(interval_ms)).unit) }
    }

    /// How often an active, standby, candidate or joining watcher sends a message.
    pub(super) fn pace(self) -> Duration {
        self.unit / 2
    }

    /// How long a watcher listens before it may become active. An active one sends more often than that.
    pub(super) fn listening(self) -> Duration {
        self.unit * 3 / 4
    }

    /// How long a watcher may be active after it sent its last message that came back.
    pub(super) fn lease(self) -> Duration {
        self.unit * 3 / 2
    }

    /// How long an active watcher counts after its last message. Longer than its lease.
    pub(super) fn silence(self) -> Duration {
        self.unit * 2
    }

    /// How long others wait for a candidate after its last message.
    pub(super) fn candidacy(self) -> Duration {
        self.unit * 5 / 4
    }

    /// How much later than the first standby this one takes over.
    pub(super) fn takeover_delay(self, standby: usize) -> Duration {
        self.unit / 4 * u32::try_from(standby).unwrap_or(u32::MAX)
    }

    /// The window in which this number of reserves come forward when nobody is active.
    pub(super) fn spread(self, watchers: u64) -> Duration {
        let quarters = (watchers / 60).clamp(1, 16);
        self.unit / 4 * u32::try_from(quarters).unwrap_or(16)
    }

    /// The window in which this number of reserves announce themselves to a new active watcher.
    pub(super) fn announcement_window(self, watchers: u64) -> Duration {
        let quarters = (watchers / 25).clamp(1, 80);
        self.unit / 4 * u32::try_from(quarters).unwrap_or(80)
    }

    /// How often a reserve sends a message. All reserves together send about four per unit.
    pub(super) fn keepalive_interval(self, watchers: u64) -> Duration {
        let units = (watchers / 4).clamp(15, 120);
        self.unit * u32::try_from(units).unwrap_or(120)
    }

    /// How long a watcher counts after its last message.
    pub(super) fn expiry(self, reserve: bool, watchers: u64) -> Duration {
        if reserve { self.keepalive_interval(watchers) * 5 / 2 } else { self.silence() }
    }

    /// How long to wait after sending a state of this size to all watchers, before sending them the next one.
    pub(super) fn broadcast_cooldown(self, bytes: usize, watchers: u64) -> Duration {
        let delivered = (bytes as u64).saturating_mul(watchers);
        let eighths = (delivered / (STATE_BYTES_PER_UNIT / 8)).min(80);
        self.unit / 8 * u32::try_from(eighths).unwrap_or(80)
    }
}

/// A random number generator that is a plain value: the same seed gives the same numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeededRng(u64);

impl SeededRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number (splitmix64).
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random part of a duration.
    pub(super) fn part_of(&mut self, whole: Duration) -> Duration {
        let nanos = u64::try_from(whole.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(if nanos == 0 { 0 } else { self.next() % nanos })
    }
}
