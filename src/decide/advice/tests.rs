use std::time::Duration;

use super::*;
use crate::base::name::PeerId;
use crate::base::rules::Rules;
use crate::decide::check::{self, ASSETS_BROKEN, Finding, ProbableCause, Verdict};
use crate::message::{AdviceKind, CauseKind, Diagnosis, DiagnosisKind};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::view::{self, GroupView, History, Removed, RemovedPeer};

fn case() -> PeerCase<'static> {
    let (name, id) = (Some("s3"), "3ahZoO2Q");
    PeerCase {
        name,
        id,
        can_agree: true,
        through: None,
        answers: false,
        off_since_start: false,
        removed: false,
        diagnosis: &[],
        losses: None,
        may_reset_consumers: true,
    }
}

fn removals(advice: &[Advice]) -> Vec<&str> {
    let commands = advice.iter().filter_map(|advice| advice.command.as_deref());
    commands.filter(|command| command.contains("remove") || command.contains("REMOVE")).collect()
}

fn diagnosed(kind: DiagnosisKind) -> Vec<Diagnosis> {
    let said = |text: &str| text.to_owned();
    vec![Diagnosis {
        server: said("s3"),
        asked: said("HEALTHZ"),
        says: said("x"),
        kind: Some(kind),
        missing: Vec::new(),
    }]
}

#[test]
fn names_are_shell_quoted() {
    for (name, quoted) in [
        ("s3", "s3"),
        ("nats-0.nats", "nats-0.nats"),
        ("a b", "'a b'"),
        ("x'; reboot #", r"'x'\''; reboot #'"),
        ("--force", "'--force'"),
        ("n\nreboot", r"'n\u{a}reboot'"),
        ("\"kCGheKT", "'\"kCGheKT'"),
        ("", "''"),
    ] {
        assert_eq!(shell_quoted(name), quoted);
    }
}

#[test]
fn removal_is_advised_only_for_dead_or_retired_peer() {
    use CauseKind as Kind;
    for cause in [
        Kind::Stopping,
        Kind::Crashed,
        Kind::CrashedOrUnreachable,
        Kind::DownBeforeTerm,
        Kind::JetstreamDisabled,
        Kind::FrozenOrPartitioned,
        Kind::FlagContradicted,
        Kind::HiddenFromUs,
        Kind::MonitoringStuck,
        Kind::Ghost,
        Kind::DamagedId,
        Kind::Unlisted,
        Kind::Unknown,
    ] {
        let advice = for_peer(cause, &case());
        assert!(advice.len() >= 2, "{cause:?}");
        let removed: &[&str] = if matches!(cause, Kind::Ghost | Kind::DamagedId) {
            &["nats server cluster peer-remove 3ahZoO2Q"]
        } else {
            &[]
        };
        assert_eq!(removals(&advice), removed, "{cause:?}");
    }
    let diagnosis = diagnosed(DiagnosisKind::NotConfigured);
    let on_purpose = for_peer(Kind::JetstreamDisabled, &PeerCase { diagnosis: &diagnosis, ..case() });
    assert_eq!(removals(&on_purpose), ["nats server cluster peer-remove 3ahZoO2Q"]);
    let diagnosis = diagnosed(DiagnosisKind::NotEnabled);
    let disk = for_peer(Kind::JetstreamDisabled, &PeerCase { diagnosis: &diagnosis, ..case() });
    assert!(removals(&disk).is_empty() && disk.iter().all(|advice| !advice.action.contains("on purpose")));
    // A reader may skip the warning, so the step that restarts the server must state its own condition.
    for steps in [on_purpose, disk] {
        let restart = &steps.last().unwrap().action;
        assert!(
            restart.contains("restart") && restart.contains("most servers still run JetStream"),
            "{restart}"
        );
    }
}

#[test]
fn peer_removal_advice_warns_of_data_loss() {
    for (cause, condition) in [(CauseKind::Ghost, "if you scaled down"), (CauseKind::DamagedId, "if ")] {
        let advice = for_peer(cause, &case());
        let removal = advice.iter().find(|advice| advice.command.is_some()).expect("a removal");
        assert!(removal.action.contains(condition) && removal.action.contains("cannot rejoin for 5 minutes"));
        assert!(removal.action.contains("R1 streams lose their messages"));
        assert!(removal.action.ends_with("Run this as a system account admin"));
    }
}

#[test]
fn no_removal_command_without_quorum() {
    let advice = for_peer(CauseKind::Ghost, &PeerCase { can_agree: false, ..case() });
    assert!(removals(&advice).is_empty());
    assert!(advice.iter().any(|advice| advice.action.contains("bring the others back first")));
}

