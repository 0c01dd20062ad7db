//! Simulates the watchers' NATS traffic, such as polls and publishes. [`super::super::story::Story`]
//! simulates the rest of their I/O.

use super::super::node::Pending;
use super::faults::Fault;
use super::network::{Connection, ConnectionChange, HostView, Message};
use super::site::Site;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::{self, Question};
use crate::message::Heartbeat;
use crate::observe::asset_snapshot::AssetListReply;
use crate::observe::epoch::{Ended, Epoch, EpochInput, Plan};
use crate::observe::inventory::InventoryRefresh;
use crate::pipeline::FollowUp;
use crate::simulation::virtual_system::replies::Replies;
use crate::watcher::daemon::{AlertLink, DeliveryReport, EpochEnd, LinkNews, Wake};
use crate::watcher::election::PeerMessage;

/// The time that a watcher needs to fail over: one epoch to notice the problem, and a search for a server
/// that reaches more peers.
const FAILOVER_AFTER: i64 = 3_000;
const MAX_PAYLOAD: usize = 1 << 20;

/// The simulated I/O layer of one watcher.
#[derive(Default)]
pub(super) struct Watcher {
    pub(super) connection: Connection,
    /// Whether the watcher has started, and is waiting for its first connection.
    pub(super) is_starting: bool,
    /// Since when `better_server` has suggested another server for this watcher to fail over to.
    misplaced_since: Option<i64>,
    epoch: Option<OpenEpoch>,
    /// Outgoing messages that are buffered while the connection stalls.
    unsent: Vec<Pending>,
    /// A summary of the watcher's last heartbeat, so that only changes are logged.
    listing: String,
}

struct OpenEpoch {
    epoch: Epoch,
    number: u64,
    /// The servers that have not responded yet. The flag is true if `STATSZ` was requested too.
    asked: Vec<(usize, bool)>,
    /// Whether `STATSZ` was requested from the leaf servers in addition to `JSZ`, or `None` once they have
    /// responded.
    asked_leaves: Option<bool>,
}

impl Watcher {
    pub(super) fn starting() -> Self {
        Self { is_starting: true, ..Self::default() }
    }
}

impl Site {
    pub(super) fn run_watcher(&mut self, host: usize) {
        if !self.story.nodes[host].is_responsive() && !self.watchers[host].is_starting {
            return;
        }
        self.maintain_watcher_connection(host);
        if self.watchers[host].is_starting {
            return;
        }
        let view = HostView { host, servers: &self.servers, faults: &self.faults };
        let mut from_peers = Vec::new();
        for envelope in self.watchers[host].connection.receive(&view) {
            match &*envelope.message {
                Message::Peer(message) => from_peers.push((**message).clone()),
                Message::Heartbeat(it) => self.story.wake(host, Wake::Heartbeat(it.monitor.instance.clone())),
                Message::Announcement(subject, payload) => {
                    self.story.run_task(host, Pending::Announcement(subject.clone(), payload.clone()));
                }
                Message::Event(..) => {}
            }
        }
        if !from_peers.is_empty() {
            self.story.wake(host, Wake::Peers(from_peers));
        }
        self.flush(host);
        self.poll(host);
        if self.stamp(host).has_reached(self.story.nodes[host].wake_at) {
            self.story.wake(host, Wake::Time);
        }
        while let Some(entry) = self.story.nodes[host].tasks.first_entry()
            && entry.key().0 <= self.story.now
        {
            let pending = entry.remove();
            self.run_task(host, pending);
        }
    }

    /// Returns the server that a watcher is connected to, if the connection currently delivers messages.
    pub(super) fn server_of_watcher(&self, host: usize) -> Option<usize> {
        self.watchers[host].connection.working(&self.view(host))
    }

    /// Returns the server that a watcher is connected to, if the watcher can send `$SYS.>` requests through
    /// it.
    fn server_for_requests(&self, host: usize) -> Option<usize> {
        self.server_of_watcher(host).filter(|_| !self.faults.contains(&Fault::WatcherDenied(host)))
    }

    /// Whether a watcher is running, and at least one peer of the hub's meta group would respond to it.
    pub(super) fn watcher_sees(&self, host: usize) -> bool {
        let servers = &self.servers;
        let reaches_a_peer = |via| {
            servers.all().any(|who| servers.responds(via, who) && servers.system.servers[who].jetstream)
        };
        self.story.nodes[host].is_responsive() && self.server_for_requests(host).is_some_and(reaches_a_peer)
    }

    /// Models `shell::nats::failover`: a watcher leaves a server that reaches too few others, and returns to
    /// its local server when it can.
    fn better_server(&self, host: usize) -> Option<usize> {
        let (view, servers) = (self.view(host), &self.servers);
        let own = self.watchers[host].connection.server?;
        let here = self.server_of_watcher(host).map_or(0, |own| servers.count_responding(own));
        if own != host && view.reaches(host) && servers.count_responding(host) >= here.max(2) {
            return Some(host);
        }
        let leader = servers.system.leader().filter(|leader| servers.responds(own, *leader));
        let is_hidden = leader.is_some_and(|leader| servers.count_responding(leader) > here);
        if servers.is_majority(here) && !is_hidden {
            return None;
        }
        view.reachable().find(|there| servers.count_responding(*there) > here.max(1))
    }

