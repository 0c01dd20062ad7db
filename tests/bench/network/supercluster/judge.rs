//! Compares the alerts from one injected fault (a trial) with what really happened. "The repair" is the
//! moment when the benchmark undoes the fault.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::process::Command;

use super::system::PLANNED_GRACE;
use crate::tools;

/// What the watcher must report. The default expects no notification.
#[derive(Default)]
pub(super) struct Expected {
    /// The acceptable ways to name the fault. A notification must contain every name in at least one of these
    /// lists.
    pub(super) causes: Vec<Vec<String>>,
    /// The servers that must be reported offline just before the fault is repaired, unless the quorum is
    /// lost.
    pub(super) offline: Vec<String>,
    /// Whether the `offline` servers failed individually. If so, their final alerts must not blame a whole
    /// cluster or another server.
    pub(super) are_to_blame: bool,
    pub(super) loses_quorum: bool,
    pub(super) link_is_down: bool,
    /// Text that an open alert's summary must contain just before the fault is repaired.
    pub(super) finally: Option<&'static str>,
    /// Text that no alert summary may contain while the fault lasts.
    pub(super) never: Vec<&'static str>,
}

impl Expected {
    /// Expects a page about each of these servers.
    pub(super) fn servers(offline: Vec<String>) -> Self {
        let causes = offline.iter().map(|name| vec![name.clone()]).collect();
        Self { causes, offline, are_to_blame: true, ..Self::default() }
    }

    /// Whether both the summary and the first advised action name the fault.
    fn is_named_by(&self, event: &Value) -> bool {
        let (summary, step) = (text(event, "/summary"), text(event, "/advice/0/do"));
        self.causes.iter().any(|names| {
            names.iter().all(|name| summary.contains(name)) && names.iter().any(|name| step.contains(name))
        })
    }
}

/// What happened in a trial.
pub(super) struct History {
    pub(super) began: Instant,
    pub(super) repaired: Instant,
    pub(super) steps: Vec<(Instant, String)>,
    pub(super) events: Vec<(Instant, Value)>,
    pub(super) recording: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// The time from the fault to the first notification.
    pub(super) first_after: Option<Duration>,
    pub(super) first_names_fault: bool,
    pub(super) pages: usize,
    /// The number of pages that do not name the injected fault.
    pub(super) other_pages: usize,
    /// How many correct pages the binary under test sends later than the `--against` binary, or not at all.
    pub(super) later_pages: usize,
    pub(super) failures: Vec<String>,
    pub(super) timeline: Vec<String>,
}

fn text<'a>(event: &'a Value, pointer: &str) -> &'a str {
    event.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Whether an event pages. Alerts that are part of a lost quorum don't, because the quorum's alert pages for
/// them.
fn is_page(event: &Value) -> bool {
    event["state"] == "firing" && event["severity"] == "critical" && event["quorum_incident"].is_null()
}

fn is_gateway_warning(event: &Value) -> bool {
    event["state"] == "firing" && event["check"] == "META_104"
}

/// Returns the latest event of each critical alert or broken-link warning (META_104) that is still firing.
pub(super) fn open_alerts(events: &[(Instant, Value)]) -> Vec<&Value> {
    let latest: BTreeMap<_, _> = events.iter().map(|(_, event)| (text(event, "/incident"), event)).collect();
    let is_critical = |event: &Value| event["state"] == "firing" && event["severity"] == "critical";
    latest.into_values().filter(|event| is_critical(event) || is_gateway_warning(event)).collect()
}

/// Returns the events that open a page or a broken-link warning (META_104), without their later updates.
fn notifications(events: &[(Instant, Value)]) -> Vec<&(Instant, Value)> {
    let mut open = BTreeSet::new();
    let opens = |(_, event): &&(Instant, Value)| {
        let incident = text(event, "/incident").to_owned();
        if event["state"] == "resolved" {
            open.remove(&incident);
        }
        (is_page(event) || is_gateway_warning(event)) && open.insert(incident)
    };
    events.iter().filter(opens).collect()
}

pub(super) fn judge(history: &History, expected: &Expected) -> Outcome {
    let notifications = notifications(&history.events);
    let pages = || notifications.iter().map(|(_, event)| event).filter(|event| is_page(event));
    let first = notifications.first();
    let first_names_fault = first.is_some_and(|(_, event)| expected.is_named_by(event));
    let mut failures = failures_before_repair(history, expected);
    let mut require = |holds: bool, failure: &str| failures.extend((!holds).then(|| failure.to_owned()));
    if expected.causes.is_empty() {
        require(first.is_none(), "a harmless fault sent a notification");
    } else {
        require(first_names_fault, "the first notification, or its first step, does not name the fault");
    }
    let events = || history.events.iter().map(|(_, event)| event);
    require(events().all(|event| event["check"] != "META_108"), "META_108, although a cluster kept running");
    require(expected.link_is_down || !events().any(is_gateway_warning), "META_104, although no link failed");
    let is_late_quorum =
        |(at, event): &&(Instant, Value)| *at > history.repaired && event["check"] == "META_006";
    require(!notifications.iter().any(is_late_quorum), "META_006 opened after the repair");
    require(open_alerts(&history.events).is_empty(), "an alert did not resolve");
    Outcome {
        first_after: first.map(|(at, _)| *at - history.began),
        first_names_fault,
        pages: pages().count(),
        other_pages: pages().filter(|event| !expected.is_named_by(event)).count(),
        later_pages: 0,
        failures,
        timeline: timeline(history),
    }
}

