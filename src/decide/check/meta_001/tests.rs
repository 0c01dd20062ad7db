use super::causes::CauseRule;
use super::facts::{Fact, Fact::*, Facts};
use super::{causes, table};
use crate::base::rules::Basis;
use crate::decide::check::Verdict;
use crate::decide::check::attribution::Attribution;
use crate::message::{CauseKind, Grounds};

/// The facts that the rules depend on, apart from the derived ones and [`SPECIAL`]. The first ten are the
/// evidence against the peer.
#[rustfmt::skip]
const BASIC: &[Fact] = &[
    FlaggedOffline, LeaderLostContact, Silent, AllRoutesLost, JetStreamDisabled, StopAnnounced, FlaggedByPeers,
    RunsUnlisted, SendsNoHeartbeats, OutOfStorage, RespondsAsPeer, InContactWithLeader, OtherSignOfLife,
    FlagUnconfirmed, RemovedFromList, MayHaveRestarted, WithinAllowedPause, SilenceIsBrief, Leaderless, QuorumGone,
    LastLeaderLostContact,
];
/// The facts about a peer that is running but unhealthy or unreachable.
#[rustfmt::skip]
const SPECIAL: &[Fact] = &[
    OwnServerIsolated, OwnRouteMissing, DelayedByCatchUp, StillSending, InCrashLoop, CannotWrite, RespondsButCutOff,
    Stuck,
];
#[rustfmt::skip]
const DERIVED: &[Fact] = &[
    NoSignOfLife, BrieflyNoSignOfLife, NoSignOfLifeOrDisabled, FlagUncertain, OutageCorroborated, HasEvidence,
    OnlySilent,
];

/// Calls `test` with every set that has the facts of `fixed`, and up to `at_most` of `free`.
fn for_each_combination(fixed: Facts, free: &[Fact], at_most: usize, test: &mut impl FnMut(Facts)) {
    test(fixed.with_derived());
    let Some(fewer) = at_most.checked_sub(1) else { return };
    for (index, fact) in free.iter().enumerate() {
        for_each_combination(fixed.with(*fact, true), &free[index + 1..], fewer, test);
    }
}

/// A reference implementation of the released META_001 rules that uses neither the table nor the derived
/// facts.
fn released(facts: Facts, basis: Basis) -> (Verdict, Option<Grounds>) {
    let is = |fact| facts.has(fact);
    let witnesses = BASIC[1..10].iter().filter(|witness| is(**witness)).count();
    let only_silent = is(Silent) && witnesses == 1 && !is(FlaggedOffline);
    let lifeless = is(Silent) && !is(OtherSignOfLife);
    let takes_no_part = lifeless || is(JetStreamDisabled);

    let proven = (lifeless && (is(AllRoutesLost) || is(SendsNoHeartbeats)))
        || (is(StopAnnounced) && (is(LeaderLostContact) || (is(Silent) && !is(MayHaveRestarted))))
        || (is(JetStreamDisabled) && is(OutOfStorage))
        || is(CannotWrite);
    let lost_by_leader =
        ((is(LeaderLostContact) && takes_no_part) || is(RespondsButCutOff)) && !is(WithinAllowedPause);
    let corroborated = is(LastLeaderLostContact)
        || is(StopAnnounced)
        || is(FlaggedByPeers)
        || (is(QuorumGone) && !(lifeless && is(SilenceIsBrief)));
    let lost_without_leader = is(Leaderless) && takes_no_part && corroborated;

    let congested = is(DelayedByCatchUp) && is(StillSending) && !is(StopAnnounced);
    let out_of_sight = witnesses > 0 && is(OwnServerIsolated) && !is(StopAnnounced);
    let stuck = is(Silent) && is(Stuck);
    let observed =
        proven || (!congested && (lost_by_leader || ((lost_without_leader || stuck) && !out_of_sight)));
    match () {
        () if is(FlaggedOffline) && !(is(RespondsAsPeer) && is(FlagUnconfirmed)) => {
            (Verdict::Fault, Some(Grounds::Reported))
        }
        () if is(RemovedFromList) => (Verdict::Gone, None),
        () if observed && basis == Basis::Observed => (Verdict::Fault, Some(Grounds::Observed)),
        () if observed => (Verdict::Suspect, None),
        () if congested => (Verdict::Unknown, None),
        () if out_of_sight => (Verdict::Suspect, None),
        () if only_silent && is(OwnRouteMissing) && !is(InCrashLoop) => (Verdict::Clear, None),
        () if only_silent && is(DelayedByCatchUp) => (Verdict::Unknown, None),
        () if witnesses > 0 || (is(RespondsAsPeer) && is(InCrashLoop)) => (Verdict::Suspect, None),
        () if is(RespondsAsPeer) && is(InContactWithLeader) => (Verdict::Clear, None),
        () => (Verdict::Unknown, None),
    }
}

