//! Parses the expected results in `answers.txt` and in scenario headers, and checks the output against them.

use std::time::Duration;

use regex::Regex;
use serde_json::Value;

use crate::message::{Event, State};
use crate::outputs::program::run;

/// The explanation of a failed expectation is truncated to this many characters.
const EXPLANATION_MAX: usize = 300;

/// A published event, with the texts that expectations are matched against.
#[derive(Clone, Debug)]
pub(crate) struct ReportedEvent {
    /// The time since the first epoch.
    pub(crate) at: Duration,
    /// The event in scenario notation, such as `META_001 s3 firing observed (crashed)`.
    pub(crate) words: String,
    /// `words`, followed by the description, the reasons, the advice, the diagnosis and the summary.
    pub(crate) text: String,
    pub(crate) event: Event,
    /// A copy of the event in which the full description replaces the summary.
    pub(crate) with_full_summary: Event,
}

impl ReportedEvent {
    pub(crate) fn new(at: Duration, event: Event, with_full_summary: Event) -> Self {
        let words = crate::core::scenarios::describe_event(&event);
        let text =
            format!("{words}: {} | {}", crate::support::texts(&with_full_summary).join(" | "), event.summary);
        Self { at, words, text, event, with_full_summary }
    }
}

/// The output of `check` and `view` for the whole input.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// The output of `check --format json`, and its exit code.
    pub(crate) json: Value,
    pub(crate) code: Option<i32>,
    /// The output of `view --format json`.
    pub(crate) view_json: Value,
    /// The human-readable output of `check` and `view`, with white space collapsed.
    pub(crate) check: String,
    pub(crate) view: String,
}

impl Observation {
    /// Runs the binary's `check` and `view` on a recording or on raw replies, each as JSON and as text.
    pub(crate) fn at(input: &str) -> Self {
        let observe = |command: &str, format: &str| run(&[command, "--from", "-", "--format", format], input);
        let json = |text: &str| serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        let folded = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let checked = observe("check", "json");
        Self {
            json: json(&checked.out),
            code: checked.code,
            view_json: json(&observe("view", "json").out),
            check: folded(&observe("check", "nagios").out),
            view: folded(&observe("view", "table").out),
        }
    }
}

/// One assertion about a case's output, parsed from a line such as `must: META_001 s3 firing`.
#[derive(Clone, Debug)]
enum Rule {
    /// The status that `check` reports, such as `CRITICAL`, matches this pattern.
    Check(Regex),
    CheckSays(Regex),
    ViewSays(Regex),
    /// A matching event is published within this time of the first epoch.
    Must(Regex, Duration),
    Never(Regex),
    EventSays(Regex),
    /// Neither an event nor the output of `check` matches this pattern.
    NeverSays(Regex),
    /// A matching alert is still open after the last epoch. `None` means that no alert is open.
    OpenAtEnd(Option<Regex>),
    /// An expected peer count in the JSON of `check`: the meta group, the field name and the value.
    Counts(String, String, Value),
}

/// The expected result of a case.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expectation {
    rules: Vec<(String, Rule)>,
}

impl Expectation {
    /// Adds a rule such as `must: META_001 s3 firing`. Returns `false` if the line is not a rule.
    pub(crate) fn parse_line(&mut self, line: &str) -> bool {
        let Some((key, value)) = line.split_once(": ") else { return false };
        let exact = || Regex::new(value).unwrap_or_else(|error| panic!("{line}: {error}"));
        let words = || Regex::new(&format!("(?i){value}")).unwrap_or_else(|error| panic!("{line}: {error}"));
        let rule = match key.split(' ').collect::<Vec<_>>()[..] {
            ["check"] => Rule::Check(exact()),
            ["check", "says"] => Rule::CheckSays(words()),
            ["view", "says"] => Rule::ViewSays(words()),
            ["must"] => Rule::Must(exact(), Duration::MAX),
            ["within", limit] => {
                Rule::Must(exact(), crate::support::parse_duration(limit).expect("a duration"))
            }
            ["never"] => Rule::Never(exact()),
            ["event", "says"] => Rule::EventSays(words()),
            ["never", "says"] => Rule::NeverSays(words()),
            ["ends"] => Rule::OpenAtEnd((value != "nothing").then(exact)),
            ["group", group] => {
                self.rules.extend(value.split(' ').map(|count| {
                    let (name, number) = count.split_once('=').expect("a count");
                    let number = serde_json::from_str(number).expect("a number or null");
                    (line.to_owned(), Rule::Counts(group.to_owned(), name.to_owned(), number))
                }));
                return true;
            }
            _ => return false,
        };
        self.rules.push((line.to_owned(), rule));
        true
    }

