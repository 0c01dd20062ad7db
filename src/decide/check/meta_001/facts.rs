//! The facts about a peer: statements that are true or false once the thresholds are applied.
//!
//! [`super::examine`] finds out which of them hold. The times below are the defaults.

use std::ops::BitOr;

use self::Fact::*;
use crate::decide::check::Witness;

/// Something that is true or false of one peer in one epoch.
///
/// To *answer* means to answer our `JSZ` request, and *the leader* is the one whose list of peers counts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    // The witnesses. Each is an independent piece of evidence against the peer.
    /// The leader lists the peer as `offline`.
    FlaggedOffline,
    /// The leader has not heard from the peer for `--lost-contact` (10 s). `--lost-contact-silent` (4 s) is
    /// enough if it is [`NoSignOfLifeOrDisabled`] and a majority backs the leader. [`RespondsButCutOff`] implies
    /// this fact.
    LeaderLostContact,
    /// The peer is a member, and has not answered for two epochs and 2 s while other members did. This says
    /// only that we do not hear it; [`NoSignOfLife`] says more.
    Silent,
    /// The peer is [`Silent`], and for two epochs no server of its cluster has had a route to it.
    AllRoutesLost,
    /// The peer belongs to the group, and answers that its JetStream is off.
    JetStreamDisabled,
    /// The peer belongs to the group, has announced a shutdown or lame duck mode, and has not come back.
    StopAnnounced,
    /// There is no leader, the peer does not answer, and at least half of the other members' lists flag it.
    FlaggedByPeers,
    /// The peer answers and follows the leader, whose complete list has lacked it for 10 s.
    RunsUnlisted,
    /// The peer is the leader that the members name, is [`Silent`], and has sent nothing for 3 s to so many
    /// followers that the rest is no majority. It does not hold together with [`QuorumGone`].
    SendsNoHeartbeats,
    /// The peer is [`JetStreamDisabled`], and has reported that its storage is full.
    OutOfStorage,

    // What the peer itself shows.
    /// The peer answers with JetStream on, as a member of the group.
    RespondsAsPeer,
    /// The peer answers `STATSZ`, or the leader has heard it since it stopped answering us.
    OtherSignOfLife,
    /// The peer has stopped answering, but no longer ago than `--lost-contact-silent`. An answer to `STATSZ`
    /// starts that time again.
    SilenceIsBrief,
    /// The peer still answers in lame duck mode.
    LameDuck,
    /// The peer is a member that answers `JSZ` or `STATSZ`, and has reported a failed write to its meta log.
    CannotWrite,
    /// The peer has an open alert, has crashed three times, and has not yet run for twice the time between
    /// those restarts. It holds only if META_103, which reports the loop, is chosen.
    InCrashLoop,

    // What the leader and the group show.
    /// The peer leads, or the leader lists it without a flag and has heard it within `--lost-contact-silent`.
    InContactWithLeader,
    /// The peer answers `JSZ` or `STATSZ`, but no leader with a majority has heard it for twice
    /// `--lost-contact`. Half of that is enough if the peer itself says that it does not follow the leader.
    RespondsButCutOff,
    /// The last leader that reported on the peer had lost contact, and the peer has shown no life since.
    LastLeaderLostContact,
    /// The leader hears the peer, and we have not watched all the time since its last answer. So a stop that
    /// it announced may be over.
    MayHaveRestarted,
    /// The leader's contact is no older than `--lost-contact-silent`, which is set above `--lost-contact`.
    WithinAllowedPause,
    /// No offline flag has stood for two epochs, or it may be meant for another server of the same name. An
    /// announced [`LameDuck`] mode confirms a flag at once.
    FlagUnconfirmed,
    /// The leader's complete list has lacked the peer for two epochs in which it did not answer as a member.
    /// One is enough if the peer has reported its removal.
    RemovedFromList,
    /// The group has had no leader for 10 s, and its members follow none that is hidden from us.
    Leaderless,
    /// Fewer members answer than a quorum needs.
    QuorumGone,

    // Why a peer that runs may not answer us. None of these holds for a peer that answers.
    /// The server that we ask through has had no route since it started, and the peer was not known to be down.
    OwnServerIsolated,
    /// The server that we ask through has no route to the peer, which the leader has heard within 2 s. It
    /// holds only if META_104, which reports the route, is chosen.
    OwnRouteMissing,
    /// A member has returned within 2 minutes, and the peer's answers may wait behind the data that it fetches.
    DelayedByCatchUp,
    /// Other servers receive messages from the peer, which stopped answering at most 15 s ago. Its replies to
    /// the leader's heartbeats may be delayed like its answers.
    StillSending,
    /// Our requests can reach the peer, and it sends on its routes or gives an [`OtherSignOfLife`].
    SlowToRespond,

    // What follows from the facts above; see `Facts::with_derived`.
    /// The peer is [`Silent`], and gives no [`OtherSignOfLife`]. Messages on its routes do not count here.
    NoSignOfLife,
    /// [`NoSignOfLife`] and [`SilenceIsBrief`] hold, so the peer may only be slow. A missing quorum is too
    /// weak a second witness against such a peer.
    BrieflyNoSignOfLife,
    /// [`NoSignOfLife`] or [`JetStreamDisabled`] holds: either way the peer takes no part in the group.
    NoSignOfLifeOrDisabled,
    /// [`RespondsAsPeer`] and [`FlagUnconfirmed`] hold, so a flag may be left over from before a restart.
    FlagUncertain,
    /// There is a second witness that needs no present leader: [`FlaggedByPeers`], [`StopAnnounced`] or
    /// [`LastLeaderLostContact`].
    OutageCorroborated,
    /// There is a witness other than [`FlaggedOffline`].
    HasEvidence,
    /// [`Silent`] is the only witness.
    OnlySilent,

    // What only tells causes apart. `causes` examines these after a bad verdict, so no rule can use them.
    /// The peer has answered in this epoch, even if the answer cannot be read.
    RespondsToJsz,
    /// The peer answers that its JetStream is off. Unlike [`JetStreamDisabled`], it need not belong to the group.
    RespondsAsDisabled,
    /// The peer has answered `STATSZ` in this epoch.
    RespondsToStatsz,
    /// The peer answers when it is asked at its own address, and no server reports a route to it.
    RespondsDirectly,
    /// The peer does not answer us, but other servers have received messages from it within 2 s.
    TrafficOnRoutes,
    /// No server can have the peer's id.
    InvalidId,
    /// The peer is flagged offline, although it answers and is in contact with the leader.
    FlagContradicted,
    /// The peer has given no sign of life for `--ghost-after` (24 h).
    LongGone,
    /// A peer that is online joined the group after this one went down.
    HasSuccessor,
    /// The peer announced its stop, or it does not answer and was flagged sooner than servers notice a crash.
    OrderlyStop,
    /// The leader lists the peer, but has not heard from it in this term, and it has never answered us.
    NeverHeard,
    /// A server held a route to the peer during this silence, so its process did not end at once.
    RoutesHeld,
    /// The routes to the peer stayed open for a while although it gave no sign of life.
    RoutesWentStale,
    /// No server held a route to the peer at some time in this silence, even if one does again.
    RoutesClosed,
    /// Only a crash explains [`RoutesClosed`]: we would know of an announced stop, the routes cannot have
    /// timed out, they are still closed, and the evidence does not come from gateways.
    ClosingMeansCrash,
    /// The peer answers again, but the leader has not heard from it since.
    ComingBack,
    /// The peer is the leader that the members name and does not answer, but sends a flood of messages.
    OverloadedLeader,
    /// The quorum is gone, and at least as many new, unlisted servers answer as members do not.
    NewNamesRespond,
    /// The peer answers as a member, and contradicting answers have lately come under the leader's name.
    LeaderRepliesConflict,
}

/// The facts that are witnesses against the peer itself, with their names in events.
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

    /// Returns the witnesses against the peer, and those about its group that the matching row `needs`.
    pub(super) fn witnesses(self, needs: Self) -> Vec<Witness> {
        // Events have one witness for lost contact, whether the present leader or the last one lost it.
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