/// The rule table gives the same verdicts as the reference implementation, and every row is reachable.
#[test]
fn rule_table_matches_reference_implementation() {
    let mut unmatched: Vec<_> =
        table::TABLE.iter().chain([&table::OTHERWISE]).map(|rule| rule.name).collect();
    let mut compare = |facts| {
        let rule = table::first_match(facts);
        unmatched.retain(|name| *name != rule.name);
        for basis in [Basis::Observed, Basis::Reported] {
            assert_eq!(rule.verdict(basis), released(facts, basis), "{}: {facts:?}", rule.name);
        }
    };
    // All 2^29 combinations would take too long. No row requires more than three facts, so sets of up to six
    // facts cover every pair of rows.
    for_each_combination(Facts::default(), &[BASIC, SPECIAL].concat(), 6, &mut compare);
    for_each_combination(Facts::default(), BASIC, BASIC.len(), &mut compare);
    assert!(unmatched.is_empty(), "no combination matches {unmatched:?}");
}

#[test]
fn live_peer_is_never_reported_dead_or_replaced() {
    for sign in [RespondsToJsz, OtherSignOfLife, TrafficOnRoutes] {
        // Testing each row's required facts plus one sign of life is enough: once a row is excluded, more
        // facts cannot make it match.
        for CauseRule { probable_cause, needs, unless, .. } in causes::CAUSES {
            let kind = probable_cause.kind();
            let facts = needs.with(sign, true);
            let is_gone = matches!(kind, CauseKind::Ghost | CauseKind::Replaced);
            assert!(!(is_gone && facts.matches(*needs, *unless)), "{kind} with {sign:?}");
        }
    }
}

#[test]
fn responding_peer_is_not_reported_frozen_or_crashed() {
    use CauseKind::{Crashed, CrashedOrUnreachable, FrozenOrPartitioned};
    for CauseRule { probable_cause, unless, .. } in causes::CAUSES {
        let kind = probable_cause.kind();
        let is_down = matches!(kind, Crashed | CrashedOrUnreachable | FrozenOrPartitioned);
        assert!(!is_down || unless.has(RespondsToJsz), "{kind}");
    }
}

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).expect(file)
}

#[test]
fn every_rule_has_docs_and_scenario() {
    let manual = read("docs/internals/how-it-decides.md");
    let words = |facts: Facts| {
        let own: Vec<Fact> =
            DERIVED.iter().chain(BASIC).chain(SPECIAL).copied().filter(|fact| facts.has(*fact)).collect();
        assert_eq!(Facts::of(&own), facts, "this test lacks a fact");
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
        .map(|rule| rule.probable_cause.kind())
        .for_each(|kind| assert!(manual.contains(&format!("| `{kind}` |")), "{kind}"));
}

#[test]
fn runbook_covers_every_cause() {
    let mut possible: Vec<_> = causes::CAUSES.iter().map(|rule| rule.probable_cause.topic()).collect();
    possible.extend(Attribution::TOPICS.map(str::to_owned));
    possible.sort();
    possible.dedup();
    let runbook = read("docs/runbook.md");
    let entry = runbook.split("\n## ").find(|entry| entry.starts_with("META_001: ")).unwrap();
    let headings = entry.lines().filter_map(|line| line.strip_prefix("### "));
    let mut explained: Vec<&str> = headings.flat_map(|heading| heading.split(", ")).collect();
    explained.sort_unstable();
    assert_eq!(explained, possible);
}
