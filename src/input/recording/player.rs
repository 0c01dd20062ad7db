//! Plays recorded epochs into a pipeline, and reports unreadable lines.
//!
//! A *bare reply* is a server reply that was saved without an enclosing epoch. A *follow-up* is a set of
//! requests, such as `HEALTHZ`, that a watcher sends to diagnose a fault.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Item, RecordedEpoch, RecordingClock};
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::diagnosis::{Question, Replies};
use crate::pipeline::{FollowUp, Pipeline, Step};
use crate::publish::event::Outgoing;

/// How many unreadable lines are reported per reason. Further ones are only counted.
const REPORTED_PER_REASON: u32 = 5;
/// The maximum number of distinct reasons to report for unreadable lines.
const REASONS_MAX: usize = 8;
/// How many epochs are sampled to estimate the poll interval.
pub(crate) const SAMPLED_EPOCHS: usize = 200;
/// The assumed minimum time between two requests that a user sends by hand, for example with the `nats` CLI,
/// in nanoseconds. Saved replies that are closer together belong to the same request.
const REQUESTS_APART_NS: u64 = 500_000_000;
/// The assumed response timeout. It affects only which servers count as missing.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the replies to a follow-up request during playback. If the recorder sent the same
/// request, the replies appear in the recording within this time.
const FOLLOW_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports unreadable lines without flooding the output.
#[derive(Debug, Default)]
pub(crate) struct BadLines {
    /// The total number of unreadable lines.
    pub(crate) count: u64,
    reported: u64,
    /// How often each error message was reported. Digits are removed from the key, so that line numbers don't
    /// make messages differ.
    reasons: BTreeMap<String, u32>,
}

impl BadLines {
    /// Counts an unreadable line, and reports it unless too many similar lines have been reported.
    pub(crate) fn tell(&mut self, message: &str, complain: &mut dyn FnMut(&str)) {
        self.count += 1;
        let reason: String = message.chars().filter(|character| !character.is_ascii_digit()).collect();
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&reason) {
            return;
        }
        let times = self.reasons.entry(reason).or_default();
        if *times < REPORTED_PER_REASON {
            *times += 1;
            self.reported += 1;
            complain(message);
        }
    }

    /// Reports how many unreadable lines weren't reported individually. Call this after the last line.
    pub(crate) fn end(&self, name: &str, complain: &mut dyn FnMut(&str)) {
        if let Some(more @ 1..) = self.count.checked_sub(self.reported) {
            complain(&format!("{name}, {more} more lines that cannot be read"));
        }
    }
}

/// When each server responded, by its own clock. The key is `(is_statsz, server name)`.
type ReplyTimes<'a> = BTreeMap<(bool, Cow<'a, str>), i64>;

/// The epochs of a file, in order. Server replies that were saved without an epoch are grouped into one epoch
/// per request.
#[derive(Debug, Default)]
pub(crate) struct RecordedEpochs<'a> {
    pub(crate) epochs: Vec<RecordedEpoch<'a>>,
    /// The senders and times of the last epoch's replies; `None` unless that epoch was assembled from
    /// individually saved replies.
    reply_times: Option<ReplyTimes<'a>>,
}

impl<'a> RecordedEpochs<'a> {
    /// Adds the next value of the file. A second bare reply from the same server starts a new epoch, unless
    /// the two timestamps are nearly equal. In that case the second reply is a duplicate, or comes from
    /// another server with the same name.
    pub(crate) fn add(&mut self, item: Item<'a>) {
        let (reply, is_statsz) = match item {
            Item::Epoch(epoch) => {
                self.reply_times = None;
                return self.epochs.push(*epoch);
            }
            Item::Jsz(reply) => (reply, false),
            Item::Statsz(reply) => (reply, true),
        };
        let sent = sender(reply).map(|(name, at)| ((is_statsz, name), at));
        let is_another = match (&self.reply_times, &sent) {
            (None, _) => true,
            (Some(reply_times), Some((key, at))) => {
                reply_times.get(key).is_some_and(|first| first.abs_diff(*at) >= REQUESTS_APART_NS)
            }
            (Some(_), None) => false,
        };
        if is_another {
            self.begin(sent.as_ref().map(|(_, at)| *at));
        }
        if let (Some(reply_times), Some((key, at))) = (&mut self.reply_times, sent) {
            reply_times.entry(key).or_insert(at);
        }
        if let Some(epoch) = self.epochs.last_mut() {
            let replies = if is_statsz { epoch.statsz.get_or_insert_default() } else { &mut epoch.replies };
            replies.push(reply);
        }
    }

