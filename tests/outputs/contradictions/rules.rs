//! The contradiction rules. Each returns a description of the contradiction that it found, if any.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::Truth;
use super::statement::Statement;
use crate::message::CauseKind;

type Rule = fn(&Statement, Option<&Truth>) -> Option<&'static str>;

const RULES: [Rule; 24] = [
    offline_but_all_online,
    online_exceeds_size,
    failures_left_do_not_add_up,
    summary_counts_differ_from_group,
    quorum_lost_but_enough_online,
    quorum_lost_but_enough_responding,
    removed_without_quorum,
    removal_advised_and_forbidden,
    removal_without_condition_and_cost,
    advises_removing_responding_peer,
    advises_starting_responding_peer,
    advice_uses_peer_id_as_name,
    advises_bringing_back_responding_peer,
    crashed_but_announced,
    announced_and_unannounced,
    unannounced_while_blind,
    routes_lost_without_evidence,
    no_route_but_route_held,
    never_seen_but_had_contact,
    silent_but_responded,
    none_answered_beside_an_announcement,
    summary_leader_differs_from_group,
    recovered_but_flagged_offline,
    frozen_but_active,
];

/// Applies every rule, and returns the contradictions found.
pub(super) fn all(statement: &Statement, truth: Option<&Truth>) -> Vec<String> {
    let found = RULES.iter().filter_map(|rule| rule(statement, truth));
    found
        .map(|what| format!("{what}: {} {}: {}", statement.check, statement.state, statement.text()))
        .collect()
}

/// Returns the ways in which the findings in a `check` report contradict each other, its status or its
/// counts.
pub(super) fn across_findings(report: &Value, statements: &[Statement]) -> Vec<String> {
    let mut found = Vec::new();
    let text: String = statements.iter().map(|statement| statement.text() + " | ").collect();
    if has_match(&text, &PEER_REMOVE) && has_match(&text, &NO_REMOVAL) {
        found.push(format!("peer-remove is advised and forbidden in one report: {text}"));
    }
    let faults = |check: &str| {
        statements.iter().filter(|statement| statement.state == "firing" && statement.check == check).count()
    };
    let status = report["status"].as_str().unwrap_or_default();
    if faults("META_001") + faults("META_006") > 0 && status != "CRITICAL" {
        found.push(format!("{status} beside a fault: {text}"));
    }
    let offline: u64 =
        report["groups"].as_array().into_iter().flatten().filter_map(|group| group["offline"].as_u64()).sum();
    if offline != faults("META_001") as u64 {
        found.push(format!("{offline} counted as offline, {} found", faults("META_001")));
    }
    found
}

macro_rules! words {
    ($($name:ident = $pattern:literal;)*) => {
        $(static $name: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(concat!("(?i)", $pattern)).expect("a pattern"));)*
    };
}

// Some alternatives in these patterns match the wording of earlier releases, whose events are checked too.
words! {
    PEER_REMOVE = r"peer-remove|SERVER\.REMOVE|remove (its|this) peer";
    NO_REMOVAL = r"(do not|never|don't) remove (a |any |the )?peers?\b";
    QUORUM_LOST = r"lost its quorum|quorum (of \d+ )?is lost|JetStream API (does not work|(is )?down)";
    TOO_FEW = r"lost its quorum|quorum (of \d+ )?is lost|below the quorum|quorum lost(\.|, JetStream)";
    ONLINE = r"(\d+) of (\d+) (?:meta )?(?:peers|members) (?:are )?online";
    ANSWERING = r"(\d+) of (\d+) (?:meta )?(?:peers|members) (?:are )?(?:answer(?:ing)?|responding)\b";
    QUORUM = r"\bquorum (?:is |of )?(\d+)";
    FAILURES = r"\b(no|\d+|the next|one more) failures?(?: left| stops| would take|[.,;]|$)";
    NO_ANNOUNCEMENT = r"without an announcement|did not announce|with no shutdown event|no shutdown event was";
    ANNOUNCED = r"it (?:announced (?:its stop|a shutdown)|sent a shutdown event|entered lame duck mode)";
    REPORTED_EARLIER = r"the cause that was reported first|this cause was reported earlier";
    SILENT = r"it does not answer|did not (?:answer|respond)|it is not responding";
    NO_ROUTE = r"(?:no server(?: (?:of|in) its cluster)?|nobody) has a route|(?:route to it|its routes) closed";
    STUCK = r"(?:answers|responds to) STATSZ|takes part|active in the meta group|monitoring is stuck";
    NEVER_HEARD = r"(?:ever|never) heard of it|never seen";
    NO_LEADER = r"nobody leads|no (meta )?leader|electing a|no member (?:leads|has claimed)";
    LED_BY = r"(?:\bled by|, leader) (\S+)";
    BRING_BACK = r"bring back (.*?)(?:\. |[:|]|$)";
}

