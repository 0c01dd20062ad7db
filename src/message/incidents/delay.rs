//! Detects messages that a stalled connection delivers late.
//!
//! When a partition heals, buffered heartbeats arrive at once and may list an outage that is already over.
//! Taken as current, they would page someone for nothing.
//!
//! The watcher's and the subscriber's clocks need not agree, so a message's apparent delay (arrival time
//! minus timestamp) is compared only with that of earlier heartbeats.

use std::time::Duration;

use crate::base::stamp::parse_wall_ns;

/// A message is late if its delivery took this much longer than usual. The limit allows for normal delays: an
/// event can wait 2 s to be replicated to other watchers, or be republished 3 s after a server shuts down.
const LATE_MIN: Duration = Duration::from_secs(4);
/// If heartbeats stay equally late for this long, their delay becomes the new baseline: a clock was changed
/// or the latency has grown. A stall looks different, because its backlog arrives all at once.
const STEADY_FOR: Duration = Duration::from_secs(3);

/// The delivery delay of one watcher's messages, including the unknown clock offset, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DeliveryDelay {
    usual: Option<i128>,
    /// While heartbeats are arriving late: their delay, and the arrival time of the first late heartbeat.
    late: Option<(i128, Duration)>,
}

fn delay_of(timestamp: &str, now: Duration) -> Option<i128> {
    Some(i128::try_from(now.as_nanos()).ok()? - i128::from(parse_wall_ns(timestamp)?))
}

impl DeliveryDelay {
    /// Whether a message with this timestamp that arrives now is late.
    pub(super) fn is_late(&self, timestamp: &str, now: Duration) -> bool {
        let both = delay_of(timestamp, now).zip(self.usual);
        both.is_some_and(|(delay, usual)| delay > usual && delay.abs_diff(usual) > LATE_MIN.as_nanos())
    }

    /// Updates the usual delay from a heartbeat.
    pub(super) fn record(&mut self, timestamp: &str, now: Duration) {
        let Some(delay) = delay_of(timestamp, now) else { return };
        let same = self.late.filter(|(before, _)| before.abs_diff(delay) <= LATE_MIN.as_nanos() / 2);
        let is_steady = same.is_some_and(|(_, since)| now.saturating_sub(since) >= STEADY_FOR);
        if self.is_late(timestamp, now) && !is_steady {
            self.late = same.or(Some((delay, now)));
        } else {
            *self = Self { usual: Some(delay), late: None };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::stamp::Stamp;

    /// Takes heartbeats as `(sent, arrived)` in seconds, and returns the send times of those that count as
    /// late.
    fn late(heartbeats: &[(i64, u64)]) -> Vec<i64> {
        let mut delay = DeliveryDelay::default();
        let is_late = |(written, arrived): &&(i64, u64)| {
            let timestamp = Stamp::new(0, (1_795_380_222 + written) * 1_000_000_000).to_string();
            delay.record(&timestamp, Duration::from_secs(*arrived));
            delay.is_late(&timestamp, Duration::from_secs(*arrived))
        };
        heartbeats.iter().filter(is_late).map(|(written, _)| *written).collect()
    }

    #[test]
    fn late_heartbeats_detected_despite_clock_skew() {
        for clock in [0, -3_600, 3_600] {
            let stalled = [(0, 0), (2, 12), (4, 12), (6, 12), (8, 12), (10, 12), (12, 12), (14, 14)];
            let wanted = [2, 4, 6].map(|written| written + clock);
            assert_eq!(late(&stalled.map(|(written, arrived)| (written + clock, arrived))), wanted);
        }
    }

    /// Setting the watcher's clock back makes only two heartbeats seem late. Setting it forward makes none
    /// late.
    #[test]
    fn heartbeats_seem_late_only_briefly_after_clock_change() {
        assert_eq!(late(&[(100, 0), (2, 2), (4, 4), (6, 6), (8, 8)]), [2, 4]);
        assert!(late(&[(0, 0), (102, 2), (104, 4)]).is_empty());
    }
}
