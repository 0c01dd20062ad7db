//! Feeds a file into a pipeline, for `replay` and `--from`. A recording (from `run --record`) is processed as
//! it is read. Bare replies (those outside a recording) are buffered until all have been read, because only
//! the replies to the next request show where an epoch ends.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Cursor, ErrorKind, Read};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::encoding::Encoding;
use super::monitoring_port::LatestResponses;
use super::pasted::{self, Paste};
use super::peer_limit;
use super::values::{ReadBuffer, VALUE_BYTES_MAX, is_of_other_endpoint, sent_at, without_accounts};
use crate::base::failure::{Failure, FailureKind, reason};
use crate::decide::check::Verdict;
use crate::decide::check::source::Source;
use crate::input::recording::items::{InvalidItem, JsonObject, NO_VALUE, item_of};
use crate::input::recording::{
    self, BadLine, BadLines, ENTRIES_MAX, Item, Player, RecordedEpoch, RecordedEpochs, SAMPLED_EPOCHS,
};
use crate::observe::view::RemarkKind;
use crate::pipeline::{Options, Pipeline, Settings, Step};
use crate::publish::event::Outgoing;

/// The limit on the total size of the buffered replies.
const HELD_BYTES_MAX: usize = 128 << 20;
/// How many bytes of a recording may be read ahead to estimate its poll interval.
const READ_AHEAD_BYTES_MAX: usize = 32 << 20;
/// Reading fails after this many unusable lines or values in a row.
const SKIPPED_MAX: u64 = 100_000;
const SUPPORTED_INPUT_HINT: &str = "pass a recording from `metawatch run --record`, the output of `nats server request \
    jetstream` or `curl HOST:8222/jsz`, or an archive from `nats audit gather`. `--from` also reads the output of \
    `nats server report jetstream`";
const SNAPSHOT_CAVEAT: &str = "the file is a single snapshot, so it doesn't show how long a state has lasted, or \
    whether a server that didn't reply was down, slow or never queried";

/// What a file holds, once it is unpacked.
pub(crate) enum Content {
    /// UTF-8 text.
    Text(Box<dyn Read>),
    /// The JetStream reports in an archive from `nats audit gather`.
    Replies(Vec<Box<RawValue>>),
}

/// Receives the events while a replay runs.
pub(crate) trait EventSink {
    /// Handles an event. Returns `false` to stop the replay, for example because the output was closed.
    fn event(&mut self, event: &Outgoing) -> Result<bool, Failure>;
    /// Called after each batch of input, before a read that may block.
    fn pause(&mut self) -> Result<(), Failure>;
}

/// What a file is read for.
pub(crate) enum Purpose<'a> {
    /// The file is replayed to produce alert events. In a recording, replies outside an epoch are skipped,
    /// because they have no poll time.
    Events(&'a mut dyn EventSink),
    Verdict,
}

/// The step, the pipeline and the counters after the last poll in a file has been replayed.
pub(crate) struct PlaybackResult {
    pub(crate) step: Step,
    pub(crate) player: Player,
    /// How many lines could not be read.
    pub(crate) bad_lines: u64,
    /// How many events were passed to the [`EventSink`].
    pub(crate) events: u64,
}

pub(crate) struct InputReader<'a> {
    name: String,
    /// The current time, for input that has none of its own.
    now_ns: i64,
    purpose: Purpose<'a>,
    settings: Settings,
    /// The poll interval. Unless it is set beforehand, it comes from the recording.
    pub(crate) interval: Option<Duration>,
    pub(crate) planned_grace: Option<Duration>,
    warn: &'a mut dyn FnMut(&str),
    /// Whether the sink wants no more events.
    is_closed: bool,
    /// Whether the input is a recording, which is the case if its first readable value is an epoch.
    is_recording: Option<bool>,
    /// Epochs and replies that are buffered until enough input has been read to replay them.
    held: Vec<Box<RawValue>>,
    port_responses: Vec<Box<RawValue>>,
    held_bytes: usize,
    player: Option<Player>,
    last: Option<Step>,
    events: u64,
    bad_lines: BadLines,
    /// The line at which the damaged end of the input begins. Reset if a usable value follows.
    damaged_tail_line: Option<u64>,
    /// Whether text that could not be read may show an outage.
    has_skipped_outage: bool,
    /// Whether the input was too large to parse as pasted text, and was parsed only as JSON.
    is_over_paste_limit: bool,
    /// The worst encoding of the pasted text, and of the text that could not be read.
    encoding: Encoding,
}

