//! The inputs and outputs of a watcher's state machine (the *daemon*). The *shell* is the I/O layer that
//! carries out each [`Effect`] and reports its result as a [`Wake`]. An *epoch* is one poll of all servers.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::loss_counters::LossKind;
use crate::base::log::Line;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::Replies;
use crate::decide::impact::{HealthResponses, HealthRound};
use crate::message::{Event, Heartbeat};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::gate_reports::GateReport;
use crate::observe::inventory::{Inventories, InventoryRefresh, RefreshResult};
use crate::pipeline::FollowUp;
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::ReplicatedState;
use crate::watcher::election::{AuxState, PeerMessage};

/// Something that wakes the daemon.
#[derive(Debug)]
pub(crate) enum Wake {
    /// Time has passed.
    Time,
    /// The epoch has ended.
    EpochEnded(Box<EpochEnd>),
    /// A server announced a shutdown or a new leader, so the next epoch should start early.
    Urgent,
    /// The polling connection has reconnected. Carries the reconnects and permissions errors that the daemon
    /// hasn't received yet.
    Connected(Vec<LinkNews>),
    /// Messages between watchers have arrived, including our own.
    Peers(Vec<PeerMessage>),
    /// A heartbeat arrived from the watcher with this instance ID, which may be our own.
    Heartbeat(String),
    /// The server does not let us subscribe to heartbeats.
    HeartbeatsRefused,
    /// The watcher with this name uses an incompatible protocol version.
    OtherVersion(String),
    /// A client of the watcher's NATS service is waiting for the result of a fresh poll.
    CheckWanted,
    /// The follow-up requests that ask the servers about an alert's cause have completed or timed out.
    Answered(Box<(FollowUp, Replies)>),
    /// A delivery result, or a change to the alert connection.
    Delivery(DeliveryReport),
    /// The result of writing the state file.
    Saved(Result<(), String>),
    /// Whether the messages to the other watchers could be sent.
    SentToPeers(bool),
    /// How many messages and other items the I/O layer has dropped since startup, by kind.
    Lost(Vec<(LossKind, u64)>),
    /// The servers have listed their streams and consumers, or have failed to.
    AssetsRefreshed(Box<RefreshResult>),
    /// The responses to a round of health checks.
    HealthChecked(HealthResponses),
    /// A result that `ok-to-stop --any` has reported.
    GateReported(GateReport),
    /// The total number of malformed service requests since startup.
    MalformedRequests(u64),
    /// Which servers now reject the credentials of the polling connection.
    CredentialsRejected(Option<Rejection>),
    /// The result of writing the file of the inventory, incident history or restart records.
    AuxStateSaved(AuxState, Result<(), String>),
    /// The watcher should stop.
    Shutdown,
}

/// A delivery result, or a change to the alert connection.
#[derive(Clone, Debug)]
pub(crate) enum DeliveryReport {
    /// The connection for alerts was replaced, or its state has changed.
    Link(AlertLink),
    /// Which events of a batch the NATS client accepted for sending.
    Published(Published),
    /// Whether everything published over this connection until now has arrived.
    Confirmed {
        /// The connection's generation, which increases with every reconnect.
        generation: u64,
        /// Whether a request sent after the events got a reply, which proves that the server received them.
        /// If not, their delivery is unknown.
        passed: bool,
    },
    /// An attempt to store an event in a stream has finished.
    Stored {
        /// The event's sequence number in the outbox.
        place: u64,
        /// The generation of the connection that the event was sent on.
        generation: u64,
        /// Whether the stream stored the event.
        outcome: Stored,
    },
    /// The server denied permission to publish on one of our subjects.
    Refused {
        /// The subject that was denied.
        subject: String,
    },
}

/// The result of an epoch, with the state and events of the polling connection.
#[derive(Clone, Debug)]
pub(crate) struct EpochEnd {
    /// The replies that the epoch collected.
    pub(crate) gathered: EpochData,
    /// The connection's generation when the epoch ended.
    pub(crate) generation: u64,
    /// The connected server's `max_payload`, in bytes.
    pub(crate) max_payload: usize,
    /// The polling connection's reconnects and permissions errors that the daemon hasn't received yet.
    pub(crate) news: Vec<LinkNews>,
}

/// An event on the polling connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkNews {
    /// The client has reconnected.
    Connected,
    /// The server reported a permissions violation.
    Refused {
        /// The subject that was denied.
        subject: String,
        /// True if publishing was denied, false if subscribing was.
        publish: bool,
    },
}

