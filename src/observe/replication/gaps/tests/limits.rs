//! Streams whose limits or deletes make healthy replicas differ.

use super::{Difference, Edit, bucket, compare, interest, store, ttls, work_queue};

const LIMITS: [&str; 3] = ["/config/max_age", "/config/max_bytes", "/config/max_msgs"];

/// Compares the replicas of a stream that grows by `rate` messages per snapshot or sample. s3 is missing the
/// first `front` messages, and `inside` later ones.
fn growing(setup: Edit, limit: Option<&'static str>, rate: u64, front: u64, inside: u64) -> (Vec<u8>, bool) {
    let found = compare(setup, |cluster, list| {
        limit.into_iter().for_each(|limit| cluster.change_all("S", limit, 86_400_000_000_000_u64));
        let (last, messages) = (1_000 + rate * list as u64, 700 + rate * list as u64);
        super::waits_for(cluster, messages);
        let complete = [301, last, messages];
        store(cluster, [complete, complete, [301 + front, last, messages - front - inside]]);
    });
    (found.with_gaps, found.difference.is_some_and(|it| it != Difference::Unclear))
}

#[test]
fn later_first_seq_after_raised_limit_is_not_a_gap() {
    for rate in [0, 10] {
        assert_eq!(growing(|_| {}, None, rate, 4, 0).0, [3]);
        for limit in LIMITS {
            assert_eq!(growing(|_| {}, Some(limit), rate, 4, 0), (vec![], true), "{limit}");
            assert_eq!(growing(|_| {}, Some(limit), rate, 4, 1).0, [3], "{limit}");
        }
    }
}

#[test]
fn detects_queue_replica_missing_oldest_messages() {
    for queue in [interest, work_queue] {
        for limit in LIMITS.map(Some).into_iter().chain([None]) {
            for (rate, inside) in [(0, 0), (10, 0), (0, 1), (10, 1)] {
                assert_eq!(growing(queue, limit, rate, 4, inside).0, [3], "{limit:?}");
            }
        }
    }
}

#[test]
fn ttls_excuse_missing_oldest_messages_only_with_limits_retention() {
    let retentions: [(Edit, &[u8]); 3] = [(|_| {}, &[]), (interest, &[3]), (work_queue, &[3])];
    for (retention, with_gaps) in retentions {
        for consumed in [0, 10] {
            let found = compare(retention, |cluster, list| {
                ttls(cluster);
                let first = 101 + consumed * list as u64;
                super::waits_for(cluster, 3_001 - first);
                let complete = [first, 3_000, 3_001 - first];
                store(cluster, [complete, complete, [2_001, 3_000, 1_000]]);
            });
            assert_eq!(found.with_gaps, with_gaps, "{consumed}");
        }
    }
}

#[test]
fn detects_lost_first_block_in_stream_below_its_limit() {
    for limit in LIMITS {
        let found = compare(
            |cluster| cluster.change_all("S", limit, 86_400_000_000_000_u64),
            |cluster, _| store(cluster, [[1, 900, 900], [1, 900, 900], [301, 900, 600]]),
        );
        assert_eq!(found.with_gaps, [3], "{limit}");
    }
}

#[test]
fn missing_messages_are_a_gap_unless_near_max_age() {
    // The oldest message of s1 and s2 is about to expire. `age` is that of the oldest message on s3.
    for (what, max_age, age, counts, with_gaps) in [
        ("clock skew", 3_600_u64, Some(3_550), [305, 1_000, 696], &[][..]),
        ("clock skew and a gap", 3_600, Some(3_550), [305, 1_000, 695], &[3]),
        ("recent messages are missing too", 3_600, Some(3_530), [321, 1_000, 680], &[3]),
        ("no timestamp", 3_600, None, [305, 1_000, 696], &[3]),
        ("emptied", 3_600, Some(3_599), [1_001, 1_000, 0], &[3]),
        ("all messages expire within seconds", 10, None, [1_001, 1_000, 0], &[]),
    ] {
        let found = compare(interest, |cluster, _| {
            cluster.change_all("S", "/config/max_age", max_age * 1_000_000_000);
            cluster.change_all("S", "/state/first_ts", cluster.ago(max_age));
            let first_ts = age.map_or("0001-01-01T00:00:00Z".to_owned(), |age| cluster.ago(age));
            cluster.change(3, "S", "/state/first_ts", first_ts);
            store(cluster, [[301, 1_000, 700], [301, 1_000, 700], counts]);
        });
        assert_eq!(found.with_gaps, with_gaps, "{what}");
    }
}

#[test]
fn detects_lost_queue_backlog_despite_max_age() {
    for rate in [0, 10] {
        assert_eq!(growing(interest, Some(LIMITS[0]), rate, 700, 0).0, [3]);
    }
}

#[test]
fn detects_lost_first_block_in_kv_bucket() {
    assert_eq!(growing(bucket, None, 0, 500, 0).0, [3]);
}

#[test]
fn deletes_undone_by_crash_are_not_gaps() {
    for (deny_delete, counts, with_gaps) in [
        (false, [11, 21, 11], &[][..]),
        (false, [11, 21, 20], &[]),
        (false, [21, 21, 11], &[3]),
        (true, [11, 21, 11], &[1, 3]),
    ] {
        let found = compare(
            |cluster| {
                cluster.change_all("S", "/config/max_msgs_per_subject", 1);
                cluster.change_all("S", "/config/deny_delete", deny_delete);
                (1..)
                    .zip(counts)
                    .for_each(|(at, count)| cluster.change(at, "S", "/state/num_subjects", count));
            },
            |cluster, _| store(cluster, counts.map(|count| [1, 21, count])),
        );
        assert_eq!(found.with_gaps, with_gaps, "{counts:?}");
    }
}
