//! Plays scenario scripts through a pipeline. `tests/data/scenarios/README.md` explains the language.

mod script;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::rules::{Basis, Rules};
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertRules;
use crate::decide::check::CHECKS;
use crate::decide::diagnosis::{Question, Replies};
use crate::message::{Event, Severity, State};
use crate::observe::epoch::{Epoch, EpochData, EpochInput};
use crate::observe::view::HistoryTimes;
use crate::pipeline::{FollowUp, Pipeline, Step};
use crate::publish::event::Outgoing;
use crate::simulation::model::announcement;
use crate::support::{about, pipeline_with};
use script::EpochFault;
pub(crate) use script::Script;

/// The time at which every script begins.
pub(crate) const BEGIN_NS: i64 = 1_795_380_222_000_000_000;
const ELAPSED: Duration = Duration::from_millis(5);

/// Formats an event in scenario notation, such as `META_001 s3 firing observed (crashed)`.
pub(crate) fn describe_event(event: &Event) -> String {
    let reason = serde_json::to_value(event.reason).expect("a reason");
    let reason = reason.as_str().unwrap_or_default().to_owned();
    let mut words = format!("{} {} {} {reason}", event.check, about(event), event.state.as_str());
    if let Some(cause) = event.cause.as_ref().filter(|_| event.peer.is_some()) {
        words.push_str(&format!(" ({})", cause.kind));
    }
    // Only show the severity for checks in which it varies with a measured value or a duration.
    if (event.measure.is_some() || event.check == "META_104") && event.severity == Severity::Critical {
        words.push_str(" critical");
    }
    if event.flaps > 0 {
        words.push_str(&format!(" flap {}", event.flaps));
    }
    words
}

/// Formats an event for a script's expected output. Scripts named `rule_…` also show the detection rule that
/// fired and its evidence, and scripts named `supercluster_…` show the summary of a firing alert.
fn written(file: &Path, outgoing: &Outgoing) -> String {
    let words = describe_event(&outgoing.event);
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with("supercluster_") && outgoing.event.state == State::Firing {
        return format!("{words} \"{}\"", outgoing.event.summary);
    }
    if !name.starts_with("rule_") {
        return words;
    }
    let Some(rule) = &outgoing.event.rule else { return words };
    let witnesses = outgoing.event.evidence.as_ref().map(|evidence| evidence.witnesses.join(" "));
    format!("{words} by {rule} [{}]", witnesses.unwrap_or_default())
}

/// Plays one epoch of a script. Also returns it in the format of a recording.
pub(crate) fn play(script: &Script, pipeline: &mut Pipeline, number: u64, opened: Stamp) -> (Step, String) {
    let (gathered, recorded) = gather(script, pipeline, number, opened);
    (pipeline.step(&gathered), recorded)
}