impl<'a> InputReader<'a> {
    /// Creates a reader for the file that messages call `name`. `warn` is told about unreadable lines.
    pub(crate) fn new(
        name: String,
        now_ns: i64,
        purpose: Purpose<'a>,
        settings: Settings,
        warn: &'a mut dyn FnMut(&str),
    ) -> Self {
        Self {
            name,
            now_ns,
            purpose,
            settings,
            interval: None,
            planned_grace: None,
            warn,
            is_closed: false,
            is_recording: None,
            held: Vec::new(),
            port_responses: Vec::new(),
            held_bytes: 0,
            player: None,
            last: None,
            events: 0,
            bad_lines: BadLines::default(),
            damaged_tail_line: None,
            has_skipped_outage: false,
            is_over_paste_limit: false,
            encoding: Encoding::Utf8,
        }
    }

    pub(crate) fn read(mut self, content: Content) -> Result<PlaybackResult, Failure> {
        self.play_content(content).map_err(|failure| self.encoding.explain(failure))
    }

    fn play_content(&mut self, content: Content) -> Result<PlaybackResult, Failure> {
        let mut remarks = Vec::new();
        match content {
            Content::Text(text) if self.wants_verdict() => remarks = self.read_paste_or_json(text)?,
            Content::Text(text) => self.read_text(text)?,
            Content::Replies(replies) => self.play_as_one_epoch(&replies)?,
        }
        let responses = self.play_port_responses()?;
        self.bad_lines.end(&self.name, self.warn);
        let Some((mut step, player)) = self.last.take().zip(self.player.take()) else {
            if self.is_over_paste_limit {
                return Err(pasted::too_large(&self.name));
            }
            return Err(self.input_error("contains no readable poll or server reply"));
        };
        // A recording can have NULs after `logrotate` has truncated it, and its later polls supersede them.
        if self.encoding == Encoding::Garbled && self.is_recording != Some(true) {
            let message =
                format!("{} has NUL characters or mixed encodings, which could hide an outage", self.name);
            return Err(Failure::new(FailureKind::Input, message, "pass each part by itself"));
        }
        let is_open = step
            .findings
            .iter()
            .any(|finding| matches!(finding.verdict, Verdict::Unknown | Verdict::Suspect));
        match responses {
            Some(responses) => responses.add_remarks(&mut step),
            None if player.epochs == 1 && is_open => {
                step.remark(RemarkKind::Caveat, SNAPSHOT_CAVEAT.to_owned())
            }
            None => {}
        }
        // Don't warn about skipped text in a recording, where later polls supersede a damaged poll.
        if self.has_skipped_outage && self.is_recording != Some(true) {
            remarks.push((RemarkKind::Warning, pasted::skipped_warning(self.is_over_paste_limit)));
        }
        for (kind, text) in remarks {
            step.remark(kind, text);
        }
        if let Some(line) = self.damaged_tail_line {
            let text = format!(
                "the end of the file, from line {line} on, is cut off or damaged, so this is the state at {}",
                step.view.epoch.closed
            );
            step.remark(RemarkKind::Caveat, text);
        }
        Ok(PlaybackResult { step, player, bad_lines: self.bad_lines.count, events: self.events })
    }

