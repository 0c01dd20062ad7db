//! Writes every epoch into a recording: one line of JSON per epoch, in the format of [`crate::input::recording`].
//!
//! A separate thread writes, so that a slow or full disk never delays the watcher. **Invariant:** no line is
//! ever appended to an incomplete one: after a failure, the next line starts with a line break.

mod destination;

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde_json::value::RawValue;
use tokio::sync::{mpsc, oneshot};

use crate::base::failure::{Failure, FailureKind, reason};
use crate::base::stamp::{Stamp, millis};
use crate::input::recording::{RecordedEpoch, RecordedEvent, VERSION};
use crate::observe::epoch::EpochData;
use crate::shell::clock::Clock;
use crate::shell::disk;
use crate::shell::nats::collect::Capture;
use crate::shell::nats::follow_up::ReplyLog;
use destination::Destination;

/// How many epochs may wait for the disk; further ones are not recorded.
const WAITING_MAX: usize = 4;
/// How long to wait after a failed write to the recording before trying again.
const RETRY_PAUSE: Duration = Duration::from_mins(1);
/// A reply that isn't JSON is truncated to this many bytes in the recording.
const UNREADABLE_BYTES_MAX: usize = 4_096;

/// A message's arrival time, subject and payload.
type Message = (Stamp, String, Vec<u8>);

/// How a recording is kept from filling the disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rotation {
    /// The limit on the combined size of the file and its rotated copy, `FILE.1`.
    pub(crate) max_bytes: Option<u64>,
    /// Set to make the writer reopen the file, after another program has rotated it.
    pub(crate) reopen: Arc<AtomicBool>,
}

/// The handle of the thread that writes the recording.
#[derive(Debug)]
pub(crate) struct Recorder {
    epochs: mpsc::Sender<Job>,
    done: oneshot::Receiver<()>,
    interval: Duration,
    left_out: Arc<AtomicU64>,
    answers: Option<mpsc::Receiver<Vec<Message>>>,
}

/// A poll that is queued for the thread that writes the recording.
#[derive(Debug)]
struct Job {
    number: u64,
    opened: Stamp,
    closed: Stamp,
    ended: crate::observe::epoch::Ended,
    asked_statsz: bool,
    interval: Duration,
    raw: Capture,
    answers: Vec<Message>,
}

impl Recorder {
    /// Opens or creates the recording file, and starts the thread that writes to it. Existing content is
    /// kept.
    pub(crate) fn open(path: &Path, interval: Duration, rotation: Rotation) -> Result<Self, Failure> {
        let Rotation { max_bytes, reopen } = rotation;
        let failed = |error: &io::Error| {
            Failure::new(
                FailureKind::Io,
                format!("cannot write the recording {}: {}", path.display(), reason(error)),
                "choose a --record file in an existing directory that this user can write to",
            )
        };
        let own = path.to_owned();
        let first = match disk::within(disk::OPEN_TIMEOUT, move || Destination::open(&own, max_bytes)) {
            Some(Err(error)) if !disk::is_disk_failure(&error) => return Err(failed(&error)),
            // The writer tries a failing disk again, and reports its error.
            opened => opened.and_then(Result::ok),
        };
        let (epochs, jobs) = mpsc::channel(WAITING_MAX);
        let (ended, done) = oneshot::channel();
        let (name, left_out) = (path.to_owned(), Arc::new(AtomicU64::new(0)));
        let missing = left_out.clone();
        let write = move || {
            let writer = LineWriter::new(first, || Destination::open(&name, max_bytes));
            write_all(jobs, writer, &name, &missing, &reopen);
            // Ignore a failed send, which only means that the `Recorder` has been dropped.
            ended.send(()).ok();
        };
        let thread = std::thread::Builder::new().name("recorder".to_owned()).spawn(write);
        thread.map_err(|error| failed(&error))?;
        Ok(Self { epochs, done, interval, left_out, answers: None })
    }

    pub(crate) fn reply_log(&mut self, clock: Clock) -> ReplyLog {
        let (answers, received) = mpsc::channel(WAITING_MAX);
        self.answers = Some(received);
        ReplyLog { answers, clock }
    }

