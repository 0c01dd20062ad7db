//! Time as a value. The core never reads a clock: the shell reads the monotonic clock and the wall clock, and
//! passes in a [`Stamp`].

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Serialize, Serializer};

/// A timestamp with readings of both the monotonic (*steady*) clock and the wall clock.
///
/// Durations always come from the steady clock, so a jump of the wall clock never changes the age of an
/// alert. The wall clock is for display and for other machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// Nanoseconds on a clock that never goes backwards. Its zero is arbitrary. Signed, because a timestamp
    /// restored from a state file can lie before that zero.
    steady_ns: i64,
    /// Nanoseconds since 1970-01-01T00:00:00Z.
    wall_ns: i64,
}

impl Stamp {
    /// Creates a stamp from nanoseconds since any fixed zero (`steady_ns`) and since 1970 (`wall_ns`).
    pub fn new(steady_ns: i64, wall_ns: i64) -> Self {
        Self { steady_ns, wall_ns }
    }

    /// Returns the time since `earlier` on the steady clock; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        between(earlier.steady_ns, self.steady_ns)
    }

    /// Whether this is `moment` or later, on the steady clock.
    pub(crate) fn has_reached(self, moment: Self) -> bool {
        self.steady_ns >= moment.steady_ns
    }

    /// Returns the stamp `duration` later, on both clocks.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        Self { steady_ns: self.steady_ns.saturating_add(nanos), wall_ns: self.wall_ns.saturating_add(nanos) }
    }

    /// Returns the wall clock in nanoseconds since 1970.
    pub fn wall_ns(self) -> i64 {
        self.wall_ns
    }

    /// Returns the steady clock in nanoseconds since its zero.
    pub(crate) fn steady_ns(self) -> i64 {
        self.steady_ns
    }

    /// Converts a wall-clock time to a stamp. The steady reading is derived from the time's offset from
    /// `reference`.
    ///
    /// This is how recorded times (from a recording or an event) enter the core.
    pub(crate) fn at_wall(wall_ns: i64, reference: Self) -> Self {
        let distance = wall_ns.saturating_sub(reference.wall_ns);
        Self { steady_ns: reference.steady_ns.saturating_add(distance), wall_ns }
    }
}

/// RFC 3339, UTC, with milliseconds.
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since_1970 = Duration::from_nanos(u64::try_from(self.wall_ns).unwrap_or(0));
        humantime::format_rfc3339_millis(UNIX_EPOCH + since_1970).fmt(f)
    }
}

impl Serialize for Stamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Parses an RFC 3339 time to nanoseconds since 1970; `None` if it is invalid.
pub(crate) fn parse_wall_ns(text: &str) -> Option<i64> {
    let (text, ahead_ns) = split_offset(text).unwrap_or((text, 0));
    let moment = humantime::parse_rfc3339_weak(text).ok()?;
    let since_1970 = moment.duration_since(UNIX_EPOCH).ok()?;
    i64::try_from(since_1970.as_nanos()).ok()?.checked_sub(ahead_ns)
}

/// Splits a timestamp into the local time and its zone offset (`+01:00`), in nanoseconds ahead of UTC.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let (moment, offset) = text.split_at_checked(text.len().checked_sub(6)?)?;
    let &[sign @ (b'+' | b'-'), h10, h1, b':', m10, m1] = offset.as_bytes() else { return None };
    let [h10, h1, m10, m1] = [h10, h1, m10, m1].map(|digit| char::from(digit).to_digit(10));
    let offset_ns = i64::from((h10? * 10 + h1?) * 60 + m10? * 10 + m1?) * 60_000_000_000;
    Some((moment, if sign == b'-' { -offset_ns } else { offset_ns }))
}

/// Returns the time between two readings of one clock; zero if `later_ns` is before `earlier_ns`.
pub(crate) fn between(earlier_ns: i64, later_ns: i64) -> Duration {
    Duration::from_nanos(u64::try_from(later_ns.saturating_sub(earlier_ns)).unwrap_or(0))
}

/// Returns a duration in whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration for display: tenths of a second below 10 s, seconds below 2 min, then minutes, and
/// hours from 2 h on.
pub(crate) fn human_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0..=9 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 10..=119 => format!("{seconds} s"),
        seconds @ 120..=7_199 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_ignores_wall_clock_jump() {
        let before = Stamp::new(1_000_000_000, 500_000_000_000);
        let after = Stamp::new(3_000_000_000, 100_000_000_000);
        assert_eq!(after.since(before), Duration::from_secs(2));
        assert_eq!(before.since(after), Duration::ZERO);
    }

    proptest::proptest! {
        #[test]
        fn arithmetic_never_overflows(
            steady: i64, wall: i64, other: i64, more: u64, nanos in 0_u32..1_000_000_000,
        ) {
            let (stamp, earlier) = (Stamp::new(steady, wall), Stamp::new(other, wall));
            let duration = Duration::new(more, nanos);
            proptest::prop_assert!(stamp.plus(duration).has_reached(stamp));
            proptest::prop_assert!(stamp.since(earlier).is_zero() || stamp.has_reached(earlier));
            proptest::prop_assert_eq!(Stamp::at_wall(other, stamp).wall_ns(), other);
            let placed = Stamp::at_wall(other, stamp).has_reached(stamp);
            proptest::prop_assert_eq!(placed, other >= wall || steady == i64::MIN);
            let read = parse_wall_ns(&stamp.to_string());
            proptest::prop_assert_eq!(read, Some(wall.max(0) / 1_000_000 * 1_000_000));
        }

        #[test]
        fn timestamp_parsing_never_panics(
            text in ".{0,40}", year in 0_u32..99_999, offset in "[+-][0-9]{2}:[0-9]{2}",
        ) {
            let _ = parse_wall_ns(&text);
            let moment = format!("{year:04}-12-31T23:59:59.999999999{offset}");
            let read = parse_wall_ns(&moment);
            proptest::prop_assert!(read.is_none() || (1969..=2_262).contains(&year), "{moment} is {read:?}");
        }
    }

    #[test]
    fn rfc_3339_round_trip() {
        let stamp = Stamp::new(0, 1_795_380_222_300_000_000);
        assert_eq!(stamp.to_string(), "2026-11-22T20:43:42.300Z");
        assert_eq!(parse_wall_ns(&stamp.to_string()), Some(stamp.wall_ns()));
        assert_eq!(parse_wall_ns("yesterday"), None);
        assert_eq!(parse_wall_ns("2026-11-22T21:43:42.300+01:00"), Some(stamp.wall_ns()));
        assert_eq!(parse_wall_ns("2026-11-22T15:13:42.300-05:30"), Some(stamp.wall_ns()));
        assert_eq!(Stamp::new(0, i64::MIN).to_string(), "1970-01-01T00:00:00.000Z");
    }
}