fn has_match(text: &str, words: &Regex) -> bool {
    words.is_match(text)
}

/// Returns the number in capture group `at` of the first match.
fn number(text: &str, words: &Regex, at: usize) -> Option<u64> {
    words.captures(text)?.get(at)?.as_str().parse().ok()
}

fn online(statement: &Statement) -> Option<(u64, u64)> {
    statement.group.as_ref().and_then(|group| group.online.zip(group.size))
}

/// Whether the peer responded in this epoch with JetStream enabled.
fn peer_responded(statement: &Statement, truth: Option<&Truth>) -> bool {
    let disabled = statement.evidence.as_ref().is_some_and(|evidence| evidence.disabled);
    let responded =
        |name: &String| truth.is_some_and(|truth| truth.responded.contains(&statement.server(name)));
    !disabled && statement.name.as_ref().is_some_and(responded)
}

fn is_open(statement: &Statement) -> bool {
    matches!(statement.state.as_str(), "firing" | "suspected")
}

fn offline_but_all_online(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let in_text = ONLINE.captures(&statement.summary).is_some_and(|found| found[1] == found[2]);
    let all = in_text || online(statement).is_some_and(|(online, size)| online >= size);
    (statement.reports_offline() && all).then_some("all are online, and one is offline")
}

fn online_exceeds_size(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let more = |text: &str, words: &Regex| {
        number(text, words, 1).zip(number(text, words, 2)).is_some_and(|(some, all)| some > all)
    };
    let in_text = more(&statement.text(), &ONLINE) || more(&statement.text(), &ANSWERING);
    let counted = online(statement).is_some_and(|(online, size)| online > size);
    (in_text || counted).then_some("more are there than there are")
}

fn failures_left_do_not_add_up(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let group = statement.group.as_ref()?;
    let (online, quorum, left) = (group.online?, group.quorum?, group.failures_left);
    let right = i64::try_from(online).ok()? - i64::try_from(quorum).ok()?;
    // `failures_left` is zero with exactly a quorum online, and negative with fewer peers.
    (left != Some(right)).then_some("failures_left is not online less quorum")
}

fn summary_counts_differ_from_group(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let group = statement.group.as_ref()?;
    let text = &statement.summary;
    let differs = |words: &Regex, at: usize, counted: Option<u64>| {
        number(text, words, at).is_some_and(|stated| counted.is_some_and(|counted| counted != stated))
    };
    let left = FAILURES.captures(text).map(|found| found[1].parse::<i64>().unwrap_or(0));
    let wrong = differs(&ONLINE, 1, group.online)
        || differs(&ONLINE, 2, group.size)
        || differs(&QUORUM, 1, group.quorum)
        || left.is_some_and(|left| group.failures_left.is_some_and(|counted| counted != left));
    wrong.then_some("the summary has other numbers than the group")
}

fn quorum_lost_but_enough_online(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let group = statement.group.as_ref()?;
    let enough = group.online? >= group.quorum?;
    let text = statement.text();
    // The API is also down if enough peers are online but have no leader, which is no contradiction.
    let lost =
        has_match(&text, &TOO_FEW) || (has_match(&text, &QUORUM_LOST) && !has_match(&text, &NO_LEADER));
    (is_open(statement) && enough && lost).then_some("the quorum is lost, and enough are online")
}