    /// Reads the input as pasted text if possible, and as JSON otherwise. Returns any warnings and notes
    /// about the pasted text.
    fn read_paste_or_json(&mut self, mut text: Box<dyn Read>) -> Result<Vec<(RemarkKind, String)>, Failure> {
        let mut head = Vec::new();
        let mut limited = text.by_ref().take(pasted::BYTES_MAX as u64 + 1);
        limited.read_to_end(&mut head).map_err(|error| unreadable(&self.name, &error))?;
        if head.len() > pasted::BYTES_MAX {
            self.is_over_paste_limit = true;
            self.read_text(Box::new(Cursor::new(head).chain(text)))?;
            return Ok(Vec::new());
        }
        self.encoding = Encoding::of(&head);
        let json = match pasted::read(&head, &self.name)? {
            Some(Paste::Views { responses, remarks }) => {
                self.port_responses = responses;
                return Ok(remarks);
            }
            Some(Paste::Json(unquoted)) => unquoted.into_bytes(),
            None => head,
        };
        // Use only the bytes already read. If stdin is a terminal, another read would block until a second
        // Ctrl-D.
        self.read_text(Box::new(Cursor::new(json)))?;
        Ok(Vec::new())
    }

    fn read_text(&mut self, text: Box<dyn Read>) -> Result<(), Failure> {
        let mut buffer = ReadBuffer::new(text);
        let (mut useful_line, mut skipped_values) = (1_u64, 0_u64);
        while !buffer.is_last && !self.is_closed {
            if !buffer.grow().map_err(|error| unreadable(&self.name, &error))? {
                let (limit, line) = (VALUE_BYTES_MAX >> 20, buffer.line);
                return Err(self.input_error(format_args!(
                    "has a line or value over the limit of {limit} MiB, at line {line}"
                )));
            }
            let (mut items, mut start) = (recording::items(&buffer.text, buffer.line), 0);
            while skipped_values <= SKIPPED_MAX
                && let Some(found) = items.next_value(buffer.is_last)
            {
                skipped_values += 1;
                if self.handle_object(found)? {
                    (useful_line, skipped_values) = (items.line, 0);
                } else {
                    let skipped = &buffer.text[start..items.at];
                    self.has_skipped_outage |= pasted::may_show_outage(skipped);
                    self.encoding = self.encoding.max(Encoding::of(skipped));
                }
                start = items.at;
            }
            let (at, line) = (items.at, items.line);
            if skipped_values.max(line - useful_line) > SKIPPED_MAX {
                return Err(self.input_error(format_args!(
                    "contains no poll or server reply in the {SKIPPED_MAX} lines or values after line {useful_line}, \
                     which is the limit"
                )));
            }
            buffer.advance(at, line);
            if let Purpose::Events(sink) = &mut self.purpose {
                sink.pause()?;
            }
        }
        let has_only_replies = self.wants_verdict() && self.is_recording == Some(false);
        if has_only_replies
            && self.player.is_none()
            && self.held.iter().all(|reply| is_of_other_endpoint(reply))
        {
            let message = format!(
                "{} has server replies with no JetStream information about the meta group's peers, such as the \
                 output of `nats server list --json`",
                self.name
            );
            let hint = "pass the output of `nats server request jetstream` or `nats server report jetstream`";
            return Err(Failure::new(FailureKind::Input, message, hint));
        }
        self.play_held()
    }

    /// Feeds a JSON value to the pipeline, buffers it, or reports it as unreadable. Returns whether the value
    /// was usable.
    fn handle_object(&mut self, object: JsonObject<'_>) -> Result<bool, Failure> {
        let bad = match object {
            Ok((line, value)) => self.handle_value(line, value)?.map(|detail| BadLine { line, detail }),
            Err(bad) => {
                self.damaged_tail_line =
                    self.damaged_tail_line.or((bad.detail != NO_VALUE).then_some(bad.line));
                Some(bad)
            }
        };
        self.damaged_tail_line.take_if(|_| bad.is_none());
        if self.held_bytes > HELD_BYTES_MAX || self.held.len() + self.port_responses.len() > ENTRIES_MAX {
            let (name, limit) = (&self.name, HELD_BYTES_MAX >> 20);
            let message =
                format!("{name} has too many server replies: the limit is {ENTRIES_MAX}, or {limit} MiB");
            let hint = "pass only the end of the file, or use `metawatch run --record`, whose recordings have no size limit";
            return Err(Failure::new(FailureKind::Input, message, hint));
        }
        Ok(bad.inspect(|bad| self.report_unreadable(bad)).is_none())
    }