    /// Starts a new epoch for replies with the timestamp `at`. Replies at the end of the previous epoch are
    /// moved to the new epoch if their timestamps are close to `at`. This happens when a server misses one
    /// request and is the first to respond to the next.
    fn begin(&mut self, at: Option<i64>) {
        let (mut epoch, mut reply_times) = (RecordedEpoch::default(), ReplyTimes::new());
        if let (Some(_), Some(last), Some(at)) = (&self.reply_times, self.epochs.last_mut(), at) {
            while let Some(reply) = last.replies.last().copied()
                && let Some((name, sent)) = sender(reply)
                && sent.abs_diff(at) < REQUESTS_APART_NS
            {
                last.replies.pop();
                epoch.replies.push(reply);
                reply_times.insert((false, name), sent);
            }
        }
        self.epochs.push(epoch);
        self.reply_times = Some(reply_times);
    }
}

/// Estimates the poll interval as the median spacing of the first epochs, which is at least one second.
pub(crate) fn interval(epochs: &[RecordedEpoch<'_>]) -> Option<Duration> {
    let sampled = epochs.iter().take(SAMPLED_EPOCHS);
    let opened: Vec<i64> = sampled.filter_map(|epoch| epoch.opened_ns().or_else(|| latest(epoch))).collect();
    median_spacing(&opened)
}

/// Returns the median time between consecutive timestamps, but at least one second. Returns `None` for fewer
/// than two timestamps.
fn median_spacing(opened: &[i64]) -> Option<Duration> {
    let neighbours = opened.iter().zip(opened.iter().skip(1));
    let mut spacings: Vec<u64> =
        neighbours.filter_map(|(one, next)| u64::try_from(next.saturating_sub(*one)).ok()).collect();
    spacings.sort_unstable();
    let median = spacings.get(spacings.len() / 2)?;
    Some(Duration::from_nanos(*median).max(Duration::from_secs(1)))
}

/// Plays recorded epochs into a pipeline, using their recorded times as the clock.
#[derive(Debug)]
pub(crate) struct Player {
    pub(crate) pipeline: Pipeline,
    clock: RecordingClock,
    /// How many epochs were played.
    pub(crate) epochs: u64,
    next_number: u64,
    /// The arrival time to assume for replies that have no timestamp, in nanoseconds since 1970.
    seen_ns: i64,
    pending_follow_ups: Option<PendingFollowUps>,
}

/// The diagnostic requests that a live watcher would have sent. Their replies may be recorded with a later
/// epoch.
#[derive(Debug)]
struct PendingFollowUps {
    follow_up: FollowUp,
    since: Stamp,
    last: Step,
}

impl Player {
    /// Replies without a time are assumed to have arrived at `seen_ns`, in nanoseconds since 1970.
    pub(crate) fn new(pipeline: Pipeline, seen_ns: i64) -> Self {
        Self {
            pipeline,
            clock: RecordingClock::default(),
            epochs: 0,
            next_number: 0,
            seen_ns,
            pending_follow_ups: None,
        }
    }

    /// Plays the replies to diagnostic requests that were recorded with `epoch`, and then the epoch itself.
    pub(crate) fn play(&mut self, epoch: &RecordedEpoch<'_>) -> Step {
        let diagnosed = self.play_follow_up_replies(epoch).unwrap_or_default();
        self.epochs += 1;
        // Keep the epoch numbers increasing. They start over whenever the recorder restarted, and bare
        // replies have none.
        let number = epoch.epoch.max(self.next_number);
        self.next_number = number.saturating_add(1);
        let fallback = if epoch.opened_ns().is_some() { 0 } else { latest(epoch).unwrap_or(self.seen_ns) };
        let pipeline = &self.pipeline;
        let plan = |opened| pipeline.plan(number, opened, TIMEOUT);
        let gathered = epoch.play(&mut self.clock, Stamp::new(fallback, fallback), plan);
        let mut step = self.pipeline.step(&gathered);
        self.track_follow_up(&step);
        step.events.splice(..0, diagnosed);
        step
    }

    /// Tracks the diagnostic requests that a live watcher would send after this epoch. Like a watcher, it
    /// starts no new ones while earlier ones await their replies.
    fn track_follow_up(&mut self, step: &Step) {
        let now = step.view.epoch.closed;
        let open =
            self.pending_follow_ups.take().filter(|pending| now.since(pending.since) < FOLLOW_UP_TIMEOUT);
        let open = open.map(|pending| (pending.follow_up, pending.since));
        let open = open.or_else(|| Some((self.pipeline.follow_ups(step)?, now)));
        self.pending_follow_ups =
            open.map(|(follow_up, since)| PendingFollowUps { follow_up, since, last: step.clone() });
    }

    fn play_follow_up_replies(&mut self, epoch: &RecordedEpoch<'_>) -> Option<Vec<Outgoing>> {
        let first = epoch.events.iter().find(|event| event.is_follow_up_reply())?;
        let (mut replies, mut questions) = (Replies::default(), BTreeSet::new());
        for reply in &epoch.events {
            let Some(question) = Question::of_subject(&reply.subject) else { continue };
            replies.receive(&question, reply.payload.get().as_bytes());
            questions.insert(question);
        }
        // The watcher that made the recording also sent periodic health requests, so apply their replies even
        // if we aren't waiting for a diagnosis.
        self.pipeline.record_meta_health(&replies);
        let PendingFollowUps { follow_up, last, .. } = self
            .pending_follow_ups
            .take_if(|pending| !pending.follow_up.questions.is_disjoint(&questions))?;
        let closed = last.view.epoch.closed;
        let at = parse_wall_ns(&first.at).map_or(closed, |wall_ns| Stamp::at_wall(wall_ns, closed));
        Some(self.pipeline.answer(
            &follow_up,
            &replies,
            &last,
            closed.plus(at.since(closed).min(FOLLOW_UP_TIMEOUT)),
        ))
    }
}

/// Returns the latest time that the servers wrote into their replies.
fn latest(epoch: &RecordedEpoch<'_>) -> Option<i64> {
    let replies = epoch.replies.iter().chain(epoch.statsz.iter().flatten());
    replies.filter_map(|reply| sender(reply)).map(|(_, at)| at).max()
}

/// Returns the server name and the timestamp in a reply.
fn sender(reply: &RawValue) -> Option<(Cow<'_, str>, i64)> {
    #[derive(Deserialize)]
    struct Timed<'a> {
        #[serde(borrow)]
        server: Server<'a>,
    }
    #[derive(Deserialize)]
    struct Server<'a> {
        #[serde(borrow, default)]
        name: Cow<'a, str>,
        #[serde(borrow)]
        time: Cow<'a, str>,
    }
    let Timed { server } = serde_json::from_str(reply.get()).ok()?;
    Some((server.name, parse_wall_ns(&server.time)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_unreadable_lines_are_limited_per_reason() {
        let (mut lines, mut reported) = (BadLines::default(), Vec::new());
        for number in 0..50 {
            lines.tell(&format!("r, line {number}: no JSON"), &mut |text| reported.push(text.to_owned()));
        }
        for kind in 'a'..='z' {
            lines.tell(&format!("r: {kind}"), &mut |text| reported.push(text.to_owned()));
        }
        lines.end("r", &mut |text| reported.push(text.to_owned()));
        assert_eq!((lines.count, reported.len()), (76, 5 + 7 + 1));
        assert_eq!(reported.last().map(String::as_str), Some("r, 64 more lines that cannot be read"));
    }

    #[test]
    fn saved_server_replies_are_grouped_into_polls() {
        // The first reply is duplicated. Only `a` responds to the second request, and `b` responds first to
        // the third.
        let sent = [("a", 0), ("a", 0), ("b", 0), ("a", 5), ("b", 10), ("a", 10)];
        let text = sent.map(|(name, second)| {
            format!(r#"{{"server":{{"name":"{name}","time":"2026-11-22T20:00:{second:02}Z"}}}}"#)
        });
        let (text, mut epochs) = (text.concat(), RecordedEpochs::default());
        crate::input::recording::items(text.as_bytes(), 1).flatten().for_each(|item| epochs.add(item));
        let epochs = epochs.epochs;
        assert_eq!(epochs.iter().map(|epoch| epoch.replies.len()).collect::<Vec<_>>(), [3, 1, 2]);
        assert_eq!(interval(&epochs), Some(Duration::from_secs(5)));
    }

    #[test]
    fn poll_interval_is_median_spacing_of_at_least_1s() {
        let seconds = |times: &[i64]| {
            let opened: Vec<i64> = times.iter().map(|time| time * 1_000_000_000).collect();
            median_spacing(&opened).map(|spacing| spacing.as_secs())
        };
        assert_eq!(seconds(&[0, 4, 8, 900]), Some(4));
        assert_eq!(seconds(&[0, 0, 0]), Some(1));
        assert_eq!(seconds(&[7]), None);
        // A backward jump of the clock is ignored.
        assert_eq!(seconds(&[10, 5, 9]), Some(4));
    }
}