fn quorum_lost_but_enough_responding(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let text = statement.text();
    let answering = number(&text, &ANSWERING, 1)?;
    let needed = number(&text, &QUORUM, 1).or(statement.group.as_ref()?.quorum)?;
    (has_match(&text, &TOO_FEW) && answering >= needed).then_some("the quorum is lost, and enough answer")
}

fn removed_without_quorum(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let lost = has_match(&statement.summary, &QUORUM_LOST)
        || statement.group.as_ref().is_some_and(|group| group.failures_left.is_some_and(|left| left < 0));
    (statement.reason == "removed" && lost).then_some("it was removed, and nobody could agree")
}

fn removal_advised_and_forbidden(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let text = statement.text();
    (has_match(&text, &PEER_REMOVE) && has_match(&text, &NO_REMOVAL))
        .then_some("peer-remove is advised and forbidden")
}

fn removal_without_condition_and_cost(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let removes = |advice: &&String| has_match(advice, &PEER_REMOVE);
    let bare = |advice: &String| {
        let lower = advice.to_lowercase();
        !(lower.contains("if ") && lower.contains("5 min"))
    };
    statement
        .advice
        .iter()
        .filter(removes)
        .any(bare)
        .then_some("peer-remove is advised without its condition or its cost")
}

fn advises_removing_responding_peer(statement: &Statement, truth: Option<&Truth>) -> Option<&'static str> {
    let removes = statement.advice.iter().any(|advice| has_match(advice, &PEER_REMOVE));
    (removes && peer_responded(statement, truth))
        .then_some("peer-remove is advised for one that answers as a member")
}

fn advises_starting_responding_peer(statement: &Statement, truth: Option<&Truth>) -> Option<&'static str> {
    let again = format!("start {}", statement.name.as_deref().unwrap_or_default());
    // Look for advice to start a stopped server. `restart s3` does not count, because it is valid advice for
    // a running server.
    let starts = |advice: &String| {
        let advice = format!(" {advice} ");
        advice.contains("start it again") || advice.contains(&format!(" {again} "))
    };
    let start = statement.advice.iter().any(starts);
    // Advice to start the peer is correct if the peer responded and then announced its stop in the same
    // epoch.
    let announced = statement.evidence.as_ref().is_some_and(|evidence| evidence.announced.is_some());
    (start && !announced && peer_responded(statement, truth))
        .then_some("it is to be started, and answers as a member")
}

fn advice_uses_peer_id_as_name(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let id = statement.id.as_ref().filter(|_| statement.name.is_none())?;
    let named = statement.advice.iter().filter(|advice| !has_match(advice, &PEER_REMOVE));
    let forms = [
        format!("named {id}"),
        format!("start {id}"),
        format!("process of {id}"),
        format!("whether {id} is running"),
        format!("log of {id}"),
        format!("logs on {id}"),
    ];
    let found = named.into_iter().any(|advice| forms.iter().any(|form| advice.contains(form)));
    found.then_some("a peer id is no name of a server")
}

fn advises_bringing_back_responding_peer(
    statement: &Statement,
    truth: Option<&Truth>,
) -> Option<&'static str> {
    let (text, truth) = (statement.advice.join(" | "), truth?);
    let names = BRING_BACK.captures(&text)?;
    let mut names = names[1].split([',', ' ']).map(str::trim).filter(|name| !name.is_empty());
    names
        .any(|name| truth.responded.contains(&statement.server(name)))
        .then_some("one that answers is to be brought back")
}

fn crashed_but_announced(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let announced = statement.evidence.as_ref().is_some_and(|evidence| evidence.announced.is_some());
    let crashed = statement.cause.starts_with("crashed") || statement.summary.contains("(crashed");
    (is_open(statement) && announced && crashed).then_some("it crashed, and announced its stop")
}

fn announced_and_unannounced(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let text = statement.text();
    let announced = statement.evidence.as_ref().is_some_and(|evidence| evidence.announced.is_some())
        || has_match(&text, &ANNOUNCED);
    (announced && has_match(&text, &NO_ANNOUNCEMENT)).then_some("it announced its stop, and did not")
}