    /// Records an epoch without waiting. If the disk is too slow, the epoch is left out.
    pub(crate) fn record(&mut self, gathered: &EpochData, raw: Capture) {
        let job = Job {
            number: gathered.number,
            opened: gathered.opened,
            closed: gathered.closed,
            ended: gathered.ended,
            asked_statsz: gathered.asked_statsz,
            interval: self.interval,
            raw,
            answers: self.answers.as_mut().and_then(|answers| answers.try_recv().ok()).unwrap_or_default(),
        };
        let mut left_out = job.raw.left_out;
        left_out += u64::from(self.epochs.try_send(job).is_err());
        self.left_out.fetch_add(left_out, Ordering::Relaxed);
    }

    /// Returns how many epochs and payloads are missing from the recording.
    pub(crate) fn left_out(&self) -> u64 {
        self.left_out.load(Ordering::Relaxed)
    }

    /// Waits until all queued polls are written to the recording, but no longer than `timeout`.
    pub(crate) async fn finish(self, timeout: Duration) {
        let Self { epochs, done, .. } = self;
        drop(epochs);
        if tokio::time::timeout(timeout, done).await.is_err() {
            tracing::warn!("the end of the recording could not be written in time");
        }
    }
}

/// The main function of the writing thread.
fn write_all<O: FnMut() -> io::Result<OpenFile<Destination>>>(
    mut jobs: mpsc::Receiver<Job>,
    mut writer: LineWriter<Destination, O>,
    path: &Path,
    left_out: &AtomicU64,
    reopen: &AtomicBool,
) {
    while let Some(job) = jobs.blocking_recv() {
        let line = match line(&job) {
            Ok(line) => line,
            Err(error) => {
                tracing::warn!(%error, epoch = job.number, "a poll could not be recorded");
                left_out.fetch_add(1, Ordering::Relaxed);
                continue;
            }
        };
        if reopen.swap(false, Ordering::Relaxed) {
            (writer.file, writer.failed) = (None, None);
        }
        let wrote = writer.write(&line, job.closed);
        let missing = matches!(wrote, WriteResult::Failed(_) | WriteResult::Skipped);
        left_out.fetch_add(missing.into(), Ordering::Relaxed);
        match wrote {
            WriteResult::Failed(error) => tracing::error!(
                file = %path.display(),
                reason = reason(&error),
                hint = "free disk space or fix the file. metawatch retries every minute",
                "the recording is paused, but monitoring continues",
            ),
            WriteResult::Resumed => tracing::warn!(file = %path.display(), "the recording has resumed"),
            WriteResult::Written | WriteResult::Skipped => {}
        }
    }
}

/// An open file, and whether it ends with an incomplete line.
#[derive(Debug)]
struct OpenFile<W> {
    file: W,
    has_partial_line: bool,
}

/// The outcome of writing a line.
#[derive(Debug)]
enum WriteResult {
    Written,
    /// The line was written, and is the first one after a failure.
    Resumed,
    /// The write failed. Only the first of several consecutive failures is reported this way.
    Failed(io::Error),
    /// The line was dropped, either during the pause after a failure or because a retry failed too.
    Skipped,
}

/// Writes whole lines to the recording. After a failed write, it drops lines for [`RETRY_PAUSE`].
struct LineWriter<W, O> {
    file: Option<OpenFile<W>>,
    open: O,
    failed: Option<Stamp>,
}

impl<W: Write, O: FnMut() -> io::Result<OpenFile<W>>> LineWriter<W, O> {
    fn new(file: Option<OpenFile<W>>, open: O) -> Self {
        Self { file, open, failed: None }
    }

