//! What has happened to a peer or a group. Released readers refuse a new [`CauseKind`], so a new distinction is
//! a variant here. The public cause, the headline and the advice each match on it.

use super::CauseKind;
use crate::observe::view::{Answer, PeerView};

/// The most likely explanation of a fault or a suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbableCause {
    /// The public cause says it all.
    Plain(CauseKind),
    /// The peer answers, but contradicting lists came under the leader's name.
    ListDisputed,
    /// The peer is in lame duck mode, and still answers.
    LameDuck,
    /// The peer is silent, and our own server has no routes.
    WatcherIsolated,
    /// The peer is the leader, and sends too much to answer in time.
    Overloaded,
    /// The peer runs, but answers no request in time.
    Busy,
    /// The peer answers us, but the leader has lost contact with it.
    CutOffFromLeader,
    /// The peer says that it cannot write its meta log.
    CannotWrite,
    /// The peer answers at its own address, but no other server has a route to it.
    WithoutRoutes,
    /// Servers with new names answer in the place of the peer.
    Renamed,
    /// One or more servers restart again and again.
    CrashLoop,
    /// Group: its members name different leaders.
    LeaderDisputed,
    /// Group: it shows no leader, and our own server has no routes.
    WatcherIsolatedFromGroup,
    /// Group: a majority has fallen silent. It is down, or works on the other side of a partition.
    MajorityUnreachable,
    /// Group: its leader sends too much to answer in time.
    LeaderOverloaded,
    /// Group: two running members have no route to each other.
    RouteMissing,
    /// Group: two running clusters have no gateway between them.
    GatewayMissing,
    /// Group: its servers came back without their streams.
    StreamsLost,
    /// Group: streams or consumers lack a leader or a replica although all peers are online.
    AssetsBroken,
    /// Group: streams or consumers have replicas that are assigned to no server, and nothing else is wrong with them.
    ReplicasUnassigned,
    /// Group: every affected stream has a replica that is missing messages.
    ReplicasIncomplete,
    /// Group: a failed write has ended replicas on servers that are online.
    ReplicasCannotWrite,
    /// Group: the watcher keeps failing to open a connection, or to take its inventory.
    WatcherImpaired,
    /// Group: streams have lost messages.
    MessagesLost,
    /// The memory storage of the peer is nearly full.
    MemoryFilling,
    /// Group: all its servers were down at once, and are back.
    AllWereDown,
    /// Group: for a long time, not every server may stop.
    StopsBlocked,
}

impl ProbableCause {
    /// The name of the rule, and of the part in the runbook, for a peer that cannot write. No released cause fits.
    pub(crate) const CANNOT_WRITE: &str = "cannot_write";

    /// Returns the cause that events carry.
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
            | Self::WatcherImpaired
            | Self::MessagesLost
            | Self::StopsBlocked => CauseKind::Unknown,
            Self::LameDuck => CauseKind::Stopping,
            Self::WatcherIsolated => CauseKind::HiddenFromUs,
            Self::Overloaded | Self::LeaderOverloaded => CauseKind::PendingHigh,
            Self::Busy => CauseKind::MonitoringStuck,
            Self::CutOffFromLeader
            | Self::WithoutRoutes
            | Self::WatcherIsolatedFromGroup
            | Self::RouteMissing
            | Self::GatewayMissing => CauseKind::PartlyCutOff,
            Self::Renamed => CauseKind::Renamed,
            Self::MajorityUnreachable => CauseKind::TooFewMembers,
            Self::CrashLoop | Self::StreamsLost => CauseKind::Restarted,
            Self::MemoryFilling => CauseKind::StorageFilling,
            Self::AllWereDown => CauseKind::Restarted,
        }
    }

    /// Returns the name of its part in the runbook.
    pub(crate) fn topic(self) -> String {
        if self == Self::CannotWrite { Self::CANNOT_WRITE.to_owned() } else { self.kind().to_string() }
    }

    /// Returns the probable cause of an offline peer of which only the public cause is known, as from another
    /// watcher.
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