    fn maintain_watcher_connection(&mut self, host: usize) {
        let (better, now) = (self.better_server(host), self.story.now);
        let view = HostView { host, servers: &self.servers, faults: &self.faults };
        let watcher = &mut self.watchers[host];
        watcher.misplaced_since = better.map(|_| watcher.misplaced_since.unwrap_or(now));
        let better =
            better.filter(|_| watcher.misplaced_since.is_some_and(|since| now >= since + FAILOVER_AFTER));
        let Some(change) = watcher.connection.maintain(&view, better, now) else { return };
        if std::mem::take(&mut watcher.is_starting) {
            return self.story.restart_watcher(host);
        }
        let generation = self.story.nodes[host].generation;
        let link =
            |up| Wake::Delivery(DeliveryReport::Link(AlertLink { generation, up, max_payload: MAX_PAYLOAD }));
        match change {
            ConnectionChange::Lost => {
                self.story.nodes[host].generation += 1;
                self.story.wake(host, link(false));
            }
            ConnectionChange::Made => {
                self.story.wake(host, link(true));
                self.story.wake(host, Wake::Connected(vec![LinkNews::Connected]));
            }
        }
    }

    fn run_task(&mut self, host: usize, pending: Pending) {
        match pending {
            Pending::Epoch(plan, _) => self.open_epoch(host, *plan),
            Pending::RefreshAssets(refresh) => self.refresh_assets(host, &refresh),
            Pending::Ask(follow_up) => self.run_follow_up(host, *follow_up),
            Pending::SendLatestToPeers(_)
            | Pending::SendToPeers(_)
            | Pending::Heartbeat(_)
            | Pending::Publish(..)
            | Pending::Store(..) => {
                self.watchers[host].unsent.push(pending);
                self.flush(host);
            }
            Pending::Write(_) if self.faults.contains(&Fault::DiskBreaks(host)) => {
                self.story.wake(host, Wake::Saved(Err("read-only file system".to_owned())));
            }
            Pending::Wake(_)
            | Pending::Connect
            | Pending::Write(_)
            | Pending::WriteAuxState(..)
            | Pending::CheckHealth
            | Pending::Announcement(..)
            | Pending::SubscribeToAllPeers(_) => self.story.run_task(host, pending),
        }
    }

    /// Sends a watcher's buffered messages, unless its connection is stalled. Without a connection, they are
    /// lost.
    fn flush(&mut self, host: usize) {
        let via = self.server_of_watcher(host);
        if via.is_none() && self.watchers[host].connection.server.is_some() {
            return;
        }
        for pending in std::mem::take(&mut self.watchers[host].unsent) {
            let mut messages = Vec::new();
            if let Pending::SendLatestToPeers(message) = pending {
                messages.push(self.peer_message(host, *message));
            } else if let Pending::SendToPeers(batch) = pending {
                messages.extend(batch.into_iter().map(|message| self.peer_message(host, message)));
                self.story.wake(host, Wake::SentToPeers(via.is_some()));
            } else if let Pending::Heartbeat(heartbeat) = pending {
                self.note_listing(host, &heartbeat);
                messages.push(Message::Heartbeat(heartbeat));
            } else {
                self.story.run_task(host, pending);
                for (.., outgoing) in std::mem::take(&mut self.story.arrived) {
                    let payload = serde_json::to_string(&outgoing.event).unwrap();
                    let event = outgoing.event;
                    let (state, severity) = (event.state.as_str(), event.severity.as_str());
                    let part =
                        if payload.contains("\"quorum_incident\"") { " (part of a lost quorum)" } else { "" };
                    self.note(format!(
                        "watcher {}: {} {state} {severity}{part}: {}",
                        host + 1,
                        event.id,
                        event.summary
                    ));
                    messages.push(Message::Event(Box::new(event), payload));
                }
            }
            if let Some(via) = via {
                messages.into_iter().for_each(|message| self.publish(host, via, message));
            }
        }
    }

    /// Logs the contents of a heartbeat if they differ from the same watcher's previous heartbeat.
    fn note_listing(&mut self, host: usize, heartbeat: &Heartbeat) {
        let mut listing =
            format!("{:?}", Vec::from_iter(heartbeat.groups.iter().map(|group| group.answering)));
        for it in &heartbeat.active {
            let is_part = it.quorum_incident.is_some();
            let (state, part) = (it.state.as_str(), if is_part { " (part)" } else { "" });
            listing += &format!(", {} {} {:.4}.{} {state}{part}", it.check, it.name, it.incident, it.seq);
        }
        if self.watchers[host].listing != listing {
            self.note(format!("heartbeat of watcher {}: answering {listing}", host + 1));
            self.watchers[host].listing = listing;
        }
    }

