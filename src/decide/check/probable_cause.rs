//! The detailed cause of a fault. Several of these share one [`CauseKind`], which is the documented value in
//! JSON, so a new distinction needs no new value there. That kind, the headline and the advice are all
//! derived from it.

use crate::message::CauseKind;
use crate::observe::view::{Answer, PeerView};

/// The most likely explanation of a fault or a suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbableCause {
    /// A cause that [`CauseKind`] already describes fully.
    Plain(CauseKind),
    /// The peer responds, but conflicting peer lists arrived under the leader's name.
    ListDisputed,
    /// The peer is in lame duck mode, and still responds.
    LameDuck,
    /// The peer is silent, and the server that metawatch is connected to has no routes.
    WatcherIsolated,
    /// The peer is the leader, and is sending so many messages that it doesn't respond in time.
    Overloaded,
    /// The peer is running, but doesn't respond to any request in time.
    Busy,
    /// The peer responds to us, but the leader has lost contact with it.
    CutOffFromLeader,
    /// The peer reports that it cannot write its meta log.
    CannotWrite,
    /// The peer responds on a direct connection, but no other server has a route to it.
    WithoutRoutes,
    /// The peer runs without its `cluster` block, so its clients can create streams that the group doesn't know.
    Standalone,
    /// Servers with new names respond in the place of the peer.
    Renamed,
    /// One or more servers restart repeatedly.
    CrashLoop,
    /// Group: its peers name different leaders.
    LeaderDisputed,
    /// Group: no leader is visible, and the server that metawatch is connected to has no routes.
    WatcherIsolatedFromGroup,
    /// Group: a majority has fallen silent. It is down, or works on the other side of a partition.
    MajorityUnreachable,
    /// Group: its leader is sending so many messages that it doesn't respond in time.
    LeaderOverloaded,
    /// Group: two running peers have no route to each other.
    RouteMissing,
    /// Group: two running clusters have no gateway between them.
    GatewayMissing,
    /// Group: its servers came back without their streams.
    StreamsLost,
    /// Group: streams or consumers are missing a leader or a replica although all peers are online.
    AssetsBroken,
    /// Group: streams or consumers have replicas that are assigned to no server, and nothing else is wrong
    /// with them.
    ReplicasUnassigned,
    /// Group: every affected stream has a replica that is missing messages.
    ReplicasIncomplete,
    /// Group: a failed write has stopped replicas on servers that are online.
    ReplicasCannotWrite,
    /// Group: an account lost JetStream on running servers, which stopped its streams.
    AccountDisabled,
    /// Group: streams store nothing, because most of their replicas never finish catching up with the Raft log.
    FollowersReplaying,
    /// Group: the watcher keeps failing to open a connection, or to list the streams and consumers.
    WatcherImpaired,
    /// Group: streams have lost messages.
    MessagesLost,
    /// Group: servers that had lost their meta log have deleted streams as orphans.
    OrphansDeleted,
    /// The memory storage of the peer is nearly full.
    MemoryFilling,
    /// Group: all its servers were down at once, and are back.
    AllWereDown,
    /// Group: `ok-to-stop --any` has been refusing for a long time.
    StopsBlocked,
}

impl ProbableCause {
    /// The name of both the META_001 rule and the runbook section for a peer that cannot write. No public
    /// `CauseKind` provides this name.
    pub(crate) const CANNOT_WRITE: &str = "cannot_write";

    /// Returns the coarser, public cause that is published in events.
    pub(crate) fn kind(self) -> CauseKind {
        match self {
            Self::Plain(kind) => kind,
            Self::ListDisputed
            | Self::CannotWrite
            | Self::LeaderDisputed
            | Self::AssetsBroken
            | Self::ReplicasUnassigned
            | Self::ReplicasIncomplete
            | Self::ReplicasCannotWrite
            | Self::AccountDisabled
            | Self::FollowersReplaying
            | Self::WatcherImpaired
            | Self::MessagesLost
            | Self::OrphansDeleted
            | Self::StopsBlocked => CauseKind::Unknown,
            Self::LameDuck => CauseKind::Stopping,
            Self::WatcherIsolated => CauseKind::HiddenFromUs,
            Self::Overloaded | Self::LeaderOverloaded => CauseKind::PendingHigh,
            Self::Busy => CauseKind::MonitoringStuck,
            Self::CutOffFromLeader
            | Self::WithoutRoutes
            | Self::Standalone
            | Self::WatcherIsolatedFromGroup
            | Self::RouteMissing
            | Self::GatewayMissing => CauseKind::PartlyCutOff,
            Self::Renamed => CauseKind::Renamed,
            Self::MajorityUnreachable => CauseKind::TooFewMembers,
            Self::CrashLoop | Self::StreamsLost | Self::AllWereDown => CauseKind::Restarted,
            Self::MemoryFilling => CauseKind::StorageFilling,
        }
    }

    /// Returns the name of the runbook section for this cause.
    pub(crate) fn topic(self) -> String {
        if self == Self::CannotWrite { Self::CANNOT_WRITE.to_owned() } else { self.kind().to_string() }
    }

    /// Infers the detailed cause for an offline peer from its public cause, such as one that another watcher
    /// published.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds have one meaning")]
    pub(crate) fn of_reported(kind: CauseKind, peer: &PeerView) -> Self {
        match kind {
            CauseKind::Restarted => Self::CrashLoop,
            CauseKind::Renamed => Self::Renamed,
            CauseKind::PartlyCutOff if peer.answer != Answer::None => Self::CutOffFromLeader,
            CauseKind::MonitoringStuck if !peer.symptoms.answers_statsz => Self::Busy,
            _ => Self::Plain(kind),
        }
    }
}

impl From<CauseKind> for ProbableCause {
    fn from(kind: CauseKind) -> Self {
        Self::Plain(kind)
    }
}
