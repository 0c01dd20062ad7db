//! The requests of `ok-to-stop` and of the inventory. Their logic is written as `async fn`s over [`Servers`], which the
//! shell implements with NATS, and the simulations with virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::watcher_report::WatcherResponse;
use crate::base::failure::Failure;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, ListDetail, SampleScope, TargetServer};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::inventory::Inventories;

/// The servers, the watchers and the clock.
pub(crate) trait Servers {
    fn now(&self) -> Stamp;

    /// Carries out a request. It fails only without a usable connection, because a missing reply is evidence.
    async fn send(&mut self, request: Request<'_>) -> Result<(), Failure>;

    /// Runs work that grows with the number of streams or servers, and must not delay a watcher's polls.
    async fn compute<V: Default + Send + 'static, T: Send + 'static>(
        value: &mut V,
        work: impl FnOnce(&mut V) -> T + Send + 'static,
    ) -> T {
        work(value)
    }
}

/// A request, whose replies are stored in the value that it borrows mutably.
pub(crate) enum Request<'a> {
    /// Wait until this time.
    Wait(Stamp),
    /// Poll all servers once.
    Epoch(&'a mut Option<EpochData>, PollOptions<'a>),
    /// List the streams and consumers on each of these servers.
    Lists(&'a mut AssetSnapshot, &'a [TargetServer], ListDetail),
    /// Request `RAFTZ` from these servers, to count the Raft voters of each stream and consumer.
    Voters(&'a mut AssetSnapshot, &'a [TargetServer]),
    /// Request the position of the meta log from these servers.
    MetaLog(&'a mut AssetSnapshot, &'a [TargetServer]),
    /// Request the health checks of these servers.
    Health(&'a mut AssetSnapshot, &'a [TargetServer], HealthErrors),
    /// Request the Raft groups of one server's system account, which reveal meta log write errors.
    SystemGroups(&'a mut AssetSnapshot, TargetServer),
    /// Read the message counts of some streams from several servers at the same moment.
    Sample(&'a mut AssetSnapshot, &'a [TargetServer], SampleScope),
    /// Find out why a server doesn't list a stream. The flag is whether the stream is replicated.
    Explain(&'a mut AssetSnapshot, Vec<(TargetServer, AssetKey, bool)>),
    /// Request the open alerts of a running watcher.
    Watcher(&'a mut WatcherResponse),
    /// Request the inventories of a running watcher, and wait longer for them if the flag is set.
    Inventories(&'a mut Option<Inventories>, bool),
    /// Connect to each known address, and request `JSZ` there if the server is one of these.
    Standalone(&'a mut Vec<Vec<u8>>, BTreeSet<PeerId>),
    /// Publish `PING.STATSZ` with each of these payloads and no reply subject, which triggers server heartbeats.
    Heartbeats(Vec<String>),
    /// Send `PING.JSZ` through each reachable server with one of these IDs, and store which of them responded.
    PollThroughEach(&'a mut BTreeMap<Name, BTreeSet<Name>>, BTreeSet<Name>),
}

pub(crate) struct PollOptions<'a> {
    /// Returns the plan for a poll's number, start and timeout.
    pub(crate) plan: &'a (dyn Fn(u64, Stamp, Duration) -> Plan + Sync),
    /// Whether the client may first reconnect to the server that can reach the most others.
    pub(crate) may_change_server: bool,
}

/// Which of a server's health errors to report.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthErrors {
    All,
    /// Omit transient errors, which clear within a second. A timeout then leaves the snapshot incomplete.
    Lasting,
}
