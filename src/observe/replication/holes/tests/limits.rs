//! Streams whose limits or deletes make healthy replicas differ.

use super::{Difference, Edit, bucket, compare, interest, store};

const LIMITS: [&str; 3] = ["/config/max_age", "/config/max_bytes", "/config/max_msgs"];

/// Compares a stream that grows by `rate` messages per list. s3 starts `front` sequences later than the others, and
/// lacks `inside` further messages.
fn growing(setup: Edit, limit: Option<&'static str>, rate: u64, front: u64, inside: u64) -> (Vec<u8>, bool) {
    let found = compare(setup, |cluster, list| {
        limit.into_iter().for_each(|limit| cluster.change_all("S", limit, 86_400_000_000_000_u64));
        let (last, messages) = (1_000 + rate * list as u64, 700 + rate * list as u64);
        super::waits_for(cluster, messages);
        let complete = [301, last, messages];
        store(cluster, [complete, complete, [301 + front, last, messages - front - inside]]);
    });
    (found.holed, found.difference.is_some_and(|it| it != Difference::Unclear))
}

#[test]
fn a_difference_at_the_front_is_a_gap_only_without_limits() {
    let setups: [Edit; 2] = [|_| {}, interest];
    for (setup, rate) in setups.into_iter().flat_map(|setup| [(setup, 0), (setup, 10)]) {
        assert_eq!(growing(setup, None, rate, 4, 0).0, [3]);
        for limit in LIMITS {
            assert_eq!(growing(setup, Some(limit), rate, 4, 0), (vec![], true), "{limit}");
            assert_eq!(growing(setup, Some(limit), rate, 4, 1).0, [3], "{limit}");
        }
    }
}

#[test]
fn a_limit_does_not_excuse_a_queue_that_lost_its_backlog() {
    for rate in [0, 10] {
        assert_eq!(growing(interest, Some(LIMITS[0]), rate, 700, 0).0, [3]);
    }
}

#[test]
fn a_per_subject_limit_does_not_excuse_a_lost_first_block() {
    assert_eq!(growing(bucket, None, 0, 500, 0).0, [3]);
}

#[test]
fn the_others_must_agree_where_a_crash_can_bring_deleted_subjects_back() {
    for (deny_delete, counts, holed) in [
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
        assert_eq!(found.holed, holed, "{counts:?}");
    }
}
