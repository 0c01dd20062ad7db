//! Drives the real core of each forwarder as `shell::forward` does.

use std::time::Duration;

use super::super::node::stamp;
use super::faults::Fault;
use super::network::{Connection, ConnectionChange, HostView, Message};
use super::receivers::{Receiver, Request};
use super::site::{Site, TICK};
use crate::base::stamp::Stamp;
use crate::forward::response::HttpResponse;
use crate::forward::{ConnectionStatus, Forward, ForwardRules};
use crate::simulation::digest::payload;

/// The shortest time between two writes of the state file.
const SAVES_EVERY: i64 = 1_000;
/// After this long without a heartbeat, a forwarder fails over to a server that receives heartbeats, if there
/// is one.
const FAILOVER_AFTER: i64 = 7_000;
/// When TCP sends and retransmits its SYN, in milliseconds after the start of a connection attempt.
const SYN_SENT_AFTER: [i64; 4] = [0, 1_000, 3_000, 7_000];
const CONNECT_MAX: i64 = 9_000;

#[derive(Default)]
pub(super) struct Forwarder {
    pub(super) process: Option<ForwarderProcess>,
    pub(super) state_file: Option<String>,
}

pub(super) struct ForwarderProcess {
    forward: Forward,
    pub(super) connection: Connection,
    last_heartbeat_at: i64,
    wake_at: Option<Stamp>,
    /// The revision of the forwarder's state that was last saved, and the time of that write.
    saved: (u64, i64),
    posts: Vec<OpenPost>,
}

struct OpenPost {
    request: Request,
    began: i64,
}

impl Site {
    pub(super) fn start_forwarder(&mut self, host: usize) {
        let now = self.stamp(host);
        self.judge.started_at.insert(host, self.story.now);
        let receivers = Receiver::ALL.map(|it| {
            let mut receiver = crate::forward::Receiver::new(it.kind(), format!("{it:?}"));
            (receiver.fingerprint, receiver.audience) = (format!("{it:?}"), it.audience());
            receiver
        });
        let rules = ForwardRules { only_firing: false, keep: Duration::from_millis(self.setup.keep as u64) };
        let mut forward = Forward::new(receivers.into(), rules, now);
        if let Some(saved) = &self.forwarders[host].state_file {
            forward.restore(serde_json::from_str(saved).unwrap(), now);
            forward.hold_restored_pages(now);
        }
        forward.set_connection_status(ConnectionStatus::NeverConnected, now);
        self.forwarders[host].process = Some(ForwarderProcess {
            forward,
            connection: Connection::default(),
            last_heartbeat_at: self.story.now,
            wake_at: Some(now),
            saved: (0, 0),
            posts: Vec::new(),
        });
    }

    pub(super) fn forwarder_runs(&self, host: usize) -> bool {
        self.forwarders[host].process.is_some() && !self.faults.contains(&Fault::HostFreezes(host))
    }

    pub(super) fn run_forwarder(&mut self, host: usize) {
        if !self.forwarder_runs(host) {
            return;
        }
        let (mut process, now) = (self.forwarders[host].process.take().unwrap(), self.stamp(host));
        let has_input = self.send_posts(host, &mut process) | self.feed(host, &mut process);
        let ForwarderProcess { forward, wake_at, saved, posts, .. } = &mut process;
        if has_input || wake_at.is_some_and(|at| now.has_reached(at)) {
            if forward.next_wake(now).is_some_and(|at| now.has_reached(at)) {
                forward.handle_timeout(now);
            }
            while let Some(post) = forward.poll_post(now) {
                self.story.digest.add_post(self.story.now, &post);
                let request = Request { host, is_over: forward.is_already_over(post.receiver), post };
                posts.push(OpenPost { request, began: self.story.now + TICK });
            }
            *wake_at = forward.next_wake(now);
        }
        let is_due = forward.revision() != saved.0 && self.story.now >= saved.1 + SAVES_EVERY;
        if is_due && !self.faults.contains(&Fault::DiskBreaks(host)) {
            *saved = (forward.revision(), self.story.now);
            self.story.digest.add(|| payload(&forward.save()));
            self.forwarders[host].state_file = Some(serde_json::to_string(&forward.save()).unwrap());
        }
        self.forwarders[host].process = Some(process);
    }

    /// Advances a forwarder's in-flight HTTP posts. Returns whether any of them has completed.
    fn send_posts(&mut self, host: usize, process: &mut ForwarderProcess) -> bool {
        let (now, before) = (self.stamp(host), process.posts.len());
        process.posts.retain(|open| {
            let Some(answer) = self.answer(open) else { return true };
            let number = open.request.post.receiver;
            process.forward.handle_response(number, &answer, now);
            if let HttpResponse::Status { .. } = answer {
                // Give the forwarder the receiver's clock in whole seconds, as an HTTP `Date` header would.
                let clock_ns = stamp(self.story.now, 0).wall_ns();
                process.forward.set_clock(number, clock_ns - clock_ns % 1_000_000_000, now);
            }
            false
        });
        process.posts.len() < before
    }

