use super::facts::{Fact, Fact::*, Facts};
use super::table;
use crate::check::{Grounds, Verdict};
use crate::rules::Basis;

#[rustfmt::skip]
const PLAIN: &[Fact] = &[
    Flagged, ContactLost, Silent, Disconnected, Disabled, Announced, Hearsay, Unlisted, Standstill, OutOfStorage,
    AnswersAsMember, InContact, OtherSignOfLife, FlagIsNew, Absent, MayBeBack, MayPause, SilenceIsBrief, Unled,
    QuorumGone, ContactLostEarlier,
];

fn for_each_combination(free: &[Fact], mut fixed: Facts, test: &impl Fn(Facts)) {
    let [first, rest @ ..] = free else { return test(fixed.combined()) };
    for_each_combination(rest, fixed, test);
    fixed.set(*first, true);
    for_each_combination(rest, fixed, test);
}

/// The released rule, written as conditions.
fn released(facts: Facts, basis: Basis) -> (Verdict, Option<Grounds>) {
    let is = |fact| facts.has(fact);
    let silence = is(Silent) && !is(OtherSignOfLife);
    let short = silence && is(SilenceIsBrief);
    let corroborated = is(ContactLostEarlier) || is(Announced) || is(Hearsay) || (is(QuorumGone) && !short);
    let observed = (silence && (is(Disconnected) || is(Standstill)))
        || (is(Silent) && is(Announced) && !is(MayBeBack))
        || (is(Disabled) && is(OutOfStorage))
        || (is(ContactLost) && (is(Announced) || ((silence || is(Disabled)) && !is(MayPause))))
        || (is(Unled) && (silence || is(Disabled)) && corroborated);
    match () {
        () if is(Flagged) && !(is(AnswersAsMember) && is(FlagIsNew)) => {
            (Verdict::Fault, Some(Grounds::Reported))
        }
        () if is(Absent) => (Verdict::Gone, None),
        () if observed && basis == Basis::Observed => (Verdict::Fault, Some(Grounds::Observed)),
        () if observed || PLAIN[1..10].iter().any(|witness| is(*witness)) => (Verdict::Suspect, None),
        () if is(AnswersAsMember) && is(InContact) => (Verdict::Clear, None),
        () => (Verdict::Unknown, None),
    }
}

#[test]
fn the_table_equals_the_released_rule_on_all_combinations_of_its_facts() {
    for_each_combination(PLAIN, Facts::default(), &|facts| {
        let rule = table::first_match(facts);
        for basis in [Basis::Observed, Basis::Reported] {
            assert_eq!(rule.verdict(basis), released(facts, basis), "{}: {facts:?}", rule.name);
        }
    });
}
