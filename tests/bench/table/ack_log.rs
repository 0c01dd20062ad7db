//! The acknowledged messages that one stream must still have. Each message has a unique number as its payload.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::record::{Loss, Record, Span};

/// How many audits in a row must miss a message. A new leader may not have applied its log yet, and one that
/// is partitioned keeps answering for some seconds.
const AUDITS_TO_CONFIRM: usize = 4;

#[derive(Clone, Copy)]
struct Acked {
    number: u64,
    at: f64,
}

#[derive(Default)]
pub(super) struct AckLog {
    stream: String,
    /// Whether messages are absent on purpose, until a backup has been uploaded.
    pub(super) is_being_restored: bool,
    by_sequence: BTreeMap<u64, Acked>,
    /// The numbers of the messages that may be gone: those that a queue has delivered, and overwritten ones.
    pub(super) consumed: BTreeSet<u64>,
    /// How many audits in a row have missed each sequence.
    missed: BTreeMap<u64, usize>,
    /// When an audit last found every message.
    complete_at: f64,
    /// Messages that were sent before this time may have been deleted on purpose.
    owed_since: f64,
}

impl AckLog {
    pub(super) fn new(stream: &str) -> Self {
        Self { stream: stream.to_owned(), ..Self::default() }
    }

    /// Forgets the messages that were or will be sent before `time`, because an operator deletes them.
    pub(super) fn forget_until(&mut self, time: f64) {
        self.by_sequence.clear();
        self.owed_since = time;
    }

    pub(super) fn add(&mut self, sequence: u64, number: u64, request: Span, record: &mut Record) {
        if request.0 >= self.owed_since {
            // A sequence is only assigned twice if its first message was lost.
            self.lose(sequence, request.1, record);
            self.by_sequence.insert(sequence, Acked { number, at: request.1 });
        }
    }

    /// Compares the log with the stream's `state`, which must list the deleted sequences.
    pub(super) fn audit(&mut self, state: &Value, request: Span, record: &mut Record) {
        let [first, last] = ["first_seq", "last_seq"].map(|field| state[field].as_u64().unwrap_or(0));
        let deleted = state["deleted"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        let outside = self.by_sequence.range(..first).chain(self.by_sequence.range(last + 1..));
        let absent: Vec<u64> = outside.map(|(sequence, _)| *sequence).chain(deleted).collect();
        let (before, is_excused) = (std::mem::take(&mut self.missed), self.is_being_restored);
        for sequence in absent.into_iter().filter(|_| !is_excused) {
            let Some(message) = self.by_sequence.get(&sequence).filter(|it| it.at < request.0) else {
                continue;
            };
            let audits = before.get(&sequence).unwrap_or(&0) + 1;
            if audits == AUDITS_TO_CONFIRM || self.consumed.contains(&message.number) {
                self.lose(sequence, request.1, record);
            } else {
                self.missed.insert(sequence, audits);
            }
        }
        if self.missed.is_empty() {
            self.complete_at = request.0;
        }
    }

    /// Compares the log with the stream's messages. Replicas can differ although they have the same sequences.
    pub(super) fn compare(&mut self, numbers: &BTreeMap<u64, u64>, now: f64, record: &mut Record) {
        for (sequence, number) in numbers {
            if let Some(message) = self.by_sequence.get(sequence).filter(|it| it.number != *number) {
                self.complete_at = self.complete_at.min(message.at);
                self.lose(*sequence, now, record);
            }
        }
    }

    fn lose(&mut self, sequence: u64, now: f64, record: &mut Record) {
        let message = self.by_sequence.remove(&sequence);
        let Some(message) = message.filter(|it| !self.consumed.contains(&it.number)) else { return };
        let is_same = |loss: &&mut Loss| loss.stream == self.stream && loss.span.0 == self.complete_at;
        if let Some(loss) = record.losses.iter_mut().find(is_same) {
            (loss.messages, loss.acked) = (loss.messages + 1, loss.acked.min(message.at));
        } else {
            let (stream, span) = (self.stream.clone(), Span(self.complete_at, now));
            record.losses.push(Loss { stream, messages: 1, acked: message.at, span });
        }
    }
}
