//! The thresholds of the checks. [`Rules`] holds the configurable ones, which come from the flags of
//! `metawatch run`. The constants follow from how nats-server behaves, and cite a measurement or its source
//! code.

use std::collections::BTreeSet;
use std::time::Duration;

/// Which evidence is enough to call a peer offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Basis {
    /// The servers' `offline` flag, or two independent pieces of evidence that agree.
    #[default]
    Observed,
    /// Only the servers' `offline` flag, as in the original META_001 check of Synadia Insights. Other
    /// evidence only makes a peer suspected.
    Reported,
}

/// The thresholds of all checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The nominal time between two epochs (polls). After a gap of more than three intervals, the timers that
    /// measure how long a symptom has lasted restart.
    pub interval: Duration,
    /// How long the leader may be without contact with a peer before that counts as evidence against the
    /// peer. (The leader's own `current` turns false after about 10 s: nats-server `server/raft.go`,
    /// `lostQuorumIntervalDefault`.)
    pub lost_contact: Duration,
    /// The lost-contact threshold for a peer that is also silent or reports JetStream as disabled. The two
    /// signals together confirm a fault. The default of 4 s is the shortest election timeout of nats-server
    /// (`server/raft.go`, `minElectionTimeoutDefault`). Under load, without enough CPU and over slow
    /// networks, the last contact of a healthy peer stays below 1.7 s (measured, 2.10 to 2.15).
    pub lost_contact_silent: Duration,
    /// Which evidence is enough to call a peer offline.
    pub basis: Basis,
    /// How long a peer may be offline before it counts as a dead peer (a *ghost*) that will not come back.
    pub ghost_after: Duration,
    /// The codes of the checks to evaluate; `None` for the default ones. META_001 is always evaluated,
    /// because the counts of online peers depend on it.
    pub checks: Option<BTreeSet<&'static str>>,
    /// The thresholds of the checks that compare a measurement with a limit.
    pub limits: Limits,
}

/// The thresholds of the checks that compare a measurement with a limit. Where the Synadia Insights check
/// with the same code specifies a number, that is the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// META_003: how many times a group may change its leader within [`Self::leader_window`]. A change does
    /// not count if the old leader had announced its stop.
    pub leader_changes: u64,
    /// META_003: the time window over which leader changes are counted.
    pub leader_window: Duration,
    /// META_004: how long a snapshot of the meta group may take without a warning.
    pub snapshot_warning: Duration,
    /// META_004: the snapshot duration at which the alert becomes critical.
    pub snapshot_critical: Duration,
    /// META_005: how many replicas of streams and consumers a group may hold.
    pub assets: u64,
    /// META_008: how many API requests may wait at the leader.
    pub pending: u64,
    /// META_102: how long a responding peer may lag behind its leader before the alert fires. A lag of a few
    /// seconds is normal (measured: on a busy meta layer, 30 to 45 % of polls show healthy peers that are not
    /// current).
    pub behind: Duration,
    /// SERVER_008: whether a restart is critical, as it is in Synadia Insights. If false, it is a warning.
    pub restarts_critical: bool,
    /// SERVER_017 and SERVER_019: how much of the storage may be used without a warning, in percent.
    pub storage_warning: u64,
    /// SERVER_019: the storage usage at which the alert becomes critical, in percent of the configured limit.
    pub storage_critical: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            leader_changes: 1,
            leader_window: Duration::from_mins(5),
            snapshot_warning: Duration::from_secs(5),
            snapshot_critical: Duration::from_secs(30),
            assets: 5_000,
            pending: 500,
            behind: Duration::from_mins(2),
            restarts_critical: false,
            storage_warning: 90,
            storage_critical: 95,
        }
    }
}

impl Rules {
    /// Returns the longest tolerated gap between two epochs. After a longer gap, the timers that measure how
    /// long a symptom has lasted restart.
    pub(crate) fn gap_max(&self) -> Duration {
        self.interval * GAP_INTERVALS
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2),
            lost_contact: Duration::from_secs(10),
            lost_contact_silent: Duration::from_secs(4),
            basis: Basis::Observed,
            ghost_after: Duration::from_hours(24),
            checks: None,
            limits: Limits::default(),
        }
    }
}

