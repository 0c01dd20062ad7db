//! The inputs and outputs of the daemon.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::loss_counters::LossKind;
pub use crate::base::log::{Level, Line};
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::Replies;
use crate::decide::impact::{HealthResponses, HealthRound};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::gate_reports::GateReport;
use crate::observe::inventory::{Inventories, InventoryRefresh, RefreshResult};
use crate::pipeline::FollowUp;
use crate::publish::event::{AlertEvent, Heartbeat};
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::ReplicatedState;
use crate::watcher::election::{AuxState, PeerMessage};

/// Everything that can change the daemon. New inputs go here, because the public [`Wake`] cannot grow.
#[derive(Debug)]
pub(crate) enum Input {
    Wake(Wake),
    AssetsRefreshed(RefreshResult),
    HealthChecked(HealthResponses),
    GateReported(GateReport),
    /// How many requests to the service were wrong themselves, since the start.
    MalformedRequests(u64),
    /// Which servers now reject the credentials of the observing connection.
    CredentialsRejected(Option<Rejection>),
    /// The file of an auxiliary state was written, or the reason why not.
    AuxStateSaved(AuxState, Result<(), String>),
}

/// Everything that the daemon asks for. New outputs go here, because the public [`Effect`] cannot grow.
#[derive(Debug)]
pub(crate) enum Output {
    Effect(Effect),
    /// List the assets of a group. There is no other refresh until [`Input::AssetsRefreshed`].
    RefreshAssets(InventoryRefresh),
    /// Ask servers for their health. There is no other round until [`Input::HealthChecked`].
    CheckHealth(HealthRound),
    /// From now on, give these to commands that ask.
    ServeInventories(Inventories),
    /// Replace the file of an auxiliary state. It is not written again until [`Input::AuxStateSaved`].
    SaveAuxState(AuxState, Arc<RawValue>),
}

/// Something that wakes the daemon.
#[derive(Clone, Debug)]
pub enum Wake {
    /// Time has passed.
    Time,
    /// The epoch has ended.
    EpochEnded(Box<EpochEnd>),
    /// A server announced something that the next epoch should see soon: it stops, or a leader was elected.
    Urgent,
    /// The observing connection is up again. Holds all its news since the last report.
    Connected(Vec<LinkNews>),
    /// Messages between watchers have arrived, including our own.
    Peers(Vec<PeerMessage>),
    /// A heartbeat of this instance has arrived on the subject that this watcher uses for its own.
    Heartbeat(String),
    /// The server does not let us subscribe to heartbeats.
    HeartbeatsRefused,
    /// The watcher with this name sends messages of another version.
    OtherVersion(String),
    /// Somebody waits for the result of a new epoch.
    CheckWanted,
    /// Follow-up questions were answered or given up.
    Answered(Box<(FollowUp, Replies)>),
    /// News about deliveries, or about the connection for them.
    Delivery(DeliveryReport),
    /// The state file was written, or the reason why not.
    Saved(Result<(), String>),
    /// Whether the messages to the other watchers could be sent.
    SentToPeers(bool),
    /// How much was lost since the start while carrying out effects.
    Lost(Vec<(LossKind, u64)>),
    /// The watcher should stop.
    Shutdown,
}

/// News about deliveries, or about the connection for them.
#[derive(Clone, Debug)]
pub enum DeliveryReport {
    /// The connection for alerts was replaced, or its state has changed.
    Link(AlertLink),
    /// Which events the client accepted, and which not.
    Published(Published),
    /// Whether everything published over this connection until now has arrived.
    Confirmed {
        /// The number of the connection.
        generation: u64,
        /// Whether a request sent behind the events was answered. If not, it is unknown whether they arrived.
        passed: bool,
    },
    /// A stream has answered, or has failed to.
    Stored {
        /// The number of the event.
        place: u64,
        /// The number of the connection that it was sent over.
        generation: u64,
        /// The result.
        outcome: Stored,
    },
    /// The server refused to let us publish on one of our subjects.
    Refused {
        /// The subject.
        subject: String,
    },
}