#[test]
fn peer_removal_command_targets_own_meta_group() {
    let advice = for_peer(CauseKind::Ghost, &PeerCase { through: Some("leaf-1"), ..case() });
    let command = r#"nats --server ADDRESS-OF-leaf-1 request '$JS.API.SERVER.REMOVE' '{"peer":"","peer_id":"3ahZoO2Q"}'"#;
    assert_eq!(removals(&advice), [command]);
    assert!(advice.iter().any(|advice| advice.action.contains("such as leaf-1")));
}

#[test]
fn advises_network_check_if_offline_peer_responds() {
    let about = |answers| for_peer(CauseKind::FrozenOrPartitioned, &PeerCase { answers, ..case() });
    let silent = about(false);
    assert!(
        silent[0].action.starts_with("if the host of s3 is down")
            && silent[0].action.contains("gone for good")
    );
    assert!(silent[1].action.contains("whether s3 is running"));
    let advice = about(true);
    assert!(advice.iter().all(|advice| !advice.action.contains("host")), "{advice:?}");
    assert!(advice[0].action.contains("network between it and the leader"), "{advice:?}");
}

#[test]
fn advice_mentions_stream_restore_before_network_check() {
    let advice = for_peer(CauseKind::CrashedOrUnreachable, &case());
    let (before, _) = advice.iter().find_map(|step| step.action.split_once("check the network")).unwrap();
    assert!(before.contains("wait while its log shows `Starting restore`"), "{advice:?}");
}

#[test]
fn start_advice_does_not_use_peer_id_as_server_name() {
    for cause in [CauseKind::DownBeforeTerm, CauseKind::Crashed] {
        let advice = for_peer(cause, &PeerCase { name: None, ..case() });
        assert!(advice[0].action.starts_with("start the missing server under"), "{cause:?}");
    }
}

#[test]
fn suggested_commands_include_connection_flags() {
    let advice = list().with_login("--context prod");
    assert_eq!(advice.command.as_deref(), Some("nats --context prod server list"));
    assert_eq!(instruct("x").with_login("--context prod"), instruct("x"));
    assert_eq!(list().with_login(""), list());
    for (flags, wanted) in [
        ("--context prod", "nats --context prod --server B list"),
        ("--context prod --server A", "nats --context prod --server B list"),
        ("--server A --creds /c", "nats --creds /c --server B list"),
        ("--server A", "nats --server B list"),
    ] {
        assert_eq!(run("", "nats --server B list").with_login(flags).command.as_deref(), Some(wanted));
    }
    let mut steps = [run_metawatch("", "impact"), list()];
    steps.iter_mut().for_each(|step| step.add_own_flags("--context prod"));
    assert_eq!(
        steps.map(|step| step.command.unwrap()),
        ["metawatch impact --context prod", "nats server list"]
    );
}

#[test]
fn advice_for_leaderless_group_depends_on_cause() {
    let text = |cause, kind: Option<DiagnosisKind>| {
        let diagnosis = kind.map(diagnosed).unwrap_or_default();
        let case = GroupCase { diagnosis: &diagnosis, ..GroupCase::default() };
        let advice = for_group(cause, &case);
        advice.into_iter().map(|advice| advice.action).collect::<Vec<_>>().join("; ")
    };
    let enough = text(CauseKind::NoLeaderElected, None);
    assert!(!enough.contains("bring") && enough.contains("hub") && enough.contains("have started once"));
    let observers = text(CauseKind::NoLeaderElected, Some(DiagnosisKind::Observer));
    assert!(observers.contains("hub") && !observers.contains("group is new"));
    let renamed = text(CauseKind::Renamed, None);
    assert!(renamed.contains("old names back") && renamed.contains("deletes its streams"));
    assert!(text(CauseKind::TooFewMembers, None).contains("bring back the missing servers"));
    let hidden = text(CauseKind::HiddenFromUs, None);
    assert!(hidden.contains("network") && hidden.contains("another server"), "{hidden}");
    assert!(!hidden.contains("bring back") && !hidden.contains("remove"), "{hidden}");
    let alone = text(CauseKind::TooFewMembers, Some(DiagnosisKind::NeverHadLeader));
    assert!(alone.contains("needs no `cluster`") && !alone.contains("bring back"), "{alone}");
}

