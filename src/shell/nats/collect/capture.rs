//! Keeps the raw replies and server events of one poll, for `--record`.

use crate::base::stamp::Stamp;
use crate::observe::epoch::BYTES_MAX;

/// The raw payloads that arrived in time for one epoch. Together they are limited to [`BYTES_MAX`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Capture {
    /// The name of the server that the collector was connected to.
    pub(crate) connected_to: String,
    /// The replies to `JSZ`.
    pub(crate) replies: Vec<Vec<u8>>,
    /// The replies to `STATSZ`.
    pub(crate) statsz: Vec<Vec<u8>>,
    /// The events: arrival time, subject and payload.
    pub(crate) events: Vec<(Stamp, String, Vec<u8>)>,
    /// How many payloads were omitted because the capture had reached its size limit.
    pub(crate) left_out: u64,
    bytes: usize,
    /// Whether payloads are kept at all.
    is_recording: bool,
}

impl Capture {
    pub(super) fn new(connected_to: String, is_recording: bool) -> Self {
        Self { connected_to, is_recording, ..Self::default() }
    }

    pub(super) fn jsz(&mut self, payload: &[u8]) {
        if self.is_recording && self.has_room(payload) {
            self.replies.push(payload.to_vec());
        }
    }

    pub(super) fn statsz(&mut self, payload: &[u8]) {
        if self.is_recording && self.has_room(payload) {
            self.statsz.push(payload.to_vec());
        }
    }

    pub(super) fn event(&mut self, at: Stamp, subject: &str, payload: &[u8]) {
        if self.is_recording && self.has_room(payload) {
            self.events.push((at, subject.to_owned(), payload.to_vec()));
        }
    }

    fn has_room(&mut self, payload: &[u8]) -> bool {
        self.bytes = self.bytes.saturating_add(payload.len());
        let has_room = self.bytes <= BYTES_MAX;
        self.left_out += u64::from(!has_room);
        has_room
    }
}