    fn write(&mut self, line: &[u8], now: Stamp) -> WriteResult {
        if self.failed.is_some_and(|failed| now.since(failed) < RETRY_PAUSE) {
            return WriteResult::Skipped;
        }
        match self.try_write(line) {
            Ok(()) if self.failed.take().is_some() => WriteResult::Resumed,
            Ok(()) => WriteResult::Written,
            Err(error) => {
                // Close the file, so that the next write reopens it. That handles a file that was moved away,
                // and detects whether this failure left a partial line.
                self.file = None;
                let reported = self.failed.replace(now).is_some();
                if reported { WriteResult::Skipped } else { WriteResult::Failed(error) }
            }
        }
    }

    fn try_write(&mut self, line: &[u8]) -> io::Result<()> {
        let opened = match &mut self.file {
            Some(opened) => opened,
            None => self.file.insert((self.open)()?),
        };
        if opened.has_partial_line {
            opened.file.write_all(b"\n")?;
        }
        opened.has_partial_line = true;
        opened.file.write_all(line)?;
        opened.file.flush()?;
        opened.has_partial_line = false;
        Ok(())
    }
}

/// One line of a recording: an epoch, the replies to follow-up requests, and excerpts of any payloads that
/// are not JSON.
#[derive(Serialize)]
struct RecordedLine<'a> {
    #[serde(flatten)]
    epoch: RecordedEpoch<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    answers: Vec<RecordedEvent<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable: Vec<String>,
}

/// Serializes a poll as one line of the recording, including the line break.
fn line(job: &Job) -> serde_json::Result<Vec<u8>> {
    let raw = &job.raw;
    let mut unreadable = Vec::new();
    let replies = values(&raw.replies, &mut unreadable);
    let statsz = values(&raw.statsz, &mut unreadable);
    let events = messages(&raw.events, &mut unreadable);
    let answers = messages(&job.answers, &mut unreadable);
    let connected_to = (!raw.connected_to.is_empty()).then(|| raw.connected_to.as_str().into());
    let epoch = RecordedEpoch {
        v: VERSION,
        epoch: job.number,
        opened: job.opened.to_string().into(),
        elapsed_ms: millis(job.closed.since(job.opened)),
        interval_ms: Some(millis(job.interval)),
        ended: Some(job.ended),
        connected_to,
        replies: replies.iter().map(AsRef::as_ref).collect(),
        statsz: job.asked_statsz.then(|| statsz.iter().map(AsRef::as_ref).collect()),
        own_statsz: statsz.iter().filter(|_| !job.asked_statsz).map(AsRef::as_ref).collect(),
        events: events.iter().map(recorded).collect(),
    };
    let mut bytes = serde_json::to_vec(&RecordedLine {
        epoch,
        answers: answers.iter().map(recorded).collect(),
        unreadable,
    })?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// Parses each message's payload as JSON. Payloads that fail to parse are appended to `unreadable` as text
/// instead.
fn messages<'a>(all: &'a [Message], unreadable: &mut Vec<String>) -> Vec<(&'a Message, Box<RawValue>)> {
    all.iter().filter_map(|message| Some((message, value(&message.2, unreadable)?))).collect()
}

fn recorded<'a>(((at, subject, _), payload): &'a (&Message, Box<RawValue>)) -> RecordedEvent<'a> {
    RecordedEvent { subject: subject.as_str().into(), at: at.to_string().into(), payload }
}

/// Returns the payloads that are JSON. The others are added to `unreadable` as text.
fn values(payloads: &[Vec<u8>], unreadable: &mut Vec<String>) -> Vec<Box<RawValue>> {
    payloads.iter().filter_map(|payload| value(payload, unreadable)).collect()
}

/// Returns a payload as JSON on one line, or adds its beginning to `unreadable`. Replacing line breaks is
/// safe, because JSON has them only between tokens.
fn value(payload: &[u8], unreadable: &mut Vec<String>) -> Option<Box<RawValue>> {
    let text = std::str::from_utf8(payload).ok();
    let value = text.and_then(|text| RawValue::from_string(text.replace(['\n', '\r'], " ")).ok());
    if value.is_none() {
        let excerpt = &payload[..payload.len().min(UNREADABLE_BYTES_MAX)];
        unreadable.push(String::from_utf8_lossy(excerpt).into_owned());
    }
    value
}

#[cfg(test)]
mod tests;