    /// Handles one JSON value. Returns the reason if the value had to be skipped.
    fn handle_value(&mut self, line: u64, value: &RawValue) -> Result<Option<String>, Failure> {
        match item_of(value, line) {
            Ok(Item::Epoch(epoch)) => self.handle_epoch(&epoch, value)?,
            Ok(Item::Jsz(_) | Item::Statsz(_)) => {
                if *self.is_recording.get_or_insert(false) && !self.wants_verdict() {
                    return Ok(Some(
                        "a server reply outside a recorded poll; use `metawatch check --from` instead"
                            .to_owned(),
                    ));
                }
                self.hold(without_accounts(value));
            }
            Err(InvalidItem::OfMonitoringPort) if self.is_recording.is_none() => {
                let response = without_accounts(value);
                self.held_bytes += response.get().len();
                self.port_responses.push(response);
            }
            // Fail on a poll that was recorded in a newer format. Skipping it would base the verdict on
            // outdated polls.
            Err(newer @ InvalidItem::Newer(_)) => {
                let message = format!("{}, line {line}: {newer}", self.name);
                return Err(Failure::new(
                    FailureKind::Input,
                    message,
                    "use the metawatch version that recorded it, or a newer one",
                ));
            }
            Err(other) => return Ok(Some(other.to_string())),
        }
        Ok(None)
    }

    fn handle_epoch(&mut self, epoch: &RecordedEpoch<'_>, value: &RawValue) -> Result<(), Failure> {
        self.is_recording.get_or_insert(true);
        self.interval = self.interval.or(epoch.interval_ms.map(Duration::from_millis));
        let has_room = self.held.len() < SAMPLED_EPOCHS && self.held_bytes < READ_AHEAD_BYTES_MAX;
        if self.player.is_none() && self.interval.is_none() && has_room {
            self.hold(value.to_owned());
            return Ok(());
        }
        self.play_held()?;
        self.play(epoch)
    }

    fn hold(&mut self, value: Box<RawValue>) {
        self.held_bytes += value.get().len();
        self.held.push(value);
    }

    fn play_held(&mut self) -> Result<(), Failure> {
        let held = std::mem::take(&mut self.held);
        self.held_bytes = 0;
        let mut epochs = RecordedEpochs::default();
        without_other_endpoints(&held)
            .filter_map(|value| item_of(value, 1).ok())
            .for_each(|item| epochs.add(item));
        let mut epochs = epochs.epochs;
        if self.wants_verdict() && self.is_recording == Some(false) {
            // Sort the epochs by time, because an email has its newest part at the top. Date each epoch by
            // its earliest reply. Otherwise, a server whose clock ran ahead before it failed could make an
            // old, healthy epoch sort last.
            epochs.sort_by_cached_key(|epoch| {
                epoch.replies.iter().copied().filter_map(sent_at).min().unwrap_or(i64::MAX)
            });
        }
        self.interval = self.interval.or_else(|| recording::interval(&epochs));
        epochs.iter().try_for_each(|epoch| self.play(epoch))
    }

    fn play_port_responses(&mut self) -> Result<Option<LatestResponses>, Failure> {
        if self.port_responses.is_empty() {
            return Ok(None);
        }
        if self.player.is_some() {
            self.report_unreadable(InvalidItem::OfMonitoringPort);
            self.has_skipped_outage |=
                self.port_responses.iter().any(|it| pasted::may_show_outage(it.get().as_bytes()));
            return Ok(None);
        }
        let new_player = |source| self.new_player(source);
        let responses = LatestResponses::new(&self.port_responses, &self.name, &new_player)?;
        self.player = Some(new_player(responses.source.clone()));
        self.play_as_one_epoch(&responses.leaders)?;
        Ok(Some(responses))
    }