/// Restarting a removed server can delete its streams, so the advice is to copy its store or follow the
/// rejoin procedure.
#[test]
fn removed_peer_gets_advice_that_protects_its_streams() {
    let (missing, off) = (vec!["s2".to_owned()], vec!["s3".to_owned()]);
    for cause in [CauseKind::TooFewMembers, CauseKind::RemovalNotAgreed] {
        let case = GroupCase { missing: missing.clone(), off: off.clone(), ..GroupCase::default() };
        let advice = for_group(cause, &case);
        let says = |what| advice.iter().any(|advice| advice.action.starts_with(what));
        assert!(
            says("restart s3") && (says("copy the store directories of s2") || says("bring back s2")),
            "{advice:?}"
        );
        let all_off = for_group(cause, &GroupCase { off: off.clone(), ..GroupCase::default() });
        assert!(all_off.iter().all(|advice| !advice.action.contains("the missing servers")), "{all_off:?}");
    }
    let diagnosis = diagnosed(DiagnosisKind::NotEnabled);
    for diagnosis in [&[][..], &diagnosis] {
        let advice = for_peer(CauseKind::JetstreamDisabled, &PeerCase { removed: true, diagnosis, ..case() });
        assert!(advice[0].action.ends_with("`metawatch explain rejoin`"), "{advice:?}");
    }
}

#[test]
fn peers_going_silent_together_suggest_partition() {
    let missing = vec!["s2".to_owned(), "s3".to_owned()];
    let case = GroupCase { missing, silenced_together: true, ..GroupCase::default() };
    let first = &for_group(CauseKind::TooFewMembers, &case)[0].action;
    assert!(first.starts_with("bring back s2, s3") && first.contains("repair the network"), "{first}");
}

/// Returns the advice for a fault that began an hour after the watcher started, or at once if `is_watched` is
/// false. s3 was removed `minutes` before the fault.
fn after_removal(cause: ProbableCause, minutes: Option<u64>, is_watched: bool) -> Vec<Advice> {
    let mut history = History::default();
    let epoch = FakeCluster::new(2, &[]).epoch(|number, now, timeout| history.plan(number, now, timeout));
    let view = view::merge(&epoch, &mut history, &Rules::default());
    let after = |minutes: u64| view.epoch.closed.plus(Duration::from_secs(60 * minutes));
    let removed = minutes.map(|minutes| RemovedPeer {
        id: PeerId::of_server("s3"),
        name: Some("s3".into()),
        run: "run".into(),
        at: after(60 - minutes),
        size_before: 3,
        state: Removed::Down,
    });
    let group = &GroupView { removed: Vec::from_iter(removed), ..view.groups[0].clone() };
    let mut result = Finding::new(ASSETS_BROKEN, group, None, Verdict::Fault);
    result.explain(cause, Vec::new());
    result.problem.change(|problem| problem.since = Some(after(if is_watched { 60 } else { 0 })));
    let impact = check::impact(group, &[]);
    for_finding(
        &result,
        AdviceContext {
            view: &view,
            group,
            findings: &[],
            impact,
            responders: Responders::of(group),
            diagnosis: &[],
            assets: None,
        },
    )
}

/// A warning against starting the server is not enough, because a partitioned server deletes its streams when it
/// merely reconnects.
#[test]
fn alerts_after_a_removal_lead_to_rejoin() {
    let named = "s3 was removed from the meta group. Do not start or reconnect it with its old store";
    let general = "A removed server must not reach the others with its old store";
    for (cause, minutes, is_watched, expected) in [
        (CauseKind::SizeDecreased.into(), Some(0), true, Some(named)),
        (ProbableCause::ReplicasUnassigned, Some(50), true, Some(named)),
        (ProbableCause::ReplicasUnassigned, None, false, Some(general)),
        (ProbableCause::ReplicasUnassigned, None, true, None),
        (ProbableCause::MessagesLost, Some(1), true, Some(named)),
        (ProbableCause::MessagesLost, None, false, Some(general)),
        (ProbableCause::MessagesLost, None, true, None),
        (ProbableCause::MessagesLost, Some(50), true, None),
        (ProbableCause::AssetsBroken, Some(1), true, Some(named)),
        (ProbableCause::AssetsBroken, None, false, None),
    ] {
        let steps = after_removal(cause, minutes, is_watched);
        assert_eq!(
            steps.iter().rposition(|step| step.is(AdviceKind::RemovalWarning)),
            expected.map(|_| 0),
            "{steps:#?}"
        );
        assert!(expected.is_none_or(|words| steps[0].action.contains(words)), "{steps:#?}");
    }
    let disabled = for_peer(CauseKind::JetstreamDisabled, &PeerCase { removed: true, ..case() });
    let rule =
        "a removed server must not reach the others with its old store. Follow `metawatch explain rejoin`";
    assert!(disabled[0].action.contains(rule), "{disabled:#?}");
}