    /// Whether any rule needs the output of `check` or `view`.
    pub(crate) fn needs_reports(&self) -> bool {
        let reported = |rule: &Rule| {
            matches!(rule, Rule::Must(..) | Rule::Never(_) | Rule::EventSays(_) | Rule::OpenAtEnd(_))
        };
        self.rules.iter().any(|(_, rule)| !reported(rule))
    }

    /// Returns the rules that fail, each with an explanation.
    pub(crate) fn wrong(&self, reported: &[ReportedEvent], observation: &Observation) -> Vec<String> {
        assert!(!self.rules.is_empty(), "a case without an answer");
        let wrong = |(line, rule): &(String, Rule)| {
            let why: String = rule.wrong(reported, observation)?.chars().take(EXPLANATION_MAX).collect();
            Some(format!("{line}\n      {why}"))
        };
        self.rules.iter().filter_map(wrong).collect()
    }
}

impl Rule {
    /// Returns an explanation if the events or the command output violate this rule.
    fn wrong(&self, reported: &[ReportedEvent], observation: &Observation) -> Option<String> {
        let all = || {
            let words: Vec<&str> = reported.iter().map(|reported| reported.words.as_str()).collect();
            format!("told: {}", if words.is_empty() { "nothing".to_owned() } else { words.join("; ") })
        };
        match self {
            Self::Check(status) => {
                let actual = observation.json["status"].as_str().unwrap_or_default();
                (!status.is_match(actual))
                    .then(|| format!("check: {actual}: {}", observation.json["summary"]))
            }
            Self::CheckSays(words) => {
                (!words.is_match(&observation.check)).then(|| format!("check: {}", observation.check))
            }
            Self::ViewSays(words) => {
                (!words.is_match(&observation.view)).then(|| format!("view: {}", observation.view))
            }
            Self::Must(words, limit) => {
                let found =
                    reported.iter().any(|reported| reported.at <= *limit && words.is_match(&reported.words));
                (!found).then(all)
            }
            Self::Never(words) => {
                let found = reported.iter().find(|reported| words.is_match(&reported.words))?;
                Some(format!("after {:.1?}: {}", found.at, found.text))
            }
            Self::EventSays(words) => {
                (!reported.iter().any(|reported| words.is_match(&reported.text))).then(|| {
                    match reported.last() {
                        Some(last) => format!("told last: {}", last.text),
                        None => "told: nothing".to_owned(),
                    }
                })
            }
            Self::NeverSays(words) => {
                let texts = reported.iter().map(|reported| &reported.text).chain([&observation.check]);
                texts.filter(|text| words.is_match(text)).map(|text| format!("said: {text}")).next()
            }
            Self::OpenAtEnd(expected) => {
                let open_incidents = open_incidents(reported);
                let right = match expected {
                    Some(words) => open_incidents.iter().any(|reported| words.is_match(&reported.words)),
                    None => open_incidents.is_empty(),
                };
                (!right).then(all)
            }
            Self::Counts(group, name, number) => {
                let groups = observation.json["groups"].as_array();
                let group = groups.into_iter().flatten().find(|found| found["name"] == group.as_str());
                let found = group.and_then(|group| group.get(name)).unwrap_or(&Value::Null);
                (found != number).then(|| format!("{name} is {found}"))
            }
        }
    }
}

/// Returns the last event of each unresolved incident.
fn open_incidents(reported: &[ReportedEvent]) -> Vec<&ReportedEvent> {
    let lasts = reported.iter().enumerate().filter(|(at, one)| {
        let later = &reported[at + 1..];
        !later.iter().any(|later| later.event.incident == one.event.incident)
    });
    lasts.map(|(_, reported)| reported).filter(|reported| reported.event.state != State::Resolved).collect()
}

/// Parses `answers.txt` into each case's file name and expectation.
pub(crate) fn table(text: &str) -> Vec<(String, Expectation)> {
    let mut expectations: Vec<(String, Expectation)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(file) = line.strip_prefix("case ") {
            expectations.push((file.to_owned(), Expectation::default()));
        } else {
            let (file, expectation) = expectations.last_mut().expect("a case before its answer");
            assert!(expectation.parse_line(line.trim()), "{file}: {line}");
        }
    }
    expectations
}

/// Collects the rules from a scenario's comment lines, and ignores its other comments.
pub(crate) fn of_scenario(text: &str) -> Expectation {
    let mut expectation = Expectation::default();
    for comment in text.lines().filter_map(|line| line.strip_prefix("# ")) {
        expectation.parse_line(comment);
    }
    expectation
}