    /// Feeds these replies to the pipeline as a single poll, although the servers were queried one after
    /// another.
    fn play_as_one_epoch(&mut self, replies: &[Box<RawValue>]) -> Result<(), Failure> {
        self.play(&RecordedEpoch {
            replies: replies.iter().map(AsRef::as_ref).collect(),
            ..RecordedEpoch::default()
        })
    }

    fn new_player(&self, source: Source) -> Player {
        let mut settings = self.settings.clone();
        settings.rules.interval = self.interval.unwrap_or(settings.rules.interval);
        let options = Options { source, planned_grace: self.planned_grace, ..Options::default() };
        Player::new(Pipeline::with_options(settings, options), self.now_ns)
    }

    fn play(&mut self, epoch: &RecordedEpoch<'_>) -> Result<(), Failure> {
        peer_limit::check_replies(&epoch.replies, &self.name)?;
        let has_saved_replies = self.wants_verdict() && self.is_recording != Some(true);
        let source = if has_saved_replies { Source::SavedReplies } else { Source::Polls };
        let player = self.player.take().unwrap_or_else(|| self.new_player(source));
        let step = self.last.insert(self.player.insert(player).play(epoch));
        // The view also has the peers that are remembered from earlier polls.
        peer_limit::check(step.view.groups.iter().map(|group| group.peers.len()).sum(), &self.name)?;
        let Purpose::Events(sink) = &mut self.purpose else { return Ok(()) };
        for event in &step.events {
            if !self.is_closed {
                self.events += 1;
                self.is_closed = !sink.event(event)?;
            }
        }
        Ok(())
    }

    fn report_unreadable(&mut self, what: impl Display) {
        self.bad_lines.tell(&format!("{}, {what}", self.name), self.warn);
    }

    fn wants_verdict(&self) -> bool {
        matches!(self.purpose, Purpose::Verdict)
    }

    fn input_error(&self, why: impl Display) -> Failure {
        Failure::new(FailureKind::Input, format!("{} {why}", self.name), SUPPORTED_INPUT_HINT)
    }
}

/// Drops a server's replies from other endpoints if its `JSZ` reply is present too. All endpoints use the
/// same envelope, so the other replies would be read as contradictory `JSZ` replies.
fn without_other_endpoints(values: &[Box<RawValue>]) -> impl Iterator<Item = &RawValue> {
    #[derive(Deserialize)]
    struct Envelope {
        server: Server,
        data: Data,
    }
    #[derive(Deserialize)]
    struct Server {
        id: String,
    }
    #[derive(Deserialize)]
    struct Data {
        config: Option<IgnoredAny>,
        meta_cluster: Option<IgnoredAny>,
        disabled: Option<IgnoredAny>,
    }
    let sender = |value: &RawValue, of_report: bool| {
        let Envelope { server, data } = serde_json::from_str(value.get()).ok()?;
        (data.config.or(data.meta_cluster).or(data.disabled).is_some() == of_report).then_some(server.id)
    };
    let reporting: BTreeSet<String> = values.iter().filter_map(|value| sender(value, true)).collect();
    let values = values.iter().map(|value| &**value);
    values.filter(move |value| sender(value, false).is_none_or(|id| !reporting.contains(&id)))
}

/// Returns the failure for an input file that cannot be read, with a hint.
pub(crate) fn unreadable(name: &str, error: &io::Error) -> Failure {
    let hint = if error.kind() == ErrorKind::InvalidData {
        "recover the readable part and use that: `gzip -dc FILE > RECORDING`"
    } else if error.kind() == ErrorKind::FileTooLarge {
        "if this is the right file, unpack it first"
    } else {
        "pass the path of a file that this user can read, or - for stdin"
    };
    let why = if error.raw_os_error().is_some() { reason(error) } else { error.to_string() };
    Failure::new(FailureKind::Io, format!("cannot read {name}: {why}"), hint)
}
