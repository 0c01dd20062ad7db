//! HTTP response bodies: fixed content, or a stream of server-sent events.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};

use crate::present::report::exposition::Format;
use crate::present::status::metrics;
use crate::present::status_document::StatusDocument;

/// After this long without an update, an SSE comment is sent to keep the connection alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long an event stream lasts. After that, an `EventSource` opens another one.
const STREAM_MAX: Duration = Duration::from_hours(1);
/// Tells an `EventSource` to wait 2,000 ms before it reconnects.
const RETRY: &str = "retry: 2000\n\n";

/// A complete body, or a stream of server-sent events.
pub(super) type ResponseBody =
    Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

/// The watcher's status after one poll. It is rendered as JSON, as a server-sent event and as metrics on
/// first use, and each form is cached.
#[derive(Debug, Default)]
pub(super) struct StatusSnapshot {
    pub(super) document: StatusDocument,
    json: OnceLock<Bytes>,
    event: OnceLock<Bytes>,
    metrics: [OnceLock<String>; 2],
}

impl StatusSnapshot {
    pub(super) fn new(document: StatusDocument) -> Self {
        Self { document, ..Self::default() }
    }

    /// Returns the metrics as text, including whether the watcher is ready now.
    pub(super) fn metrics(&self, format: Format, ready: bool) -> String {
        let [plain, open] = &self.metrics;
        let text = match format {
            Format::Prometheus => plain,
            Format::OpenMetrics => open,
        };
        let text = text.get_or_init(|| self.document.metrics(format));
        metrics::whole(text, ready, format)
    }

    /// Returns the status as JSON.
    pub(super) fn json(&self) -> Bytes {
        self.json.get_or_init(|| self.document.document().into()).clone()
    }

    /// Returns the status as a server-sent event. The JSON contains no line breaks, so it fits on one `data`
    /// line.
    fn event(&self) -> Bytes {
        let event = || {
            let mut text = Vec::new();
            // Report rejected credentials in a separate event, because the status document is still `null`
            // before the first poll.
            if let Some(rejection) = self.document.rejection.filter(|_| self.document.status.is_none()) {
                text.extend(format!("event: rejection\ndata: \"{}\"\n\n", rejection.as_str()).bytes());
            }
            text.extend_from_slice(b"event: status\ndata: ");
            text.extend_from_slice(&self.json());
            text.extend_from_slice(b"\n\n");
            text.into()
        };
        self.event.get_or_init(event).clone()
    }
}

/// Streams status snapshots as server-sent events. The next snapshot is taken only when the connection has room
/// for it, so a slow client skips intermediate updates. All clients share one copy of each event.
pub(super) fn events(
    mut snapshots: watch::Receiver<Arc<StatusSnapshot>>,
    permit: OwnedSemaphorePermit,
) -> ResponseBody {
    snapshots.mark_changed();
    let updates = stream::unfold((snapshots, permit), async |(mut snapshots, permit)| {
        let event = match timeout(KEEPALIVE_INTERVAL, snapshots.changed()).await {
            Ok(Ok(())) => snapshots.borrow_and_update().event(),
            Ok(Err(_)) => return None,
            Err(_) => Bytes::from_static(b": still here\n\n"),
        };
        Some((event, (snapshots, permit)))
    });
    let events = stream::iter([RETRY.into()]).chain(updates).take_until(sleep(STREAM_MAX));
    Either::Right(StreamBody::new(events.map(|event| Ok(Frame::data(event))).boxed()))
}
