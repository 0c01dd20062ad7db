//! A watcher's own health ("vitals"), which determines the responses of `/healthz` and `/readyz`.
//!
//! Neither probe reports on the health of the cluster, because an orchestrator would otherwise restart the
//! watcher during an outage. A watcher whose servers are all down is healthy, and a watcher that reaches two
//! of three servers is ready.

use std::time::Duration;

use crate::base::stamp::human_duration;

/// A watcher counts as stuck if its main loop hasn't run for this long. The loop normally runs every few
/// seconds or more often.
pub(crate) const STALLED: Duration = Duration::from_secs(30);
/// A watcher whose last complete epoch is older than this many intervals is not ready.
pub(crate) const INTERVALS: u32 = crate::base::rules::GAP_INTERVALS;

/// The health data that a watcher reports each time its main loop runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vitals {
    /// The configured time between two epochs.
    pub(crate) interval: Duration,
    /// How long ago the last complete epoch ended; `None` if there was none.
    pub(crate) complete: Option<Duration>,
    /// Whether another watcher is active, and this watcher is a standby or a reserve.
    pub(crate) follows: bool,
    /// Whether an epoch has failed to finish, so that the watcher is no longer monitoring.
    pub(crate) stuck: bool,
}

/// Checks the watcher's liveness. `age` is the time since its main loop produced `vitals`, which is `None`
/// before the first connection.
///
/// # Errors
///
/// A human-readable reason, if the main loop or an epoch is stuck.
pub(crate) fn health(vitals: Option<&Vitals>, age: Duration) -> Result<(), String> {
    match vitals {
        Some(_) if age > STALLED => {
            Err(format!("the watcher is stuck and has made no progress for {}", human_duration(age)))
        }
        Some(Vitals { stuck: true, .. }) => {
            Err("a poll is stuck, so the watcher is no longer monitoring the servers".to_owned())
        }
        _ => Ok(()),
    }
}

/// Checks the watcher's readiness. The arguments are the same as for [`health`].
///
/// # Errors
///
/// A human-readable reason, if the watcher is unhealthy, or if it has no recent complete epoch and isn't
/// standing by for an active watcher.
pub(crate) fn readiness(vitals: Option<&Vitals>, age: Duration) -> Result<(), String> {
    health(vitals, age)?;
    let Some(Vitals { interval, complete, follows, .. }) = vitals else {
        return Err("no server has been reached yet".to_owned());
    };
    let limit = *interval * INTERVALS;
    match complete.map(|complete| complete + age) {
        _ if *follows => Ok(()),
        None => Err("no poll has completed yet, because no server has responded".to_owned()),
        Some(since) if since > limit => Err(format!(
            "the last complete poll ended {} ago, longer than {INTERVALS} intervals ({})",
            human_duration(since),
            human_duration(limit)
        )),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn healthy_but_not_ready_without_servers() {
        let vitals = |complete, follows| Vitals { interval: seconds(2), complete, follows, stuck: false };
        let none = "no server has been reached yet";
        let never = "no poll has completed yet, because no server has responded";
        let old = "the last complete poll ended 7.0 s ago, longer than 3 intervals (6.0 s)";
        for (vitals, age, ready) in [
            (None, 0, Err(none)),
            (None, 3_600, Err(none)),
            (Some(vitals(None, false)), 0, Err(never)),
            (Some(vitals(Some(seconds(0)), false)), 0, Ok(())),
            (Some(vitals(Some(seconds(6)), false)), 0, Ok(())),
            (Some(vitals(Some(seconds(7)), false)), 0, Err(old)),
            (Some(vitals(Some(seconds(4)), false)), 3, Err(old)),
            (Some(vitals(Some(seconds(7)), true)), 0, Ok(())),
            (Some(vitals(None, true)), 0, Ok(())),
        ] {
            let reported = readiness(vitals.as_ref(), seconds(age));
            assert_eq!(
                reported.as_ref().map_err(String::as_str),
                ready.as_ref().map_err(|text| *text),
                "{vitals:?}"
            );
            assert_eq!(health(vitals.as_ref(), seconds(age)), Ok(()), "{vitals:?}");
        }
    }

    #[test]
    fn stuck_watcher_fails_liveness_and_readiness() {
        let vitals =
            Vitals { interval: seconds(3_600), complete: Some(seconds(0)), follows: true, stuck: false };
        let stuck = Vitals { stuck: true, ..vitals };
        assert!(health(Some(&stuck), seconds(0)).is_err_and(|why| why.contains("a poll is stuck")));
        for reported in [health(Some(&vitals), seconds(31)), readiness(Some(&vitals), seconds(31))] {
            assert_eq!(reported, Err("the watcher is stuck and has made no progress for 31 s".to_owned()));
        }
    }
}
