use super::*;
use crate::base::name::PeerId;

/// Returns the time `millis` milliseconds after the epoch opened.
fn at(millis: u64) -> Stamp {
    Stamp::new(0, 0).plus(Duration::from_millis(millis))
}

fn reply(name: &str, rows: &[&str]) -> String {
    let leads = !rows.is_empty();
    let rows: Vec<String> = rows
        .iter()
        .map(|row| {
            format!(r#"{{"name":"{row}","current":true,"active":5,"peer":"{}"}}"#, PeerId::of_server(row))
        })
        .collect();
    let leader =
        if leads { format!(r#""leader":"{name}","replicas":[{}],"#, rows.join(",")) } else { String::new() };
    format!(
        r#"{{"server":{{"name":"{name}","id":"N{name}"}},"data":{{"meta_cluster":{{{leader}"cluster_size":3}}}}}}"#
    )
}

fn statsz(name: &str, active_servers: i64) -> String {
    format!(
        r#"{{"server":{{"name":"{name}","id":"N{name}"}},"statsz":{{"active_servers":{active_servers}}}}}"#
    )
}

fn key(name: &str) -> ServerKey {
    ServerKey { peer: PeerId::of_server(name), domain: Name::default() }
}

fn plan(awaited: &[&str], unawaited: &[&str]) -> Plan {
    let entry = |awaited| move |name: &&str| (key(name), Expected { name: Some(Name::new(name)), awaited });
    Plan {
        number: 7,
        expected: awaited.iter().map(entry(true)).chain(unawaited.iter().map(entry(false))).collect(),
        learning: awaited.is_empty(),
        ask_statsz: false,
        statsz_domains: Vec::new(),
        patience: Duration::from_millis(500),
        settle: Duration::from_millis(20),
    }
}

/// An open epoch and what it has received so far.
struct TestEpoch(Epoch);

impl TestEpoch {
    fn open(plan: Plan) -> Self {
        Self(Epoch::open(plan, at(0)))
    }

    fn jsz(mut self, millis: u64, name: &str, rows: &[&str]) -> Self {
        self.0.receive(at(millis), EpochInput::Jsz { epoch: 7, payload: reply(name, rows).as_bytes() });
        self
    }

    fn statsz(mut self, millis: u64, name: &str, active_servers: i64) -> Self {
        let payload = statsz(name, active_servers);
        self.0.receive(at(millis), EpochInput::Statsz { epoch: 7, payload: payload.as_bytes() });
        self
    }

    fn receive(mut self, millis: u64, heard: EpochInput<'_>) -> Self {
        self.0.receive(at(millis), heard);
        self
    }

    /// Checks when (in milliseconds) and why the epoch ends if nothing more arrives. `ended` and `wake_at`
    /// must agree.
    #[track_caller]
    fn ends(&self, millis: u64, ended: Ended) {
        let wake = self.0.wake_at().since(at(0)).as_millis();
        assert_eq!(self.0.ended(at(millis)), Some(ended), "it wakes at {wake} ms");
        if millis > 0
            && !matches!(ended, Ended::NoResponders | Ended::Denied | Ended::Disconnected | Ended::Full)
        {
            assert_eq!(self.0.ended(at(millis - 1)), None, "it wakes at {wake} ms");
            assert_eq!(self.0.wake_at(), at(millis));
        }
    }

    fn close(self) -> EpochData {
        self.0.close(at(500), Ended::Deadline)
    }
}

#[test]
fn poll_ends_when_last_expected_server_replies() {
    TestEpoch::open(plan(&["s1", "s2"], &[])).jsz(1, "s1", &[]).jsz(4, "s2", &[]).ends(4, Ended::AllHeard);
}

#[test]
fn replies_do_not_extend_poll_timeout() {
    let epoch = TestEpoch::open(plan(&["s1", "s2"], &[])).jsz(400, "s1", &[]);
    epoch.ends(500, Ended::Deadline);
    epoch.jsz(499, "s3", &[]).ends(500, Ended::Deadline);
    TestEpoch::open(plan(&["s1"], &[])).ends(500, Ended::Deadline);
}

#[test]
fn waits_only_briefly_for_previously_silent_server() {
    TestEpoch::open(plan(&["s1"], &["s2"])).jsz(5, "s1", &[]).ends(25, Ended::AllHeard);
    TestEpoch::open(plan(&["s1"], &["s2"])).jsz(5, "s1", &[]).jsz(9, "s2", &[]).ends(9, Ended::AllHeard);
    // The extra wait after the last reply grows with the slowest response, but never beyond the timeout.
    TestEpoch::open(plan(&["s1"], &["s2"])).jsz(100, "s1", &[]).ends(300, Ended::AllHeard);
    TestEpoch::open(plan(&["s1"], &["s2"])).jsz(300, "s1", &[]).ends(500, Ended::Deadline);
    // One slow server does not keep the epoch open for long after its response.
    let patient = Plan { patience: Duration::from_secs(10), ..plan(&["s1"], &["s2"]) };
    TestEpoch::open(patient).jsz(2_500, "s1", &[]).ends(3_000, Ended::AllHeard);
}

#[test]
fn first_poll_waits_for_servers_that_others_report() {
    let three = || TestEpoch::open(plan(&[], &[])).statsz(1, "s1", 3);
    three().jsz(2, "s1", &["s2", "s3"]).jsz(3, "s2", &[]).jsz(4, "s3", &[]).ends(24, Ended::AllHeard);
    // A server that just started reports too few `active_servers`, but the leader's list reveals s3.
    let two =
        TestEpoch::open(plan(&[], &[])).statsz(1, "s1", 2).jsz(2, "s1", &["s2", "s3"]).jsz(3, "s2", &[]);
    two.ends(303, Ended::Quiet);
    // `active_servers` may include dead servers. Then the epoch ends after a quiet time, which is shorter if
    // every listed peer has responded.
    let dead = TestEpoch::open(plan(&[], &[])).statsz(1, "s1", 9).jsz(2, "s1", &["s2"]).jsz(3, "s2", &[]);
    dead.ends(103, Ended::Quiet);
    // Without the permission to request `STATSZ`, the epoch ends only once no reply has arrived for a while.
    TestEpoch::open(plan(&[], &[])).jsz(2, "s1", &[]).ends(302, Ended::Quiet);
    TestEpoch::open(plan(&[], &[])).statsz(1, "s1", -5).jsz(2, "s1", &[]).ends(22, Ended::AllHeard);
}

/// Returns a reply that names this leader.
fn following(name: &str, leader: &str) -> String {
    format!(
        r#"{{"server":{{"name":"{name}","id":"N{name}"}},"data":{{"meta_cluster":{{"leader":"{leader}","cluster_size":3}}}}}}"#
    )
}

#[test]
fn first_poll_ends_once_all_servers_have_replied() {
    let follows = |mut reported: TestEpoch, millis, name, leader| {
        let payload = following(name, leader);
        reported.0.receive(at(millis), EpochInput::Jsz { epoch: 7, payload: payload.as_bytes() });
        reported
    };
    let counted = |servers| {
        let reported = TestEpoch::open(plan(&[], &[])).statsz(1, "s1", servers).jsz(2, "s1", &["s2", "s3"]);
        follows(reported, 3, "s2", "s1")
    };
    follows(counted(3), 4, "s3", "s1").ends(4, Ended::AllHeard);
    // A peer names a leader that has not responded, or names none: a server may be missing.
    follows(counted(3), 4, "s3", "s9").ends(24, Ended::AllHeard);
    counted(3).jsz(4, "s3", &[]).ends(24, Ended::AllHeard);
    // More servers have responded than `active_servers` reports, so that count is incomplete.
    follows(counted(2), 4, "s3", "s1").ends(24, Ended::AllHeard);
    // A server that `active_servers` counts, or that the leader lists, has not responded.
    follows(counted(4), 4, "s3", "s1").ends(104, Ended::Quiet);
    counted(2).ends(303, Ended::Quiet);
    // In a first epoch, the extra wait after the last reply stays short, however slow the responses are.
    let slow = TestEpoch::open(plan(&[], &[])).statsz(1, "s1", 1).jsz(200, "s1", &[]);
    slow.ends(250, Ended::AllHeard);
}

#[test]
fn one_shot_command_waits_longer_for_unknown_servers() {
    let near = |counted: Option<i64>, leader: &str| {
        let plan = Plan { patience: Duration::from_secs(5), ..plan(&[], &[]) }.for_one_shot();
        let mut epoch = TestEpoch::open(plan).jsz(2, "s1", &["s2", "s3"]);
        for payload in [following("s2", "s1"), following("s3", leader)] {
            epoch = epoch.receive(4, EpochInput::Jsz { epoch: 7, payload: payload.as_bytes() });
        }
        match counted {
            Some(count) => epoch.statsz(4, "s1", count),
            None => epoch,
        }
    };
    near(Some(3), "s1").ends(4, Ended::AllHeard);
    // Even if one group is complete, servers of other groups may still respond.
    near(Some(6), "s1").ends(1_004, Ended::Quiet);
    near(None, "s1").ends(1_004, Ended::Quiet);
    // The replies contradict `active_servers`, so it cannot be trusted.
    near(Some(2), "s1").ends(1_004, Ended::AllHeard);
    near(Some(3), "s9").ends(1_004, Ended::AllHeard);
}

#[test]
fn poll_does_not_wait_for_server_that_shut_down() {
    let payload = br#"{"name":"s2","id":"Ns2"}"#;
    let event = EpochInput::Event { at: at(1), subject: "$SYS.SERVER.Ns2.SHUTDOWN", payload };
    TestEpoch::open(plan(&["s1", "s2"], &[])).receive(1, event).jsz(5, "s1", &[]).ends(25, Ended::AllHeard);
}

/// An access error closes the epoch at once, unless a server has responded. A disconnect always closes it.
#[test]
fn access_error_or_disconnect_ends_poll() {
    for (heard, ended) in [
        (EpochInput::NoResponders { epoch: 7 }, Ended::NoResponders),
        (EpochInput::Denied, Ended::Denied),
        (EpochInput::Disconnected, Ended::Disconnected),
    ] {
        TestEpoch::open(plan(&["s1"], &[])).receive(1, heard).ends(1, ended);
    }
    TestEpoch::open(plan(&["s1"], &[]))
        .receive(1, EpochInput::NoResponders { epoch: 6 })
        .ends(500, Ended::Deadline);
    TestEpoch::open(plan(&["s1", "s2"], &[]))
        .jsz(1, "s1", &[])
        .receive(2, EpochInput::Denied)
        .ends(500, Ended::Deadline);
    TestEpoch::open(plan(&["s1", "s2"], &[]))
        .jsz(1, "s1", &[])
        .receive(2, EpochInput::Disconnected)
        .ends(2, Ended::Disconnected);
}

#[test]
fn unusable_messages_are_counted() {
    let text = reply("s1", &[]);
    let payload = text.as_bytes();
    let data = TestEpoch::open(plan(&["s1", "s2"], &[]))
        .receive(1, EpochInput::Jsz { epoch: 6, payload })
        .receive(2, EpochInput::Statsz { epoch: 6, payload })
        .receive(3, EpochInput::Unexpected)
        .receive(3, EpochInput::Jsz { epoch: 7, payload: b"{" })
        .receive(3, EpochInput::Event { at: at(0), subject: "$SYS.SERVER.N.STATSZ", payload })
        .receive(4, EpochInput::Jsz { epoch: 7, payload })
        .receive(5, EpochInput::Jsz { epoch: 7, payload })
        .receive(6, EpochInput::Dropped)
        .close();
    let Counts { rejected, late, duplicate, unexpected, dropped, .. } = data.counts;
    assert_eq!((rejected, late, duplicate, unexpected, dropped), (1, 2, 1, 2, 1));
    assert_eq!((data.replies.len(), data.late.len(), data.rejects.len()), (1, 1, 1));
    assert!(!data.proves_absence(), "messages were dropped: nobody can be said to be absent");
    let missing: Vec<_> = data.missing().map(|missing| missing.key.clone()).collect();
    assert_eq!(missing, [key("s2")]);
}

#[test]
fn server_with_malformed_reply_counts_as_alive() {
    let bad = br#"{"server":{"name":"s1"},"data":{"meta_cluster":"three"}}"#;
    let epoch = TestEpoch::open(plan(&["s1"], &[])).receive(3, EpochInput::Jsz { epoch: 7, payload: bad });
    epoch.ends(3, Ended::AllHeard);
    let data = epoch.close();
    assert!(data.heard(&key("s1")) && data.replies.is_empty());
}

#[test]
fn malformed_shutdown_event_adds_no_server() {
    let payload = br#"{"name":"s9","id":"Ns9""#;
    let event = EpochInput::Event { at: at(1), subject: "$SYS.SERVER.Ns9.SHUTDOWN", payload };
    let data = TestEpoch::open(plan(&["s1"], &[])).receive(1, event).jsz(2, "s1", &[]).close();
    assert_eq!((data.rejects.len(), data.respondents.len()), (1, 1));
    assert_eq!(data.missing().count(), 0);
}

#[test]
fn poll_ends_when_replies_reach_byte_limit() {
    let large = vec![b' '; 4 << 20];
    let mut epoch = TestEpoch::open(plan(&["s1"], &[]));
    for _ in 0..16 {
        epoch = epoch.receive(1, EpochInput::Jsz { epoch: 7, payload: &large });
    }
    epoch.ends(1, Ended::Full);
    assert!(!epoch.0.close(at(1), Ended::Full).proves_absence());
}

#[test]
fn poll_result_is_independent_of_reply_order() {
    let replies = [reply("s1", &["s2", "s3"]), reply("s2", &[]), reply("s2", &["s1"]), reply("s3", &[])];
    let events = [
        ("$SYS.SERVER.N.LAMEDUCK", r#"{"name":"s3","id":"Ns3"}"#, 3),
        ("$SYS.SERVER.N.SHUTDOWN", r#"{"name":"s3","id":"Ns3"}"#, 9),
    ];
    let gather = |order: &[usize]| {
        let mut epoch = Epoch::open(plan(&["s1"], &[]), at(0));
        for index in order {
            if let Some((subject, payload, millis)) = events.get(*index) {
                let payload = payload.as_bytes();
                epoch.receive(at(20), EpochInput::Event { at: at(*millis), subject, payload });
            }
            epoch.receive(at(20), EpochInput::Jsz { epoch: 7, payload: replies[*index].as_bytes() });
        }
        let data = epoch.close(at(30), Ended::Deadline);
        (data.replies, data.announcements, data.respondents, data.heard)
    };
    let expected = gather(&[0, 1, 2, 3]);
    for order in [[3, 2, 1, 0], [1, 0, 3, 2], [2, 3, 0, 1]] {
        assert_eq!(gather(&order), expected, "{order:?}");
    }
}

#[test]
fn shutdown_events_of_known_servers_survive_event_flood() {
    let mut flood = vec![("s3".to_owned(), "Ns3".to_owned(), 3)];
    for number in 0..5_000 {
        flood.push((format!("stranger-{number}"), "N".to_owned(), 1));
        // A repeated announcement counts once.
        flood.push(("s1".to_owned(), "Ns1".to_owned(), 2));
        flood.push(("s2".to_owned(), format!("N{number}"), 4));
    }
    let gather = |order: &mut dyn Iterator<Item = &(String, String, u64)>| {
        let mut epoch = Epoch::open(plan(&["s1", "s2"], &["s3"]), at(0));
        for (name, id, millis) in order {
            let payload = format!(r#"{{"name":"{name}","id":"{id}"}}"#);
            let (subject, payload) = (format!("$SYS.SERVER.{id}.SHUTDOWN"), payload.as_bytes());
            epoch.receive(at(20), EpochInput::Event { at: at(*millis), subject: &subject, payload });
        }
        epoch.close(at(30), Ended::AllHeard)
    };
    let data = gather(&mut flood.iter());
    let of = |name: &str| {
        data.announcements.iter().filter(|(_, event)| event.server.name == Name::new(name)).count()
    };
    assert_eq!((of("s1"), of("s2"), of("s3")), (1, 8, 1));
    assert_eq!(data.announcements.len(), 256 + 10);
    let dropped = (5_000 - 256) + (5_000 - 8);
    assert_eq!(data.counts.announcements_dropped, dropped, "every other one is counted");
    assert_eq!(gather(&mut flood.iter().rev()).announcements, data.announcements);
}

/// Returns a `JSZ` reply from s1 with the server ID `run`.
fn s1_reply(run: &str, sequence: u64, cluster: &str, data: &str) -> String {
    format!(
        r#"{{"server":{{"name":"s1","id":"{run}","seq":{sequence},"cluster":"{cluster}"}},"data":{data}}}"#
    )
}

const MEMBER: &str = r#"{"meta_cluster":{"leader":"s1","cluster_size":3}}"#;
const OTHER: &str = r#"{"meta_cluster":{"leader":"s2","cluster_size":3}}"#;
const ALONE: &str = r#"{"config":{}}"#;
const OFF: &str = r#"{"disabled":true}"#;

#[test]
fn detects_conflicting_replies_under_one_server_name() {
    let member = s1_reply("NA", 1, "c1", MEMBER);
    for (others, reported, duplicates) in [
        (vec![], "", 0),
        // An identical response is not a conflict, even with a higher sequence number.
        (vec![member.clone()], "", 1),
        (vec![s1_reply("NA", 9, "c1", MEMBER)], "", 1),
        (vec![s1_reply("NA", 9, "c1", OTHER)], "s1 (NA) sent two different responses to one request", 1),
        (vec![s1_reply("NA", 1, "c1", OTHER)], "s1 (NA) sent two different responses to one request", 1),
        (
            vec![s1_reply("NA", 9, "c1", OTHER), s1_reply("NA", 5, "c1", MEMBER)],
            "s1 (NA) sent two different responses to one request",
            2,
        ),
        (vec![s1_reply("NA", 1, "c2", MEMBER)], "s1 (NA) sent two different responses to one request", 1),
        (vec![s1_reply("NA", 2, "c1", "[]")], "s1 (NA) sent two different responses to one request", 0),
        // Servers of different clusters can share a name, servers of one cluster cannot.
        (vec![s1_reply("NB", 1, "leaf", ALONE)], "", 0),
        (vec![s1_reply("NB", 1, "", ALONE)], "", 0),
        (
            vec![s1_reply("NB", 1, "c1", ALONE)],
            "servers with different JetStream states are responding as s1 (NA, NB)",
            0,
        ),
        (
            vec![s1_reply("NB", 1, "c1", OFF), s1_reply("NB", 2, "c1", ALONE)],
            "s1 (NB) sent two different responses to one request, servers with different JetStream states \
             are responding as s1 (NA, NB)",
            1,
        ),
        // Two peers with the same name are not a conflict here. They are reported when their group's view is
        // built.
        (vec![s1_reply("NB", 1, "c1", MEMBER)], "", 0),
    ] {
        let mut payloads = others.clone();
        payloads.push(member.clone());
        let gather = |payloads: &[String]| {
            let mut epoch = TestEpoch::open(plan(&["s1"], &[]));
            for payload in payloads {
                epoch = epoch.receive(1, EpochInput::Jsz { epoch: 7, payload: payload.as_bytes() });
            }
            epoch.close()
        };
        let expected = gather(&payloads);
        let descriptions: Vec<String> = expected.conflicts.iter().map(ToString::to_string).collect();
        assert_eq!(descriptions.join(", "), reported, "{others:?}");
        assert_eq!(expected.counts.conflicting, descriptions.len() as u64);
        for _ in 0..payloads.len() {
            payloads.rotate_left(1);
            for order in [payloads.clone(), payloads.iter().rev().cloned().collect()] {
                let data = gather(&order);
                assert_eq!(data.replies, expected.replies, "{order:?}");
                assert_eq!(data.conflicts, expected.conflicts, "{order:?}");
                assert_eq!(data.counts.duplicate, duplicates, "{order:?}");
            }
        }
    }
}

#[test]
fn list_of_conflicting_replies_is_bounded() {
    let mut epoch = Epoch::open(plan(&[], &[]), at(0));
    for index in 0..10_000 {
        let data = if index % 2 == 0 { MEMBER } else { ALONE };
        let payload = s1_reply(&format!("N{index}"), 1, "c1", data);
        epoch.receive(at(1), EpochInput::Jsz { epoch: 7, payload: payload.as_bytes() });
    }
    for index in 0..2 * EXAMPLES_MAX {
        for data in [MEMBER, OTHER] {
            let payload = s1_reply("NX", 1, "c1", data).replace("s1", &format!("t{index}"));
            epoch.receive(at(1), EpochInput::Jsz { epoch: 7, payload: payload.as_bytes() });
        }
    }
    let data = epoch.close(at(500), Ended::Deadline);
    assert_eq!(data.counts.conflicting, 1 + 2 * EXAMPLES_MAX as u64);
    assert_eq!(data.conflicts.len(), EXAMPLES_MAX);
    assert!(data.conflicts.iter().all(|conflict| (1..=8).contains(&conflict.ids.len())));
    assert!(data.conflicts.is_sorted());
}

#[test]
fn poll_does_not_wait_for_peer_with_corrupt_id() {
    let list = reply("s1", &["s2", "s3"]).replace("3ahZoO2Q", "\\\"kCGheKT");
    let epoch = TestEpoch::open(plan(&[], &[])).statsz(1, "s1", 2);
    let epoch = epoch.receive(2, EpochInput::Jsz { epoch: 7, payload: list.as_bytes() }).jsz(3, "s2", &[]);
    epoch.ends(23, Ended::AllHeard);
}
