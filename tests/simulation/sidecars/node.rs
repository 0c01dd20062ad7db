//! One watcher: the real daemon, and the simulation that carries out its effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::value::RawValue;

use super::START;
use super::files::AuxStateFiles;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertRules;
use crate::decide::impact::InventoryOptions;
use crate::message::{Heartbeat, Monitor, PREFIX};
use crate::observe::epoch::{Epoch, EpochData, EpochInput, Plan};
use crate::observe::inventory::InventoryRefresh;
use crate::pipeline::{FollowUp, Settings};
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::{ReplicatedState, StateVersion};
use crate::simulation::model::World;
use crate::watcher::daemon::{AuxState, Config, Daemon, LinkNews, Mode, Wake};
use crate::watcher::election::{PeerMessage, Role};

/// A scheduled I/O operation or input of a simulated watcher.
pub(super) enum Pending {
    Wake(Wake),
    Connect,
    Epoch(Box<Plan>, Stamp),
    Write(ReplicatedState),
    WriteAuxState(AuxState, Arc<RawValue>),
    RefreshAssets(Box<InventoryRefresh>),
    CheckHealth,
    Ask(Box<FollowUp>),
    /// The subject and payload of a server's system event, such as `SHUTDOWN`.
    Announcement(String, String),
    SendLatestToPeers(Box<PeerMessage>),
    SendToPeers(Vec<PeerMessage>),
    SubscribeToAllPeers(bool),
    Heartbeat(Box<Heartbeat>),
    Publish(Vec<Dispatched>, u64, bool),
    Store(Box<Dispatched>, u64),
}

#[derive(Clone, Copy)]
pub(super) struct NodeOptions {
    pub(super) mode: Mode,
    pub(super) interval: Duration,
    /// Whether alerts are published on the connection that polls the servers.
    pub(super) shared: bool,
    pub(super) flap_window: Duration,
    pub(super) remind: Duration,
    pub(super) planned_grace: Option<Duration>,
    pub(super) has_inventory: bool,
}

pub(super) struct Node {
    pub(super) name: String,
    pub(super) daemon: Daemon,
    pub(super) node_options: NodeOptions,
    /// The offset of the watcher's wall clock, in milliseconds.
    pub(super) skew: i64,
    pub(super) running: bool,
    pub(super) frozen: bool,
    pub(super) blind: bool,
    /// Whether the watcher's polls hang forever.
    pub(super) stuck: bool,
    /// Whether the heartbeats that this watcher publishes are lost.
    pub(super) without_heartbeats: bool,
    /// Whether this watcher receives no heartbeats.
    pub(super) misses_heartbeats: bool,
    /// Whether the server denies this watcher permission to publish alerts.
    pub(super) publish_denied: bool,
    /// Notifications from the polling connection, such as denied publishes, which the daemon gets when the
    /// epoch ends.
    pub(super) news: Vec<LinkNews>,
    /// Which side of a partition the watcher is on.
    pub(super) side: u8,
    pub(super) tasks: BTreeMap<(i64, u64), Pending>,
    /// Counts the watcher's connections for publishing alerts. Each reconnect increments it.
    pub(super) generation: u64,
    /// The contents of the state file, which a restart loads.
    pub(super) disk: ReplicatedState,
    pub(super) files: AuxStateFiles,
    /// The server that the watcher is connected to, as long as that server is running.
    pub(super) server: Option<String>,
    /// The system events received since the last epoch, as time, subject and payload.
    pub(super) announcements: Vec<(Stamp, String, String)>,
    /// Disk writes don't complete until this time.
    pub(super) disk_hangs_until: i64,
    /// When the daemon's next timer expires.
    pub(super) wake_at: Stamp,
    /// Whether this watcher subscribes to the election messages of all watchers.
    pub(super) subscribes_to_all: bool,
}

impl Node {
    pub(super) fn new(
        name: &str,
        run: u64,
        now: i64,
        skew: i64,
        disk: ReplicatedState,
        files: AuxStateFiles,
        node_options: NodeOptions,
    ) -> Self {
        let life = AlertRules {
            flap_window: node_options.flap_window,
            remind: node_options.remind,
            ..AlertRules::default()
        };
        let rules = Rules { interval: node_options.interval, ..Rules::default() };
        let monitor = Monitor { name: name.into(), version: "0".into(), instance: format!("{name}run{run}") };
        let settings = Settings { rules, life, monitor, prefix: PREFIX.into() };
        let NodeOptions { mode, shared, planned_grace, has_inventory, .. } = node_options;
        let usual = InventoryOptions::default();
        let config = Config {
            settings,
            mode,
            shared,
            timeout: Duration::from_secs(5),
            persistent: true,
            system: None,
            peer_limit: 1 << 14,
            planned_grace,
            inventory: InventoryOptions { every: usual.every.filter(|_| has_inventory), ..usual },
            retired: [].into(),
            has_new_addresses: false,
        };
        let daemon = Daemon::start(config, Some(disk.clone()), files.contents.clone(), stamp(now, skew));
        let tasks = BTreeMap::from([((now, 0), Pending::Connect)]);
        Self {
            name: name.to_owned(),
            daemon,
            node_options,
            skew,
            running: true,
            frozen: false,
            blind: false,
            stuck: false,
            without_heartbeats: false,
            misses_heartbeats: false,
            publish_denied: false,
            news: Vec::new(),
            side: 0,
            tasks,
            generation: 1,
            disk,
            files,
            server: None,
            announcements: Vec::new(),
            disk_hangs_until: 0,
            wake_at: stamp(now, skew),
            subscribes_to_all: false,
        }
    }

    pub(super) fn is_responsive(&self) -> bool {
        self.running && !self.frozen
    }

    /// Whether this watcher sees the servers, is active or a standby, and has the active watcher's newest
    /// replicated state. With `reserve_suffices`, a reserve counts too.
    pub(super) fn is_healthy(&self, newest: Option<&StateVersion>, reserve_suffices: bool) -> bool {
        let role = self.daemon.role();
        let sees =
            matches!(role, Role::Standby | Role::Active) || (reserve_suffices && role == Role::Reserve);
        self.is_responsive()
            && !self.blind
            && sees
            && newest.is_some()
            && self.daemon.election().version() == newest
    }

    pub(super) fn gathered(&mut self, world: &World, plan: Plan, opened: Stamp, now: Stamp) -> EpochData {
        let (number, ask_statsz) = (plan.number, plan.ask_statsz);
        let mut epoch = Epoch::open(plan, opened);
        let announcements = std::mem::take(&mut self.announcements);
        if self.blind {
            epoch.receive(now, EpochInput::Disconnected);
        } else {
            if let Some(own) = &self.server {
                let runs =
                    world.groups[0].servers.iter().any(|server| server.name == *own && !server.isolated);
                epoch.receive(opened, EpochInput::ConnectedTo(if runs { own } else { "s0" }));
            }
            for (at, subject, payload) in &announcements {
                epoch.receive(now, EpochInput::Event { at: *at, subject, payload: payload.as_bytes() });
            }
            for reply in world.jsz() {
                epoch.receive(now, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
            }
            for reply in world.statsz().iter().filter(|_| ask_statsz) {
                epoch.receive(now, EpochInput::Statsz { epoch: number, payload: reply.as_bytes() });
            }
        }
        let ended = epoch.ended(now.plus(Duration::from_secs(60))).expect("an end");
        epoch.close(now, ended)
    }
}

pub(super) fn stamp(now: i64, skew: i64) -> Stamp {
    Stamp::new(now * 1_000_000, (START + now + skew) * 1_000_000)
}
