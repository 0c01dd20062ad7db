//! The Prometheus metrics: their values while a system loses servers, and their cardinality.

mod samples;

use std::collections::BTreeSet;

use crate::base::name::PeerId;
use crate::core::status::{TestWatcher, group, healthy};
use crate::present::report::exposition::{Exposition, Format};
use crate::present::status::numbers::{GROUPS_MAX, Numbers, PEERS_MAX};
use crate::present::status::{Limits, metrics};
use crate::simulation::model::{ReplyMode, World};
pub(crate) use samples::Samples;

/// Returns the metrics without those that depend on the time of the scrape.
pub(crate) fn written(numbers: Option<&Numbers>, format: Format) -> String {
    let mut page = Exposition::new(format);
    metrics::write(&mut page, numbers, "0.1.0");
    page.into_open_text()
}

fn page(numbers: &Numbers, format: Format) -> String {
    metrics::whole(&written(Some(numbers), format), true, format)
}

/// Returns the samples, after checking that the Prometheus and OpenMetrics formats agree.
fn samples(test_watcher: &TestWatcher) -> Samples {
    let numbers = test_watcher.numbers();
    let [plain, open] = [Format::Prometheus, Format::OpenMetrics].map(|format| page(&numbers, format));
    assert!(!plain.ends_with("# EOF\n") && open.ends_with("\n# EOF\n"));
    let (plain, open) = (Samples::read(&plain), Samples::read(&open));
    assert_eq!(plain.0, open.0);
    open
}

fn offline(samples: &Samples, name: &str) -> String {
    let id = PeerId::of_server(name);
    samples.value("metawatch_meta_peer_offline", &[("peer", id.as_str())]).to_owned()
}

const DEFAULT: (&str, &str) = ("group", "default");

#[test]
fn outage_neither_adds_nor_removes_series() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let mut world = healthy();
    test_watcher.watch(&world, 3);
    let before = samples(&test_watcher);
    assert_eq!((offline(&before, "s3"), before.value("metawatch_status", &[])), ("0".to_owned(), "0"));
    assert_eq!(before.value("metawatch_meta_failures_left", &[DEFAULT]), "1");
    assert_eq!(before.all("metawatch_meta_peer_current", &[("group", "edge")]), ["1", "1", "1"]);
    assert_eq!(before.value("metawatch_meta_peers", &[("domain", "edge")]), "3");
    crate::core::status::crash(&mut world, "s3");
    test_watcher.watch(&world, 12);
    let bad = samples(&test_watcher);
    assert_eq!((offline(&bad, "s3"), bad.value("metawatch_status", &[])), ("1".to_owned(), "2"));
    assert_eq!(bad.value("metawatch_meta_failures_left", &[DEFAULT]), "0");
    assert_eq!(bad.value("metawatch_peers_offline", &[]), "1");
    let id = PeerId::of_server("s3");
    assert_eq!(bad.value("metawatch_meta_peer_current", &[("peer", id.as_str())]), "0");
    assert_eq!(bad.value("metawatch_meta_peer_active_seconds", &[("peer", id.as_str())]), "12.400000000");
    let firing = [("check", "META_001"), ("severity", "critical"), ("state", "firing")];
    assert_eq!(bad.value("metawatch_incidents", &firing), "1");
    assert_eq!(bad.series(), before.series());
}

#[test]
fn series_kept_without_leader_or_replies() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let mut world = healthy();
    test_watcher.watch(&world, 3);
    let before = samples(&test_watcher);
    crate::core::status::crash(&mut world, "s3");
    test_watcher.watch(&world, 12);
    let mut leaderless = world.clone();
    leaderless.groups[0].leader = None;
    test_watcher.watch(&leaderless, 1);
    let without = samples(&test_watcher);
    assert_eq!(without.value("metawatch_meta_group_info", &[DEFAULT, ("leader", "")]), "1");
    assert_eq!(without.value("metawatch_meta_online", &[DEFAULT]), "NaN");
    assert_eq!(offline(&without, "s3"), "1", "an incident is open");
    for server in leaderless.groups.iter_mut().flat_map(|group| &mut group.servers) {
        server.reply_mode = ReplyMode::Silent;
    }
    test_watcher.watch(&leaderless, 2);
    let blind = samples(&test_watcher);
    assert_eq!((offline(&blind, "s3"), offline(&blind, "s1")), ("1".to_owned(), "NaN".to_owned()));
    assert_eq!((blind.value("metawatch_status", &[]), blind.value("metawatch_ready", &[])), ("3", "1"));
    let epochs = |result| blind.value("metawatch_epochs_total", &[("result", result)]);
    assert_eq!((epochs("complete"), epochs("incomplete")), ("16", "2"));
    assert_eq!((blind.series(), without.series()), (before.series(), before.series()));
}

#[test]
fn counts_leader_changes() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let mut world = healthy();
    for leader in [Some("s1"), None, Some("s1"), Some("s2"), Some("s2"), None, Some("s3")] {
        world.groups[0].leader = leader.map(str::to_owned);
        test_watcher.watch(&world, 1);
    }
    let samples = samples(&test_watcher);
    assert_eq!(samples.value("metawatch_meta_leader_changes_total", &[DEFAULT]), "2");
    assert_eq!(samples.value("metawatch_meta_leader_changes_total", &[("group", "edge")]), "0");
    assert_eq!(samples.labels("metawatch_meta_group_info", "leader"), BTreeSet::from(["s3", "leaf-1"]));
}

