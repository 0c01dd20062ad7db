use serde_json::json;

use super::CostKind::*;
use super::text::section;
use super::*;
use crate::decide::requests::Request;
use crate::decide::stop_gate::fixture::{answer, ask, gather};
use crate::decide::stop_gate::{DoomedServer, StopRequest};
use crate::doctor::DoctorReport;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::present::runbook::entries;
use crate::present::text::style::{Style, width};

fn cost_of(cluster: &FakeCluster) -> FailureCost {
    let cost = FailureCost::of(&gather(&mut cluster.clone(), &request(), answer), true);
    for Cost { explain, .. } in cost.servers.iter().flat_map(|it| &it.costs) {
        assert!(entries().any(|entry| entry.code == explain), "{explain}");
    }
    cost
}

/// Returns each kind of cost on a server, with its cure and the names of its streams and consumers.
fn on<'a>(cost: &'a FailureCost, server: &str) -> Vec<(CostKind, &'a str, String)> {
    let names = |it: &Cost| it.assets.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let costs = &cost.servers.iter().find(|it| it.server == server).unwrap().costs;
    costs.iter().map(|it| (it.kind, it.explain.as_str(), names(it).replace("APP/", ""))).collect()
}

fn text(cost: &FailureCost) -> String {
    section(cost, Style::new(false))
}

fn mixed() -> FakeCluster {
    let all: &[u8] = &[1, 2, 3];
    let mut cluster = FakeCluster::new(
        4,
        &[
            ("CACHE", &[1]),
            ("LOGS", &[1]),
            ("PAIR", &[1, 2]),
            ("ORDERS", all),
            ("ORDERS/worker", &[2]),
            ("ORDERS/watcher", &[2]),
            ("EVENTS", &[1, 3, 4]),
            ("EVENTS/reader", &[1, 3, 4]),
            ("MQTT", all),
        ],
    );
    ["LOGS", "PAIR", "ORDERS", "MQTT"]
        .iter()
        .for_each(|it| cluster.change_all(it, "/config/storage", "file"));
    ["EVENTS", "MQTT"].iter().for_each(|it| cluster.change_all(it, "/config/retention", "interest"));
    cluster
}

#[test]
fn names_each_cost_by_server() {
    let cost = cost_of(&mixed());
    let mqtt = (InterestIfConsumerAdded, "interest", "MQTT".to_owned());
    assert_eq!(
        on(&cost, "s1"),
        [
            (Stopped, "scale", "LOGS PAIR".to_owned()),
            (LostWithDisk, "scale", "LOGS".to_owned()),
            (Emptied, "scale", "CACHE".to_owned()),
            (Interest, "interest", "EVENTS".to_owned()),
            mqtt.clone(),
            (Refused, "restart", "CACHE EVENTS".to_owned()),
        ]
    );
    assert_eq!(on(&cost, "s2"), [(Stopped, "scale", "PAIR ORDERS/worker".to_owned()), mqtt]);
    let order: Vec<&str> = cost.servers.iter().map(|it| it.server.as_str()).collect();
    assert_eq!(order, ["s1", "s3", "s4", "s2"]);
    assert!(cost.complete, "{cost:#?}");
    assert_eq!(DoctorReport::new(Vec::new(), Some(cost)).code, 0);
}

