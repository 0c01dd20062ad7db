//! The facts about a peer: statements that are true or false once the thresholds are applied.
//!
//! [`super::examine`] finds out which of them hold. The times below are the defaults.

use std::ops::BitOr;

use self::Fact::*;
use crate::decide::check::Witness;

/// Something that is true or false of one peer in one epoch.
///
/// Below, *respond* means to reply to our `JSZ` request, and *the leader* is the server whose peer list is
/// authoritative.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    // Independent pieces of evidence against the peer, which events list as `witnesses`.
    /// The leader lists the peer as `offline`.
    FlaggedOffline,
    /// The leader has not heard from the peer for `--lost-contact` (10 s). `--lost-contact-silent` (4 s) is
    /// enough if the peer is [`NoSignOfLifeOrDisabled`] and a majority backs the leader.
    /// [`RespondsButCutOff`] implies this fact. In saved output, so does a peer that the leader has not heard
    /// from since the election, and that didn't respond to the `nats` CLI either.
    LeaderLostContact,
    /// The peer belongs to the group, and has not responded for two epochs and 2 s while other peers did. It
    /// may still be running; [`NoSignOfLife`] is the stronger fact.
    Silent,
    /// The peer is [`Silent`], and for two epochs no server of its cluster has had a route to it.
    AllRoutesLost,
    /// The peer belongs to the group, and reports JetStream as disabled.
    JetStreamDisabled,
    /// The peer belongs to the group, has announced a shutdown or lame duck mode, and has not come back.
    StopAnnounced,
    /// There is no leader, the peer does not respond, and at least half of the other peers' peer lists flag
    /// it as offline.
    FlaggedByPeers,
    /// The peer responds and follows the leader, but has been missing from the leader's complete peer list
    /// for 10 s.
    RunsUnlisted,
    /// The other peers report this peer as their leader, but it is [`Silent`], and for 3 s its messages have
    /// reached too few followers for a majority. This never holds together with [`QuorumGone`].
    SendsNoHeartbeats,
    /// The peer is [`JetStreamDisabled`], and has reported that its storage is full.
    OutOfStorage,

    // Facts from the peer's own responses.
    /// The server responds as a peer of the group, with JetStream enabled.
    RespondsAsPeer,
    /// The peer responds to `STATSZ`, or the leader has heard from it since it stopped responding to us.
    OtherSignOfLife,
    /// The peer has been silent for at most `--lost-contact-silent`. A `STATSZ` response restarts that timer.
    SilenceIsBrief,
    /// The peer still responds in lame duck mode.
    LameDuck,
    /// The peer belongs to the group, responds to `JSZ` or `STATSZ`, and has reported a failed write to its
    /// meta log.
    CannotWrite,
    /// The peer has an open alert, has crashed three times, and its uptime is still below twice the interval
    /// between those crashes. This holds only if META_103, which reports the loop, is enabled.
    InCrashLoop,

    // Facts from the leader and the rest of the group.
    /// The peer is the leader, or the leader has heard from it within `--lost-contact-silent` and doesn't
    /// flag it as offline.
    InContactWithLeader,
    /// The peer responds to `JSZ` or `STATSZ`, but no leader with a majority has heard from it for twice
    /// `--lost-contact`. Half of that is enough if the peer itself reports that it does not follow the
    /// leader.
    RespondsButCutOff,
    /// The last leader that reported on the peer had lost contact, and the peer has shown no sign of life
    /// since.
    LastLeaderLostContact,
    /// The peer may have restarted unnoticed after its announced stop: the leader hears from it, and our
    /// monitoring was interrupted after its last response.
    MayHaveRestarted,
    /// `--lost-contact-silent` is set above `--lost-contact`, and the leader's last contact is still within
    /// that longer limit.
    WithinAllowedPause,
    /// The `offline` flag has not persisted for two epochs, or may be meant for another server with the same
    /// name. An announced [`LameDuck`] mode confirms the flag at once.
    FlagUnconfirmed,
    /// The server has been missing from the leader's complete peer list for two epochs in which it did not
    /// respond as a peer. One epoch is enough if it has reported its own removal.
    RemovedFromList,
    /// The group has had no leader for 10 s. This doesn't hold if the peers follow a leader that only we
    /// cannot reach.
    Leaderless,
    /// Fewer peers respond than a quorum needs.
    QuorumGone,

    // Reasons why a running peer may not respond to us. None of these holds for a peer that responds.
    /// The server that metawatch is connected to has had no route since it started, and the peer was not
    /// known to be down.
    OwnServerIsolated,
    /// The server that metawatch is connected to has no route to the peer, but the leader has heard from the
    /// peer within 2 s. This holds only if META_104, which reports the route, is enabled, and the peer's alert
    /// is not firing because it is stuck.
    OwnRouteMissing,
    /// A server of the group has restarted or reconnected in the last 2 minutes, and this peer's responses
    /// may be queued behind the catch-up traffic.
    DelayedByCatchUp,
    /// Other servers receive messages from the peer, which stopped responding at most 15 s ago. Its replies
    /// to the leader's heartbeats may be delayed like its responses to us.
    StillSending,
    /// The peer is probably just slow: our requests can reach it, and it is sending on its routes or gives an
    /// [`OtherSignOfLife`].
    SlowToRespond,
    /// The peer is running, but has not responded for 60 s in which our requests could reach it. No
    /// catch-up delays a response for that long.
    Stuck,

    // Facts that `Facts::with_derived` derives from those above.
    /// The peer is [`Silent`], and gives no [`OtherSignOfLife`]. Messages on its routes do not count here.
    NoSignOfLife,
    /// [`NoSignOfLife`] and [`SilenceIsBrief`] hold, so the peer may only be slow. A lost quorum is not
    /// enough to confirm that such a peer is offline.
    BrieflyNoSignOfLife,
    /// [`NoSignOfLife`] or [`JetStreamDisabled`] holds: either way the peer takes no part in the group.
    NoSignOfLifeOrDisabled,
    /// [`RespondsAsPeer`] and [`FlagUnconfirmed`] hold, so the peer's `offline` flag may be left over from
    /// before a restart.
    FlagUncertain,
    /// There is a second piece of evidence for the outage that doesn't need a current leader:
    /// [`FlaggedByPeers`], [`StopAnnounced`] or [`LastLeaderLostContact`].
    OutageCorroborated,
    /// There is evidence against the peer other than [`FlaggedOffline`].
    HasEvidence,
    /// [`Silent`] is the only evidence against the peer.
    OnlySilent,

    // Facts that only distinguish causes. `causes` computes them after the verdict, so the rule table cannot
    // use them.
    /// The peer has responded in this epoch, even if the response is unreadable.
    RespondsToJsz,
    /// The peer reports JetStream as disabled. Unlike [`JetStreamDisabled`], this also holds for a server
    /// that is no longer in the group.
    RespondsAsDisabled,
    /// The peer has responded to `STATSZ` in this epoch.
    RespondsToStatsz,
    /// The peer responds on a direct connection, and no server reports a route to it.
    RespondsDirectly,
    /// The peer responds as a standalone server, on a direct connection or through a leaf node connection.
    RespondsAsStandalone,
    /// The peer does not respond to us, but other servers have received messages from it within 2 s.
    TrafficOnRoutes,
    /// The peer ID is malformed, so it cannot belong to any server.
    InvalidId,
    /// The peer is flagged offline, although it responds and is in contact with the leader.
    FlagContradicted,
    /// The peer has given no sign of life for `--ghost-after` (24 h).
    LongGone,
    /// A peer that is online joined the group after this one went down, and so may be its replacement.
    HasSuccessor,
    /// The peer announced its stop, or it is silent and was flagged offline too quickly for the flag to come
    /// from a timeout.
    OrderlyStop,
    /// The leader lists the peer, but has not heard from it in this term, and it has never responded to us.
    NeverHeard,
    /// A server still had a route to the peer after it went silent, so its process did not exit at that time.
    RoutesHeld,
    /// The routes to the peer stayed open for a while although it gave no sign of life.
    RoutesWentStale,
    /// All routes to the peer were closed at some point since it went silent, even if one has reopened.
    RoutesClosed,
    /// Only a crash explains [`RoutesClosed`]: we would know of an announced stop, the routes cannot have
    /// timed out, they are still closed, and the evidence does not come from gateways.
    ClosingMeansCrash,
    /// The peer responds again, but the leader has not heard from it since.
    ComingBack,
    /// The other peers report this peer as their leader, and it doesn't respond but is sending a flood of
    /// messages.
    OverloadedLeader,
    /// The quorum is lost, and for every silent peer there is a new, unlisted server that responds, as after
    /// a rename.
    NewNamesRespond,
    /// The server responds as a peer, and conflicting replies have recently arrived under the leader's name.
    LeaderRepliesConflict,
}