    /// Returns the receiver's response, or `None` while the post is still in flight.
    fn answer(&mut self, OpenPost { request, began }: &OpenPost) -> Option<HttpResponse> {
        let (host, receiver, waited) = (request.host, request.receiver(), self.story.now - began);
        let failed = |why: &str| HttpResponse::None(why.to_owned());
        let answer = if waited >= CONNECT_MAX {
            failed("timed out")
        } else if !SYN_SENT_AFTER.contains(&waited) || self.drops_packets(host, receiver) {
            return None;
        } else if self.is_down(receiver) {
            failed("connection refused")
        } else if let Some(status) = self.pending_failures.remove(&(host, receiver)) {
            self.judge.record_failed_post(host, receiver);
            status.map_or_else(|| failed("closed"), |code| HttpResponse::Status { code, retry_after: None })
        } else if receiver == Receiver::PagerDuty && !self.receivers.is_within_rate_limit(self.story.now) {
            // Unlike other failed posts, a 429 doesn't extend the deadline for paging, because the forwarders
            // caused it by posting too often.
            HttpResponse::Status { code: 429, retry_after: None }
        } else {
            self.judge.record_accepted_post(receiver, began - TICK);
            let changes = self.receivers.handle(request, self.story.now);
            changes
                .into_iter()
                .for_each(|it| self.note(format!("forwarder {} to {receiver:?}: {it}", host + 1)));
            return Some(HttpResponse::Status { code: 200, retry_after: None });
        };
        self.note(format!("forwarder {} to {receiver:?}: {}", host + 1, answer.in_words().0));
        Some(answer)
    }

    /// Passes connection changes and received messages to the forwarder. Returns whether there were any.
    fn feed(&self, host: usize, process: &mut ForwarderProcess) -> bool {
        let (view, now) = (self.view(host), self.stamp(host));
        let is_heartbeat_overdue = self.story.now >= process.last_heartbeat_at + FAILOVER_AFTER;
        let better =
            is_heartbeat_overdue.then(|| self.server_with_heartbeats(&view, &process.connection)).flatten();
        let change = process.connection.maintain(&view, better, self.story.now);
        match change {
            Some(ConnectionChange::Lost) => {
                process.forward.set_connection_status(ConnectionStatus::Lost, now)
            }
            Some(ConnectionChange::Made) => {
                process.forward.set_connection_status(ConnectionStatus::Up, now);
                self.query_history(host, process);
            }
            None => {}
        }
        let mut envelopes = process.connection.receive(&view);
        // Like `shell::forward`, read all pending alerts before any heartbeat.
        envelopes.sort_by_key(|envelope| matches!(*envelope.message, Message::Heartbeat(..)));
        for envelope in &envelopes {
            match &*envelope.message {
                Message::Event(event, payload) => drop(process.forward.handle_event(event, payload, now)),
                Message::Heartbeat(heartbeat) => {
                    process.last_heartbeat_at = self.story.now;
                    let is_behind = process.forward.is_behind(heartbeat, now);
                    process.forward.heartbeat(heartbeat, now);
                    if is_behind {
                        self.query_history(host, process);
                    }
                }
                Message::Peer(_) | Message::Announcement(..) => {}
            }
        }
        change.is_some() || !envelopes.is_empty()
    }

    /// Whether a message published on `server` currently reaches this watcher.
    fn reaches_watcher(&self, server: usize, watcher: usize) -> bool {
        self.story.nodes[watcher].is_responsive()
            && self.server_of_watcher(watcher).is_some_and(|own| self.servers.responds(server, own))
    }

    /// Returns a server that reaches an active watcher, if the currently connected server does not.
    fn server_with_heartbeats(&self, view: &HostView<'_>, connection: &Connection) -> Option<usize> {
        let active = self.story.active();
        let has_some = |server: &usize| active.iter().any(|watcher| self.reaches_watcher(*server, *watcher));
        view.reachable().find(has_some).filter(|_| !connection.working(view).as_ref().is_some_and(has_some))
    }

    /// Requests the incident history from a reachable watcher, so that the forwarder can catch up on events
    /// that it missed.
    fn query_history(&self, host: usize, process: &mut ForwarderProcess) {
        let (query, now) = (process.forward.query(self.stamp(host)), self.stamp(host));
        let Some(own) = process.connection.working(&self.view(host)) else { return };
        let responds = |watcher: &usize| {
            self.reaches_watcher(own, *watcher)
                && self.story.nodes[*watcher].daemon.answers_requests(self.stamp(*watcher))
        };
        // Pick a watcher on the forwarder's own server if there is one, because NATS prefers local queue
        // subscribers.
        let nearest =
            self.servers.all().filter(responds).min_by_key(|it| self.server_of_watcher(*it) != Some(own));
        let history =
            nearest.map(|it| self.story.nodes[it].daemon.history(&query, usize::MAX, self.stamp(it)));
        if let Some(history) = history {
            process.forward.catch_up(&history.unwrap(), now);
        }
    }
}
