//! Models of the receivers. Each reads the HTTP request bodies that the real one would get, and knows which
//! pages are open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;

use super::super::node::stamp;
use crate::base::stamp::parse_wall_ns;
use crate::forward::message::Message;
use crate::forward::{Post, ReceiverAudience, ReceiverKind};

pub(super) const QUIET: &str = "MetawatchQuiet";
/// How many events PagerDuty accepts for one routing key in a minute.
const EVENTS_IN_A_MINUTE: usize = 120;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receiver {
    PagerDuty,
    Alertmanager,
    /// A webhook that deduplicates by `Idempotency-Key`.
    Webhook,
}

impl Receiver {
    pub(super) const ALL: [Self; 3] = [Self::PagerDuty, Self::Alertmanager, Self::Webhook];

    pub(super) fn kind(self) -> ReceiverKind {
        match self {
            Self::Alertmanager => ReceiverKind::Alertmanager,
            Self::PagerDuty | Self::Webhook => ReceiverKind::Webhook,
        }
    }

    pub(super) fn audience(self) -> ReceiverAudience {
        match self {
            Self::PagerDuty => ReceiverAudience::Pager,
            Self::Alertmanager | Self::Webhook => ReceiverAudience::Program,
        }
    }
}

/// An HTTP post from the forwarder on one host to a receiver.
pub(super) struct Request {
    pub(super) host: usize,
    pub(super) post: Post,
    pub(super) is_over: bool,
}

impl Request {
    pub(super) fn receiver(&self) -> Receiver {
        Receiver::ALL[self.post.receiver]
    }
}

#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) check: String,
    /// The name of the affected peer. If there is none, this is empty or the name of the group.
    pub(super) peer: String,
    pub(super) summary: String,
    /// When Alertmanager expires the alert (`endsAt`), in nanoseconds since 1970.
    ends_ns: i64,
    /// The hosts whose forwarders have posted this page and still have it in their state, and so can resolve
    /// it.
    pub(super) known_to: BTreeSet<usize>,
}

impl Page {
    fn new(check: &Value, peer: &Value, summary: &Value) -> Self {
        let [check, peer, summary] = [check, peer, summary].map(|it| text(it).to_owned());
        Self { check, peer, summary, ends_ns: i64::MAX, known_to: BTreeSet::new() }
    }
}

#[derive(Default)]
pub(super) struct Receivers {
    /// The open pages, by receiver and deduplication key.
    pub(super) open: BTreeMap<(Receiver, String), Page>,
    /// How many pages each receiver has opened.
    pub(super) opened: BTreeMap<Receiver, usize>,
    /// The pages that were opened or resolved in this tick.
    pub(super) changes: Vec<PageChange>,
    /// The pages that PagerDuty accepted but then discarded, through a maintenance window or a manual
    /// resolution, by deduplication key.
    pub(super) forgotten: BTreeMap<String, Page>,
    pub(super) is_in_maintenance: bool,
    pub(super) was_over_rate_limit: bool,
    /// The times of the events that PagerDuty accepted in the last minute, for its rate limit.
    accepted_at: VecDeque<i64>,
    webhook_keys: BTreeSet<String>,
}