/// An R2 stream has another copy, and an empty R1 memory stream is stopped too, but has nothing on the disk.
#[test]
fn lost_disk_destroys_only_r1_file_streams() {
    let mut cluster = mixed();
    cluster.assets.insert("IDLE".to_owned(), vec![1]);
    cluster.store(1, "IDLE", [0, 0, 0]);
    let cost = cost_of(&cluster);
    assert!(on(&cost, "s1").contains(&(Stopped, "scale", "IDLE LOGS PAIR".to_owned())), "{cost:#?}");
    let text = text(&cost);
    let rows: Vec<&str> = text.lines().filter(|row| row.contains("disk")).collect();
    let [row] = rows[..] else { panic!("{text}") };
    assert!(row.contains("a lost disk destroys 1 stream: APP/LOGS  ") && row.ends_with("scale"), "{text}");
    assert!(serde_json::to_string(&cost).unwrap().contains(r#""kind":"lost_with_disk""#));
}

#[test]
fn long_host_names_leave_room_for_a_stream() {
    let mut cluster = FakeCluster::new(
        3,
        &[("INVOICES", &[1, 2]), ("RECEIPTS/worker", &[1, 2]), ("RECEIPTS", &[1, 2]), ("EVENTS", &[1, 2, 3])],
    );
    ["INVOICES", "RECEIPTS", "EVENTS"]
        .iter()
        .for_each(|it| cluster.change_all(it, "/config/storage", "file"));
    cluster.change_all("EVENTS", "/config/retention", "interest");
    let mut cost = cost_of(&cluster);
    for length in 0..30 {
        for (number, it) in cost.servers.iter_mut().enumerate() {
            it.server = format!("{}{number}.example.com", "n".repeat(length));
        }
        cost.short_names = ShortNames::of(cost.servers.iter().map(|it| &it.server));
        let text = text(&cost);
        assert_eq!(["APP/INVOICES", "APP/EVENTS"].map(|name| text.matches(name).count()), [2, 3], "{text}");
        assert!(text.lines().all(|it| width(it) <= 80), "{text}");
    }
}

#[test]
fn verdicts_agree_with_ok_to_stop() {
    let faults: [fn(&mut FakeCluster); 5] = [
        |_| {},
        |cluster| cluster.dead = [4].into(),
        |cluster| cluster.mute = [4].into(),
        |cluster| cluster.change(3, "ORDERS", "/state/messages", 700),
        |cluster| cluster.change(3, "ORDERS", "/state/last_seq", 240),
    ];
    for fault in faults {
        let mut cluster = mixed();
        fault(&mut cluster);
        let servers = cost_of(&cluster).servers;
        assert!(servers.len() >= 3);
        for ServerCost { server, ok_to_stop, costs, .. } in servers {
            let stop = StopRequest { servers: vec![server], ..StopRequest::default() };
            assert_eq!(ok_to_stop, ask(&cluster, &stop).safety(), "{stop:?}");
            assert_eq!(
                ok_to_stop != Safety::Safe,
                costs.iter().any(|it| [Refused, CannotTell].contains(&it.kind))
            );
        }
    }
}

#[test]
fn replicated_streams_cost_nothing() {
    let cost = cost_of(&FakeCluster::new(3, &[("ORDERS", &[1, 2, 3]), ("ORDERS/worker", &[1, 2, 3])]));
    assert!(cost.complete && cost.servers.iter().all(|it| it.costs.is_empty()), "{cost:#?}");
    assert!(
        text(&cost).contains("No stream or consumer stops if one of s1, s2, s3 fails"),
        "{}",
        text(&cost)
    );
}

#[test]
fn cure_of_a_refusal_follows_its_cause() {
    let mut cluster = FakeCluster::new(3, &[("ORDERS", &[1, 2, 3])]);
    cluster.change(3, "ORDERS", "/state/messages", 700);
    assert_eq!(on(&cost_of(&cluster), "s2"), [(Refused, "rebuild", "ORDERS".to_owned())]);
    cluster.changes.clear();
    cluster.change(3, "ORDERS", "", json!(null));
    assert_eq!(on(&cost_of(&cluster), "s2"), [(Refused, "META_107", "ORDERS".to_owned())]);
    for (cause, topic) in [
        (DeletionCause::Removed, "rejoin"),
        (DeletionCause::Standalone, "standalone"),
        (DeletionCause::NoMetaSnapshot, "open-files"),
    ] {
        let doomed = vec![DoomedServer::new("s4".to_owned(), cause, &StopRequest::default())];
        assert_eq!(cure(&GateDecision { doomed, ..GateDecision::default() }), topic);
        assert!(entries().any(|entry| entry.code == topic));
    }
}

#[test]
fn old_versions_put_more_streams_at_risk() {
    let mut cluster = FakeCluster::new(3, &[("LOGS", &[1]), ("EVENTS", &[1, 2, 3]), ("COPY", &[1, 2, 3])]);
    ["LOGS", "EVENTS"].iter().for_each(|it| cluster.change_all(it, "/config/storage", "file"));
    cluster.change_all("EVENTS", "/config/retention", "interest");
    cluster.change_all("COPY", "/config/sources", json!([{"name": "EVENTS"}]));
    for (version, expected) in [
        ("2.14.4", &[Stopped, LostWithDisk, EmptiedByVersion, Interest, Refused][..]),
        ("2.14.5", &[Stopped, LostWithDisk, Interest]),
        ("2.14.6", &[Stopped, LostWithDisk, InterestIfConsumerAdded]),
    ] {
        cluster.version = version;
        let kinds: Vec<CostKind> = on(&cost_of(&cluster), "s1").into_iter().map(|it| it.0).collect();
        assert_eq!(kinds, expected, "{version}");
    }
}

#[test]
fn offline_server_is_reported_as_not_checked() {
    let mut cluster = FakeCluster::new(3, &[("LOGS", &[3])]);
    cluster.dead.insert(3);
    let cost = cost_of(&cluster);
    assert!(!cost.complete && cost.servers.iter().all(|it| it.server != "s3"), "{cost:#?}");
    assert!(text(&cost).contains("Not checked: s3 is offline, so its streams and consumers are unknown"));
    let report = DoctorReport::new(Vec::new(), Some(cost));
    assert!(report.code == 0 && report.summary.contains("not fully checked"), "{report:#?}");
}

#[test]
fn unlisted_replica_is_not_taken_for_a_lost_copy() {
    let mut cluster = FakeCluster::new(3, &[("CACHE", &[1]), ("PAIR", &[1, 3])]);
    let evidence = gather(&mut cluster, &request(), |cluster, request| {
        cluster.mute = matches!(request, Request::Lists(..)).then_some(3).into_iter().collect();
        answer(cluster, request);
    });
    let cost = FailureCost::of(&evidence, true);
    assert_eq!(
        on(&cost, "s1"),
        [
            (Stopped, "scale", "PAIR".to_owned()),
            (Emptied, "scale", "CACHE".to_owned()),
            (CannotTell, "restart", String::new()),
        ]
    );
    assert_eq!(on(&cost, "s2"), [(CannotTell, "restart", String::new())]);
    assert_eq!(text(&cost).matches("s3 did not list its streams").count(), 1, "{}", text(&cost));
    assert!(!cost.complete && cost.servers.len() == 2);
}

#[test]
fn repeated_reason_does_not_hide_another() {
    let not_checked = ["e1", "e2", "e3"]
        .map(|server| Why::about(server, "skipped"))
        .into_iter()
        .chain(["no permission".into(), "too old".into()]);
    let cost = FailureCost { not_checked: not_checked.collect(), ..FailureCost::default() };
    assert_eq!(
        text(&cost).lines().skip(2).collect::<Vec<_>>(),
        [
            "Not checked: e1: skipped (and 2 more for this reason)",
            "Not checked: no permission",
            "Not checked: 1 more, which --format json lists"
        ]
    );
}

#[test]
fn names_can_be_left_out() {
    let cost = FailureCost::of(&gather(&mut mixed(), &request(), answer), false);
    let both = text(&cost) + &serde_json::to_string(&cost).unwrap();
    assert!(both.contains("stops 2 streams") && !both.contains("APP"), "{both}");
}

#[test]
fn section_fits_one_screen() {
    for size in [3, 9] {
        let mut cluster = FakeCluster::new(size, &[("EVENTS", &[1, 2, 3]), ("EVENTS/reader", &[1, 2, 3])]);
        cluster.change_all("EVENTS", "/config/retention", "interest");
        for (number, server) in (0..3_000).zip((1..=size).cycle()) {
            cluster.assets.insert(format!("{}_{number}", "注文_ORDERS".repeat(number % 9 + 1)), vec![server]);
        }
        let mut cost = cost_of(&cluster);
        let emptied = cost.servers.iter().flat_map(|it| &it.costs).filter(|it| it.kind == Emptied);
        assert_eq!(emptied.map(|it| it.assets.len()).sum::<usize>(), 3_000);
        for it in &mut cost.servers {
            it.server =
                format!("production-jetstream-eu-central-1-{}.nats.messaging.svc.cluster.local", it.server);
        }
        cost.short_names = ShortNames::of(cost.servers.iter().map(|it| &it.server));
        for not_checked in [0, 30] {
            let why = |number| format!("{} {} {number}", "x".repeat(200), "why ".repeat(99));
            cost.not_checked = (0..not_checked).map(why).map(Why::from).collect();
            let text = text(&cost);
            assert!(text.trim().lines().count() <= 21 && text.lines().all(|it| width(it) <= 80), "{text}");
            let shown = text.matches("ok-to-stop refuses:").count();
            let hidden = usize::from(size) - shown;
            assert!(hidden == 0 || text.contains(&format!("(ok-to-stop refuses {hidden})")), "{text}");
            assert!(shown >= if not_checked == 0 { 3 } else { 1 }, "{text}");
        }
    }
}