/// Rejects the claim that a peer stopped without an announcement if the watcher received nothing at the time,
/// and so could have missed the announcement.
fn unannounced_while_blind(statement: &Statement, truth: Option<&Truth>) -> Option<&'static str> {
    let (last_heard, since) = (statement.last_heard?, statement.since?);
    let blind = truth?.blind.iter().any(|(from, to)| *to > last_heard && *from <= since);
    (blind && has_match(&statement.text(), &NO_ANNOUNCEMENT))
        .then_some("nothing was announced while nobody could hear it")
}

/// A claim that a peer lost its routes needs evidence from the peer's own cluster, because routes never cross
/// clusters. A cause that repeats an earlier report is exempt, because a restarted watcher no longer has the
/// evidence.
fn routes_lost_without_evidence(statement: &Statement, truth: Option<&Truth>) -> Option<&'static str> {
    let (evidence, truth) = (statement.evidence.as_ref()?, truth?);
    let text = statement.text();
    let reported_earlier = has_match(&text, &REPORTED_EARLIER);
    let claims = statement.cause == "crashed" || has_match(&text, &NO_ROUTE);
    let own = statement.name.as_ref().and_then(|name| truth.clusters.get(&statement.server(name)));
    // If the peer has never responded, its cluster is unknown, so accept evidence from any server.
    let of_it =
        |name: &String| own.is_none_or(|own| truth.clusters.get(&statement.server(name)) == Some(own));
    let reports_lost_route = |(name, route): (&String, &String)| route == "lost" && of_it(name);
    let has_evidence = evidence.routes.iter().any(reports_lost_route);
    (is_open(statement) && claims && !reported_earlier && !has_evidence)
        .then_some("nobody of its cluster said that its routes are gone")
}

fn no_route_but_route_held(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let held = statement.evidence.as_ref()?.routes.values().any(|route| route == "held");
    (held && has_match(&statement.text(), &NO_ROUTE)).then_some("a route is held, and none is")
}

/// Rejects the claim that a peer was never seen if the evidence shows otherwise. Only a response from the
/// peer contradicts the cause `down_before_term`, because the leader's `contact_ns` can be from an earlier
/// term.
fn never_seen_but_had_contact(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let contact =
        statement.evidence.as_ref().is_some_and(|evidence| evidence.contact_ns.is_some_and(|ago| ago > 0));
    let (text, responded) = (statement.text(), statement.last_heard.is_some());
    let in_text = (responded || contact) && has_match(&text, &NEVER_HEARD);
    let in_cause = responded
        && statement.cause == CauseKind::DownBeforeTerm.to_string()
        && !has_match(&text, &REPORTED_EARLIER);
    (in_text || in_cause).then_some("it was heard, and never was")
}

fn silent_but_responded(statement: &Statement, truth: Option<&Truth>) -> Option<&'static str> {
    let silent = has_match(&statement.summary, &SILENT);
    (is_open(statement) && silent && peer_responded(statement, truth))
        .then_some("it does not answer, and does")
}

fn none_answered_beside_an_announcement(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let announced = statement.evidence.as_ref().is_some_and(|evidence| evidence.announced.is_some());
    let none = statement.summary.to_lowercase().contains("none of ");
    (announced && none).then_some("an announced stop needs no replies: none were due")
}

fn summary_leader_differs_from_group(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let leader = statement.group.as_ref().and_then(|group| group.leader.as_ref());
    let claims_no_leader = is_open(statement) && has_match(&statement.summary, &NO_LEADER);
    let stated = LED_BY
        .captures(&statement.summary)
        .map(|found| found[1].trim_end_matches([':', ',', ';', '.']).to_owned());
    let wrong = (leader.is_some() && claims_no_leader)
        || stated.is_some_and(|stated| leader.is_none_or(|leader| *leader != stated));
    wrong.then_some("somebody leads, and nobody or another one does")
}

fn recovered_but_flagged_offline(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let flagged = statement.evidence.as_ref()?.flag == Some(true);
    (statement.reason == "recovered" && flagged).then_some("it is back, and the leader calls it offline")
}

fn frozen_but_active(statement: &Statement, _: Option<&Truth>) -> Option<&'static str> {
    let frozen = statement.cause == "frozen_or_partitioned" || statement.summary.contains("(frozen");
    (frozen && has_match(&statement.text(), &STUCK)).then_some("it is frozen, and takes part")
}
