//! A command that starts during an outage must describe the outage in the same way as the running watcher.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::Replies;
use crate::decide::open_alert::OpenAlert;
use crate::message::{AdviceKind, Cause, CauseKind, Event, Severity};
use crate::observe::epoch::{Epoch, EpochInput};
use crate::observe::view::HistoryTimes;
use crate::pipeline::{Input, Pipeline, Step};
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::present::report::{CheckReport, Report, open_alerts, text};
use crate::present::table::{self, Shown};
use crate::present::text::style::{Style, folded};
use crate::publish::event::GROUPS_NAMED_MAX;
use crate::simulation::player::{BEGIN_NS, Script};
use crate::support::{pipeline, pipeline_with};

/// The pipeline of a simulated watcher or command.
pub(super) struct Observer {
    pub(super) pipeline: Pipeline,
    watcher_alerts: Vec<OpenAlert>,
    epochs: u64,
    last: Option<Step>,
    pub(super) events: Vec<Event>,
}

impl Observer {
    fn new() -> Self {
        Self {
            pipeline: pipeline(Duration::from_secs(1)),
            watcher_alerts: Vec::new(),
            epochs: 0,
            last: None,
            events: Vec::new(),
        }
    }

    fn poll(&mut self, script: &Script, now: Stamp) {
        let mut replies = Replies::default();
        script.health.iter().for_each(|(question, reply)| replies.receive(question, reply.as_bytes()));
        self.pipeline.record_meta_health(&replies);
        self.epochs += 1;
        let plan = self.pipeline.plan(self.epochs, now, Duration::from_secs(5));
        let statsz = if plan.ask_statsz { script.world.statsz() } else { Vec::new() };
        let mut epoch = Epoch::open(plan, now);
        for reply in script.world.jsz() {
            epoch.receive(now, EpochInput::Jsz { epoch: self.epochs, payload: reply.as_bytes() });
        }
        for reply in statsz {
            epoch.receive(now, EpochInput::Statsz { epoch: self.epochs, payload: reply.as_bytes() });
        }
        let ended = epoch.ended(now.plus(Duration::from_mins(1))).unwrap();
        let poll = epoch.close(now, ended);
        let input = Input { watcher_alerts: &self.watcher_alerts, ..Input::from(&poll) };
        let result = self.last.insert(self.pipeline.step(input));
        self.events.extend(result.events.iter().map(|outgoing| outgoing.event.clone()));
    }

    pub(super) fn assessment(&self) -> Assessment<'_> {
        Assessment::new(self.last.as_ref().unwrap(), self.pipeline.alert_table())
    }

    pub(super) fn hear(&mut self, alerts: Vec<OpenAlert>) {
        self.pipeline.expect_peers_of(&alerts);
        self.watcher_alerts = alerts;
    }

    fn adopt(&mut self, alerts: &[OpenAlert]) {
        self.watcher_alerts = alerts.to_vec();
        self.last.as_mut().unwrap().adopt_causes(alerts, &self.pipeline.settings().rules);
    }

    pub(super) fn check(&self) -> CheckReport {
        let (step, own) = (self.last.as_ref().unwrap(), self.pipeline.alert_table());
        let (heard, rules) = (&self.watcher_alerts, &self.pipeline.settings().rules);
        CheckReport::brief(&Assessment::of_command(step, own, AssetOverview::NONE, heard, rules), 1)
    }

    /// Returns the status, summary, cause and advice that `check` reports for the worst problem, and the
    /// affected peers.
    fn explanation_json(&self) -> Value {
        let report = self.check();
        let worst = &report.findings[0];
        let peers: BTreeSet<_> =
            report.bad().filter_map(|finding| finding.peer.as_ref()?.name.as_ref()).collect();
        json!([report.status, report.summary, worst.summary, worst.cause, worst.advice, peers])
    }

    pub(super) fn title(&self) -> String {
        super::status(&self.pipeline, &self.assessment(), &ChosenGroups::default()).summary
    }
}

/// Three simulated servers, with a watcher that has polled them from the start.
pub(super) struct System {
    script: Script,
    pub(super) watcher: Observer,
    now: Stamp,
}

impl System {
    /// Plays each scenario line for the given number of seconds.
    fn after(lines: &[(u32, &str)]) -> Self {
        Self::on("2.14", lines)
    }

    pub(super) fn on(version: &str, lines: &[(u32, &str)]) -> Self {
        Self::with_header(&format!("group s1 s2 s3 leader s1 version {version}"), lines)
    }

    pub(super) fn with_header(header: &str, lines: &[(u32, &str)]) -> Self {
        Self::with_headers(&[header], lines)
    }