/// Returns the data of one epoch of a script, both as pipeline input and as a line of a recording.
pub(crate) fn gather(
    script: &Script,
    pipeline: &Pipeline,
    number: u64,
    opened: Stamp,
) -> (EpochData, String) {
    let closed = opened.plus(ELAPSED);
    let plan = pipeline.plan(number, opened, Duration::from_secs(5));
    let asked = plan.ask_statsz && script.statsz;
    let learning = plan.learning;
    let answered = matches!(script.epoch_fault, EpochFault::Usual | EpochFault::Dropped);
    let mut epoch = Epoch::open(plan, opened);
    epoch.receive(opened, EpochInput::ConnectedTo(&script.connected_to));
    let events: Vec<(String, Stamp, String)> = script
        .announced
        .iter()
        .map(|(server, kind, late)| {
            let (subject, payload) = announcement(server, kind);
            (subject, if *late { opened.plus(Duration::from_millis(1)) } else { opened }, payload)
        })
        .collect();
    for (subject, at, payload) in &events {
        epoch.receive(closed, EpochInput::Event { at: *at, subject, payload: payload.as_bytes() });
    }
    let jsz = if answered { script.world.jsz() } else { Vec::new() };
    let statsz = if answered && asked { script.world.statsz() } else { Vec::new() };
    // A watcher that knows no servers yet requests STATSZ from the server that it is connected to.
    let own = if learning && script.world.gateways { script.world.statsz() } else { Vec::new() };
    for reply in own.iter().take(1) {
        epoch.receive(closed, EpochInput::Statsz { epoch: number, payload: reply.as_bytes() });
    }
    for reply in &jsz {
        epoch.receive(closed, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
    }
    for reply in &statsz {
        epoch.receive(closed, EpochInput::Statsz { epoch: number, payload: reply.as_bytes() });
    }
    match script.epoch_fault {
        EpochFault::Denied => epoch.receive(closed, EpochInput::Denied),
        EpochFault::Disconnected => epoch.receive(closed, EpochInput::Disconnected),
        EpochFault::Dropped => epoch.receive(closed, EpochInput::Dropped),
        EpochFault::Usual | EpochFault::NoReplies => {}
    }
    let ended = epoch.ended(closed.plus(Duration::from_secs(60))).expect("an end");
    let statsz = asked.then_some(statsz);
    let interval = pipeline.settings().rules.interval.as_millis();
    let answers = script.health.iter().map(|(question, reply)| (question.subject(), opened, reply.clone()));
    let events: Vec<_> = events.into_iter().chain(answers).collect();
    let recorded = json!({"v": 1, "epoch": number, "opened": opened.to_string(), "ended": ended,
        "connected_to": script.connected_to,
        "elapsed_ms": ELAPSED.as_millis(), "interval_ms": interval, "replies": raw(&jsz),
        "statsz": statsz.as_deref().map(raw), "events": events.iter().map(recorded_event).collect::<Vec<_>>()});
    (epoch.close(closed, ended), format!("{recorded}\n"))
}

fn raw(replies: &[String]) -> Vec<Value> {
    replies.iter().map(|reply| serde_json::from_str(reply).expect("JSON")).collect()
}

fn recorded_event((subject, at, payload): &(String, Stamp, String)) -> Value {
    let payload: Value = serde_json::from_str(payload).expect("JSON");
    json!({"subject": subject, "at": at.to_string(), "payload": payload})
}

pub(crate) fn settings(script: &Script) -> (Rules, AlertRules) {
    let mut rules = Rules { interval: Duration::from_secs(1), ..Rules::default() };
    let mut life = AlertRules::default();
    for (name, value) in &script.settings {
        let duration = || crate::support::parse_duration(value).expect("a duration");
        match name.as_str() {
            "basis" => rules.basis = if value == "reported" { Basis::Reported } else { Basis::Observed },
            "interval" => rules.interval = duration(),
            "lost-contact" => rules.lost_contact = duration(),
            "lost-contact-silent" => rules.lost_contact_silent = duration(),
            "ghost-after" => rules.ghost_after = duration(),
            "resolve-after" => life.resolve_after = value.parse().expect("a number"),
            "flap-window" => life.flap_window = duration(),
            "remind" => life.remind = duration(),
            "checks" => rules.checks = Some(checks(value)),
            "restarts" => rules.limits.restarts_critical = value == "critical",
            other => panic!("no such setting: {other}"),
        }
    }
    (rules, life)
}

/// Parses a comma-separated list of check codes, which may include `default` or `all`.
fn checks(words: &str) -> BTreeSet<&'static str> {
    let named = |code: &str, usual| {
        words.split(',').any(|word| word == code || word == "all" || (word == "default" && usual))
    };
    CHECKS.iter().filter(|check| named(check.code, check.usual)).map(|check| check.code).collect()
}

/// Returns the diagnosis events that would follow an epoch if every follow-up `HEALTHZ` or `RAFTZ` request
/// got a very long error as its response.
fn diagnosed(pipeline: &Pipeline, step: &Step, now: Stamp) -> Vec<Outgoing> {
    let mut pipeline = pipeline.clone();
    let Some(follow_up) = pipeline.follow_ups(step) else { return Vec::new() };
    let mut replies = Replies::default();
    for question in &follow_up.questions {
        for server in &step.view.servers {
            let says = format!("the log «_meta_» of {} cannot be read; ", server.name.as_str()).repeat(20);
            let data = match question {
                Question::Health(id) if *id == server.id => json!({"status": "error", "error": says}),
                Question::Health(_) => continue,
                Question::Raft => json!({"SYS": {"_meta_": {"state": "FOLLOWER", "wal_error": says}}}),
            };
            let envelope = json!({"name": server.name.as_str(), "id": server.id.as_str(), "ver": "2.15.1"});
            replies.receive(question, json!({"server": envelope, "data": data}).to_string().as_bytes());
        }
    }
    pipeline.answer(&follow_up, &replies, step, now)
}

