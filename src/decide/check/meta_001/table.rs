//! The rule table of META_001. The first row that matches gives the verdict.

use super::facts::{Fact, Fact::*, Facts};
use crate::base::rules::Basis;
use crate::decide::check::Verdict::{self, Clear, Fault, Gone, Suspect, Unknown};
use crate::message::Grounds;

#[rustfmt::skip]
pub(super) const TABLE: &[Rule] = &[
    //   name                   needs all of                                               unless one of           verdict
    rule("reported",            &[FlaggedOffline],                                         &[FlagUncertain],       Fault),
    rule("removed",             &[RemovedFromList],                                        &[],                    Gone),
    rule("crashed",             &[NoSignOfLife, AllRoutesLost],                            &[],                    Fault),
    rule("stopped",             &[Silent, StopAnnounced],                                  &[MayHaveRestarted],    Fault),
    rule("frozen_leader",       &[NoSignOfLife, SendsNoHeartbeats],                        &[],                    Fault),
    rule("disk_full",           &[JetStreamDisabled, OutOfStorage],                        &[],                    Fault),
    rule("cannot_write",        &[CannotWrite],                                            &[],                    Fault),
    rule("stopping",            &[StopAnnounced, LeaderLostContact],                       &[],                    Fault),
    rule("congested",           &[DelayedByCatchUp, StillSending],                         &[StopAnnounced],       Unknown),
    rule("unreachable",         &[NoSignOfLifeOrDisabled, LeaderLostContact],              &[WithinAllowedPause],  Fault),
    rule("out_of_contact",      &[RespondsButCutOff],                                      &[WithinAllowedPause],  Fault),
    rule("out_of_sight",        &[HasEvidence, OwnServerIsolated],                         &[StopAnnounced],       Suspect),
    rule("lost_without_leader", &[Leaderless, NoSignOfLifeOrDisabled, OutageCorroborated], &[],                    Fault),
    rule("lost_with_quorum",    &[Leaderless, NoSignOfLifeOrDisabled, QuorumGone],         &[BrieflyNoSignOfLife], Fault),
    rule("stuck",               &[Silent, Stuck],                                          &[],                    Fault),
    rule("route_missing",       &[OnlySilent, OwnRouteMissing],                            &[InCrashLoop],         Clear),
    rule("catching_up",         &[OnlySilent, DelayedByCatchUp],                           &[],                    Unknown),
    rule("suspected",           &[HasEvidence],                                            &[],                    Suspect),
    rule("crash_loop",          &[RespondsAsPeer, InCrashLoop],                            &[],                    Suspect),
    rule("well",                &[RespondsAsPeer, InContactWithLeader],                    &[],                    Clear),
];
pub(super) const OTHERWISE: Rule = rule("unknown", &[], &[], Unknown);

/// A row of [`TABLE`].
pub(super) struct Rule {
    /// Events show this name in their field `rule`.
    pub(super) name: &'static str,
    pub(super) needs: Facts,
    pub(super) unless: Facts,
    verdict: Verdict,
}

const fn rule(name: &'static str, needs: &[Fact], unless: &[Fact], verdict: Verdict) -> Rule {
    Rule { name, needs: Facts::of(needs), unless: Facts::of(unless), verdict }
}

pub(super) fn first_match(facts: Facts) -> &'static Rule {
    TABLE.iter().find(|rule| facts.matches(rule.needs, rule.unless)).unwrap_or(&OTHERWISE)
}

impl Rule {
    /// Returns the verdict, and for a fault, whether it was reported or observed. With `--basis reported`,
    /// only the `offline` flag confirms a fault.
    pub(super) fn verdict(&self, basis: Basis) -> (Verdict, Option<Grounds>) {
        match (self.verdict, basis) {
            (Fault, _) if self.needs.has(FlaggedOffline) => (Fault, Some(Grounds::Reported)),
            (Fault, Basis::Observed) => (Fault, Some(Grounds::Observed)),
            (Fault, Basis::Reported) => (Suspect, None),
            (verdict, _) => (verdict, None),
        }
    }
}
