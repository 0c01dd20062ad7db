//! Requests for the history. They come on `<prefix>.history`, or inside a request on `<prefix>.alerts`.
//! metawatch itself asks the second way, which every login that may offer the service allows.

use bytes::Bytes;
use serde::Deserialize;

use super::{BUSY, EndpointKind, Request, Requests, service_error, to_json};
use crate::publish::history::HistoryQuery;
use crate::watcher::daemon::Daemon;

/// Each reply is written anew, and may be large.
const REPLIES_PER_SECOND: u32 = 16;

#[derive(Deserialize)]
struct HistoryEnvelope {
    history: HistoryQuery,
}

/// Returns the subject and the body of a request.
pub(in crate::shell) fn request(prefix: &str, query: &HistoryQuery) -> (String, Bytes) {
    (format!("{prefix}.alerts"), serde_json::json!({ "history": query }).to_string().into())
}

impl Requests {
    /// Answers a request for the history. Any other request is handed back.
    pub(in crate::shell) fn serve_history(&mut self, incoming: Request, daemon: &Daemon) -> Option<Request> {
        let query = match (incoming.kind, serde_json::from_slice(&incoming.body)) {
            (EndpointKind::Alerts, Ok(HistoryEnvelope { history })) => Ok(history),
            (EndpointKind::History, _) if incoming.body.trim_ascii().is_empty() => {
                Ok(HistoryQuery::default())
            }
            (EndpointKind::History, _) => serde_json::from_slice(&incoming.body),
            _ => return Some(incoming),
        };
        let now = self.clock.now();
        let second = now.steady_ns() / 1_000_000_000;
        let before = if self.history_rate.0 == second { self.history_rate.1 } else { 0 };
        self.history_rate = (second, before + 1);
        let response = match query {
            _ if before >= REPLIES_PER_SECOND => service_error(429, BUSY),
            Ok(query) => match daemon.history(&query, incoming.limit, now) {
                Ok(excerpt) => to_json(&excerpt),
                Err(error) => service_error(400, &format!("since: {error}")),
            },
            Err(_) => service_error(400, r#"write the request like {"since":"24h"}"#),
        };
        incoming.respond(response);
        None
    }
}
