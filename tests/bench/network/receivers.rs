//! One HTTP server that mocks three pagers: PagerDuty's Events API, a plain webhook that deduplicates by
//! idempotency key, and the receiver of a real Alertmanager.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The names of the mock pagers, which are also their URL paths.
pub(crate) const PAGERS: [&str; 3] = ["pagerduty", "webhook", "alertmanager"];

/// An alert that went from closed to firing at a pager.
#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) at: Instant,
    pub(crate) pager: &'static str,
    /// `false` for a warning, which wakes nobody.
    pub(crate) is_critical: bool,
    pub(crate) check: String,
    pub(crate) peer: String,
    pub(crate) summary: String,
    /// The summaries of further alerts under the same key, which join the open incident without a new page.
    pub(crate) later_entries: Vec<String>,
    pub(crate) resolved_at: Option<Instant>,
    /// The pager's deduplication key.
    key: String,
}

struct Received {
    pages: Vec<Page>,
    /// The notification that opened or escalated each open alert, by pager name and by that pager's
    /// deduplication key.
    open: BTreeMap<(&'static str, String), Page>,
    idempotency_keys: BTreeSet<String>,
    /// The incident IDs of the META_006 alerts that the webhook has received.
    lost_quorums: BTreeSet<String>,
    /// The documents that the webhook has received, without duplicates.
    events: Vec<Value>,
    log: File,
}

pub(crate) struct Receivers {
    pub(crate) port: u16,
    received: Arc<Mutex<Received>>,
    _server: JoinSet<()>,
}

impl Receivers {
    /// Starts the server, which writes every request to `log`.
    pub(crate) async fn start(log: &Path) -> io::Result<Self> {
        let listener = TcpListener::bind("0.0.0.0:0").await?;
        let (port, log) = (listener.local_addr()?.port(), File::create(log)?);
        let received = Received {
            pages: Vec::new(),
            open: BTreeMap::new(),
            idempotency_keys: BTreeSet::new(),
            lost_quorums: BTreeSet::new(),
            events: Vec::new(),
            log,
        };
        let (received, mut server) = (Arc::new(Mutex::new(received)), JoinSet::new());
        let shared = received.clone();
        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, shared.clone()));
            }
        });
        Ok(Self { port, received, _server: server })
    }

    pub(crate) fn note(&self, text: &str) {
        lock(&self.received).note(text);
    }

    pub(crate) fn events(&self) -> Vec<Value> {
        lock(&self.received).events.clone()
    }

    pub(crate) fn have_open_pages(&self) -> bool {
        lock(&self.received).open.values().any(|page| page.is_critical)
    }

    pub(crate) fn open_pages(&self) -> Vec<Page> {
        lock(&self.received).open.values().filter(|page| page.is_critical).cloned().collect()
    }

    pub(crate) fn all_have_an_open_page(&self) -> bool {
        let received = lock(&self.received);
        PAGERS.iter().all(|pager| received.open.values().any(|page| page.pager == *pager && page.is_critical))
    }

    /// Forgets the webhook's open lost-quorum alerts (META_006). When a host is replaced, the IDs of the
    /// incidents that it opened are lost with its state, so no forwarder can resolve them at a plain webhook.
    pub(crate) fn forget_lost_quorum_at_webhook(&self) {
        let Received { open, lost_quorums, .. } = &mut *lock(&self.received);
        open.retain(|(pager, key), _| *pager != PAGERS[1] || !lost_quorums.contains(key));
    }

    /// Returns the pages received since the last call and the deduplication keys of the pages that are still
    /// open, and clears both lists.
    pub(crate) fn take(&self) -> (Vec<Page>, Vec<(&'static str, String)>) {
        let mut received = lock(&self.received);
        let open = std::mem::take(&mut received.open).into_iter().filter(|(_, page)| page.is_critical);
        (std::mem::take(&mut received.pages), open.map(|(key, _)| key).collect())
    }
}