    pub(super) fn with_headers(headers: &[&str], lines: &[(u32, &str)]) -> Self {
        let mut script = Script::default();
        assert!(headers.iter().all(|header| script.header(header)));
        let mut system = Self { script, watcher: Observer::new(), now: Stamp::new(0, BEGIN_NS) };
        system.play(&[(3, "all well")]);
        system.play(lines);
        system
    }

    pub(super) fn play(&mut self, lines: &[(u32, &str)]) {
        for (seconds, clauses) in lines {
            clauses.split("; ").for_each(|clause| self.script.apply(clause).unwrap());
            (0..*seconds).for_each(|_| self.poll());
        }
    }

    /// Replaces the watcher with one that has its alerts, and its history as in a takeover or else its saved
    /// server IDs as after a restart.
    pub(super) fn replace_watcher(&mut self, is_takeover: bool) {
        let (old, now) = (std::mem::replace(&mut self.watcher, Observer::new()).pipeline, self.now);
        let new = &mut self.watcher.pipeline;
        if is_takeover {
            let history = serde_json::from_value(json!(old.saved_history(now))).unwrap();
            new.inherit(history, HistoryTimes { received: now, confirmed: now, now });
        } else {
            let runs = serde_json::from_value(json!(old.history().save_runs(true, now))).unwrap();
            new.restore_runs(runs, now);
        }
        new.adopt(old.replicated_state([].iter()), now);
    }

    fn poll(&mut self) {
        self.now = self.now.plus(Duration::from_secs(1));
        self.script.world.epoch += 1;
        self.watcher.poll(&self.script, self.now);
    }

    /// Returns a command that has polled for 15 s. With `queries_watcher`, it fetches the watcher's alerts
    /// before each poll, as `view --watch` does.
    pub(super) fn command(&mut self, queries_watcher: bool) -> Observer {
        let mut command = Observer::new();
        for _ in 0..15 {
            self.poll();
            command.hear(if queries_watcher { self.alerts() } else { Vec::new() });
            command.poll(&self.script, self.now);
        }
        command
    }

    fn alerts(&self) -> Vec<OpenAlert> {
        let critical: Vec<_> =
            open_alerts::all(&self.watcher.assessment()).filter(OpenAlert::is_critical).collect();
        serde_json::from_value(json!(critical)).unwrap()
    }
}

const FROZEN: &[(u32, &str)] =
    &[(80, "s3 silent; s1 says s3 lost 11s"), (5, "s3 crashed; s1 says s3 lost 90s")];
const REPLACED: &[(u32, &str)] =
    &[(9, "s3 crashed; s1 says s3 lost 11s"), (9, "s3 renamed t3; t3 well; t3 joins")];
const TWO_CRASHES: &[(u32, &str)] =
    &[(9, "s3 crashed; s1 says s3 lost 11s"), (20, "s2 crashed; nobody leads")];

#[test]
fn lost_quorum_keeps_its_steps_when_the_surviving_leader_steps_down() {
    for seconds in [1, 5, 12] {
        let frozen = "s2 silent; s3 silent; s1 says s2 lost 11s; s1 says s3 lost 11s";
        let system = System::after(&[(18, frozen), (seconds, "nobody leads")]);
        let (report, alerts) = (system.watcher.explanation_json(), json!(system.alerts()));
        assert!(report[1].to_string().contains("has lost its quorum"), "{report:#}");
        assert!(report[4].to_string().contains("bring back s2, s3"), "{report:#}");
        assert!(!alerts.to_string().contains("last known state"), "{alerts:#}");
    }
}

#[test]
fn quorum_page_drops_other_words_before_it_cuts_host_names() {
    for (size, suffix, expected) in [
        (3, "internal.example.com", "quorum lost. #2, #3 unreachable from #1."),
        (3, "zone-#.example.com", "quorum lost. #2, #3 unreachable from #1."),
        (5, "internal.example.com", "quorum lost. #3, #4, #5 missing."),
    ] {
        let host = |number: usize| format!("nats-prod-euw1-0#.{suffix}").replace('#', &number.to_string());
        let hosts: Vec<String> = (1..=size).map(host).collect();
        let header = format!("group {} leader {} version 2.14 cluster prod", hosts.join(" "), hosts[0]);
        let silent: String = hosts[size / 2..].iter().map(|host| format!("{host} silent; ")).collect();
        let title = System::with_header(&header, &[(15, &(silent + "nobody leads"))]).watcher.title();
        assert_eq!(title, format!("prod: {}", expected.replace('#', "nats-prod-euw1-0")));
    }
}

