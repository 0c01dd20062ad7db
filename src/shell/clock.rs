//! Wall and monotonic time for the I/O layer. No other module reads the system clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::base::stamp::Stamp;

/// Host suspends shorter than this many milliseconds are ignored as measurement noise.
const SLEEP_MIN_MS: u64 = 100;

/// Reads the wall clock, and a monotonic clock that starts when this value is created.
///
/// The monotonic clock is tokio's, so tests can pause it. Because it stops while the host is suspended, the
/// suspended time is added. Otherwise, a watcher would wake up and still act as the active watcher, although
/// its lease on that role has long expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Instant,
    /// The host's total suspended time when this clock was created, in milliseconds.
    slept_before: i64,
    /// A fixed starting wall time for tests, from which the wall clock advances with the monotonic clock.
    wall_at_start: Option<i64>,
}

impl Clock {
    /// Creates a clock whose monotonic time starts now.
    pub(crate) fn new() -> Self {
        Self { start: read().0, slept_before: slept_since_boot(), wall_at_start: None }
    }

    /// Creates a clock whose wall time follows its monotonic time, for tests that pause time.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self { wall_at_start: Some(1_795_380_222_300_000_000), ..Self::new() }
    }

    /// Returns the current time.
    pub(crate) fn now(&self) -> Stamp {
        let (steady, wall) = read();
        let steady_ns = nanos(steady.duration_since(self.start) + self.slept());
        let read_ns = || nanos(wall.duration_since(UNIX_EPOCH).unwrap_or_default());
        Stamp::new(
            steady_ns,
            self.wall_at_start.map_or_else(read_ns, |start| start.saturating_add(steady_ns)),
        )
    }

    /// Converts `stamp` to an `Instant` for timers. A stamp before the start of this clock is clamped to the
    /// start.
    pub(crate) fn instant(&self, stamp: Stamp) -> Instant {
        let since_start = Duration::from_nanos(u64::try_from(stamp.steady_ns()).unwrap_or(0));
        self.start + since_start.saturating_sub(self.slept())
    }

    /// Returns how long the host has been suspended since this clock was created.
    fn slept(&self) -> Duration {
        let slept = slept_since_boot().saturating_sub(self.slept_before);
        // The suspended time is the difference between two system clocks that aren't read at the same
        // instant, so ignore small values.
        Duration::from_millis(u64::try_from(slept).ok().filter(|slept| *slept >= SLEEP_MIN_MS).unwrap_or(0))
    }
}

#[expect(clippy::disallowed_methods, reason = "the one place that reads the clocks")]
fn read() -> (Instant, SystemTime) {
    (Instant::now(), SystemTime::now())
}

/// Returns how many milliseconds the host has been suspended since it booted.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn slept_since_boot() -> i64 {
    use rustix::time::{ClockId, clock_gettime};
    let millis = |clock| {
        let time = clock_gettime(clock);
        time.tv_sec.saturating_mul(1_000).saturating_add(time.tv_nsec / 1_000_000)
    };
    let (awake, all) = (millis(ClockId::Monotonic), millis(ClockId::Boottime));
    all.saturating_sub(awake)
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn slept_since_boot() -> i64 {
    0
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The active watcher's lease must expire while the host is suspended, although tokio's clock stands
    /// still.
    #[tokio::test(start_paused = true)]
    async fn host_suspend_counts_as_elapsed_time() {
        let hour = Duration::from_hours(1);
        let mut clock = Clock::new();
        let before = clock.now();
        let timer = clock.instant(before.plus(hour * 2));
        // Simulate a one-hour suspend.
        clock.slept_before -= 3_600_000;
        let woken = clock.now();
        assert_eq!(woken.since(before), hour);
        assert_eq!(
            timer - clock.instant(before.plus(hour * 2)),
            hour,
            "what is due in two hours is due in one"
        );
        assert_eq!(clock.instant(woken), clock.start);
        // A difference of 50 ms is treated as noise from reading two clocks, not as a suspend.
        clock.slept_before += 3_600_000 - 50;
        assert_eq!(clock.now().since(before), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn stamp_converts_to_instant() {
        let clock = Clock::new();
        let before = clock.now();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let after = clock.now();
        assert_eq!(after.since(before), Duration::from_millis(1500));
        assert_eq!(clock.instant(after) - clock.instant(before), Duration::from_millis(1500));
        assert_eq!(clock.instant(Stamp::new(-5, 0)), clock.instant(Stamp::new(0, 0)));
    }
}