fn lock(received: &Mutex<Received>) -> MutexGuard<'_, Received> {
    received.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn serve(stream: TcpStream, received: Arc<Mutex<Received>>) -> io::Result<()> {
    let sender = stream.peer_addr()?.ip();
    let (mut stream, mut request, mut line) = (BufReader::new(stream), String::new(), String::new());
    stream.read_line(&mut request).await?;
    let mut headers = BTreeMap::new();
    while stream.read_line(&mut line).await? > 2 {
        headers
            .extend(line.split_once(':').map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())));
        line.clear();
    }
    let mut body = vec![0; headers.get("content-length").and_then(|length| length.parse().ok()).unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let (key, is_over) = (headers.remove("idempotency-key"), headers.contains_key("metawatch-already-over"));
    {
        let mut received = lock(&received);
        received.note(&format!("{sender} {} key={key:?} over={is_over} {body}", request.trim()));
        match request.split(' ').take(2).collect::<Vec<_>>()[..] {
            ["POST", "/pagerduty"] => received.at_pagerduty(&body),
            ["POST", "/webhook"] => received.at_webhook(&body, key.unwrap_or_default(), is_over),
            ["POST", "/alertmanager"] => received.behind_alertmanager(&body),
            _ => {}
        }
    }
    stream.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").await
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Received {
    fn note(&mut self, text: &str) {
        writeln!(self.log, "{} {text}", humantime::format_rfc3339_millis(SystemTime::now())).ok();
    }

    fn at_pagerduty(&mut self, body: &Value) {
        let (key, alert) = ((PAGERS[0], text(&body["dedup_key"])), &body["payload"]);
        if body["event_action"] == "trigger" {
            self.fire(key, true, [&alert["class"], &alert["source"], &alert["summary"]]);
        } else {
            self.resolve(&key);
        }
    }

    fn at_webhook(&mut self, body: &Value, idempotency_key: String, is_over: bool) {
        if !self.idempotency_keys.insert(idempotency_key) {
            return;
        }
        self.events.push(body.clone());
        // Track open alerts by incident ID. The alert about missing heartbeats has none, so use its system ID
        // instead.
        let key = (PAGERS[1], text(body.get("incident").unwrap_or(&body["system"])));
        self.lost_quorums.extend((body["check"] == "META_006").then(|| key.1.clone()));
        if body["state"] == "resolved" {
            self.resolve(&key);
        } else if body["state"] == "firing" && !is_over && body["quorum_incident"].is_null() {
            let peer = body.pointer("/peer/name").unwrap_or(&body["name"]);
            self.fire(key, body["severity"] == "critical", [&body["check"], peer, &body["summary"]]);
        }
    }

    fn behind_alertmanager(&mut self, body: &Value) {
        let key = (PAGERS[2], text(&body["groupKey"]));
        match body["alerts"].as_array().into_iter().flatten().find(|alert| alert["status"] == "firing") {
            Some(alert) => {
                let labels = &alert["labels"];
                self.fire(
                    key,
                    // The shipped route sends some warnings to `notice`, which wakes nobody.
                    body["receiver"] != "notice",
                    [&labels["alertname"], &labels["peer"], &alert["annotations"]["summary"]],
                );
            }
            None => self.resolve(&key),
        }
    }

    fn resolve(&mut self, key: &(&'static str, String)) {
        self.open.remove(key);
        for page in self.pages.iter_mut().filter(|page| page.pager == key.0 && page.key == key.1) {
            page.resolved_at.get_or_insert_with(Instant::now);
        }
    }

    fn fire(&mut self, key: (&'static str, String), is_critical: bool, words: [&Value; 3]) {
        let (pager, [check, peer, summary]) = (key.0, words.map(text));
        if self.open.get(&key).map(|page| page.is_critical) < Some(is_critical) {
            let page = Page {
                at: Instant::now(),
                pager,
                is_critical,
                check,
                peer,
                summary,
                later_entries: Vec::new(),
                resolved_at: None,
                key: key.1.clone(),
            };
            self.open.insert(key, page.clone());
            self.pages.push(page);
        } else if let Some(page) = self.open.get_mut(&key) {
            page.later_entries.push(summary);
        }
    }
}