#[test]
fn check_and_view_report_same_cause_as_watcher() {
    for (lines, cause, expected) in [
        (FROZEN, "frozen_or_partitioned", "s3 is offline (frozen or partitioned)"),
        (REPLACED, "replaced", "s3 is offline (possibly replaced)"),
        (TWO_CRASHES, "too_few_members", "has lost its quorum, so the JetStream API is down"),
    ] {
        let mut system = System::after(lines);
        let mut command = system.command(false);
        let paged = system.watcher.explanation_json();
        assert_eq!(paged[3]["kind"], cause, "{paged:#}");
        assert_ne!(command.explanation_json(), paged, "by itself, the command knows less");
        command.adopt(&system.alerts());
        assert_eq!(command.explanation_json(), paged);

        let assessment = command.assessment();
        let report = table::problems(&assessment);
        let view = table::render(&assessment, &report, Shown::All, Style::new(false), None);
        let document = json!(table::document(&assessment, report, Shown::All)).to_string();
        assert!(view.contains(expected) && document.contains(cause), "{view}");
        assert!(cause == "too_few_members" || !document.contains("crashed"), "{document}");

        let screen = system.command(true);
        assert_eq!(
            (screen.title(), screen.explanation_json()),
            (system.watcher.title(), system.watcher.explanation_json())
        );
    }
}

/// With the watcher's alerts, a command that starts during the outage needs only two polls, and its report
/// fits on one screen.
#[test]
fn lost_quorum_reported_within_two_polls() {
    let mut system = System::after(TWO_CRASHES);
    let mut command = Observer::new();
    for _ in 0..2 {
        system.poll();
        command.poll(&system.script, system.now);
        command.hear(system.alerts());
    }
    let (assessment, style) = (command.assessment(), Style::new(false));
    let check = CheckReport::brief(&assessment, 2);
    let text = folded(
        &text::render(Report { check: &check, assets: AssetOverview::NONE }, style, &Default::default()),
        80,
    );
    assert!(text.starts_with("CRITICAL  meta group default has lost its quorum"), "{text}");
    assert!(text.lines().count() <= 21 && text.matches("\nMETA_").count() == 1, "{text}");
    assert!(text.contains("s2 is offline (crashed)") && !text.contains("more problem"), "{text}");

    let view = table::render(&assessment, &table::problems(&assessment), Shown::All, style, Some(80));
    let row =
        |name: &str| view.lines().find(|line| line.starts_with(&format!("  {name} "))).unwrap_or_default();
    assert!(row("s1").contains("no leader") && !row("s1").contains("unknown"), "{view}");
    assert!(["s2", "s3"].iter().all(|name| row(name).ends_with("offline (crashed)")), "{view}");
    assert!(view.contains("1 of 3 servers responded") && view.contains("1 of 3 responding"), "{view}");
    assert!(view.lines().all(|line| line.chars().count() <= 80), "{view}");
}

#[test]
fn lowering_quorum_is_advised_only_from_nats_2_15() {
    for (version, is_offered) in [("2.12", false), ("2.14", false), ("2.15", true)] {
        let advice = System::on(version, TWO_CRASHES).alerts().remove(0).explanation.advice;
        assert!(
            advice.len() > 2 && advice.iter().any(|step| step.is(AdviceKind::Rescue)) == is_offered,
            "{version}: {advice:?}"
        );
    }
}

/// `check` shows only the advice for the lost quorum, so that must not skip the copy.
#[test]
fn lost_quorum_with_write_errors_advises_a_copy() {
    let errors = "s2 replies RAFTZ with a write error; s3 replies RAFTZ with a write error";
    for then in ["s1 says s2 lost 20s; s1 says s3 lost 20s", "nobody leads"] {
        let alerts = System::on("2.15", &[(2, errors), (30, then)]).alerts();
        let advice = &alerts.iter().find(|alert| alert.check == "META_006").unwrap().explanation.advice;
        assert_eq!(advice[0].command.as_deref(), Some("metawatch explain several-disks"), "{advice:?}");
        assert!(
            !advice.iter().any(|it| it.is(AdviceKind::Rescue) || it.action.contains("missing servers")),
            "{advice:?}"
        );
    }
    let stuck = System::after(&[(30, "nobody leads")]).alerts().remove(0).explanation.advice;
    assert!(json!(stuck).to_string().contains("explain several-disks"), "{stuck:?}");
}

/// `doctor` lists no streams, so it cannot know what a failure would cost.
#[test]
fn doctor_promises_no_fault_tolerance() {
    let items = crate::doctor::judge::groups(System::after(&[]).watcher.assessment().step);
    assert_eq!(items[0].text, "default, leader s1: 3 of 3 peers online");
}

