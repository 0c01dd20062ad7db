//! Rate-limits posts, so that three forwarders together stay within PagerDuty's limit of 120 events a minute
//! for each routing key.
//!
//! New pages are never rate-limited. Each forwarder posts at most 30 other events a minute, so three
//! forwarders use 90, which leaves 30 for new pages.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::stamp::Stamp;

/// The interval between rate-limited posts once the burst is used up.
const SPACING: Duration = Duration::from_secs(3);
/// How many updates, re-triggers or resolutions can be posted in a burst after an idle period.
const BURST: u32 = 10;

/// How urgent a post is, the most urgent first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Priority {
    /// A new page, or any post to a receiver that is not rate-limited.
    #[default]
    Immediate,
    /// An update, a re-trigger or the resolution of a page.
    FollowUp,
    /// A resolution that is sent just in case another forwarder left the page open (see `orphans`).
    Precaution,
}

/// A leaky-bucket rate limiter.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pacer {
    /// When the bucket is empty again.
    drained_at: Option<Stamp>,
}

impl Pacer {
    /// Returns the earliest time at which a post of this priority may be sent. `Precaution` posts use at most
    /// half of the burst, which leaves the rest for updates and resolutions of our own pages.
    pub(super) fn ready_at(self, priority: Priority, now: Stamp) -> Stamp {
        let burst = match priority {
            Priority::Immediate => return now,
            Priority::FollowUp => BURST,
            Priority::Precaution => BURST / 2,
        };
        now.plus(self.level(now).saturating_sub(SPACING * (burst - 1)))
    }

    /// Records an accepted post. The bucket's level is capped, so that a flood of pages doesn't delay their
    /// resolutions for long.
    pub(super) fn record(&mut self, now: Stamp) {
        self.drained_at = Some(now.plus((self.level(now) + SPACING).min(SPACING * BURST)));
    }

    fn level(self, now: Stamp) -> Duration {
        self.drained_at.map_or(Duration::ZERO, |at| at.since(now))
    }
}