fn failures_before_repair(history: &History, expected: &Expected) -> Vec<String> {
    let events = &history.events[..history.events.partition_point(|(at, _)| *at < history.repaired)];
    let (open, mut failures) = (open_alerts(events), Vec::new());
    let mentions = |event: &Value, words: &str| text(event, "/summary").contains(words);
    let has_quorum_page = open.iter().any(|event| event["check"] == "META_006");
    if has_quorum_page != expected.loses_quorum {
        failures
            .push(format!("META_006 is {} at the repair", if has_quorum_page { "open" } else { "not open" }));
    }
    for name in expected.offline.iter().filter(|_| !expected.loses_quorum) {
        match open.iter().find(|event| event["check"] == "META_001" && event["peer"]["name"] == *name) {
            None => failures.push(format!("{name} is not reported offline at the repair")),
            Some(event)
                if expected.are_to_blame && (mentions(event, "cluster ") || mentions(event, "probably")) =>
            {
                failures.push(format!("the last alert about {name} blames something else"));
            }
            Some(_) => {}
        }
    }
    let names_link =
        |event: &&Value| is_gateway_warning(event) && mentions(event, "east") && mentions(event, "west");
    if expected.link_is_down && !open.iter().any(names_link) {
        failures.push("no open META_104 names the link at the repair".to_owned());
    }
    if let Some(words) = expected.finally.filter(|words| !open.iter().any(|event| mentions(event, words))) {
        failures.push(format!("no open alert says {words:?} at the repair"));
    }
    let forbidden =
        expected.never.iter().filter(|words| events.iter().any(|(_, event)| mentions(event, words)));
    failures.extend(forbidden.map(|words| format!("an alert says {words:?}")));
    failures
}

/// Returns a line for each action of the benchmark and each alert event, sorted by time. It omits `suspected`
/// events, and updates that change neither the summary nor whether the alert pages.
fn timeline(history: &History) -> Vec<String> {
    let mut lines: Vec<_> = history.steps.iter().map(|(at, step)| (*at, format!("({step})"))).collect();
    let mut last = BTreeMap::new();
    for (at, event) in history.events.iter().filter(|(_, event)| event["state"] != "suspected") {
        let [check, state, summary] = ["/check", "/state", "/summary"].map(|pointer| text(event, pointer));
        let shown = (summary, is_page(event));
        if last.insert(text(event, "/incident"), shown) != Some(shown) {
            let step = if state == "firing" { text(event, "/advice/0/do") } else { "" };
            let kind = if is_page(event) { "page" } else { state };
            lines.push((*at, format!("{check} {kind}: {summary} [{step}]")));
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    lines.iter().map(|(at, line)| format!("{:5.1} s {line}", (*at - history.began).as_secs_f64())).collect()
}

/// Replays the same recording with our binary and with `other`, and compares how soon each pages for the real
/// failures.
pub(super) async fn compare(
    recording: &Path,
    other: &Path,
    expected: &Expected,
    outcome: &mut Outcome,
) -> io::Result<()> {
    let ours = true_pages(&tools::metawatch()?, recording, expected).await?;
    let theirs = true_pages(other, recording, expected).await?;
    if ours.is_empty() && !expected.offline.is_empty() {
        outcome.failures.push("the replay has no true page to compare".to_owned());
    }
    for (page, at) in theirs.iter().filter(|(page, at)| ours.get(*page).is_none_or(|ours| ours > *at)) {
        outcome.later_pages += 1;
        outcome.failures.push(format!("the other program pages sooner: {page} at {at}"));
    }
    Ok(())
}

/// Replays the recording, and returns the time of the first page for each real failure (a failed server or a
/// lost quorum).
async fn true_pages(
    program: &Path,
    recording: &Path,
    expected: &Expected,
) -> io::Result<BTreeMap<String, String>> {
    let output = Command::new(program).args(["replay", PLANNED_GRACE]).arg(recording).output().await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    let mut pages = BTreeMap::new();
    for line in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let event = &line?["event"];
        let (check, peer) = (text(event, "/check"), text(event, "/peer/name"));
        let is_true = match check {
            "META_001" => expected.offline.iter().any(|name| name == peer),
            "META_006" => expected.loses_quorum,
            _ => false,
        };
        if is_true && is_page(event) {
            // These timestamps have a fixed width, so they sort as text.
            pages.entry(format!("{check} {peer}")).or_insert_with(|| text(event, "/timestamp").to_owned());
        }
    }
    Ok(pages)
}
