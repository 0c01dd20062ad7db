//! What arrives while no epoch is open: late replies and events. It is passed to the next epoch.

use std::collections::VecDeque;
use std::time::Duration;

use async_nats::Message;

use super::reply::{self, InboxToken};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Epoch, EpochInput};

/// The most messages that are kept.
const MESSAGES_MAX: usize = 4_096;
/// The most payload bytes that are kept.
const BYTES_MAX: usize = 16 << 20;
/// The most late replies that are kept, so that events have room. An epoch keeps as many of them as examples.
const REPLIES_MAX: usize = 256;

/// The most elections that are kept. Real elections are rarer, and a flood of false ones must not displace
/// other events.
const ELECTIONS_MAX: usize = 64;
/// How long a message is kept. Two epochs of a watcher that collects are never this far apart.
const AGE_MAX: Duration = Duration::from_secs(600);

/// A message with its arrival time. The payload is a copy: the original would keep a whole read buffer in
/// memory.
#[derive(Debug)]
struct BufferedMessage {
    at: Stamp,
    kind: MessageKind,
    subject: String,
    payload: Vec<u8>,
}

/// The kind of a message.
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
    /// Further late replies, which are only counted.
    excess_replies: u64,
    dropped: bool,
}

impl MessageBuffer {
    /// Keeps a reply that belongs to no open epoch.
    pub(super) fn reply(&mut self, at: Stamp, message: &Message) {
        // A status message has no content to keep.
        if message.status.is_some() {
            return;
        }
        // The epoch that it answers has ended. Only some are kept, so that a burst of them costs the next
        // epoch nothing.
        if self.replies >= REPLIES_MAX {
            self.excess_replies += 1;
            return;
        }
        self.replies += 1;
        self.keep(at, MessageKind::Reply, message);
    }

    /// Keeps a server event.
    pub(super) fn event(&mut self, at: Stamp, message: &Message) {
        self.keep(at, MessageKind::Event, message);
    }

    /// Keeps an election advisory. Elections have a limit of their own; one above it is dropped without
    /// counting as a loss of messages.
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

    /// Drops messages that are too old. If no epoch was opened for so long, another watcher was active and
    /// has heard them.
    fn forget_before(&mut self, now: Stamp) {
        let is_old = |oldest: &BufferedMessage| now.since(oldest.at) > AGE_MAX;
        while self.messages.front().is_some_and(is_old)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.bytes = self.bytes.saturating_sub(oldest.payload.len());
            self.replies = self.replies.saturating_sub(usize::from(oldest.kind == MessageKind::Reply));
            self.elections = self.elections.saturating_sub(usize::from(oldest.kind == MessageKind::Election));
        }
    }

    /// Passes everything to an epoch. Calls `on_event` for each event.
    pub(super) fn deliver_to(
        &mut self,
        epoch: &mut Epoch,
        now: Stamp,
        inbox: &str,
        mut on_event: impl FnMut(Stamp, &str, &[u8]),
    ) {
        for BufferedMessage { at, kind, subject, payload } in self.messages.drain(..) {
            let payload = &payload[..];
            let input = if kind != MessageKind::Reply {
                on_event(at, &subject, payload);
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
