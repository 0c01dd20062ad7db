//! Everything that a watcher serves over HTTP after an epoch: the status document and the metrics.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::assets::AssetOverview;
use super::page;
use super::report::exposition::{Exposition, Format};
use super::report::prometheus;
use super::status::numbers::Numbers;
use super::status::{SystemStatus, WatcherStatus, metrics};
use crate::base::rejection::Rejection;
use crate::publish::history::Situation;

/// The data behind the status page, `/status.json`, `/events` and `/metrics`.
#[derive(Debug, Default)]
pub(crate) struct StatusDocument {
    pub(crate) status: Option<SystemStatus>,
    /// Set while the servers reject the watcher's credentials. The status page needs this even before the first
    /// poll, when there is no status.
    pub(crate) rejection: Option<Rejection>,
    /// What to do if no server responds. A watcher that starts during such an outage has no status.
    pub(crate) outage_advice: String,
    /// A copy of the active watcher's status. A reserve watcher doesn't poll, so it serves this copy. The
    /// copy is never used for metrics.
    pub(crate) relayed: Option<Arc<RelayedStatus>>,
    pub(crate) numbers: Option<Numbers>,
    pub(crate) situations: Vec<Situation>,
}

/// The content of the active watcher's status page. It is sent to reserve watchers, which don't poll and so
/// have no status of their own.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayedStatus {
    document: Map<String, Value>,
    text: String,
}

impl RelayedStatus {
    pub(crate) fn outage_advice(&self) -> Option<&str> {
        self.document.get("outage_advice")?.as_str()
    }
}

impl StatusDocument {
    /// Returns the document for `/status.json` and `/events`: one line, which is `null` if there is no
    /// status.
    pub(crate) fn document(&self) -> String {
        let Some((relayed, own)) = self.relayed.as_ref().zip(self.numbers.clone()) else {
            return serde_json::to_string(&self.status).unwrap_or_else(|_| "null".to_owned());
        };
        // The `watcher` field must describe the watcher that serves the request, so move the active watcher's
        // details to the `source` field.
        let Numbers { monitor, since, totals, publishing, .. } = own;
        let watcher =
            WatcherStatus { monitor, since: since.to_string(), totals, publishing: Some(publishing) };
        let mut document = relayed.document.clone();
        let source = document.insert("watcher".to_owned(), json!(watcher));
        document.insert("source".to_owned(), source.into());
        Value::Object(document).to_string()
    }

    fn assets(&self) -> &AssetOverview {
        self.status.as_ref().and_then(|status| status.assets.as_ref()).unwrap_or(AssetOverview::NONE)
    }

    /// Returns the plain text that the status page shows when JavaScript is disabled.
    fn text(&self, now_ns: i64) -> String {
        if let Some(relayed) = &self.relayed {
            return relayed.text.clone();
        }
        let status = self.status.clone().map(|mut status| {
            status.note_assets(self.assets());
            Arc::new(status)
        });
        page::text(status, self.rejection, now_ns)
    }

    pub(crate) fn page(&self, now_ns: i64) -> String {
        let (document, text) = (self.document(), self.text(now_ns));
        page::render_html(&document, &text, self.rejection, &self.outage_advice)
    }

    /// Returns this watcher's status in the form that is sent to reserve watchers, or `None` if it has no
    /// status.
    pub(crate) fn to_relay(&self, now_ns: i64) -> Option<RelayedStatus> {
        let Ok(Value::Object(document)) = serde_json::to_value(&self.status) else { return None };
        Some(RelayedStatus { document, text: self.text(now_ns) })
    }

    /// Returns the text for `/metrics`, except `metawatch_ready`, which is appended for each scrape.
    pub(crate) fn metrics(&self, format: Format) -> String {
        let numbers = self.numbers.as_ref();
        let mut page = Exposition::new(format);
        metrics::write(&mut page, numbers, env!("CARGO_PKG_VERSION"));
        if let Some(seen) = numbers.and_then(|numbers| numbers.seen.as_ref()) {
            let help = "Whether the peer has a critical META_001 alert. It is 0 during a planned stop.";
            page.gauge("metawatch_meta_peer_critical", help)
                .samples(seen.peers.iter().map(|peer| (peer.labels(), u8::from(peer.is_critical))));
            prometheus::of_assets(&mut page, self.assets(), &seen.groups);
        }
        page.into_open_text()
    }
}
