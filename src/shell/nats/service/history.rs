//! Handles history requests, which arrive on `<prefix>.history` or wrapped in a request to `<prefix>.alerts`.
//! metawatch itself uses the second form, which works with the permissions of any watcher that offers the
//! service.

use bytes::Bytes;
use serde::Deserialize;

use super::{BUSY, EndpointKind, Request, Requests, service_error, to_json};
use crate::base::stamp::Stamp;
use crate::publish::history::{HistoryQuery, HistoryReply, InvalidTime};

/// The rate limit for history requests, whose replies aren't cached and can be large.
const REPLIES_PER_SECOND: u32 = 16;

#[derive(Deserialize)]
struct HistoryEnvelope {
    history: HistoryQuery,
}

/// Returns the subject and the body for requesting a watcher's incident history.
pub(in crate::shell) fn request(prefix: &str, query: &HistoryQuery) -> (String, Bytes) {
    (format!("{prefix}.alerts"), serde_json::json!({ "history": query }).to_string().into())
}

impl Requests {
    /// Responds to a history request. Any other request is returned to the caller. `look_up` gets the query,
    /// the size limit of the reply, and the current time.
    pub(in crate::shell) fn serve_history(
        &mut self,
        incoming: Request,
        look_up: impl FnOnce(&HistoryQuery, usize, Stamp) -> Result<HistoryReply, InvalidTime>,
    ) -> Option<Request> {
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
            Ok(query) => match look_up(&query, incoming.limit, now) {
                Ok(excerpt) => to_json(&excerpt),
                Err(error) => service_error(400, &format!("since: {error}")),
            },
            Err(_) => service_error(400, r#"write the request like {"since":"24h"}"#),
        };
        incoming.respond(response);
        None
    }
}
