//! The rule of META_001. The first row that matches gives the verdict.

use super::facts::{Fact, Fact::*, Facts};
use crate::base::rules::Basis;
use crate::decide::check::Grounds;
use crate::decide::check::Verdict::{self, Clear, Fault, Gone, Suspect, Unknown};

#[rustfmt::skip]
pub(super) const TABLE: &[Rule] = &[
    //   name                   needs all of                    unless one of      verdict
    rule("reported",            &[Flagged],                     &[FlagDoubted],    Fault),
    rule("removed",             &[Absent],                      &[],               Gone),
    rule("crashed",             &[Missing, Disconnected],       &[],               Fault),
    rule("stopped",             &[Silent, Announced],           &[MayBeBack],      Fault),
    rule("frozen_leader",       &[Missing, Standstill],         &[],               Fault),
    rule("disk_full",           &[Disabled, OutOfStorage],      &[],               Fault),
    rule("cannot_write",        &[CannotWrite],                 &[],               Fault),
    rule("stopping",            &[Announced, ContactLost],      &[],               Fault),
    rule("congested",           &[CatchingUp, StillSending],    &[Announced],      Unknown),
    rule("unreachable",         &[Out, ContactLost],            &[MayPause],       Fault),
    rule("out_of_contact",      &[Unheard],                     &[MayPause],       Fault),
    rule("out_of_sight",        &[Accused, WeAreCutOff],        &[Announced],      Suspect),
    rule("lost_without_leader", &[Unled, Out, Corroborated],    &[],               Fault),
    rule("lost_with_quorum",    &[Unled, Out, QuorumGone],      &[BrieflyMissing], Fault),
    rule("route_missing",       &[OnlySilent, RouteMissing],    &[Looping],        Clear),
    rule("catching_up",         &[OnlySilent, CatchingUp],      &[],               Unknown),
    rule("suspected",           &[Accused],                     &[],               Suspect),
    rule("crash_loop",          &[AnswersAsMember, Looping],    &[],               Suspect),
    rule("well",                &[AnswersAsMember, InContact],  &[],               Clear),
];
pub(super) const OTHERWISE: Rule = rule("unknown", &[], &[], Unknown);

pub(super) struct Rule {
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
    /// Returns the verdict, and the grounds of a fault. On the basis `Reported`, only the flag makes a fault.
    pub(super) fn verdict(&self, basis: Basis) -> (Verdict, Option<Grounds>) {
        match (self.verdict, basis) {
            (Fault, _) if self.needs.has(Flagged) => (Fault, Some(Grounds::Reported)),
            (Fault, Basis::Observed) => (Fault, Some(Grounds::Observed)),
            (Fault, Basis::Reported) => (Suspect, None),
            (verdict, _) => (verdict, None),
        }
    }
}
