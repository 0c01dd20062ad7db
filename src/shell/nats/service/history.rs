//! Requests for the history. They come on `<prefix>.history`, or inside a request on `<prefix>.alerts`.
//! metawatch itself asks the second way, which every login that may offer the service allows.

use bytes::Bytes;
use serde::Deserialize;

use super::{BUSY, EndpointKind, Request, Requests, service_error, written};
use crate::publish::history::HistoryQuery;
use crate::watcher::daemon::Daemon;

/// Each reply is written anew, and may be large.
const REPLIES_A_SECOND: u32 = 16;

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
    pub(in crate::shell) fn tell_history(&mut self, asked: Request, daemon: &Daemon) -> Option<Request> {
        let query = match (asked.kind, serde_json::from_slice(&asked.body)) {
            (EndpointKind::Alerts, Ok(HistoryEnvelope { history })) => Ok(history),
            (EndpointKind::History, _) if asked.body.trim_ascii().is_empty() => Ok(HistoryQuery::default()),
            (EndpointKind::History, _) => serde_json::from_slice(&asked.body),
            _ => return Some(asked),
        };
        let now = self.clock.now();
        let second = now.steady_ns() / 1_000_000_000;
        let before = if self.histories.0 == second { self.histories.1 } else { 0 };
        self.histories = (second, before + 1);
        let answer = match query {
            _ if before >= REPLIES_A_SECOND => service_error(429, BUSY),
            Ok(query) => match daemon.history(&query, asked.limit, now) {
                Ok(excerpt) => written(&excerpt),
                Err(error) => service_error(400, &format!("since: {error}")),
            },
            Err(_) => service_error(400, r#"write the request like {"since":"24h"}"#),
        };
        asked.respond(answer);
        None
    }
}
