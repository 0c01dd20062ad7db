//! The most likely cause of what happened to a peer, with the reasons.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most likely cause, by the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// What happened.
    pub kind: CauseKind,
    /// The reasons for the guess, as sentences without a period.
    pub because: Vec<String>,
}

/// What can happen to a peer or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CauseKind {
    /// It was stopped in an orderly way, or put into lame duck mode.
    Stopping,
    /// Its process ended, or its host reset its connections.
    Crashed,
    /// It stopped answering without an announcement: it crashed, or cannot be reached.
    CrashedOrUnreachable,
    /// The server runs with JetStream off.
    JetstreamDisabled,
    /// The process is frozen, its host has disappeared, or packets are dropped.
    FrozenOrPartitioned,
    /// It has been offline for so long that it will probably never come back: renamed, replaced, or scaled
    /// down.
    Ghost,
    /// A new peer joined the group after this one was gone, perhaps in its place.
    Replaced,
    /// It runs and follows the leader, but is not a peer of the group.
    Unlisted,
    /// It has been down since before the current leader's term: stopped or crashed.
    DownBeforeTerm,
    /// No server can have its id: it comes from a damaged file on a server.
    DamagedId,
    /// The leader flags it as offline, but it answers and is in contact with that leader.
    FlagContradicted,
    /// The leader hears from it, but metawatch does not: the path between it and metawatch is broken.
    HiddenFromUs,
    /// It runs, and other servers of its cluster hear from it, but neither the leader nor metawatch does.
    PartlyCutOff,
    /// It takes part in the group and answers other requests, but not the one for its JetStream (`JSZ`).
    MonitoringStuck,
    /// Group: fewer members answer than are needed for a quorum.
    TooFewMembers,
    /// Group: enough members answer, but they elect no leader.
    NoLeaderElected,
    /// Group: enough members answer again, and may be electing a leader.
    ElectionUnderWay,
    /// Group: its servers answer with names that no member lists.
    Renamed,
    /// Group: a leader without a majority removed peers from its own list; the removal has no effect.
    RemovalNotAgreed,
    /// Group: only its leader is left, and its version cannot commit changes on its own.
    LeaderAlone,
    /// Group: no member answers, but other servers do.
    GroupUnheard,
    /// Group: its leader changed too often.
    LeaderFlapping,
    /// Its last meta snapshot took too long.
    SnapshotSlow,
    /// Group: it holds too many streams and consumers.
    StateGrowth,
    /// Group: peers were removed from it.
    SizeDecreased,
    /// Group: too many API requests are waiting at its leader.
    PendingHigh,
    /// It takes part in the group, but has not been current for a long time.
    Behind,
    /// It runs a different version than most members of its group.
    VersionMismatch,
    /// Its server was restarted.
    Restarted,
    /// Its streams have nearly used up what they have reserved.
    ReservationFilling,
    /// Its storage is nearly full.
    StorageFilling,
    /// Not known.
    #[serde(other)]
    Unknown,
}

/// Printed as the word that events carry.
impl fmt::Display for CauseKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