#[test]
fn removal_advice_warns_of_consumer_resets_before_nats_2_15() {
    for (version, warns) in [("2.10", true), ("2.14", true), ("2.15", false)] {
        let mut system = System::on(version, &[]);
        let rules = Rules {
            ghost_after: Duration::from_secs(10),
            ..system.watcher.pipeline.settings().rules.clone()
        };
        system.watcher.pipeline = pipeline_with(rules, Default::default());
        for clause in ["all well", "s3 crashed"] {
            system.script.apply(clause).unwrap();
            (0..20).for_each(|_| system.poll());
        }
        let advice = system.alerts().remove(0).explanation.advice;
        let removal = advice.iter().find(|step| step.action.contains("remove this peer")).expect("a removal");
        assert_eq!(removal.action.contains("reset R1 consumers on the other servers"), warns, "{version}");
    }
}

#[test]
fn check_learns_of_planned_stop_from_watcher() {
    let mut system = System::after(FROZEN);
    let mut command = system.command(false);
    let mut alerts = system.alerts();
    alerts[0].severity = Severity::Warning;
    alerts[0].explanation.cause = Some(Cause { kind: CauseKind::Stopping, because: Vec::new() });
    command.adopt(&alerts);
    let explanation_json = command.explanation_json();
    assert_eq!(
        (&explanation_json[0], &explanation_json[3]["kind"]),
        (&json!("CRITICAL"), &json!("stopping")),
        "{explanation_json:#}"
    );
}

/// An older watcher sends its alerts with no summary, cause or advice, or with only some of these texts.
/// `check` uses whichever it gets.
#[test]
fn check_accepts_less_detailed_alerts_of_old_watcher() {
    let mut system = System::after(FROZEN);
    let mut command = system.command(false);
    let (alone, mut alerts) = (command.explanation_json(), system.alerts());
    // Watchers up to 0.2.0 send no explanation.
    let explanation = std::mem::take(&mut alerts[0].explanation);
    command.adopt(&alerts);
    assert_eq!(command.explanation_json(), alone);
    alerts[0].explanation = explanation;
    (alerts[0].explanation.headline, alerts[0].explanation.page) = (None, None);
    command.adopt(&alerts);
    assert_eq!(command.explanation_json(), system.watcher.explanation_json());
}

/// The watcher's older cause must not replace a fault that the server reports itself, or hide a recovery.
#[test]
fn server_reply_overrides_cause_in_watcher_alert() {
    let alerts = System::after(&[(9, "s3 crashed; s1 says s3 lost 11s")]).alerts();
    for clauses in ["s3 disabled; s1 says s3 lost 11s", "s3 replies RAFTZ with a write error"] {
        let mut command = System::after(&[(1, clauses)]).command(false);
        let alone = command.explanation_json();
        command.adopt(&alerts);
        assert_eq!((command.explanation_json(), &alone[0]), (alone.clone(), &json!("CRITICAL")), "{clauses}");
    }
    let mut command = System::after(&[]).command(false);
    command.adopt(&alerts);
    assert!(command.last.unwrap().findings.iter().all(|finding| finding.verdict.is_well()));
}

#[test]
fn unreachable_leader_gives_each_reason_once() {
    let system = System::after(&[(20, "s1 silent")]);
    let report = table::problems(&system.watcher.assessment());
    let output = text::render(
        Report { check: &report, assets: AssetOverview::NONE },
        Style::new(false),
        &Default::default(),
    );
    let (_, finding) = output.split_once("\nMETA_006").expect(&output);
    assert_eq!(finding.matches("still report s1 as leader").count(), 1, "{output}");
}

#[test]
fn overview_of_many_groups_shows_an_alert_that_only_the_watcher_has() {
    let mut system = System::after(&[]);
    for site in 1..=GROUPS_NAMED_MAX {
        let header =
            format!("group a{site} b{site} c{site} leader a{site} domain site{site} cluster c{site}");
        assert!(system.script.header(&header));
    }
    let each = |clauses: &str| ["s1", "s2", "s3"].map(|name| clauses.replace('#', name)).join("; ");
    system.play(&[
        (40, &each("# has streams 3; # has storage 9MB")),
        (15, &each("# restarted; # has streams 0; # has storage 0")),
    ]);
    let command = system.command(true);
    let (step, own) = (command.last.as_ref().unwrap(), command.pipeline.alert_table());
    let (heard, rules) = (&command.watcher_alerts, &command.pipeline.settings().rules);
    let assessment = Assessment::of_command(step, own, AssetOverview::NONE, heard, rules);
    let view = table::render(&assessment, &table::problems(&assessment), Shown::All, Style::new(false), None);
    let healthy = format!("\n{GROUPS_NAMED_MAX} of {} meta groups are healthy\n", GROUPS_NAMED_MAX + 1);
    let first_row = view.lines().skip_while(|line| !line.contains("GROUP")).nth(1).unwrap();
    assert!(view.contains(&healthy), "{view}");
    assert!(first_row.contains("default") && first_row.ends_with("CRITICAL: META_105"), "{view}");
}
