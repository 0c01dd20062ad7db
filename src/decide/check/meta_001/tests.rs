use super::facts::{Fact, Fact::*, Facts};
use super::{causes, table};
use crate::base::rules::Basis;
use crate::decide::check::{CauseKind, Grounds, Verdict};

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

#[test]
fn no_peer_with_a_sign_of_life_is_a_ghost_or_replaced() {
    for sign in [Answers, OtherSignOfLife, OthersReceive] {
        // A row that the sign excludes by itself cannot match, whatever the other facts are.
        for (probable_cause, needs, unless, _) in causes::CAUSES {
            let kind = probable_cause.kind();
            let mut facts = Facts::of(needs);
            facts.set(sign, true);
            let is_gone = matches!(kind, CauseKind::Ghost | CauseKind::Replaced);
            assert!(!(is_gone && facts.matches(Facts::of(needs), Facts::of(unless))), "{kind} with {sign:?}");
        }
    }
}

#[test]
fn no_peer_that_answers_is_frozen_or_crashed() {
    use CauseKind::{Crashed, CrashedOrUnreachable, FrozenOrPartitioned};
    for (probable_cause, _, unless, _) in causes::CAUSES {
        let kind = probable_cause.kind();
        let is_down = matches!(kind, Crashed | CrashedOrUnreachable | FrozenOrPartitioned);
        assert!(!is_down || Facts::of(unless).has(Answers), "{kind}");
    }
}

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).expect(file)
}

#[test]
fn the_manual_has_the_table_and_each_row_has_a_scenario() {
    let manual = read("docs/internals/how-it-decides.md");
    let combined = [Missing, BrieflyMissing, Out, FlagDoubted, Corroborated, Accused, OnlySilent];
    let grey = [WeAreCutOff, RouteMissing, CatchingUp, StillSending, Looping, CannotWrite, Unheard];
    let words = |facts: Facts| {
        let own: Vec<Fact> =
            combined.iter().chain(PLAIN).chain(&grey).copied().filter(|fact| facts.has(*fact)).collect();
        assert_eq!(Facts::of(&own), facts, "this test lacks a fact");
        own.iter().for_each(|fact| assert!(manual.contains(&format!("\n| {fact:?} |")), "{fact:?}"));
        own.iter().map(|fact| format!(" {fact:?}")).collect::<Vec<_>>().join(",")
    };
    let mut rows = String::new();
    for rule @ table::Rule { name, .. } in table::TABLE.iter().chain([&table::OTHERWISE]) {
        let (verdict, _) = rule.verdict(Basis::Observed);
        rows += &format!("| `{name}` |{} |{} | {verdict} |\n", words(rule.needs), words(rule.unless));
        assert!(
            read(&format!("tests/data/scenarios/rule_{name}.scenario")).contains(&format!(" by {name} ["))
        );
    }
    assert!(manual.contains(&format!("---|\n{rows}\n")), "the manual must have:\n{rows}");
    let manual = read("docs/internals/causes.md");
    causes::CAUSES
        .iter()
        .map(|(probable_cause, ..)| probable_cause.kind())
        .for_each(|kind| assert!(manual.contains(&format!("| `{kind}` |")), "{kind}"));
}

#[test]
fn the_runbook_has_one_part_for_each_cause() {
    let mut possible: Vec<_> =
        causes::CAUSES.iter().map(|(probable_cause, ..)| probable_cause.topic()).collect();
    possible.sort();
    possible.dedup();
    let runbook = read("docs/runbook.md");
    let entry = runbook.split("\n## ").find(|entry| entry.starts_with("META_001: ")).unwrap();
    let headings = entry.lines().filter_map(|line| line.strip_prefix("### "));
    let mut explained: Vec<&str> = headings.flat_map(|heading| heading.split(", ")).collect();
    explained.sort_unstable();
    assert_eq!(explained, possible);
}