    fn peer_message(&self, host: usize, message: PeerMessage) -> Message {
        let own = self.watchers[host].connection.server;
        let server = own.map(|own| self.servers.system.servers[own].name.clone()).unwrap_or_default();
        Message::Peer(Box::new(PeerMessage { sent_ns: self.stamp(host).steady_ns(), server, ..message }))
    }

    fn open_epoch(&mut self, host: usize, plan: Plan) {
        let now = self.stamp(host);
        let (watcher, number) = (&mut self.watchers[host], plan.number);
        let own = watcher.connection.server;
        let asks_statsz = |who| plan.ask_statsz || (plan.learning && Some(who) == own);
        let asked = self.servers.all().map(|who| (who, asks_statsz(who))).collect();
        let asked_leaves = Some(plan.ask_statsz);
        let mut epoch = Epoch::open(plan, now);
        if let Some(own) = own {
            epoch.receive(now, EpochInput::ConnectedTo(&self.servers.system.servers[own].name));
        }
        watcher.epoch = Some(OpenEpoch { epoch, number, asked, asked_leaves });
        self.poll(host);
    }

    /// Delivers the servers' replies to the open epoch, and closes the epoch when it has ended.
    fn poll(&mut self, host: usize) {
        let Some(OpenEpoch { mut epoch, number, mut asked, mut asked_leaves }) =
            self.watchers[host].epoch.take()
        else {
            return;
        };
        let now = self.stamp(host);
        for (at, subject, payload) in std::mem::take(&mut self.story.nodes[host].announcements) {
            epoch.receive(now, EpochInput::Event { at, subject: &subject, payload: payload.as_bytes() });
        }
        if let Some(via) = self.server_for_requests(host) {
            asked.retain(|(who, asks_statsz)| {
                if !self.servers.responds(via, *who) {
                    return self.servers.system.holds_route(via, *who);
                }
                epoch.receive(now, EpochInput::Jsz { epoch: number, payload: &self.servers.jsz(*who) });
                if *asks_statsz {
                    let payload = &self.servers.replies.statsz(&mut self.servers.system, *who);
                    epoch.receive(now, EpochInput::Statsz { epoch: number, payload });
                }
                false
            });
            if let Some(asks_statsz) = asked_leaves.take() {
                for server in self.leaf_servers(via) {
                    epoch.receive(now, EpochInput::Jsz { epoch: number, payload: server.jsz.as_bytes() });
                    if asks_statsz {
                        epoch.receive(
                            now,
                            EpochInput::Statsz { epoch: number, payload: server.statsz.as_bytes() },
                        );
                    }
                }
            }
        } else if self.server_of_watcher(host).is_some() {
            epoch.receive(now, EpochInput::Denied);
        } else if self.watchers[host].connection.server.is_none() {
            epoch.receive(now, EpochInput::Disconnected);
        }
        match epoch.ended(now) {
            Some(ended) => self.close_epoch(host, epoch, ended, now),
            None => self.watchers[host].epoch = Some(OpenEpoch { epoch, number, asked, asked_leaves }),
        }
    }

    fn close_epoch(&mut self, host: usize, epoch: Epoch, ended: Ended, now: Stamp) {
        let gathered = epoch.close(now, ended);
        let generation = self.story.nodes[host].generation;
        let end = EpochEnd { gathered, generation, max_payload: MAX_PAYLOAD, news: Vec::new() };
        self.story.wake(host, Wake::EpochEnded(Box::new(end)));
    }

    fn refresh_assets(&mut self, host: usize, refresh: &InventoryRefresh) {
        let (mut snapshot, via) = (refresh.begin(self.stamp(host)), self.server_for_requests(host));
        for target in &refresh.targets {
            let via = via.ok_or_else(|| "no connection".to_owned());
            let reply = via.and_then(|via| {
                let of_leaf = self.leaf_servers(via).find(|it| it.name == target.name.as_str());
                let reply = of_leaf.map(|it| AssetListReply::read(it.jsz.as_bytes()));
                reply.unwrap_or_else(|| self.servers.list_assets(via, target))
            });
            snapshot.add(target, reply);
        }
        self.story.wake(host, Wake::AssetsRefreshed(Box::new(refresh.clone().finish(&snapshot, &snapshot))));
    }

    fn run_follow_up(&mut self, host: usize, follow_up: FollowUp) {
        let (mut replies, via) = (diagnosis::Replies::default(), self.server_for_requests(host));
        for question in &follow_up.questions {
            for who in self.servers.all() {
                let is_routed = via.is_some_and(|via| self.servers.responds(via, who));
                let payload = match question {
                    Question::Raft if is_routed => self.servers.replies.raftz(&mut self.servers.system, who),
                    Question::Raft => None,
                    Question::Health(id) => {
                        let server = &self.servers.system.servers[who];
                        let by_route =
                            is_routed && id.as_str() == format!("N{}c1{}", server.name, server.run);
                        let by_address = id.as_str() == server.id && self.view(host).reaches(who);
                        (by_route || by_address).then(|| Replies::healthz(&self.servers.system, who))
                    }
                };
                payload.iter().for_each(|payload| replies.receive(question, payload));
            }
        }
        self.story.wake(host, Wake::Answered(Box::new((follow_up, replies))));
    }
}
