//! Servers with a failing disk, without file descriptors, or at their storage limit.

use super::*;
use crate::observe::asset_snapshot::HealthCheck;
use crate::observe::wire::decode_statsz;

/// What the servers report beyond the replies of the [`FakeCluster`].
#[derive(Clone, Default)]
struct Reports {
    /// The write error that a server's health check gives for the stream `ALL`.
    write_errors: Vec<(u8, &'static str)>,
    /// The servers whose `STATSZ` has no memory use.
    without_memory: Vec<u8>,
    /// Fields of the meta group in the `RAFTZ` reply of s3.
    meta_node: Value,
    /// When s3 last began a meta snapshot, in seconds before its list.
    snapshot_age: Option<u64>,
    /// The servers that are over their limit for file storage.
    full: Vec<u8>,
}

impl Reports {
    fn ask(&self, cluster: &FakeCluster, stop: &StopRequest) -> (Safety, String) {
        let evidence = fixture::gather(&mut cluster.clone(), stop, |cluster, it| self.answer(cluster, it));
        let decision = evidence.decision(stop);
        (decision.safety(), StopReport::new(stop, &decision).text())
    }

    fn allowed(&self, cluster: &FakeCluster) -> Vec<u8> {
        (1..=cluster.size).filter(|server| self.ask(cluster, &stop(&[*server])).0 == Safe).collect()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
    fn answer(&self, cluster: &mut FakeCluster, request: Request<'_>) {
        let number = |target: &TargetServer| target.name.as_str()[1..].parse::<u8>().unwrap();
        let reply =
            |target: &TargetServer, data| json!({"server": {"id": target.run}, "data": data}).to_string();
        match request {
            Request::Epoch(epoch, options) => {
                let epoch = epoch.insert(cluster.epoch(options.plan));
                let replies = (1..=cluster.size).map(|server| self.statsz(cluster, server).to_string());
                epoch.statsz = replies.map(|it| decode_statsz(it.as_bytes()).unwrap()).collect();
            }
            Request::Lists(snapshot, targets, _) => {
                for target in targets {
                    let list = self.list(cluster, number(target)).to_string();
                    snapshot.add(target, AssetListReply::read(list.as_bytes()));
                }
                snapshot.voters.entry("AKEY".into()).or_default();
            }
            Request::Health(snapshot, targets, _) => {
                for (server, error) in &self.write_errors {
                    let target = targets.iter().find(|it| number(it) == *server).unwrap();
                    let error = format!("stream write error: write /js/1.blk: {error}");
                    let errors = json!([{"account": "AKEY", "stream": "ALL", "error": error}]);
                    let health = reply(target, json!({"status": "error", "errors": errors}));
                    snapshot.faults.add_check(target.peer, HealthCheck::read(health.as_bytes(), &target.run));
                }
            }
            Request::SystemGroups(snapshot, target) if number(&target) == 3 => {
                let mut node = self.meta_node.clone();
                node["size"] = cluster.size.into();
                let groups = reply(&target, json!({"SYS": {"_meta_": node}}));
                snapshot.add_voters(
                    &target,
                    ["".into()],
                    ApiReply::read(groups.as_bytes()).map(|it| vec![it]),
                );
            }
            other => fixture::answer(cluster, other),
        }
    }

    fn statsz(&self, cluster: &FakeCluster, server: u8) -> Value {
        let route = |other| json!({"rid": other, "name": format!("s{other}"), "received": {"msgs": cluster.now.steady_ns()}});
        let routes: Value = (1..=cluster.size).filter(|other| *other != server).map(route).collect();
        let memory = if self.without_memory.contains(&server) { 0 } else { 20_000_000 };
        json!({"server": cluster.reply(server)["server"], "statsz": {"mem": memory, "routes": routes}})
    }

    fn list(&self, cluster: &FakeCluster, server: u8) -> Value {
        let mut list = cluster.reply(server);
        if let Some(age) = self.snapshot_age.filter(|_| server == 3) {
            list["data"]["meta_cluster"]["snapshot"] = json!({"last_time": cluster.ago(age)});
        }
        if self.full.contains(&server) {
            list["data"]["storage"] = 1_001.into();
            list["data"]["config"]["max_storage"] = 1_000.into();
        }
        list
    }
}

fn with_version(version: &'static str) -> FakeCluster {
    FakeCluster { version, ..in_files(&[("ALL", &[1, 2, 3]), ("ONE", &[3])]) }
}

fn failing(servers: &[u8], error: &'static str) -> Reports {
    Reports { write_errors: servers.iter().map(|server| (*server, error)).collect(), ..Reports::default() }
}

#[test]
fn failing_disk_blocks_the_stop_until_its_only_copies_are_ignored() {
    let cluster = with_version("2.15.1");
    for error in ["read-only file system", "input/output error"] {
        let reports = failing(&[3], error);
        assert_has(
            &reports.ask(&cluster, &stop(&[3])).1,
            &["NOT OK to stop s3: 1 stream would lose messages", "APP/ONE", "explain write-error"],
        );
        let (safety, text) =
            reports.ask(&cluster, &StopRequest { ignore: vec!["APP/ONE".into()], ..stop(&[3]) });
        assert_eq!(safety, Safe);
        assert_has(&text, &["but 1 stream can lose messages", "copy its store"]);
        assert_eq!(reports.allowed(&in_files(&[("ALL", &[1, 2, 3])])), [3]);
    }
    for error in ["no space left on device", "too many open files", "file too large"] {
        assert_eq!(failing(&[3], error).allowed(&cluster), [3], "{error}");
    }
}

#[test]
fn failing_disks_block_the_stop_unless_a_working_disk_has_every_message() {
    let mut cluster = in_files(&[("ALL", &[1, 2, 3])]);
    let is_lost = |cluster: &FakeCluster, servers| {
        failing(servers, "read-only file system").ask(cluster, &stop(&[3])).1.contains("would lose messages")
    };
    assert_eq!([is_lost(&cluster, &[2, 3]), is_lost(&cluster, &[1, 2, 3])], [false, true]);
    cluster.store(1, "ALL", [1, 990, 990]);
    assert!(is_lost(&cluster, &[2, 3]));
}

/// Such a server follows its leaders, but fails when it must store its vote.
#[test]
fn server_without_descriptors_blocks_the_stop_of_the_others() {
    let cluster = with_version("2.15.4");
    let reports = |servers: &[u8]| Reports { without_memory: servers.to_vec(), ..Reports::default() };
    assert_eq!(reports(&[]).allowed(&cluster), [1, 2, 3]);
    assert_eq!(reports(&[3]).allowed(&cluster), [3]);
    assert_has(&reports(&[3]).ask(&cluster, &any()).1, &["s3 seems to have run out of file descriptors"]);
    // Some platforms never report their memory use.
    assert_eq!(reports(&[1, 2, 3]).allowed(&cluster), [1, 2, 3]);
    assert_has(&reports(&[1, 2, 3]).ask(&cluster, &any()).1, &["Not checked", "file descriptors"]);
}

#[test]
fn server_that_may_have_deleted_its_meta_snapshot_may_not_stop() {
    let log_since = |seconds| json!({"wal": {"messages": 9, "first_ts": with_version("").ago(seconds)}});
    let snapshot = |age, meta_node| Reports { snapshot_age: Some(age), meta_node, ..Reports::default() };
    for (what, reports, is_doomed) in [
        ("no descriptors", Reports { without_memory: vec![3], ..Reports::default() }, true),
        ("none at an election", snapshot(50, json!({"wal_error": {"Err": 24}})), true),
        ("a failed snapshot", snapshot(5, log_since(70)), true),
        ("a full disk", snapshot(50, json!({"wal_error": {"Err": 28}})), false),
        ("entries that arrived during a snapshot", snapshot(5, log_since(6)), false),
        ("an entry that was uncommitted at its start", snapshot(30, log_since(600)), false),
        (
            "an empty log",
            snapshot(5, json!({"wal": {"messages": 0, "first_ts": "0001-01-01T00:00:00Z"}})),
            false,
        ),
    ] {
        let (safety, text) = reports.ask(&with_version("2.12.8"), &stop(&[3]));
        assert_eq!(safety, if is_doomed { Unsafe } else { Safe }, "{what}: {text}");
        assert_eq!(text.contains("explain open-files"), is_doomed, "{what}: {text}");
        assert_eq!(reports.ask(&with_version("2.12.8"), &accepting_loss(&[3])).0, Safe, "{what}");
        for version in ["2.12.4", "2.14.0"] {
            assert_eq!(reports.ask(&with_version(version), &stop(&[3])).0, Safe, "{what} on {version}");
        }
    }
}

/// Before 2.12, the first full server to restart wins the elections, even if it is behind.
#[test]
fn full_server_that_is_behind_restarts_last() {
    let reports = Reports { full: vec![1, 2, 3], ..Reports::default() };
    let behind = |version, members: &[u8], lags: &[(u8, &str, u64)]| {
        let mut cluster =
            FakeCluster { version, ..in_files(&[("A", members), ("B", members), ("C", members)]) };
        for (server, stream, lag) in lags {
            cluster.store(*server, stream, [1, 1_000 - lag, 1_000 - lag]);
        }
        cluster
    };
    let one_behind = behind("2.10.25", &[1, 2, 3], &[(3, "A", 74)]);
    assert_eq!(reports.allowed(&one_behind), [1, 2]);
    assert_has(
        &reports.ask(&one_behind, &accepting_loss(&[3])).1,
        &["NOT OK to stop s3", "s3 is at sequence 926 of 1000", "Restart s1 or s2 first"],
    );
    assert_eq!(reports.allowed(&behind("2.10.25", &[2, 3], &[(3, "A", 74)])), [1, 2]);
    assert_eq!(reports.allowed(&behind("2.10.25", &[1, 2, 3], &[])), [1, 2, 3]);
    assert_eq!(reports.allowed(&behind("2.12.8", &[1, 2, 3], &[(3, "A", 74)])), [1, 2, 3]);
    let all_behind = behind("2.11.11", &[1, 2, 3], &[(1, "A", 30), (2, "B", 2), (3, "C", 74)]);
    assert_eq!(reports.allowed(&all_behind), [2]);
    assert_has(&reports.ask(&all_behind, &stop(&[2])).1, &["every full server is behind in some stream"]);
}
