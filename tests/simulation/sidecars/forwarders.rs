//! Runs the real forwarder core on the simulated hosts, with models of the receivers that all forwarders
//! share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde_json::Value;

use super::node::stamp;
use super::story::Story;
use crate::forward::response::HttpResponse;
use crate::forward::{Forward, ForwardRules, Post, Receiver, ReceiverAudience, ReceiverKind, SavedForward};
use crate::message::Heartbeat;
use crate::publish::event::Outgoing;

/// The two simulated receivers: a webhook that deduplicates by idempotency key, and PagerDuty.
pub(super) const PAGERS: [ReceiverAudience; 2] = [ReceiverAudience::Program, ReceiverAudience::Pager];

/// What a watcher publishes.
#[derive(Clone)]
pub(super) enum Message {
    Event(Box<Outgoing>),
    Heartbeat(Box<Heartbeat>),
}

pub(super) struct Forwarder {
    forward: Forward,
    /// The index of the watcher that shares this forwarder's host.
    host: usize,
    /// The messages in transit from each watcher. They stay here while a partition separates that watcher
    /// from this forwarder.
    inbox: BTreeMap<usize, VecDeque<Message>>,
    pub(super) reaches_pagers: bool,
}

/// A page that a receiver opened for a critical incident.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) at: i64,
    pub(super) pager: usize,
    pub(super) summary: String,
}

#[derive(Debug, Default)]
pub(super) struct Pagers {
    keys: BTreeSet<String>,
    /// The open pages, as pairs of receiver index and incident ID.
    pub(super) open: BTreeSet<(usize, String)>,
    pub(super) pages: Vec<Page>,
}

impl Pagers {
    fn receive(&mut self, post: Post, is_over: bool, at: i64) {
        let is_webhook = PAGERS[post.receiver] == ReceiverAudience::Program;
        if is_webhook && !self.keys.insert(post.key.unwrap()) {
            return;
        }
        let body: Value = serde_json::from_str(&post.body).unwrap();
        let key = (post.receiver, body["incident"].as_str().unwrap_or("quiet").to_owned());
        // PagerDuty pages for every alert that it gets, whereas the webhook ignores peer alerts with a
        // `quorum_incident`, because the lost quorum has its own page.
        let is_folded = is_webhook && !body["quorum_incident"].is_null();
        if body["state"] == "resolved" || (is_over && !is_webhook) {
            self.open.remove(&key);
        } else if body["severity"] == "critical" && !is_over && !is_folded && self.open.insert(key) {
            self.pages.push(Page {
                at,
                pager: post.receiver,
                summary: body["summary"].as_str().unwrap().to_owned(),
            });
        }
    }
}

impl Story {
    /// Starts a forwarder on the host of a watcher.
    pub(super) fn start_forwarder(&mut self, host: usize, saved: Option<SavedForward>) {
        let now = stamp(self.now, self.nodes[host].skew);
        let receivers = PAGERS.map(|audience| {
            let mut receiver = Receiver::new(ReceiverKind::Webhook, format!("{audience:?}"));
            receiver.audience = audience;
            receiver
        });
        let rules = ForwardRules { only_firing: false, keep: Duration::from_secs(3_600) };
        let mut forward = Forward::new(receivers.into(), rules, now);
        if let Some(saved) = saved {
            forward.restore(saved, now);
            forward.hold_restored_pages(now);
        }
        self.forwarders.push(Forwarder { forward, host, inbox: BTreeMap::new(), reaches_pagers: true });
    }

    pub(super) fn save_forwarder(&self, which: usize) -> SavedForward {
        self.forwarders[which].forward.save()
    }

    pub(super) fn send_to_forwarders(&mut self, from: usize, message: impl Fn() -> Message) {
        for which in 0..self.forwarders.len() {
            if self.links_stall || self.route(from, self.forwarders[which].host).is_some() {
                self.forwarders[which].inbox.entry(from).or_default().push_back(message());
            }
        }
    }

    pub(super) fn run_forwarders(&mut self) {
        let mut forwarders = std::mem::take(&mut self.forwarders);
        for Forwarder { forward, host, inbox, reaches_pagers } in &mut forwarders {
            let now = stamp(self.now, self.nodes[*host].skew);
            for (from, messages) in inbox.iter_mut().filter(|(from, _)| self.route(**from, *host).is_some()) {
                messages.drain(..).for_each(|message| self.hand_over(message, *from, forward, now));
            }
            forward.handle_timeout(now);
            while let Some(post) = forward.poll_post(now) {
                self.digest.add_post(self.now, &post);
                let (receiver, mut answer) = (post.receiver, HttpResponse::None("timed out".to_owned()));
                if *reaches_pagers {
                    self.pagers.receive(post, forward.is_already_over(receiver), self.now);
                    answer = HttpResponse::Status { code: 200, retry_after: None };
                }
                forward.handle_response(receiver, &answer, now);
            }
        }
        self.forwarders = forwarders;
    }

    fn hand_over(
        &self,
        message: Message,
        from: usize,
        forward: &mut Forward,
        now: crate::base::stamp::Stamp,
    ) {
        match message {
            Message::Event(outgoing) => {
                forward.handle_event(&outgoing.event, &serde_json::to_string(&outgoing.event).unwrap(), now);
            }
            Message::Heartbeat(heartbeat) => {
                let (is_behind, node) = (forward.is_behind(&heartbeat, now), &self.nodes[from]);
                forward.heartbeat(&heartbeat, now);
                if is_behind && node.is_responsive() {
                    let history =
                        node.daemon.history(&forward.query(now), usize::MAX, stamp(self.now, node.skew));
                    forward.catch_up(&history.unwrap(), now);
                }
            }
        }
    }
}
