//! The connections of watchers and forwarders to their servers, and the messages that pass through them.
//!
//! A route that stalls holds its messages and delivers them later. One that closes loses them.

use std::rc::Rc;

use super::faults::Fault;
use super::leaves::LeafServer;
use super::servers::Servers;
use super::site::Site;
use crate::message::{Event, Heartbeat};
use crate::simulation::virtual_system::system::Process;
use crate::watcher::election::{Audience, PeerMessage};

/// A client disconnects from a server that hasn't responded to its pings for this long.
const PINGS_FAIL: i64 = 5_000;
/// The delay before a client reconnects.
const DIALS_AFTER: i64 = 200;

pub(super) enum Message {
    /// An alert event, both parsed and as JSON.
    Event(Box<Event>, String),
    Heartbeat(Box<Heartbeat>),
    Peer(Box<PeerMessage>),
    /// The subject and payload of a server's system event.
    Announcement(String, String),
}

/// A message on its way to one client.
pub(super) struct Envelope {
    /// The server on which the message was published.
    via: usize,
    pub(super) message: Rc<Message>,
}

#[derive(Default)]
pub(super) struct Connection {
    pub(super) server: Option<usize>,
    /// The server's restart counter when the connection was made. If it has changed since, the connection is
    /// dead.
    run: u32,
    /// When the server last responded, or when the connection was lost.
    responded_at: i64,
    /// The server to try first when reconnecting.
    preferred: Option<usize>,
    inbox: Vec<Envelope>,
}

pub(super) enum ConnectionChange {
    Lost,
    Made,
}

/// The network as the programs of one host see it.
pub(super) struct HostView<'a> {
    pub(super) host: usize,
    pub(super) servers: &'a Servers,
    pub(super) faults: &'a [Fault],
}

impl HostView<'_> {
    fn is_partitioned_from(&self, other: usize) -> bool {
        self.faults.contains(&Fault::Partition(self.host, other))
            || self.faults.contains(&Fault::Partition(other, self.host))
    }

    pub(super) fn reaches(&self, server: usize) -> bool {
        self.servers.system.runs(server) && !self.is_partitioned_from(server)
    }

    /// Returns the servers that this host can reach, starting with its own.
    pub(super) fn reachable(&self) -> impl Iterator<Item = usize> {
        let count = self.servers.all().len();
        self.servers.all().map(move |step| (self.host + step) % count).filter(|server| self.reaches(*server))
    }
}

impl Connection {
    /// Returns the connected server, if the connection currently delivers messages.
    pub(super) fn working(&self, view: &HostView<'_>) -> Option<usize> {
        self.server
            .filter(|server| view.reaches(*server) && view.servers.system.servers[*server].run == self.run)
    }

    /// Detects a closed connection or a ping timeout, and reconnects. If `better` is given, the client fails
    /// over to that server.
    pub(super) fn maintain(
        &mut self,
        view: &HostView<'_>,
        better: Option<usize>,
        now: i64,
    ) -> Option<ConnectionChange> {
        let Some(server) = self.server else {
            let preferred = self.preferred.filter(|server| view.reaches(*server));
            let server = preferred.or_else(|| view.reachable().next());
            let server = server.filter(|_| now >= self.responded_at + DIALS_AFTER)?;
            let run = view.servers.system.servers[server].run;
            *self = Self { server: Some(server), run, responded_at: now, ..Self::default() };
            return Some(ConnectionChange::Made);
        };
        if self.working(view).is_some() {
            self.responded_at = now;
        }
        let real = &view.servers.system.servers[server];
        let is_closed =
            (real.process == Process::Gone || real.run != self.run) && !view.is_partitioned_from(server);
        if !is_closed && better.is_none() && now < self.responded_at + PINGS_FAIL {
            return None;
        }
        *self = Self { responded_at: now, preferred: better, ..Self::default() };
        Some(ConnectionChange::Lost)
    }

    /// Returns the messages that reach this client now, and drops those whose route has closed.
    pub(super) fn receive(&mut self, view: &HostView<'_>) -> Vec<Envelope> {
        let (Some(own), system) = (self.working(view), &view.servers.system) else { return Vec::new() };
        let arrived =
            self.inbox.extract_if(.., |envelope| view.servers.responds(own, envelope.via)).collect();
        self.inbox.retain(|envelope| system.holds_route(own, envelope.via));
        arrived
    }

    fn offer(&mut self, servers: &Servers, via: usize, message: &Rc<Message>) {
        if self.server.is_some_and(|own| servers.system.holds_route(via, own)) {
            self.inbox.push(Envelope { via, message: message.clone() });
        }
    }
}

impl Site {
    /// Returns the leaf servers that respond to a request through `via`. All leaf clusters connect to the
    /// first running hub server.
    pub(super) fn leaf_servers(&self, via: usize) -> impl Iterator<Item = &LeafServer> {
        let hub = self.servers.all().find(|who| self.servers.system.runs(*who));
        let is_linked = hub.is_some_and(|hub| self.servers.responds(via, hub));
        self.servers
            .leaf_servers
            .iter()
            .filter(move |it| is_linked && !self.faults.contains(&Fault::LeafIsUnreachable(it.leaf)))
    }

    /// Publishes a message on a server. `from` is the host of the sender.
    pub(super) fn publish(&mut self, from: usize, via: usize, message: Message) {
        let message = Rc::new(message);
        let is_blind = matches!(*message, Message::Heartbeat(..)) && !self.watcher_sees(from);
        for (host, (watcher, forwarder)) in self.watchers.iter_mut().zip(&mut self.forwarders).enumerate() {
            let (to_watcher, to_forwarder) = match &*message {
                Message::Event(..) => (false, true),
                Message::Heartbeat(..) => (true, true),
                Message::Peer(it) => (
                    it.audience == Audience::All || self.story.nodes[host].subscribes_to_all || host == from,
                    false,
                ),
                Message::Announcement(..) => (!self.faults.contains(&Fault::WatcherDenied(host)), false),
            };
            if to_watcher {
                watcher.connection.offer(&self.servers, via, &message);
            }
            if let Some(forwarder) = forwarder.process.as_mut().filter(|_| to_forwarder) {
                forwarder.connection.offer(&self.servers, via, &message);
                let view = HostView { host, servers: &self.servers, faults: &self.faults };
                if forwarder.connection.working(&view).is_some_and(|own| self.servers.responds(via, own)) {
                    self.judge.record_message(host, &message, is_blind, self.story.now);
                }
            }
        }
    }
}
