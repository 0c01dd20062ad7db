//! Released methods of the forwarder.

use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::publish::event::AlertEvent;
use crate::tools::forward::answer::Answer;
use crate::tools::forward::{Forward, Post};

impl Forward {
    /// Handles a received alert event. `raw` is its original payload.
    pub fn event(&mut self, event: &AlertEvent, raw: &str, now: Stamp) -> Vec<Line> {
        self.handle_event(event, raw, now)
    }

    /// Handles the passing of time. Everything that has arrived by now must have been handled before.
    pub fn wake(&mut self, now: Stamp) -> Vec<Line> {
        self.handle_timeout(now)
    }

    /// Returns the next post, for any receiver that is not busy, and counts it as being sent.
    pub fn next(&mut self, now: Stamp) -> Option<Post> {
        self.poll_post(now)
    }

    /// Handles the answer to the current post of this receiver.
    pub fn done(&mut self, receiver: usize, answer: &Answer, now: Stamp) -> Vec<Line> {
        self.handle_response(receiver, answer, now)
    }
}
