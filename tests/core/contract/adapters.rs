//! The public API exposes the pipeline's stages as separate functions that take check results as plain
//! `Finding` values. A program that chains them itself must get the same events as the pipeline.

use std::collections::BTreeSet;
use std::time::Duration;

use metawatch::alert::{AlertRules, AlertTable, EpochCoverage, Identity, Reason, SubjectInfo};
use metawatch::check::{self, CHECKS, Cause, KnownAlerts};
use metawatch::event::{self, EventContext, Outgoing};
use metawatch::name::Name;
use metawatch::pipeline::{Settings, Step};
use metawatch::rules::Rules;

use crate::core::recordings::{lines, outages, read};
use crate::support::{files, path, pipeline_with};

/// Turns one poll's check results into events with the public functions, instead of the pipeline.
fn run_public_stages(table: &mut AlertTable, step: &Step, settings: &Settings) -> Vec<Outgoing> {
    let Step { view, findings, .. } = step;
    let shown = EpochCoverage { whole: view.epoch.informative, superseded: &view.superseded };
    let about = |_: &Identity| SubjectInfo { name: Name::new("_"), domain: Name::default(), size: None };
    let now = view.epoch.closed;
    let transitions = table.step(findings, now, &settings.life, shown, about);
    let impacts = check::impacts(view, findings, view.groups.iter().map(|group| &group.key));
    let (monitor, prefix) = (&settings.monitor, &settings.prefix);
    let history = &Default::default();
    let context = EventContext { history, view, findings, impacts, system: None, monitor, prefix, now };
    transitions.iter().filter_map(|transition| event::alert_event(transition, &context)).collect()
}

/// Whether the advice blames another cluster or a gateway in a supercluster. The public `Finding` does not
/// carry that information, so the public stages give generic advice instead, and send no update when only the
/// blamed cluster or gateway changes.
fn has_supercluster_advice(outgoing: &Outgoing) -> bool {
    outgoing.event.advice.iter().any(|advice| {
        let command = advice.command.as_deref().unwrap_or_default();
        advice.action.starts_with("check the site of ")
            || [" cluster_unreachable", " gateway_cut_off", " request gateways"]
                .iter()
                .any(|end| command.ends_with(end))
    })
}

/// Returns the incident, reason and cause of every event except updates. The pipeline and the public
/// functions must agree on these even if their advice differs.
fn state_changes(all: &[Outgoing]) -> Vec<(String, Reason, Option<Cause>)> {
    let events = all.iter().map(|outgoing| outgoing.event.clone());
    let changes = events.filter(|event| event.reason != Reason::Updated);
    changes.map(|event| (event.incident, event.reason, event.cause)).collect()
}

#[track_caller]
fn check_explained(step: &Step, outgoing: &Outgoing) {
    let (Step { view, findings, .. }, event) = (step, &outgoing.event);
    let group = view.group(&Name::new(&event.group.name)).unwrap();
    let peer = event.peer.as_ref().map(|peer| peer.id.as_str());
    let mut own = check::of_group(findings, &group.key).iter().filter(|finding| finding.check == event.check);
    let finding = own.find(|finding| finding.peer.as_ref().map(|id| id.as_str()) == peer).unwrap();
    let explained =
        event::explain(finding, group, view, findings, check::impact(group, findings), &[]).unwrap();
    let description = crate::support::with_full_summary(outgoing.document()).summary;
    assert!(description.starts_with(&explained.headline), "{description}\n{}", explained.headline);
    assert_eq!(explained.advice, event.advice, "{}", event.summary);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn public_functions_give_same_events_as_pipeline() {
    let mut causes = BTreeSet::new();
    let crashes = files("recordings", ".ndjson.gz").into_iter();
    let crashes = crashes.filter(|file| file.to_string_lossy().contains("R_crash"));
    for file in files("cases", ".ndjson.gz").into_iter().chain(crashes) {
        let checks = Some(CHECKS.iter().map(|check| check.code).collect());
        let rules = Rules { interval: Duration::from_secs(1), checks, ..Rules::default() };
        let (mut pipeline, mut table) = (pipeline_with(rules, AlertRules::default()), AlertTable::default());
        let mut is_attributed = false;
        for (line, number) in lines(&read(&file)).iter().zip(1..) {
            let step = line.play(&mut pipeline, number);
            let compared_fields = |all: &[Outgoing]| -> Vec<_> {
                let events = all.iter().map(|outgoing| outgoing.event.clone());
                events.map(|event| (event.id, event.reason, event.cause, event.advice)).collect()
            };
            let released = run_public_stages(&mut table, &step, pipeline.settings());
            let place = format!("{}: epoch {number}", file.display());
            is_attributed |= step.events.iter().any(has_supercluster_advice);
            if is_attributed {
                assert_eq!(state_changes(&released), state_changes(&step.events), "{place}");
                continue;
            }
            assert_eq!(compared_fields(&released), compared_fields(&step.events), "{place}");
            for outgoing in &step.events {
                let Some(cause) = &outgoing.event.cause else { continue };
                causes.insert((outgoing.event.check.clone(), cause.kind));
                check_explained(&step, outgoing);
            }
        }
    }
    assert!(causes.len() >= 12, "only {causes:?}");
}

/// `evaluate_after` must find the crashed servers even if it is wrongly told that the previous check results
/// still apply. `recordings/truth.txt` lists which servers were really down.
#[test]
fn crash_is_detected_despite_stale_check_results() {
    const NAME: &str = "R_crash-2.14.6";
    /// The time allowed for detecting a crash or a recovery. Without a history, a crash is only certain once
    /// the leader has not heard from the peer for 4 s.
    const DELAY_NS: i64 = 7_000_000_000;
    let rules = Rules { interval: Duration::from_secs(1), ..Rules::default() };
    let mut pipeline = pipeline_with(rules.clone(), AlertRules::default());
    let known = KnownAlerts { announced: &|_| None, open: &|_| false };
    let (mut last, mut judged) = (Vec::new(), [0, 0]);
    for (line, number) in lines(&read(&path(&format!("recordings/{NAME}.ndjson.gz")))).iter().zip(1..) {
        let Step { view, .. } = line.play(&mut pipeline, number);
        // Always pass `true` for "the group is unchanged", even in the epochs in which a server crashes or
        // returns.
        last = check::evaluate_after(&view, &rules, known, last, &[true]);
        let faults = last.iter().filter(|finding| finding.verdict == check::Verdict::Fault);
        let offline: Vec<String> =
            faults.map(|finding| view.groups[0].label_of(finding.peer.unwrap())).collect();
        let outages = outages(NAME, &view.epoch.closed.to_string());
        let down_at = |at: i64| -> Vec<&str> {
            let open = outages.iter().filter(|outage| (outage.from..outage.to.unwrap()).contains(&at));
            open.map(|outage| outage.server.as_str()).collect()
        };
        let down = down_at(line.opened_ns);
        if down == down_at(line.opened_ns - DELAY_NS) {
            assert_eq!(offline, down, "epoch {number}");
            judged[down.len()] += 1;
        }
    }
    assert!(judged.iter().all(|epochs| *epochs > 10), "{judged:?}");
}