pub(super) struct PageChange {
    /// The host whose forwarder opened or resolved the page.
    pub(super) host: usize,
    pub(super) receiver: Receiver,
    pub(super) page: Page,
    pub(super) opens: bool,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Receivers {
    /// Handles a post, and returns log lines about the pages that it opened or resolved.
    pub(super) fn handle(&mut self, request: &Request, now: i64) -> Vec<String> {
        let Request { post, is_over, .. } = request;
        match request.receiver() {
            Receiver::PagerDuty => {
                let body = Message::new(post.document.as_ref().unwrap(), *is_over).for_pagerduty("key");
                self.handle_at_pagerduty(request, &serde_json::from_str(&body).unwrap()).into_iter().collect()
            }
            Receiver::Alertmanager => {
                let alerts: Vec<Value> = serde_json::from_str(&post.body).unwrap();
                alerts.iter().filter_map(|alert| self.handle_at_alertmanager(request, alert, now)).collect()
            }
            Receiver::Webhook => {
                let done = self.handle_at_webhook(request, &serde_json::from_str(&post.body).unwrap());
                done.map(|done| format!("{done} by {}", post.key.as_ref().unwrap())).into_iter().collect()
            }
        }
    }

    /// Returns whether PagerDuty's rate limit allows another event, and if so, counts the event.
    pub(super) fn is_within_rate_limit(&mut self, now: i64) -> bool {
        self.accepted_at.retain(|at| now < at + 60_000);
        let is_within = self.accepted_at.len() < EVENTS_IN_A_MINUTE;
        self.accepted_at.extend(is_within.then_some(now));
        self.was_over_rate_limit |= !is_within;
        is_within
    }

    /// Resolves all pages at PagerDuty, as a person might. Reopening them doesn't count as duplicate pages.
    pub(super) fn resolve_all_at_pagerduty(&mut self) {
        let opened = self.opened.entry(Receiver::PagerDuty).or_default();
        for ((at, key), page) in std::mem::take(&mut self.open) {
            if at == Receiver::PagerDuty {
                *opened = opened.saturating_sub(1);
                self.forgotten.insert(key, page);
            } else {
                self.open.insert((at, key), page);
            }
        }
    }

    fn handle_at_pagerduty(&mut self, request: &Request, body: &Value) -> Option<String> {
        let (key, payload) = (text(&body["dedup_key"]), &body["payload"]);
        self.forgotten.remove(key);
        match text(&body["event_action"]) {
            "trigger" => {
                let page = Page::new(&payload["class"], &payload["source"], &payload["summary"]);
                if self.is_in_maintenance && !self.open.contains_key(&(Receiver::PagerDuty, key.to_owned())) {
                    self.forgotten.insert(key.to_owned(), page);
                    return Some(format!("DROPS {key}"));
                }
                self.fire(request, key, page)
            }
            "resolve" => self.resolve(request, key),
            other => panic!("PagerDuty knows no action {other}"),
        }
    }

    /// Handles one alert as Alertmanager would. It pages only if it matches the route in
    /// `examples/deploy/alertmanager.yml`.
    fn handle_at_alertmanager(&mut self, request: &Request, alert: &Value, now: i64) -> Option<String> {
        let labels = &alert["labels"];
        let name = text(&labels["alertname"]);
        let is_ours = ["META_", "SERVER_", "METAWATCH_", "Metawatch"].iter().any(|it| name.starts_with(it));
        if !is_ours || labels["severity"] != "critical" || !text(&labels["quorum_incident"]).is_empty() {
            return None;
        }
        let (key, ends_ns) = (labels.to_string(), parse_wall_ns(text(&alert["endsAt"])).unwrap());
        if ends_ns <= stamp(now, 0).wall_ns() {
            return self.resolve(request, &key);
        }
        let page = Page::new(&labels["alertname"], &labels["peer"], &alert["annotations"]["summary"]);
        self.fire(request, &key, Page { ends_ns, ..page })
    }

    /// Models a webhook that follows the manual: it ignores repeated idempotency keys, events about faults
    /// that are already over, and peer alerts that a lost-quorum page covers.
    fn handle_at_webhook(&mut self, request: &Request, body: &Value) -> Option<String> {
        let is_quiet = body["type"] == "io.metawatch.forward.v1.quiet";
        let key = if is_quiet {
            format!("quiet.{}", text(&body["system"]))
        } else {
            text(&body["incident"]).to_owned()
        };
        if !self.webhook_keys.insert(request.post.key.clone().unwrap()) {
            if let Some(page) = self.open.get_mut(&(Receiver::Webhook, key)) {
                page.known_to.insert(request.host);
            }
            return None;
        }
        if request.is_over {
            return None;
        }
        if body["state"] == "resolved" {
            return self.resolve(request, &key);
        }
        if body["severity"] != "critical" || !body["quorum_incident"].is_null() {
            return None;
        }
        let check = if is_quiet { &Value::from(QUIET) } else { &body["check"] };
        let names = [&body["peer"]["name"], &body["peer"]["id"], &body["name"]];
        let peer = names.into_iter().find(|name| name.is_string()).unwrap_or(&Value::Null);
        self.fire(request, &key, Page::new(check, peer, &body["summary"]))
    }

    /// Opens or refreshes a page. Returns a log line if the page is new.
    fn fire(&mut self, request: &Request, key: &str, mut page: Page) -> Option<String> {
        let receiver = request.receiver();
        if let Some(open) = self.open.get_mut(&(receiver, key.to_owned())) {
            open.ends_ns = open.ends_ns.max(page.ends_ns);
            open.known_to.insert(request.host);
            return None;
        }
        let line = format!("OPENS {key} ({})", page.summary);
        page.known_to.insert(request.host);
        self.changes.push(PageChange { host: request.host, receiver, page: page.clone(), opens: true });
        self.open.insert((receiver, key.to_owned()), page);
        *self.opened.entry(receiver).or_default() += 1;
        Some(line)
    }

    /// Resolves a page. Returns a log line if the page was open.
    fn resolve(&mut self, request: &Request, key: &str) -> Option<String> {
        let receiver = request.receiver();
        let page = self.open.remove(&(receiver, key.to_owned()))?;
        self.changes.push(PageChange { host: request.host, receiver, page, opens: false });
        Some(format!("ENDS {key}"))
    }

    /// Resolves Alertmanager's alerts whose `endsAt` has passed, and returns their labels.
    pub(super) fn expire(&mut self, now: i64) -> Vec<String> {
        let now_ns = stamp(now, 0).wall_ns();
        let mut expired = Vec::new();
        self.open.retain(|(_, key), page| {
            expired.extend((page.ends_ns <= now_ns).then(|| key.clone()));
            page.ends_ns > now_ns
        });
        expired
    }

    /// A restart loses Alertmanager's alerts. Its notification log survives, so re-sending them doesn't page
    /// again.
    pub(super) fn restart_alertmanager(&mut self) {
        let before = self.open.len();
        self.open.retain(|(receiver, _), _| *receiver != Receiver::Alertmanager);
        let opened = self.opened.entry(Receiver::Alertmanager).or_default();
        *opened = opened.saturating_sub(before - self.open.len());
    }

    pub(super) fn forget_host(&mut self, host: usize) {
        self.open.values_mut().for_each(|page| page.known_to.retain(|known| *known != host));
    }
}

#[test]
fn alertmanager_model_matches_example_route() {
    let route = include_str!("../../../../examples/deploy/alertmanager.yml");
    let matchers = r#"['alertname=~"(META|SERVER|METAWATCH)_[0-9]+|Metawatch.+"', 'severity="critical"', 'quorum_incident=""']"#;
    assert!(route.contains(matchers));
}