/// More than this many poll intervals without an epoch count as a gap in monitoring.
pub(crate) const GAP_INTERVALS: u32 = 3;
/// A peer's silence counts as evidence once this much time has passed since the first missed epoch. This is
/// longer than the 1.0 to 1.6 s without replies after a lost gateway or a lost route that recovers by itself.
pub(crate) const SILENCE_MIN: Duration = Duration::from_secs(2);
/// How long the routes to a silent peer must be missing to confirm its outage. Routes are first requested in
/// the epoch after the first missed one, so this time has usually passed once the silence counts as evidence.
pub(crate) const DISCONNECTED_MIN: Duration = Duration::from_millis(900);
/// A lost route gets this long to recover by itself (measured: 1.0 to 1.6 s). The limit is a little less than
/// [`SILENCE_MIN`], because polls do not start exactly on time.
pub(crate) const RECONNECT_MAX: Duration = Duration::from_millis(1_950);
/// A peer's silence counts as evidence once it has missed this many consecutive epochs.
pub(crate) const SILENT_EPOCHS_MIN: u32 = 2;
/// A symptom that may be transient counts as evidence once it has appeared in this many consecutive polls.
pub(crate) const STANDING_EPOCHS_MIN: u32 = 2;
/// The interval between a Raft leader's heartbeats (nats-server `server/raft.go`, `hbIntervalDefault`).
pub(crate) const LEADER_HEARTBEAT: Duration = Duration::from_secs(1);
/// A peer counts as active if its leader has heard from it within this time. Raft heartbeats are sent every
/// second.
pub(crate) const HEARD_LATELY: Duration = Duration::from_secs(2);
/// How long a new leader needs to hear from every live peer (measured: one heartbeat, 1 s). After this time,
/// having had no contact with the leader counts as evidence against a silent peer.
pub(crate) const LED_MIN: Duration = Duration::from_secs(2);
/// If the followers of a leader have received nothing from it for this long, the leader has stopped sending
/// heartbeats. They normally arrive every second (measured on 2.10.25 and 2.15.1: at most 1.0 s apart in a
/// healthy group).
pub(crate) const STANDSTILL_MIN: Duration = Duration::from_secs(3);
/// How long a server's "storage is full" report stays valid if its JetStream keeps running.
pub(crate) const STORAGE_SAID_MAX: Duration = Duration::from_secs(10);
/// How far two timestamps from different hosts may be apart although they describe the same moment.
pub(crate) const CLOCK_MARGIN: Duration = Duration::from_secs(5);
/// For this long after its start, a server may be catching up with its streams.
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_mins(2);
/// How long catch-up traffic can delay a running server's replies to both metawatch and the leader (measured:
/// 8 s). Responses to metawatch alone can be delayed for longer (measured: 20 s).
pub(crate) const CATCH_UP_DELAY_MAX: Duration = Duration::from_secs(15);
/// The longest time that a working server takes to answer `JSZ` (measured: 20 s during a catch-up).
pub(crate) const JSZ_DELAY_MAX: Duration = Duration::from_secs(20);
/// How long a running, reachable peer may leave `JSZ` unanswered before it counts as stuck. This is three times
/// [`JSZ_DELAY_MAX`], and leaves time to freeze a file system for a snapshot.
pub(crate) const STUCK_MIN: Duration = Duration::from_mins(1);
/// Replaces [`STUCK_MIN`] if our server's route to the peer is open but idle. A route that drops packets looks
/// the same until its pings time out (measured: after at most 95 s with the default pings).
pub(crate) const STUCK_BEHIND_IDLE_ROUTE_MIN: Duration = Duration::from_secs(100);
/// The longest time between two messages on a working route (measured: 12.5 s).
pub(crate) const ROUTE_IDLE_MAX: Duration = Duration::from_secs(13);
/// How long the leader's peer list may be missing before a crash is confirmed without it. A briefly busy leader
/// is worth the wait, because it may be the only server that received a peer's shutdown event. Without the wait,
/// a planned stop can page.
pub(crate) const SLOW_LEADER_WAIT: Duration = Duration::from_secs(10);
/// A multiplier for [`Rules::lost_contact`]. The longer limit applies if lost contact with the leader is the
/// only symptom, that is, the peer still responds to us and reports no problem.
pub(crate) const LOST_CONTACT_ALONE_FACTOR: u32 = 2;
/// The interval between `HEALTHZ` or `RAFTZ` requests to a server whose health is uncertain.
pub(crate) const HEALTH_REQUEST_INTERVAL: Duration = Duration::from_secs(4);
/// The interval between `HEALTHZ` requests backs off to this value while the response stays the same.
pub(crate) const HEALTH_REQUEST_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// A meta group that has had no leader for this long counts as leaderless, because an election would have
/// finished by then (measured: elections take 3.5 to 7.5 s).
pub(crate) const LEADERLESS_MIN: Duration = Duration::from_secs(10);
/// How long a leader may be in contact with fewer peers than the quorum before that is a fault. After its
/// election, it hears from every live peer within one heartbeat, 1 s.
pub(crate) const SHORT_MIN: Duration = Duration::from_secs(2);
/// How long a server that responds and follows the leader may be missing from the leader's peer list before
/// that counts as evidence of a fault.
pub(crate) const UNLISTED_MIN: Duration = Duration::from_secs(10);
/// How long peers may report different leaders before that is a fault. A brief disagreement is normal during
/// an election, or after a frozen leader resumes.
pub(crate) const DISAGREEMENT_MIN: Duration = Duration::from_secs(15);
/// If the `offline` flag appears within this time after the peer's last response, the stop was announced.
/// Without an announcement the flag takes 140 s or more, and 120 s before 2.10.21 (nats-server
/// `server/events.go`: over 150 s since the last `STATSZ`, which comes every 10 s, before 2.10.21 every 30 s;
/// checked every 90 s).
pub(crate) const ANNOUNCED_FLAG_MAX: Duration = Duration::from_mins(2);
/// When a server stops, servers with the same name in other domains may be flagged as offline for this long,
/// although they run. nats-server matches the announcement by name alone (`server/events.go`,
/// `remoteServerShutdown`). The next heartbeat corrects the flag: after 10 s, before 2.10.21 after 30 s.
pub(crate) const NAMESAKE_FLAG_MAX: Duration = Duration::from_secs(35);
/// Peers that go silent within this time of each other count as having failed together. That suggests a
/// network partition, because servers rarely crash at the same time.
pub(crate) const TOGETHER_MAX: Duration = Duration::from_secs(5);
/// How long peers are allowed to disagree on the size of their group, because a membership change takes time
/// to reach them all.
pub(crate) const SIZES_DIFFER_MIN: Duration = Duration::from_secs(2);
/// How long the silence of a whole meta group is tolerated while other servers respond. This is longer than a
/// gateway or a leaf connection takes to reconnect (measured: 1.3 to 1.6 s for a gateway).
pub(crate) const UNHEARD_MIN: Duration = Duration::from_secs(10);
/// An alert expires when no epoch has included its peer or group for this long, while other servers
/// responded.
pub(crate) const UNSHOWN_MAX: Duration = Duration::from_mins(10);
/// How long an alert about a one-time event stays open: a restart, a peer removal or a slow meta snapshot. It
/// resolves sooner if the change is undone.
pub(crate) const CHANGE_SHOWN: Duration = Duration::from_mins(10);
/// A leader change counts towards META_003 only once it is this old, because a stop announcement that
/// explains it may arrive later.
pub(crate) const LEADER_CHANGE_SETTLES: Duration = Duration::from_secs(3);
/// A threshold alert resolves only when the value falls below this percentage of its limit, to avoid
/// flapping.
pub(crate) const RELEASE_PERCENT: u64 = 90;
/// SERVER_017 ignores a server that stores more than this percentage of its reserved storage. Such a server
/// has streams that reserve nothing, so the ratio is meaningless.
pub(crate) const STORAGE_SHARE_MAX: u64 = 200;
/// A reported storage usage is ignored as corrupt if it exceeds both the server's limit and this many bytes
/// (a petabyte). Exceeding the limit alone is plausible, because a restart with a full disk can lower the
/// limit to almost nothing.
pub(crate) const STORAGE_BELIEVED_MAX: u64 = 1_000_000_000_000_000;
/// How long a server's storage usage must be observed before its growth rate is reported.
pub(crate) const GROWTH_MIN: Duration = Duration::from_mins(1);
/// The longest window over which the storage growth rate is measured.
pub(crate) const GROWTH_MAX: Duration = Duration::from_mins(10);
/// How long a leader that reports no peer list still counts as the leader, provided that a quorum of known
/// peers follows it. The list can be late, because a leader lists only the servers that it has heard of since
/// its start (measured on 2.14.6 under a load of 60 processes on two cores: up to 21 s).
pub(crate) const WITHOUT_LIST_LEADS_MAX: Duration = Duration::from_mins(1);
/// A leader may have no peer list for this long after its election (measured: 1.0 s, once, on 2.14.6).
pub(crate) const CLAIM_SETTLES_MAX: Duration = Duration::from_secs(3);
