//! Reads the JSON values of a text of any length with bounded memory.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::base::stamp::parse_wall_ns;

/// The longest line or value, in bytes: a little more than the largest poll that a recording can contain.
pub(crate) const VALUE_BYTES_MAX: usize = crate::observe::epoch::BYTES_MAX + (8 << 20);

/// A sliding window over the input, which always ends at a line boundary.
pub(super) struct ReadBuffer {
    source: BufReader<Box<dyn Read>>,
    pub(super) text: Vec<u8>,
    /// The line number at the start of the buffer.
    pub(super) line: u64,
    /// Whether the end of the input has been reached.
    pub(super) is_last: bool,
}

impl ReadBuffer {
    pub(super) fn new(source: Box<dyn Read>) -> Self {
        Self { source: BufReader::with_capacity(1 << 16, source), text: Vec::new(), line: 1, is_last: false }
    }

    /// Reads more input into the buffer. Returns `false` if a line or a value is longer than
    /// [`VALUE_BYTES_MAX`].
    pub(super) fn grow(&mut self) -> io::Result<bool> {
        let unfinished = self.text.len();
        if unfinished > VALUE_BYTES_MAX {
            return Ok(false);
        }
        let buffered = self.source.fill_buf()?;
        self.is_last = buffered.is_empty();
        // An incomplete value is parsed again from its start, so double the buffer to keep that cheap.
        // Otherwise read only the lines that are already available, to avoid blocking on a pipe.
        let wanted = memchr::memrchr(b'\n', buffered).unwrap_or(0).max(unfinished);
        let wanted = wanted.min(VALUE_BYTES_MAX - unfinished);
        if self.is_last {
            return Ok(true);
        }
        self.source.by_ref().take(wanted as u64).read_to_end(&mut self.text)?;
        let rest = self.source.by_ref().take(VALUE_BYTES_MAX as u64).read_until(b'\n', &mut self.text)?;
        Ok(rest < VALUE_BYTES_MAX)
    }

    /// Discards `bytes` bytes from the front of the buffer. `line` is the line number at which the rest
    /// starts.
    pub(super) fn advance(&mut self, bytes: usize, line: u64) {
        self.text.drain(..bytes);
        self.line = line;
    }
}

/// Whether a reply clearly comes from an endpoint other than `JSZ`. Returns false for a damaged `JSZ` reply.
pub(super) fn is_of_other_endpoint(reply: &RawValue) -> bool {
    /// Fields of `VARZ` and `CONNZ`, `ROUTEZ`, `GATEWAYZ`, `LEAFZ`, `SUBSZ` and `HEALTHZ`.
    const FIELDS: [&str; 6] =
        ["connections", "routes", "outbound_gateways", "leafs", "num_subscriptions", "status"];
    #[derive(Deserialize)]
    struct Envelope {
        statsz: Option<IgnoredAny>,
        #[serde(default)]
        data: BTreeMap<String, IgnoredAny>,
    }
    serde_json::from_str(reply.get()).is_ok_and(|Envelope { statsz, data }| {
        !data.contains_key("meta_cluster")
            && (statsz.is_some() || FIELDS.iter().any(|field| data.contains_key(*field)))
    })
}

/// Copies a JetStream report without its list of streams and consumers, which may exceed the size limit for a
/// server reply.
pub(crate) fn without_accounts(value: &RawValue) -> Box<RawValue> {
    #[derive(Deserialize)]
    struct Report<'a> {
        #[serde(borrow)]
        account_details: Option<&'a RawValue>,
        data: Option<Box<Self>>,
    }
    let text = value.get();
    let shortened = || {
        let report: Report<'_> = serde_json::from_str(text).ok()?;
        let details = report.account_details.or_else(|| report.data?.account_details)?.get();
        let start = details.as_ptr().addr() - text.as_ptr().addr();
        RawValue::from_string([&text[..start], "null", &text[start + details.len()..]].concat()).ok()
    };
    shortened().unwrap_or_else(|| value.to_owned())
}

/// Returns the time at which the server sent this reply, in nanoseconds.
pub(super) fn sent_at(reply: &RawValue) -> Option<i64> {
    #[derive(Deserialize)]
    struct Envelope {
        server: Server,
    }
    #[derive(Deserialize)]
    struct Server {
        time: String,
    }
    parse_wall_ns(&serde_json::from_str::<Envelope>(reply.get()).ok()?.server.time)
}
