//! Messages that arrive between two servers' replies, and so can cancel out a small gap.

use super::{Compared, Edit, FakeCluster, bucket, compare, interest, store, waits_for, work_queue};

/// How many messages s3 is missing, and how many more each server has received by the time it replies.
#[derive(Clone, Copy, Debug)]
struct Skew {
    missing: u64,
    ahead: [u64; 3],
}

impl Skew {
    /// Sets the counts for one snapshot or sample. `complete` returns the first sequence and the message count
    /// of a complete replica with the given last sequence.
    fn store(self, cluster: &mut FakeCluster, list: usize, complete: impl Fn(u64) -> (u64, u64)) {
        let mut stores = self.ahead.map(|ahead| {
            let last = last_sequence(list) + ahead;
            let (first, messages) = complete(last);
            [first, last, messages]
        });
        stores[2][2] -= self.missing;
        store(cluster, stores);
    }
}

fn last_sequence(list: usize) -> u64 {
    1_000 + 20 * list as u64
}

/// The weakest result that is acceptable for a gap.
#[derive(Clone, Copy)]
enum AtLeast {
    Gap,
    Note,
    /// A note, unless s3 is always ahead of both other replicas by the size of its gap. The manual lists that case
    /// as undetectable.
    NoteUnlessAhead,
}

/// Tries every skew and gap of up to two messages. A healthy stream must pass without a note, in at most
/// `samples_max` samples.
#[track_caller]
fn expect_for_all_skews(samples_max: usize, at_least: AtLeast, compare: impl Fn(Skew) -> Compared) {
    let mut wrong = Vec::new();
    for digits in 0..81 {
        let skew = Skew { missing: digits / 27, ahead: [digits % 3, digits / 3 % 3, digits / 9 % 3] };
        let found = compare(skew);
        let is_right = match (skew.missing, &*found.with_gaps) {
            (0, []) => found.difference.is_none() && found.samples <= samples_max,
            (1.., []) => match at_least {
                AtLeast::Gap => false,
                AtLeast::Note => found.difference.is_some(),
                AtLeast::NoteUnlessAhead => {
                    found.difference.is_some()
                        || skew.ahead[2] >= skew.ahead[0].max(skew.ahead[1]) + skew.missing
                }
            },
            (missing, with_gaps) => missing > 0 && with_gaps == [3],
        };
        wrong.extend((!is_right).then(|| format!("{skew:?}: {found:?}")));
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn new_messages_do_not_hide_a_gap() {
    // A queue's backlog can't always prove so small a gap.
    for (setup, at_least) in
        [((|_| {}) as Edit, AtLeast::Gap), (interest, AtLeast::Note), (work_queue, AtLeast::Note)]
    {
        expect_for_all_skews(1, at_least, |skew| {
            compare(setup, |cluster, list| {
                // Five messages were deleted, so that no replica is trivially complete.
                skew.store(cluster, list, |last| (1, last - 5));
                waits_for(cluster, last_sequence(list) + skew.ahead[0] - 5);
            })
        });
    }
}

#[test]
fn overwrites_do_not_hide_a_missing_key() {
    expect_for_all_skews(0, AtLeast::Note, |skew| {
        compare(bucket, |cluster, list| {
            skew.store(cluster, list, |_| (1, 300));
            cluster.change(3, "S", "/state/num_subjects", 300 - skew.missing);
        })
    });
}

/// The bucket also gets new keys, so only samples that show the same moment on all servers can reveal the gap.
#[test]
fn two_overwrites_do_not_hide_a_missing_key_in_growing_bucket() {
    expect_for_all_skews(2, AtLeast::Gap, |skew| {
        compare(bucket, |cluster, list| {
            let (keys, ahead) = (300 + list as u64, if list < 3 { skew.ahead } else { [0; 3] });
            Skew { ahead, ..skew }.store(cluster, list, |_| (1, keys));
            cluster.change_all("S", "/state/num_subjects", keys);
            cluster.change(3, "S", "/state/num_subjects", keys - skew.missing);
        })
    });
}

#[test]
fn gap_with_acks_between_samples() {
    expect_for_all_skews(4, AtLeast::NoteUnlessAhead, |skew| {
        compare(interest, |cluster, list| {
            let acked = last_sequence(list) - 700;
            skew.store(cluster, list, |last| (1, last - acked));
        })
    });
}

fn max_age(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/max_age", 86_400_000_000_000_u64);
}

#[test]
fn gap_with_expiry_between_samples() {
    for deleted in [0, 5] {
        expect_for_all_skews(4, AtLeast::NoteUnlessAhead, |skew| {
            compare(max_age, |cluster, list| {
                let expired = last_sequence(list) - 500;
                skew.store(cluster, list, |last| (expired + 1, last - expired - deleted));
            })
        });
    }
}

#[test]
fn gap_with_expiry_between_replies() {
    for deleted in [0, 5] {
        expect_for_all_skews(0, AtLeast::NoteUnlessAhead, |skew| {
            compare(max_age, |cluster, list| skew.store(cluster, list, |last| (last - 499, 500 - deleted)))
        });
    }
}

/// A replica with a gap fills up to the limit by keeping older messages, so the counts are equal.
#[test]
fn full_stream_hides_a_gap() {
    let found = compare(
        |cluster| cluster.change_all("S", "/config/max_msgs", 500),
        |cluster, list| {
            let last = last_sequence(list);
            store(cluster, [0, 0, 50].map(|missing| [last - 499 - missing, last, 500]));
        },
    );
    assert_eq!((found.with_gaps, found.difference), (vec![], None));
}
