//! Keeps a page about a cut from going out just when the cut has healed.
//!
//! A forwarder that reaches neither some servers nor its receiver is probably behind a cut. When the receiver answers
//! again, the cut is over, but the watchers do not know that yet: TCP waits longer and longer before it sends again,
//! up to as long as the cut has lasted. So the receiver is asked with an empty request whether it is back, and the page
//! then waits that long for its end. A page about anything else, such as a crash, ends the wait.

use std::collections::BTreeMap;
use std::time::Duration;

use super::answer::Answer;
use super::notice::Notice;
use super::webhook::LANES_MAX;
use crate::base::stamp::Stamp;
use crate::decide::alert::State;

/// The longest pause between two probes. With the longest wait, that is within the longest pause between two posts.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(5);
/// The longest wait. After a longer cut, the servers have closed their routes, and make new ones at once.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// How the shell sends a post.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SendMode {
    #[default]
    Usual,
    /// Its incident has ended since, so it must wake nobody.
    AlreadyOver,
    /// It soon gives up connecting. An attempt that hangs in a cut would succeed when that heals.
    ShortTimeout,
    /// Nothing is posted, and any answer shows that the receiver can be reached.
    Probe,
}

#[derive(Clone, Copy, Debug, Default)]
enum Contact {
    #[default]
    Held,
    Lost,
    /// A probe was answered, and pages about a cut wait until then.
    Back(Stamp),
}

/// Whether a receiver can be reached, and which pages wait for it.
#[derive(Clone, Debug, Default)]
pub(super) struct Reachability {
    contact: Contact,
    /// The open incidents with a waiting page, each with its beginning if a cut may explain it.
    pages: BTreeMap<String, Option<Stamp>>,
}

impl Reachability {
    /// Takes in a page or an end that this receiver is to get.
    pub(super) fn expect(&mut self, notice: &Notice) {
        if notice.state == State::Resolved {
            self.pages.remove(&notice.incident);
        } else if self.pages.len() < LANES_MAX {
            self.pages.insert(notice.incident.clone(), notice.may_be_a_cut.then_some(notice.since));
        }
    }

    /// The receiver has got everything.
    pub(super) fn clear(&mut self) {
        self.pages.clear();
    }

    fn is_about_a_cut(&self) -> bool {
        !self.pages.is_empty() && self.pages.values().all(Option::is_some)
    }

    /// Until when nothing is posted.
    pub(super) fn waits_until(&self) -> Option<Stamp> {
        match self.contact {
            Contact::Back(until) if self.is_about_a_cut() => Some(until),
            Contact::Held | Contact::Lost | Contact::Back(_) => None,
        }
    }

    /// Returns how to send the next post.
    pub(super) fn send_mode(&self) -> SendMode {
        match self.contact {
            Contact::Held if self.is_about_a_cut() => SendMode::ShortTimeout,
            Contact::Lost if self.is_about_a_cut() => SendMode::Probe,
            Contact::Held | Contact::Lost | Contact::Back(_) => SendMode::Usual,
        }
    }

    pub(super) fn record(&mut self, send_mode: SendMode, answer: &Answer, now: Stamp) {
        let lasted = self.pages.values().flatten().map(|since| now.since(*since)).min();
        // A post that has hung in the cut since before the page tells as much as a probe.
        let is_back = send_mode == SendMode::Probe || self.send_mode() == SendMode::Probe;
        self.contact = match answer {
            Answer::None(_) => Contact::Lost,
            Answer::Status { .. } if is_back => {
                Contact::Back(now.plus(lasted.unwrap_or_default().min(WAIT_MAX)))
            }
            Answer::Status { .. } => Contact::Held,
        };
    }
}