/// The facts that show a peer to be offline, each with the [`Witness`] that events list for it.
const EVIDENCE: [(Fact, Witness); 10] = [
    (FlaggedOffline, Witness::Flag),
    (LeaderLostContact, Witness::Contact),
    (Silent, Witness::Silence),
    (AllRoutesLost, Witness::Disconnected),
    (JetStreamDisabled, Witness::Disabled),
    (StopAnnounced, Witness::Announced),
    (FlaggedByPeers, Witness::Hearsay),
    (RunsUnlisted, Witness::Unlisted),
    (SendsNoHeartbeats, Witness::Standstill),
    (OutOfStorage, Witness::OutOfStorage),
];

/// A set of facts, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Facts(u64);

impl Facts {
    pub(super) const fn of(facts: &[Fact]) -> Self {
        let [first, rest @ ..] = facts else { return Self(0) };
        Self(1 << *first as u32 | Self::of(rest).0)
    }

    /// Returns this set, with `fact` added if it holds.
    #[must_use]
    pub(super) fn with(self, fact: Fact, holds: bool) -> Self {
        Self(self.0 | u64::from(holds) << fact as u32)
    }

    pub(super) fn has(self, fact: Fact) -> bool {
        self.0 & 1 << fact as u32 != 0
    }

    /// Whether the set has all of `needs`, and none of `unless`.
    pub(super) fn matches(self, needs: Self, unless: Self) -> bool {
        self.0 & needs.0 == needs.0 && self.0 & unless.0 == 0
    }

