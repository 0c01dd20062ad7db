//! What a watcher reports to a service manager (systemd), in the protocol of `sd_notify(3)`.
//!
//! A watcher is ready once it has seen the servers in a complete epoch, or stands by for another watcher. A
//! restart helps only if the watcher itself is stuck: its loop does not run, or an epoch does not end. It
//! does not help if servers are unreachable, because the watcher keeps looking for them itself. So the
//! watchdog is fed as long as the loop runs and no epoch is overdue. Until the watcher is ready, it also asks
//! for more time to start, which a unit of `Type=notify` needs.

use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::base::text::printable;

/// How often a watcher that is not ready yet extends systemd's startup timeout.
const START_REPORTED_EVERY: Duration = Duration::from_secs(5);
/// How much more startup time each `EXTEND_TIMEOUT_USEC` message requests from systemd.
const START_EXTENDED_BY: Duration = Duration::from_secs(30);
/// How many `WATCHDOG=1` messages are sent per systemd watchdog timeout. Sending three allows one or two to
/// be late.
const WATCHDOG_PINGS_PER_TIMEOUT: u32 = 3;
/// The maximum length of the `STATUS=` text, in characters. A service manager ignores messages of more than
/// 4,096 bytes (systemd 252, `src/core/manager.h`, `NOTIFY_BUFFER_MAX`).
const STATUS_MAX: usize = 500;

/// The state of a watcher, as reported to the service manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Whether the watcher has completed a poll, or is a standby or reserve.
    pub(crate) ready: bool,
    /// Whether the watcher's epochs finish on time.
    pub(crate) works: bool,
    /// Whether the watcher is shutting down.
    pub(crate) stopping: bool,
    /// A human-readable status line.
    pub(crate) status: String,
}

impl Progress {
    /// The progress of a watcher that is looking for its first server.
    pub(crate) fn connecting() -> Self {
        let status = "connecting to NATS (see the log for errors)".to_owned();
        Self { ready: false, works: true, stopping: false, status }
    }
}

/// Decides what to report to the service manager.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supervision {
    /// The timeout of the service manager's watchdog, if it has one.
    watchdog: Option<Duration>,
    reported_ready: bool,
    reported_stopping: bool,
    reported_status: String,
    /// When the watcher was last checked for being stuck.
    checked_at: Option<Stamp>,
}

impl Supervision {
    /// Creates a reporter. `watchdog` is the timeout of the service manager's watchdog, if it has one.
    pub(crate) fn new(watchdog: Option<Duration>) -> Self {
        Self { watchdog, ..Self::default() }
    }

    /// Passes the `sd_notify` message that is due, if any, to `send`. If `send` returns false, the message is
    /// repeated next time.
    pub(crate) fn tell(&mut self, progress: &Progress, now: Stamp, send: impl FnOnce(&str) -> bool) {
        let mut message = String::new();
        let became_ready = progress.ready && !self.reported_ready;
        if became_ready {
            message.push_str("READY=1\n");
        }
        if progress.stopping && !self.reported_stopping {
            message.push_str("STOPPING=1\n");
        }
        let status: String = printable(&progress.status).chars().take(STATUS_MAX).collect();
        if status != self.reported_status {
            message.push_str(&format!("STATUS={status}\n"));
        }
        if became_ready || self.due().is_none_or(|due| now.has_reached(due)) {
            if progress.works && !progress.ready && !self.reported_ready {
                message.push_str(&format!("EXTEND_TIMEOUT_USEC={}\n", START_EXTENDED_BY.as_micros()));
            }
            if progress.works && self.watchdog.is_some() {
                message.push_str("WATCHDOG=1\n");
            }
            // Record the attempt even if it fails, or `due` would stay in the past and the main loop would spin.
            self.checked_at = Some(now);
        }
        if !message.is_empty() && send(&message) {
            self.reported_ready |= progress.ready;
            self.reported_stopping |= progress.stopping;
            self.reported_status = status;
        }
    }