#[test]
fn removed_peer_loses_its_series() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let mut world =
        World { groups: vec![group(&["s1", "s2", "s3", "s4", "s5"], "c1", "")], ..World::default() };
    test_watcher.watch(&world, 3);
    assert_eq!(samples(&test_watcher).all("metawatch_meta_peer_offline", &[]).len(), 5);
    world.groups[0].peers.remove("s5");
    world.groups[0].servers.retain(|server| server.name != "s5");
    test_watcher.watch(&world, 5);
    let after = samples(&test_watcher);
    assert_eq!(after.value("metawatch_meta_peers", &[]), "4");
    let id = PeerId::of_server("s5");
    for (name, labels) in after.series() {
        assert!(labels.get("peer").is_none_or(|peer| peer != id.as_str()), "{name}");
    }
}

#[test]
fn reserve_watcher_exports_no_cluster_metrics() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&healthy(), 3);
    let mut numbers = Numbers { seen: None, ..test_watcher.numbers() };
    numbers.publishing.role = "reserve";
    let samples = Samples::read(&page(&numbers, Format::OpenMetrics));
    assert_eq!(samples.value("metawatch_role", &[("role", "reserve")]), "1");
    assert_eq!(samples.all("metawatch_role", &[]).iter().filter(|value| **value == "1").count(), 1);
    assert!(samples.series().iter().all(|(name, _)| !name.starts_with("metawatch_meta")));
    assert_eq!(samples.value("metawatch_lost_total", &[("kind", "replies")]), "0");
    let none =
        Samples::read(&metrics::whole(&written(None, Format::OpenMetrics), false, Format::OpenMetrics));
    assert_eq!((none.value("metawatch_ready", &[]), none.len()), ("0", 2));
}

#[test]
fn label_values_are_escaped() {
    let names = ["a\"} 1", "back\\slash\\", "line\nbreak 1\n# EOF", "\u{1b}[31m\u{202e}", "n\\n\"", "ä {=,}"];
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let mut world = World { groups: vec![group(&names, "c\"1\\\n", "do\"main\\\n")], ..World::default() };
    world.groups[0].leader = Some(names[0].to_owned());
    test_watcher.watch(&world, 3);
    let samples = samples(&test_watcher);
    let reported = samples.labels("metawatch_meta_peer_info", "name");
    let shown = names.map(|name| crate::base::text::printable(name).into_owned());
    assert_eq!(reported, shown.iter().map(String::as_str).collect());
    assert_eq!(samples.labels("metawatch_meta_group_info", "leader"), BTreeSet::from([names[0]]));
    assert_eq!(samples.all("metawatch_meta_peer_offline", &[]).len(), names.len());
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn series_capped_for_10000_servers() {
    let names: Vec<String> = (0..10_000).map(|number| format!("n{number:05}")).collect();
    let mut groups = Vec::new();
    for (number, of_group) in names.chunks(5).enumerate() {
        let of_group: Vec<&str> = of_group.iter().map(String::as_str).collect();
        groups.push(group(&of_group, &format!("c{number}"), &format!("d{number:04}")));
    }
    let mut world = World { groups, ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 1);
    let lost = world.groups[1_777].servers[3].name.clone();
    let leader = world.groups[1_777].leader.clone().unwrap();
    world.groups[1_777].edit_row(&leader, &lost, |listing| listing.offline = true);
    world.groups[1_777].server(&lost).unwrap().reply_mode = ReplyMode::Silent;
    test_watcher.watch(&world, 2);
    let numbers = test_watcher.numbers();
    let text = page(&numbers, Format::OpenMetrics);
    let samples = Samples::read(&text);
    assert_eq!(samples.all("metawatch_meta_peers", &[]).len(), GROUPS_MAX);
    assert_eq!(samples.all("metawatch_meta_peer_offline", &[]).len(), GROUPS_MAX * 5);
    assert_eq!(offline(&samples, &lost), "1");
    assert_eq!(samples.value("metawatch_left_out", &[("kind", "groups")]), "1800");
    assert_eq!(samples.value("metawatch_left_out", &[("kind", "peers")]), "9000");
    assert_eq!(samples.value("metawatch_peers", &[]), "10000");
    assert_eq!(samples.value("metawatch_peers_offline", &[]), "1");
    assert!(samples.len() < 11_800 && text.len() < 1 << 20, "{} series, {} bytes", samples.len(), text.len());
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn peer_series_are_capped_even_if_all_groups_fit() {
    let names: Vec<String> = (0..GROUPS_MAX * 11).map(|number| format!("n{number:05}")).collect();
    let mut groups = Vec::new();
    for (number, of_group) in names.chunks(11).enumerate() {
        let of_group: Vec<&str> = of_group.iter().map(String::as_str).collect();
        groups.push(group(&of_group, &format!("c{number}"), &format!("d{number:04}")));
    }
    let mut world = World { groups, ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 1);
    let lost = world.groups[199].servers[10].name.clone();
    crate::core::status::crash_in(&mut world.groups[199], &lost);
    test_watcher.watch(&world, 4);
    let samples = samples(&test_watcher);
    assert_eq!(samples.all("metawatch_meta_peers", &[]).len(), GROUPS_MAX);
    assert_eq!(samples.all("metawatch_meta_peer_offline", &[]).len(), PEERS_MAX);
    assert_eq!(samples.value("metawatch_left_out", &[("kind", "peers")]), "200");
    assert_eq!(offline(&samples, &lost), "1");
}