/// The state of the connection that alerts are published on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AlertLink {
    /// The connection's generation, which increases with every reconnect.
    pub(crate) generation: u64,
    /// Whether the client is connected.
    pub(crate) up: bool,
    /// The connected server's `max_payload`, in bytes.
    pub(crate) max_payload: usize,
}

/// What the NATS client did with a batch of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Published {
    /// The connection's generation, which increases with every reconnect.
    pub(crate) generation: u64,
    /// The outbox positions of the events that the client accepted, each with the time.
    pub(crate) accepted: Vec<(u64, Stamp)>,
    /// The outbox positions of the events that the client could not accept, which will be retried.
    pub(crate) not_accepted: Vec<u64>,
    /// The outbox positions of the events that can never be published, each with the reason.
    pub(crate) impossible: Vec<(u64, String)>,
}

/// The result of sending an event to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    /// The stream has stored the event, now or earlier.
    Done,
    /// The event is not stored yet and should be tried again.
    NotYet {
        /// Why the event was not stored.
        reason: String,
        /// What the user can do about the failure.
        hint: String,
        /// Whether a stream rejected this particular event, as opposed to being unavailable.
        refused: bool,
    },
    /// The event can never be stored, for this reason.
    Never(String),
}

/// I/O that the daemon asks its caller to perform. The daemon never waits: any result comes back later as a
/// [`Wake`].
#[derive(Debug)]
pub(crate) enum Effect {
    /// Run an epoch. [`Wake::EpochEnded`] reports its end.
    OpenEpoch(Plan),
    /// Replace the content of the state file. [`Wake::Saved`] reports the result.
    Save(Box<ReplicatedState>),
    /// Send this message to other watchers, replacing any earlier one that is still unsent. No result is
    /// reported.
    SendLatestToPeers(Box<PeerMessage>),
    /// Send these messages to other watchers now. [`Wake::SentToPeers`] reports the result.
    SendToPeers(Vec<PeerMessage>),
    /// Subscribe to the subjects of all watchers (true), or only to the broadcast subject and our own
    /// (false).
    SubscribeToAllPeers(bool),
    /// Publish events or a heartbeat, or confirm a delivery.
    Deliver(Order),
    /// Send follow-up requests, which ask the servers about an alert's cause. [`Wake::Answered`] reports the
    /// responses.
    Ask(FollowUp),
    /// List a group's streams and consumers. This is not requested again until [`Wake::AssetsRefreshed`]
    /// reports the result.
    RefreshAssets(Box<InventoryRefresh>),
    /// Send health checks to the servers. No more are requested until [`Wake::HealthChecked`] reports the
    /// responses.
    CheckHealth(HealthRound),
    /// Serve these inventories of streams and consumers to CLI commands that request them.
    ServeInventories(Inventories),
    /// Replace the file of the inventory, incident history or restart records. That file is not written again
    /// until [`Wake::AuxStateSaved`] reports the result.
    SaveAuxState(AuxState, Arc<RawValue>),
    /// Log a new event.
    Announce(Box<Event>),
    /// Write a line to the log.
    Log(Line),
    /// Exit the main loop.
    Stop,
}

/// An order to deliver events or heartbeats.
#[derive(Clone, Debug)]
pub(crate) enum Order {
    /// Publish these events in this order. [`DeliveryReport::Published`] reports the result. With `confirm`,
    /// follow them with a request that confirms their delivery; [`DeliveryReport::Confirmed`] reports its
    /// outcome.
    Publish {
        /// The events.
        batch: Vec<Dispatched>,
        /// The generation of the connection to use. The events must not be published on any other.
        generation: u64,
        /// Whether to follow the events with a request, whose reply proves that the server received them.
        confirm: bool,
    },
    /// Send another request whose reply proves that the server received the published events.
    /// [`DeliveryReport::Confirmed`] reports the result.
    Confirm {
        /// The connection's generation, which increases with every reconnect.
        generation: u64,
    },
    /// Send an event to its stream. [`DeliveryReport::Stored`] reports the result.
    Store {
        /// The event.
        event: Box<Dispatched>,
        /// The connection's generation, which increases with every reconnect.
        generation: u64,
    },
    /// Publish a heartbeat.
    Heartbeat(Box<Heartbeat>),
}