/// The result of an epoch, with the news about the observing connection until its end.
#[derive(Clone, Debug)]
pub struct EpochEnd {
    /// What was gathered.
    pub gathered: EpochData,
    /// The number of the connection at the end.
    pub generation: u64,
    /// The largest message that its server accepts, in bytes.
    pub max_payload: usize,
    /// What happened to the connection.
    pub news: Vec<LinkNews>,
}

/// Something that happened to the observing connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkNews {
    /// It is up again.
    Connected,
    /// The server refused a subject.
    Refused {
        /// The subject.
        subject: String,
        /// True if publishing was refused, false if subscribing was.
        publish: bool,
    },
}

/// The state of the connection that alerts are published on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlertLink {
    /// The number of the connection, counted up with each new one.
    pub generation: u64,
    /// Whether it can be used.
    pub up: bool,
    /// The largest message that its server accepts, in bytes.
    pub max_payload: usize,
}

/// What the client did with a batch of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// The number of the connection.
    pub generation: u64,
    /// The events that it accepted, and when.
    pub accepted: Vec<(u64, Stamp)>,
    /// The events that it does not accept now.
    pub not_accepted: Vec<u64>,
    /// The events that no client can ever accept, and why.
    pub impossible: Vec<(u64, String)>,
}

/// The result of sending an event to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The stream has stored it, now or earlier.
    Done,
    /// It is not stored yet and should be tried again.
    NotYet {
        /// The reason.
        reason: String,
        /// What the user can do about it.
        hint: String,
        /// Whether a stream has refused this very event.
        refused: bool,
    },
    /// It can never be stored, for this reason.
    Never(String),
}

/// Something to be done for the daemon, which never waits for it. The result comes back as a [`Wake`].
#[derive(Clone, Debug)]
pub enum Effect {
    /// Run an epoch. [`Wake::EpochEnded`] reports its end.
    OpenEpoch(Plan),
    /// Replace the content of the state file. [`Wake::Saved`] reports the result.
    Save(ReplicatedState),
    /// Send this to other watchers now. It replaces an earlier message that could not be sent yet. No report.
    SendLatestToPeers(Box<PeerMessage>),
    /// Send these to other watchers now. [`Wake::SentToPeers`] reports the result.
    SendToPeers(Vec<PeerMessage>),
    /// Subscribe to the subjects of all watchers (true), or only to the common one and our own (false).
    SubscribeToAllPeers(bool),
    /// Deliver something, or ask whether it has arrived.
    Deliver(Order),
    /// Ask follow-up questions. [`Wake::Answered`] reports the answers.
    Ask(FollowUp),
    /// Show a new event to the operator.
    Announce(Box<AlertEvent>),
    /// Show a line to the operator.
    Log(Line),
    /// Stop.
    Stop,
}

/// An order to deliver events or heartbeats.
#[derive(Clone, Debug)]
pub enum Order {
    /// Publish these events in this order. [`DeliveryReport::Published`] reports the result. With `confirm`,
    /// ask behind them whether they have arrived; [`DeliveryReport::Confirmed`] reports the answer.
    Publish {
        /// The events.
        batch: Vec<Dispatched>,
        /// The number of the connection. They must not be published on any other.
        generation: u64,
        /// Whether to ask for confirmation.
        confirm: bool,
    },
    /// Ask again whether the published events have arrived. [`DeliveryReport::Confirmed`] reports the answer.
    Confirm {
        /// The number of the connection.
        generation: u64,
    },
    /// Send an event to its stream. [`DeliveryReport::Stored`] reports the result.
    Store {
        /// The event.
        event: Box<Dispatched>,
        /// The number of the connection.
        generation: u64,
    },
    /// Publish a heartbeat.
    Heartbeat(Box<Heartbeat>),
}
