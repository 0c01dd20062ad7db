//! A transport without servers: a test decides what arrives, and sees what was sent.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::{Message, StatusCode};
use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::transport::{Incoming, Subscription, Transport};
use crate::shell::nats::connect::LinkEvent;

/// What the test and the transport share.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    pub(crate) requests: Vec<String>,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) disconnected: bool,
    pub(crate) generation: u64,
    /// Whether there is no other server to fail over to.
    pub(crate) alone: bool,
    /// The number of failovers.
    pub(crate) left: u32,
    /// The scripted replies and their delays, by request subject.
    pub(crate) responses: BTreeMap<String, Vec<(Duration, FakeReply)>>,
}

#[derive(Clone, Debug)]
pub(crate) enum FakeReply {
    Payload(String),
    Status(StatusCode),
}

/// The handle with which a test controls the fake transport.
#[derive(Clone, Debug)]
pub(crate) struct Fake {
    pub(crate) shared: Arc<Mutex<SharedState>>,
    sender: mpsc::Sender<Incoming>,
}

/// The fake transport that is given to the collector.
#[derive(Debug)]
pub(crate) struct FakeTransport {
    shared: Arc<Mutex<SharedState>>,
    incoming: mpsc::Receiver<Incoming>,
    due: VecDeque<(Instant, Incoming)>,
    now: fn() -> Instant,
}

pub(crate) fn fake() -> (Fake, FakeTransport) {
    let (sender, incoming) = mpsc::channel(100_000);
    let shared = Arc::new(Mutex::new(SharedState::default()));
    let now = || {
        let clock = crate::shell::clock::Clock::new();
        clock.instant(clock.now())
    };
    (Fake { shared: shared.clone(), sender }, FakeTransport { shared, incoming, due: VecDeque::new(), now })
}

pub(crate) fn message(subject: &str, payload: &str, status: Option<StatusCode>) -> Message {
    let payload = payload.to_owned();
    Message {
        subject: subject.into(),
        reply: None,
        length: payload.len(),
        payload: payload.into(),
        headers: None,
        status,
        description: None,
    }
}

impl Fake {
    pub(crate) fn arrives(&self, incoming: Incoming) {
        self.sender.try_send(incoming).expect("room");
    }

    pub(crate) fn link(&self, event: LinkEvent) {
        self.arrives(Incoming::Link(event));
    }

    pub(crate) fn reply(&self, subject: &str, payload: &str) {
        self.arrives(Incoming::Reply(message(subject, payload, None)));
    }

    pub(crate) fn stop(&self, name: &str) {
        let payload = format!(r#"{{"name":"{name}","id":"N{name}","cluster":"c1","seq":9}}"#);
        self.arrives(Incoming::ServerEvent(message(
            &format!("$SYS.SERVER.N{name}.SHUTDOWN"),
            &payload,
            None,
        )));
    }

    pub(crate) fn elect(&self, name: &str) {
        let payload =
            format!(r#"{{"leader":"{}","cluster":"c1"}}"#, crate::base::name::PeerId::of_server(name));
        self.arrives(Incoming::Elected(message(crate::observe::wire::ELECTIONS, &payload, None)));
    }

    pub(crate) fn responses(&self, request: &str, responses: Vec<(u64, FakeReply)>) {
        let responses = responses.into_iter().map(|(millis, answer)| (Duration::from_millis(millis), answer));
        self.shared.lock().unwrap().responses.insert(request.to_owned(), responses.collect());
    }

    /// Returns the requests since the last call.
    pub(crate) fn requests(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.lock().unwrap().requests)
    }
}

impl Transport for FakeTransport {
    async fn next(&mut self) -> Incoming {
        loop {
            let first = self.due.front().map(|(at, _)| *at);
            let timer = async {
                match first {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(incoming) = self.incoming.recv() => return incoming,
                () = timer => if let Some((_, incoming)) = self.due.pop_front() { return incoming },
            }
        }
    }

    fn ready(&mut self) -> Option<Incoming> {
        self.next().now_or_never()
    }

    fn ask(&mut self, subject: &str, _: &str, reply: String) -> impl Future<Output = bool> {
        let now = (self.now)();
        let mut shared = self.shared.lock().unwrap();
        shared.requests.push(format!("{subject} {reply}"));
        for (after, answer) in shared.responses.get(subject).into_iter().flatten() {
            let (payload, status) = match answer {
                FakeReply::Payload(payload) => (payload.as_str(), None),
                FakeReply::Status(status) => ("", Some(*status)),
            };
            self.due.push_back((now + *after, Incoming::Reply(message(&reply, payload, status))));
        }
        self.due.make_contiguous().sort_by_key(|(at, _)| *at);
        std::future::ready(true)
    }

    fn listen(&mut self, subscription: Subscription) -> impl Future<Output = ()> {
        self.shared.lock().unwrap().subscriptions.push(subscription);
        std::future::ready(())
    }

    fn leave(&mut self) -> impl Future<Output = bool> {
        let mut shared = self.shared.lock().unwrap();
        shared.left += u32::from(!shared.alone);
        std::future::ready(!shared.alone)
    }

    fn dropped(&self) -> u64 {
        0
    }

    fn connected(&self) -> bool {
        !self.shared.lock().unwrap().disconnected
    }

    fn generation(&self) -> u64 {
        self.shared.lock().unwrap().generation
    }

    fn server_id(&self) -> String {
        "NOWN".to_owned()
    }

    fn server_name(&self) -> String {
        "s1".to_owned()
    }

    fn inbox(&self) -> &str {
        "_INBOX.t"
    }
}

/// Returns the `JSZ` reply of one peer in a group of three. `offline` lists the peers that the leader reports
/// as offline.
pub(crate) fn jsz(name: &str, leader: Option<&str>, offline: &[&str]) -> FakeReply {
    let rows: Vec<String> = ["s1", "s2", "s3"]
        .iter()
        .filter(|peer| **peer != name && leader == Some(name))
        .map(|peer| {
            let id = crate::base::name::PeerId::of_server(peer);
            let off = offline.contains(peer);
            let flag = if off { r#""offline":true,"# } else { "" };
            format!(r#"{{"name":"{peer}","current":{},{flag}"active":500000000,"peer":"{id}"}}"#, !off)
        })
        .collect();
    let led = leader.map_or(String::new(), |leader| {
        let id = crate::base::name::PeerId::of_server(leader);
        format!(r#""leader":"{leader}","peer":"{id}","#)
    });
    let replicas =
        if rows.is_empty() { String::new() } else { format!(r#""replicas":[{}],"#, rows.join(",")) };
    FakeReply::Payload(format!(
        r#"{{"server":{{"name":"{name}","id":"N{name}","cluster":"c1","ver":"2.14.6","seq":7}},"data":{{"meta_cluster":{{"name":"c1",{led}{replicas}"cluster_size":3}}}}}}"#
    ))
}

/// The `STATSZ` reply of a server in a system of three.
pub(crate) fn statsz(name: &str) -> FakeReply {
    FakeReply::Payload(format!(
        r#"{{"server":{{"name":"{name}","id":"N{name}","cluster":"c1","seq":8}},"statsz":{{"active_servers":3}}}}"#
    ))
}
