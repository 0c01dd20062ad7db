//! Buffers the late replies and server events that arrive between epochs, for the next epoch.

use std::collections::VecDeque;
use std::time::Duration;

use async_nats::Message;

use super::capture::Capture;
use super::reply::{self, InboxToken};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Epoch, EpochInput};

/// The maximum number of buffered messages.
const MESSAGES_MAX: usize = 4_096;
/// The maximum total size of the buffered payloads.
const BYTES_MAX: usize = 16 << 20;
/// The maximum number of buffered late replies, which leaves room for events. An epoch keeps the same number.
const REPLIES_MAX: usize = 256;

/// The maximum number of buffered election advisories, so that a flood of forged ones can't displace other
/// events. Real elections are much rarer.
const ELECTIONS_MAX: usize = 64;
/// Buffered messages expire after this time, which is longer than any gap between the epochs of a polling
/// watcher.
const AGE_MAX: Duration = Duration::from_mins(10);

/// A message with its arrival time. The payload is a copy: the original would keep a whole read buffer in
/// memory.
#[derive(Debug)]
struct BufferedMessage {
    at: Stamp,
    kind: MessageKind,
    subject: String,
    payload: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MessageKind {
    Reply,
    Event,
    Election,
}

/// The messages that arrived between two epochs, and whether any were lost.
#[derive(Debug, Default)]
pub(super) struct MessageBuffer {
    messages: VecDeque<BufferedMessage>,
    bytes: usize,
    replies: usize,
    elections: usize,
    /// The number of late replies beyond [`REPLIES_MAX`], which are only counted.
    excess_replies: u64,
    dropped: bool,
}

impl MessageBuffer {
    /// Buffers a reply that arrived after its epoch had ended.
    pub(super) fn reply(&mut self, at: Stamp, message: &Message) {
        // Skip status messages such as "no responders", which contain no server data.
        if message.status.is_some() {
            return;
        }
        // Limit the buffered late replies. A burst of them could otherwise overflow the buffer, and the next
        // epoch would count as having lost messages.
        if self.replies >= REPLIES_MAX {
            self.excess_replies += 1;
            return;
        }
        self.replies += 1;
        self.keep(at, MessageKind::Reply, message);
    }

    pub(super) fn event(&mut self, at: Stamp, message: &Message) {
        self.keep(at, MessageKind::Event, message);
    }

    /// Buffers a leader election advisory. Those beyond [`ELECTIONS_MAX`] are dropped silently, so that a
    /// flood of them doesn't mark the next epoch as having lost messages.
    pub(super) fn election(&mut self, at: Stamp, message: &Message) {
        if self.elections < ELECTIONS_MAX {
            self.elections += 1;
            self.keep(at, MessageKind::Election, message);
        }
    }

    /// Records that messages were lost.
    pub(super) fn lost(&mut self) {
        self.dropped = true;
    }

    fn keep(&mut self, at: Stamp, kind: MessageKind, message: &Message) {
        self.forget_before(at);
        let bytes = self.bytes.saturating_add(message.payload.len());
        if self.messages.len() >= MESSAGES_MAX || bytes > BYTES_MAX {
            self.dropped = true;
            return;
        }
        self.bytes = bytes;
        let (subject, payload) = (message.subject.to_string(), message.payload.to_vec());
        self.messages.push_back(BufferedMessage { at, kind, subject, payload });
    }

    /// Drops messages older than [`AGE_MAX`]. If this watcher hasn't polled for that long, another watcher
    /// was active and has received them.
    fn forget_before(&mut self, now: Stamp) {
        while let Some(oldest) = self.messages.pop_front_if(|oldest| now.since(oldest.at) > AGE_MAX) {
            self.bytes = self.bytes.saturating_sub(oldest.payload.len());
            self.replies = self.replies.saturating_sub(usize::from(oldest.kind == MessageKind::Reply));
            self.elections = self.elections.saturating_sub(usize::from(oldest.kind == MessageKind::Election));
        }
    }

    /// Empties the buffer into an epoch, and adds the server events to `capture`.
    pub(super) fn deliver_to(&mut self, epoch: &mut Epoch, now: Stamp, inbox: &str, capture: &mut Capture) {
        for BufferedMessage { at, kind, subject, payload } in self.messages.drain(..) {
            let payload = &payload[..];
            let input = if kind != MessageKind::Reply {
                capture.event(at, &subject, payload);
                EpochInput::Event { at, subject: &subject, payload }
            } else {
                match reply::token(&subject, inbox) {
                    Some(InboxToken::Jsz(epoch)) => EpochInput::Jsz { epoch, payload },
                    Some(InboxToken::Statsz(epoch)) => EpochInput::Statsz { epoch, payload },
                    None => EpochInput::Unexpected,
                }
            };
            epoch.receive(at, input);
        }
        (self.bytes, self.replies, self.elections) = (0, 0, 0);
        let replies = std::mem::take(&mut self.excess_replies);
        if replies > 0 {
            epoch.receive(now, EpochInput::Late { replies });
        }
        if std::mem::take(&mut self.dropped) {
            epoch.receive(now, EpochInput::Dropped);
        }
    }
}
