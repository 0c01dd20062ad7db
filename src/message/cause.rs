//! The most likely cause of what happened to a peer, with the reasons.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most likely cause, by the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// What happened.
    pub kind: CauseKind,
    /// The reasons for this conclusion, as sentences without a period.
    pub because: Vec<String>,
}

/// What can happen to a peer or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub enum CauseKind {
    /// The server was shut down gracefully, or put into lame duck mode.
    Stopping,
    /// The server's process ended, or its host reset its connections.
    Crashed,
    /// The server stopped responding without an announcement: it crashed, or cannot be reached.
    CrashedOrUnreachable,
    /// The server runs with JetStream disabled.
    JetstreamDisabled,
    /// The process is frozen, its host has disappeared, or packets are dropped.
    FrozenOrPartitioned,
    /// A dead peer: it has been offline for so long that it was probably renamed, replaced or scaled down.
    Ghost,
    /// A new peer joined the group after this one was gone, perhaps in its place.
    Replaced,
    /// The server runs and follows the leader, but is not a peer of the group.
    Unlisted,
    /// The peer has been down since before the current leader's term: stopped or crashed.
    DownBeforeTerm,
    /// The peer ID is invalid, and comes from a corrupt file on a server.
    DamagedId,
    /// The leader flags the peer as offline, but it responds and is in contact with that leader.
    FlagContradicted,
    /// The leader hears from the peer, but metawatch does not: the path between it and metawatch is broken.
    HiddenFromUs,
    /// The peer is running and other servers of its cluster can reach it, but neither the leader nor
    /// metawatch can.
    PartlyCutOff,
    /// The peer is active in the group and responds to other requests, but not to `JSZ`.
    MonitoringStuck,
    /// Group: fewer peers respond than are needed for a quorum.
    TooFewMembers,
    /// Group: enough peers respond, but they elect no leader.
    NoLeaderElected,
    /// Group: enough peers respond again, and may be electing a leader.
    ElectionUnderWay,
    /// Group: its servers respond with names that no peer lists.
    Renamed,
    /// Group: a leader without a majority removed peers from its own list; the removal has no effect.
    RemovalNotAgreed,
    /// Group: only its leader is left, and its version cannot commit changes on its own.
    LeaderAlone,
    /// Group: no peer responds, but other servers do.
    GroupUnheard,
    /// Group: its leader changed too often.
    LeaderFlapping,
    /// The peer's last meta snapshot took too long.
    SnapshotSlow,
    /// Group: it holds too many streams and consumers.
    StateGrowth,
    /// Group: peers were removed from it.
    SizeDecreased,
    /// Group: too many API requests are waiting at its leader.
    PendingHigh,
    /// The peer takes part in the group, but has not been current for a long time.
    Behind,
    /// The server runs a different version than most peers of its group.
    VersionMismatch,
    /// The server was restarted.
    Restarted,
    /// The server's streams have nearly used up their reserved storage.
    ReservationFilling,
    /// The server's storage is nearly full.
    StorageFilling,
    /// The cause is unknown.
    #[serde(other)]
    Unknown,
}