    /// Returns this set with the facts that follow from it.
    pub(super) fn with_derived(self) -> Self {
        let has = |fact| self.has(fact);
        let no_sign_of_life = has(Silent) && !has(OtherSignOfLife);
        let corroborated = has(FlaggedByPeers) || has(StopAnnounced) || has(LastLeaderLostContact);
        let has_evidence = EVIDENCE.iter().any(|(fact, _)| has(*fact) && !matches!(fact, FlaggedOffline));
        let only_silent = EVIDENCE.iter().all(|(fact, _)| has(*fact) == matches!(fact, Silent));
        self.with(NoSignOfLife, no_sign_of_life)
            .with(BrieflyNoSignOfLife, no_sign_of_life && has(SilenceIsBrief))
            .with(NoSignOfLifeOrDisabled, no_sign_of_life || has(JetStreamDisabled))
            .with(FlagUncertain, has(RespondsAsPeer) && has(FlagUnconfirmed))
            .with(OutageCorroborated, corroborated)
            .with(HasEvidence, has_evidence)
            .with(OnlySilent, only_silent)
    }

    /// Returns the evidence to list in events: all evidence against the peer, and the group-level evidence
    /// that the matching rule `needs`.
    pub(super) fn witnesses(self, needs: Self) -> Vec<Witness> {
        // Events use the same evidence name, `contact`, whether the current or the previous leader lost
        // contact with the peer.
        let last_leader_counts = needs.has(OutageCorroborated) && self.has(LastLeaderLostContact);
        let facts = self.with(LeaderLostContact, last_leader_counts);
        let own = EVIDENCE.into_iter().filter(|(fact, _)| facts.has(*fact));
        let group = [(Leaderless, Witness::Leaderless), (QuorumGone, Witness::Short)];
        own.chain(group.into_iter().filter(|(fact, _)| needs.has(*fact)))
            .map(|(_, witness)| witness)
            .collect()
    }
}

impl BitOr for Facts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
