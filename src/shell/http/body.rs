//! HTTP response bodies: fixed content, or a stream of server-sent events.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::base::rejection::Rejection;
use crate::present::report::exposition::Format;
use crate::present::status::metrics;
use crate::present::status_document::StatusDocument;

/// After this long without an update, an SSE comment is sent to keep the connection alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long an event stream lasts. After that, the browser opens another one.
const STREAM_MAX: Duration = Duration::from_secs(3_600);
/// Tells a browser to wait 2,000 ms before it reconnects.
const RETRY: &str = "retry: 2000\n\n";

/// The watcher's status after one poll. It is rendered as JSON, as a server-sent event and as metrics on
/// first use, and each form is cached.
#[derive(Debug, Default)]
pub(super) struct StatusSnapshot {
    document: StatusDocument,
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

    pub(super) fn rejection(&self) -> Option<Rejection> {
        self.document.rejection
    }

    pub(super) fn page(&self, now_ns: i64) -> String {
        self.document.page(now_ns)
    }

    /// Returns the status as JSON.
    pub(super) fn document(&self) -> Bytes {
        self.json.get_or_init(|| self.document.document().into()).clone()
    }

    /// Returns the status as a server-sent event. The JSON contains no line breaks, so it fits on one `data`
    /// line.
    fn event(&self) -> Bytes {
        let event = || {
            let mut text = Vec::new();
            // Report rejected credentials in a separate event, because the status document is still `null`
            // before the first poll.
            if let Some(rejection) = self.rejection().filter(|_| self.document.status.is_none()) {
                text.extend(format!("event: rejection\ndata: \"{}\"\n\n", rejection.as_str()).bytes());
            }
            text.extend_from_slice(b"event: status\ndata: ");
            text.extend_from_slice(&self.document());
            text.extend_from_slice(b"\n\n");
            text.into()
        };
        self.event.get_or_init(event).clone()
    }
}

#[derive(Debug)]
pub(super) enum ResponseBody {
    /// A complete body.
    Full(Option<Bytes>),
    /// A stream of status updates, encoded as server-sent events.
    Events(mpsc::Receiver<Bytes>),
}

impl ResponseBody {
    /// Streams status snapshots as server-sent events. At most one snapshot is queued per client, so a slow
    /// client skips intermediate updates.
    pub(super) fn events(
        mut snapshots: watch::Receiver<Arc<StatusSnapshot>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            #[expect(clippy::disallowed_methods, reason = "a timer of the shell, not a time of the core")]
            let until = Instant::now() + STREAM_MAX;
            if sender.send(RETRY.into()).await.is_err() {
                return;
            }
            snapshots.mark_changed();
            loop {
                let update = tokio::select! {
                    () = sender.closed() => break,
                    () = sleep_until(until) => break,
                    update = timeout(KEEPALIVE_INTERVAL, snapshots.changed()) => update,
                };
                let event = match update {
                    Ok(Ok(())) => snapshots.borrow_and_update().event(),
                    Ok(Err(_)) => break,
                    Err(_) => Bytes::from_static(b": still here\n\n"),
                };
                if sender.send(event).await.is_err() {
                    break;
                }
            }
            drop(permit);
        });
        Self::Events(receiver)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Events(events) => {
                events.poll_recv(context).map(|event| event.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Full(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Self::Events(_) => SizeHint::default(),
        }
    }
}
