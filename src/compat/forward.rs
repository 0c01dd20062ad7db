//! Backward-compatible methods of the forwarder.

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

    /// Handles expired timers. Pass in all messages that have arrived by `now` first.
    pub fn wake(&mut self, now: Stamp) -> Vec<Line> {
        self.handle_timeout(now)
    }

    /// Returns the next HTTP request for any idle receiver, and marks it as in flight.
    pub fn next(&mut self, now: Stamp) -> Option<Post> {
        self.poll_post(now)
    }

    /// Handles a receiver's response to the request that is in flight.
    pub fn done(&mut self, receiver: usize, answer: &Answer, now: Stamp) -> Vec<Line> {
        self.handle_response(receiver, answer, now)
    }
}