/// The output of playing a scenario script.
#[derive(Default)]
pub(crate) struct Played {
    /// The script's text, with each line followed by the events that it caused.
    pub(crate) written: String,
    pub(crate) events: Vec<Outgoing>,
    /// The events that would have been added if the follow-up `HEALTHZ` and `RAFTZ` requests had returned
    /// errors.
    pub(crate) diagnosis_events: Vec<Outgoing>,
    /// The script's epochs as a recording, which cannot express dropped messages or watcher restarts.
    pub(crate) recording: String,
}

pub(crate) fn played(file: &Path, text: &str) -> Played {
    let mut script = Script::default();
    let mut pipeline: Option<Pipeline> = None;
    let start = Stamp::new(0, BEGIN_NS);
    let (mut at, mut number) = (Duration::ZERO, 0);
    let (mut played, mut last) = (Played::default(), None);
    for (index, line) in text.lines().enumerate() {
        let input = line.split('→').next().unwrap_or_default().trim_end();
        let fail = |why: String| -> ! { panic!("{}:{}: {why}", file.display(), index + 1) };
        if input.is_empty() || input.starts_with('#') || script.header(input) {
            played.written.push_str(&format!("{}\n", line.trim_end()));
            continue;
        }
        let (time, clauses) = input.split_once(' ').unwrap_or((input, ""));
        let (step, epochs) = script.time(time, at, number == 0).unwrap_or_else(|why| fail(why));
        script.reset_epoch_inputs();
        for clause in clauses.split(';').map(str::trim).filter(|clause| !clause.is_empty()) {
            script.apply(clause).unwrap_or_else(|why| fail(why));
        }
        let new = |script: &Script| {
            let (rules, life) = settings(script);
            pipeline_with(rules, life)
        };
        let pipeline = pipeline.get_or_insert_with(|| new(&script));
        if std::mem::take(&mut script.restarts) {
            let state = pipeline.replicated_state([].iter());
            let history = serde_json::to_string(&pipeline.saved_history(start.plus(at))).expect("JSON");
            *pipeline = new(&script);
            if std::mem::take(&mut script.keeps_history) {
                let now = start.plus(at);
                let history = serde_json::from_str(&history).expect("a history");
                pipeline.inherit(history, HistoryTimes { received: now, confirmed: now, now });
            }
            assert_eq!(pipeline.adopt(state, start.plus(at)), (Vec::new(), 0), "what was saved is believed");
        }
        let mut replies = Replies::default();
        script.health.iter().for_each(|(question, reply)| replies.receive(question, reply.as_bytes()));
        let answer = |last: &Step| pipeline.answer(&FollowUp::default(), &replies, last, start.plus(at));
        let mut reported = last.as_ref().map(answer).unwrap_or_default();
        for _ in 0..epochs {
            at += step;
            script.pass_time(step);
            number += 1;
            script.world.epoch = number;
            let (mut step, recorded) = play(&script, pipeline, number, start.plus(at));
            played.recording.push_str(&recorded);
            played.diagnosis_events.extend(diagnosed(pipeline, &step, start.plus(at + ELAPSED)));
            reported.append(&mut step.events);
            last = Some(step);
            script.announced.clear();
            script.health.clear();
        }
        let words: Vec<String> = reported.iter().map(|outgoing| written(file, outgoing)).collect();
        let words = if words.is_empty() { "nothing".to_owned() } else { words.join("; ") };
        let width = 64_usize.saturating_sub(input.chars().count());
        played.written.push_str(&format!("{input}{} → {words}\n", " ".repeat(width)));
        played.events.extend(reported);
    }
    played
}