    /// When to call [`Self::tell`] next if nothing else happens. Returns `None` before the first call, or if
    /// no periodic message is needed.
    pub(crate) fn due(&self) -> Option<Stamp> {
        let feeding = self.watchdog.map(|timeout| timeout / WATCHDOG_PINGS_PER_TIMEOUT);
        let every =
            feeding.into_iter().chain((!self.reported_ready).then_some(START_REPORTED_EVERY)).min()?;
        self.checked_at.map(|checked_at| checked_at.plus(every))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Stamp {
        Stamp::new(seconds * 1_000_000_000, 0)
    }

    /// Calls `Supervision::tell` at each of `seconds`, and returns the messages for systemd, each prefixed
    /// with its second.
    fn reported(
        supervision: &mut Supervision,
        progress: &Progress,
        seconds: impl Iterator<Item = i64>,
    ) -> String {
        let mut all = String::new();
        for second in seconds {
            supervision.tell(progress, at(second), |message| {
                all.push_str(&format!("{second} {} ", message.trim_end().replace('\n', " ")));
                true
            });
        }
        all.trim_end().to_owned()
    }

    fn watching(status: &str) -> Progress {
        Progress { ready: true, works: true, stopping: false, status: status.to_owned() }
    }

    #[test]
    fn extends_startup_timeout_until_ready() {
        let mut supervision = Supervision::new(Some(Duration::from_secs(30)));
        let starting = Progress { status: "a".into(), ..Progress::connecting() };
        assert_eq!(
            reported(&mut supervision, &starting, 0..12),
            "0 STATUS=a EXTEND_TIMEOUT_USEC=30000000 WATCHDOG=1 5 EXTEND_TIMEOUT_USEC=30000000 WATCHDOG=1 10 \
             EXTEND_TIMEOUT_USEC=30000000 WATCHDOG=1"
        );
        assert_eq!(
            reported(&mut supervision, &watching("a"), 12..40),
            "12 READY=1 WATCHDOG=1 22 WATCHDOG=1 32 WATCHDOG=1"
        );
        assert_eq!(supervision.due().map(Stamp::steady_ns), Some(42_000_000_000));
        let leaving = Progress { stopping: true, ..watching("b") };
        assert_eq!(reported(&mut supervision, &leaving, 40..42), "40 STOPPING=1 STATUS=b");
    }

    #[test]
    fn stuck_watcher_stops_feeding_watchdog() {
        let mut supervision = Supervision::new(Some(Duration::from_secs(30)));
        let stuck = |progress: Progress| Progress { works: false, ..progress };
        let starting = Progress { status: String::new(), ..Progress::connecting() };
        assert_eq!(reported(&mut supervision, &stuck(starting), 0..60), "");
        assert_eq!(reported(&mut supervision, &watching(""), 60..61), "60 READY=1 WATCHDOG=1");
        assert_eq!(reported(&mut supervision, &stuck(watching("")), 61..120), "");
        assert_eq!(reported(&mut supervision, &watching(""), 120..121), "120 WATCHDOG=1");
    }

    #[test]
    fn failed_systemd_notification_is_retried() {
        let mut supervision = Supervision::new(None);
        supervision.tell(&watching("a"), at(0), |_| false);
        assert_eq!(reported(&mut supervision, &watching("a"), 1..100), "1 READY=1 STATUS=a");
        assert_eq!(supervision.due(), None);
        let mut fed = Supervision::new(Some(Duration::from_secs(30)));
        fed.tell(&watching("a"), at(0), |_| true);
        fed.tell(&watching("a"), at(10), |_| false);
        assert_eq!(fed.due().map(Stamp::steady_ns), Some(20_000_000_000));
        let long = "ä\nREADY=1".repeat(2_000);
        let message = reported(&mut supervision, &watching(&long), 100..101);
        assert!(message.len() < 4_000 && !message.contains('\n'), "{message}");
    }
}
